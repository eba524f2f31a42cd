//! Which chunks begin a new attempt, and which only look like it.

use super::*;

const CHAT: ReplyFormat = ReplyFormat::Of(Format::OpenaiChat);
const AI_SDK: ReplyFormat = ReplyFormat::Of(Format::AiSdk);

/// Chunks of Chat Completions, from words such as `a:+Hi`: the ID, `+` for a role, and the text. `.` as the
/// text is a finish reason, and `$` the usage.
fn chat(words: &str) -> Vec<String> {
    let chunk = |word: &str| {
        let Some((id, text)) = word.split_once(':') else { return word.to_owned() };
        let (role, text) = text.strip_prefix('+').map_or((None, text), |text| (Some("assistant"), text));
        let mut chunk = match text {
            "." => json!({"choices": [{"delta": {"role": role}, "finish_reason": "stop"}]}),
            "$" => json!({"choices": [], "usage": {"completion_tokens": 1}}),
            _ => json!({"choices": [{"delta": {"role": role, "content": text}}]}),
        };
        chunk["id"] = json!(id);
        chunk.to_string()
    };
    words.split(' ').map(chunk).collect()
}

fn texts(format: ReplyFormat, chunks: &[String]) -> Vec<String> {
    completed(format, chunks).messages.chunks(1).map(|message| text_in(format, message)).collect()
}

fn read(format: ReplyFormat, chunks: &[String]) -> String {
    text_of_reader(format, &chunks.iter().map(String::as_str).collect::<Vec<_>>())
}

#[test]
fn a_new_response_id_replaces_only_unfinished_output() {
    for (words, expected) in [
        ("a:+x a:y b:+1 b:2 b:.", &["12"][..]),
        ("a:+x a:+y b:+1 b:+2 b:+.", &["12"]),
        ("a:x a:y b:1 b:2 b:.", &["12"]),
        (":+x :y !restart :+1 :2 :.", &["12"]),
        ("a:+1 a:. b:+x b:y c:+2 c:.", &["1", "2"]),
        ("a:+1 a:$ b:+2 b:$", &["1", "2"]),
        (":+1 :. !restart :+2 :.", &["1", "2"]),
    ] {
        assert_eq!(texts(CHAT, &chat(words)), expected, "{words}");
        assert_eq!(read(CHAT, &chat(words)), expected.concat(), "{words}");
    }
    // One chunk does not show that the server keeps its IDs. The next attempt does.
    assert_eq!(texts(CHAT, &chat("a:+x b:+1 b:2 b:.")), ["12"]);
}

#[test]
fn half_a_call_without_a_finish_reason_is_no_regular_stop() {
    let call =
        json!({"index": 0, "id": "c", "function": {"name": "drop", "arguments": "{\"where\":\"id = 4"}});
    let usage = json!({"choices": [], "usage": {"completion_tokens": 1}});
    let assembled = completed(CHAT, &[json!({"choices": [{"delta": {"tool_calls": [call]}}]}), usage]);
    assert_eq!((assembled.messages.len(), &value(&assembled.report)["finish_reason"]), (0, &json!("other")));
}

#[test]
fn servers_with_unreliable_ids_lose_no_text() {
    for words in [
        "a:1 b:2 c:3 stub:.",
        "a:+1 b:+2 c:+3 c:+. c:$",
        "a:+1 a:2 b:3 b:.",
        "a:+1 a:+2 a:+3 b:+. b:$",
        ":+ a:+1 :+2 a:+3 :.",
        "c-1767213443:+1 c-1767213443:+2 c-1767213444:+3 c-1767213444:.",
        "a:+1 a:$ a:2 a:3 a:.",
    ] {
        assert_eq!(texts(CHAT, &chat(words)), ["123"], "{words}");
        assert_eq!(read(CHAT, &chat(words)), "123", "{words}");
    }
}

#[test]
fn any_stream_can_restart_at_any_chunk() {
    // The AI SDK keeps its finished steps.
    for Recorded { name, format, chunks, .. } in
        streams().into_iter().filter(|stream| stream.format != AI_SDK)
    {
        let whole = completed(format, &chunks);
        let is_open = |first: &&[&str]| {
            format.of_messages().is_none() || completed(format, first).progress == Progress::Unfinished
        };
        for first in (0..chunks.len()).map(|count| &chunks[..count]).take_while(is_open) {
            let again = completed(format, &[first, &["!restart"], &chunks].concat());
            assert_eq!(again.messages, whole.messages, "{name}, after {} chunks", first.len());
        }
    }
}

#[test]
fn a_merged_stream_of_the_ai_sdk_is_no_new_attempt() {
    let chunks = |words: &str| -> Vec<String> {
        let chunk = |word: &str| match word {
            "!restart" => word.to_owned(),
            "call" => {
                json!({"type": "tool-input-available", "toolCallId": "a", "toolName": "ask", "input": {}})
                    .to_string()
            }
            _ if word.len() == 1 => json!({"type": "text-delta", "id": word, "delta": word}).to_string(),
            _ => {
                let (kind, id) = word.split_once(':').map_or((word, None), |(kind, id)| (kind, Some(id)));
                json!({"type": kind, "messageId": id}).to_string()
            }
        };
        words.split(' ').map(chunk).collect()
    };
    for words in [
        "start start-step 1 finish-step start start-step 2 finish-step finish",
        "1 text-end start start-step 2 finish-step finish",
        "start:m start-step 1 call start:m start-step 2 finish-step finish",
        // These are.
        "start start-step 1 finish-step start-step x start start-step 2 finish-step finish",
        "start start-step 1 finish-step start-step x call !restart start-step 2 finish-step finish",
        "start:m start-step x call start:n start-step 1 2 finish-step finish",
        "start start-step x error finish-step finish start start-step 1 2 finish-step finish",
    ] {
        let chunks = chunks(words);
        assert_eq!(completed(AI_SDK, &chunks).progress, Progress::Complete, "{words}");
        assert_eq!(
            (texts(AI_SDK, &chunks), &*read(AI_SDK, &chunks)),
            (vec!["12".to_owned()], "12"),
            "{words}"
        );
    }
}

#[test]
fn a_stream_that_is_resumed_at_a_checkpoint_keeps_its_beginning() {
    const FORMAT: ReplyFormat = ReplyFormat::Of(Format::GeminiInteractions);
    // `+` begins a response, `*` is a checkpoint, and `.` the end.
    let chunk = |word: &str| match word {
        "+" => json!({"event_type": "interaction.created", "interaction": {}}).to_string(),
        "*" => json!({"event_type": "interaction.status_update", "continuation_token": "AAAA"}).to_string(),
        "." => {
            json!({"event_type": "interaction.completed", "interaction": {"status": "completed"}}).to_string()
        }
        "!restart" => word.to_owned(),
        text => json!({"event_type": "step.delta", "index": 0, "delta": {"type": "text", "text": text}})
            .to_string(),
    };
    for (words, expected) in [
        ("+ 1 * + 2 .", "12"),
        ("+ 1 * + + 2 * + 3 .", "123"),
        ("+ x + 1 .", "1"),
        // The SDK does not resume after more output, so these are new attempts.
        ("+ x * y + 1 .", "1"),
        ("+ x * + y + 1 .", "1"),
        ("+ x * !restart + 1 .", "1"),
    ] {
        let chunks = Vec::from_iter(words.split(' ').map(chunk));
        assert_eq!(texts(FORMAT, &chunks).concat(), expected, "{words}");
        assert_eq!(read(FORMAT, &chunks), expected, "{words}");
    }
}
