//! Checks lines of events, and recognises files of other tools.

use serde_json::error::Category;
use serde_json::value::RawValue;

use crate::formats::intake::Message;
use crate::formats::json::check::check_json;
use crate::formats::json::{fields_of, get_field, items};

pub(crate) const IMPORT: &str = "fastpaca import";
pub(crate) const APPEND: &str = "fastpaca append ID --ndjson";

const EXPORT: &str = "an export of fastpaca";
const MESSAGES: &str = "a list of messages";
const CONVERSATIONS: &str = "a list of conversations";
const GROK: &str = "an export of Grok";
const TAKEOUT: &str = "an activity list of Google Takeout, as for Gemini";

/// Top-level fields that identify the files of other tools, with a description. The first match in this
/// order wins.
const KNOWN: [(&str, &str); 18] = [
    ("mapping", "an export of ChatGPT"),
    ("chat_messages", "an export of Claude"),
    ("data_files", "the manifest of a Claude export: download its conversations-*.zip, and import those"),
    ("conversationId", "an export of LibreChat"),
    ("chat", "an export of Open WebUI"),
    ("history", "an export of Chatbot UI"),
    ("messages", "a list of conversations, as for fine-tuning"),
    ("conversations", CONVERSATIONS),
    ("responses", GROK),
    ("titleUrl", TAKEOUT),
    ("activityControls", TAKEOUT),
    ("conversation", EXPORT),
    ("role", MESSAGES),
    ("ts", "an export of Slack"),
    ("parts", MESSAGES),
    ("sessionId", "a session of Claude Code"),
    ("leafUuid", "a session of Claude Code"),
    ("payload", "a session of Codex"),
];

/// How other files begin, in lower case, with a description.
const BEGINNINGS: [(&str, &str); 8] = [
    ("\u{1f}\u{fffd}", "compressed with gzip: unpack it first"),
    ("<!doctype html", "a web page: take the JSON file of the export"),
    ("<html", "a web page: take the JSON file of the export"),
    ("# conversation\n- conversationid", "Markdown of LibreChat: export the chat as JSON"),
    ("conversation\n####", "plain text of LibreChat: export the chat as JSON"),
    ("sender,text,", "CSV of LibreChat: export the chat as JSON"),
    ("```", "Markdown: remove the lines with ```"),
    ("sqlite format", "a database: export the chats as JSON"),
];

/// Checks that a line is an event that the server accepts. The error is a text that follows the line's
/// number.
pub(crate) fn check_event(line: &str) -> Result<(), String> {
    let event = json(line)?;
    if !event.starts_with('{') {
        return Err("it must be a JSON object".to_owned());
    }
    Message::read(event, None)
        .map(drop)
        .map_err(|rejected| rejected.to_string().trim_start_matches('.').to_owned())
}

/// Returns the single JSON value of a line.
pub(crate) fn json(line: &str) -> Result<&str, String> {
    let value: Result<&RawValue, _> = serde_json::from_str(line);
    let value = value.map(RawValue::get).map_err(|error| match error.classify() {
        _ if line.trim_end().contains('\r') => {
            "the file mixes CR and LF line ends: `tr '\\r' '\\n'` converts them".to_owned()
        }
        Category::Eof => "the JSON does not end on its line".to_owned(),
        _ if is_unwritable_number(line.get(error.column().saturating_sub(1)..).unwrap_or_default()) => {
            format!("JSON has no NaN or Infinity, as at column {}: write null instead", error.column())
        }
        _ => {
            // Drop the line number from serde's error. It is always 1, because the text is a single line.
            let said = error.to_string();
            let what = said.split(" at line ").next().unwrap_or(&said);
            format!("{what} at column {}", error.column())
        }
    })?;
    check_json(value.as_bytes(), 0).map_err(|fault| fault.to_string())?;
    Ok(value)
}

/// Python's `json` and pandas write these for missing values.
fn is_unwritable_number(text: &str) -> bool {
    text.starts_with("NaN") || text.starts_with("Infinity")
}

/// Describes the file that begins like this, as a text that follows an error; empty if it is not recognised.
pub(crate) fn seems(beginning: &str) -> String {
    described(beginning).map(|what| format!("; this seems to be {what}")).unwrap_or_default()
}

/// The kind of file that begins like this, and how to load it.
pub(crate) fn described(beginning: &str) -> Option<String> {
    let lower = beginning.trim_start().to_ascii_lowercase();
    let other = || BEGINNINGS.iter().find(|(start, _)| lower.starts_with(start)).map(|(_, what)| *what);
    let what = known(beginning).or_else(other)?;
    let way = way_to_load(beginning).map(|way| format!(": use `{way}`")).unwrap_or_default();
    Some(format!("{what}{way}"))
}

/// The command that loads a file of messages or an export that begins like this.
pub(crate) fn way_to_load(beginning: &str) -> Option<String> {
    let command = match known(beginning)? {
        EXPORT => IMPORT,
        MESSAGES => APPEND,
        _ => return None,
    };
    Some(if beginning.trim_start().starts_with('[') {
        format!("jq -c '.[]' FILE | {command}")
    } else if serde_json::from_str::<&RawValue>(first_line(beginning)).is_err_and(|error| error.is_eof()) {
        format!("jq -c . FILE | {command}")
    } else {
        format!("{command} < FILE")
    })
}

/// Whether `command` loads a file that begins like this as it is. An error of that command is then about a
/// line, and not about the kind of the file.
pub(crate) fn is_for(command: &str, beginning: &str) -> bool {
    way_to_load(beginning).is_some_and(|way| way.starts_with(command))
}

fn known(beginning: &str) -> Option<&'static str> {
    let text = beginning.trim_start();
    let first = if text.starts_with('[') { items(text).next()? } else { text };
    let names: Vec<_> = first.starts_with('{').then(|| fields_of(first).map(|field| field.name).collect())?;
    let (name, what) = KNOWN.iter().find(|(name, _)| names.iter().any(|field| field == name))?;
    let listed =
        || get_field(first, name).and_then(|list| items(list).next()).filter(|it| it.starts_with('{'));
    let has = |field| listed().is_some_and(|item| get_field(item, field).is_some());
    Some(match *what {
        CONVERSATIONS if has("from") => "a list of conversations, as ShareGPT has them",
        CONVERSATIONS if has("responses") => GROK,
        what => what,
    })
}

/// Returns the first line that is not blank.
pub(crate) fn first_line(beginning: &str) -> &str {
    beginning.lines().find(|line| !line.trim().is_empty()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_their_position() {
        assert_eq!(check_event(r#"{"role":"user","content":"a"}"#), Ok(()));
        for (line, said) in [
            (r#"{"role":"user","content":"a","#, "the JSON does not end on its line"),
            (r#"{"role":"user",}"#, "key must be a string at column 16"),
            ("[]", "it must be a JSON object"),
            (
                r#"{"role":"user","content":"\ud83d"}"#,
                r"The escape \ud83d at byte 26 is half of a surrogate pair",
            ),
            (r#"{"a":NaN}"#, "JSON has no NaN or Infinity, as at column 6: write null instead"),
            (r#"{"a":-Infinity}"#, "JSON has no NaN or Infinity, as at column 7: write null instead"),
            ("hello", "expected value at column 1"),
            ("{}\r{}\r", "the file mixes CR and LF line ends: `tr '\\r' '\\n'` converts them"),
            (r#"{"content":"a"}"#, "role must be a non-empty string"),
        ] {
            assert_eq!(check_event(line), Err(said.to_owned()), "{line}");
        }
    }

    #[test]
    fn the_way_to_load_a_file_fits_its_layout() {
        for (text, way) in [
            ("[{\"conversation\":{\"id\":\"a\"}}]", "jq -c '.[]' FILE | fastpaca import"),
            ("{\n \"conversation\": {}\n}", "jq -c . FILE | fastpaca import"),
            ("{\"role\":\"user\"}\n{}", "fastpaca append ID --ndjson < FILE"),
        ] {
            assert_eq!(way_to_load(text).as_deref(), Some(way), "{text}");
        }
        assert_eq!(["{\"ts\":1}", "hello", "[1]"].map(way_to_load), [None, None, None]);
    }

    #[test]
    fn files_of_other_tools_are_recognised() {
        for (text, what) in [
            ("[\n  {\n    \"title\": \"a\", \"mapping\": {\"cut off", "ChatGPT"),
            ("[{\"uuid\":\"a\",\"chat_messages\":[]}]", "Claude"),
            ("{\"messages\":[{\"role\":\"user\"}]}\n{}", "fine-tuning"),
            ("{\"id\":1,\"conversations\":[{\"from\":\"human\"}]}", "ShareGPT"),
            (r#"{"conversations":[{"conversation":{"id":"a"},"responses":[{"response":{"#, "Grok"),
            (r#"[{"header":"Gemini Apps","title":"Prompted hi","activityControls":[]}]"#, "Takeout"),
            ("[{\"role\":\"user\",\"content\":\"a\"}]", "messages"),
            ("[{\"type\":\"message\",\"user\":\"U1\",\"ts\":\"1\"}]", "Slack"),
        ] {
            assert!(seems(text).contains(what), "{text}: {:?}", seems(text));
        }
        assert_eq!(["", "[", "[]", "a,b\n1,2", "[1]", "{}"].map(seems), [""; 6]);
    }
}
