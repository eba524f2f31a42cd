//! Gives tool calls an id, a name and arguments that the provider accepts.
//!
//! Valid values stay unchanged. A replacement depends only on the original and on earlier calls, so later
//! messages do not change it. A call that the SDK has yet to run is spared, since it would run as repaired.

use std::borrow::Cow;
use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_64;

use super::super::Target;
use super::super::block::{Block, Call, CallKind, Input, MessagePart};
use super::super::note::{Change, Notes};
use super::super::round::CallOutcome;
use super::toolset;
use crate::Format;
use crate::family::Tools;
use crate::json::fields::{content, inner, is_blank, is_object, json_as_text, literal};
use crate::providers::Path;

/// Longest name of a tool that every provider accepts, in bytes.
const NAME_BYTES_MAX: usize = 64;
/// Mistral and its chat templates accept only ids of this many letters and digits.
const STRICT_ID_LEN: usize = 9;
/// LiteLLM appends Gemini's signature to the id of a call, after this separator.
const SIGNATURE_IN_ID: &str = "__thought__";

/// Repairs the calls of one request. Each gets an id that is unique in it.
#[derive(Debug)]
pub(in crate::request) struct Calls<'a> {
    target: Target,
    /// How often each id was requested.
    given: BTreeMap<Cow<'a, str>, u32>,
    /// Whether any call's ID depends on earlier calls, for example because two calls had the same ID.
    has_repeated: bool,
    /// The lowest index that the next ID of the form `functions.NAME:INDEX` may have.
    next_index: usize,
    /// The positions of the calls that stay as they are.
    spared: Vec<(usize, usize)>,
}

impl<'a> Calls<'a> {
    pub(in crate::request) fn new(target: Target, spared: &[(usize, usize)]) -> Calls<'a> {
        Calls { target, given: BTreeMap::new(), has_repeated: false, next_index: 0, spared: spared.to_vec() }
    }

    /// Repairs `call`, which is the block of `piece`, and stores the repaired call in `piece`. For
    /// `position`, see [`CallOutcome::position`].
    pub(in crate::request) fn repair(
        &mut self,
        mut call: Call<'a>,
        piece: &mut MessagePart<'a>,
        position: (usize, usize),
        seq: u64,
        notes: &mut Notes<'a>,
    ) -> CallOutcome<'a> {
        let known_as = (call.id.clone(), call.name.clone());
        let id = if self.spared.contains(&position) {
            call.id.clone().unwrap_or_default()
        } else {
            self.fit(&mut call, piece, seq, notes)
        };
        let Target { format, model, .. } = self.target;
        let is_builtin =
            call.kind == CallKind::Builtin || format == Format::Gemini && model.rules.needs_native_results;
        let outcome = CallOutcome {
            known_as,
            id,
            name: call.name.clone(),
            native: piece.is_native,
            free: matches!(call.input, Input::Free(_)),
            result: None,
            permitted: None,
            runs: false,
            is_closed: false,
            position,
            needs_native_result: is_builtin && piece.is_native,
            toolset: piece.native().filter(|_| format == Format::Anthropic).and_then(toolset::of_call),
        };
        piece.block = Block::Call(call);
        outcome
    }

    /// Changes whatever the provider would reject in a call. Returns the call's ID in the request.
    fn fit(
        &mut self,
        call: &mut Call<'a>,
        piece: &mut MessagePart<'a>,
        seq: u64,
        notes: &mut Notes<'a>,
    ) -> Cow<'a, str> {
        let format = self.target.format;
        let calls = &format.provider().calls;
        let [id_path, name_path, input_path]: [Path; 3] = match (format, &call.input) {
            (Format::OpenaiChat, Input::Free(_)) => [&["id"], &["custom", "name"], &["custom", "input"]],
            _ => calls.fields,
        };
        // Gemini pairs by order and name, so its ids are passed on as they are.
        let id = if format == Format::Gemini {
            call.id.clone().unwrap_or_default()
        } else {
            let id = self.indexed_id(call).unwrap_or_else(|| self.unique_id(call.id.clone()));
            notes.dependencies.add_id(seq, &id);
            notes.dependencies.forbids_reuse |= self.has_repeated;
            id
        };
        if format != Format::Gemini && call.id.as_ref() != Some(&id) {
            // The provider accepts no other id for its built-in tools, so the call becomes a function call.
            if call.kind == CallKind::Builtin {
                piece.is_native = false;
            }
            piece.set(id_path, Some(&literal(&id)));
            if let Some(sent) = call.id.replace(id.clone()) {
                notes.about(seq, Change::CallId, sent);
            }
        }
        if !piece.is_native || matches!(call.kind, CallKind::Function | CallKind::Repeatable) {
            if let Cow::Owned(name) = tool_name(&call.name, format) {
                piece.set(name_path, Some(&literal(&name)));
                notes.about(seq, Change::Name, std::mem::replace(&mut call.name, Cow::Owned(name)));
            }
            let is_encoded = calls.has_encoded_input;
            let is_own_text = piece.is_native && matches!(call.input, Input::Free(_));
            if !is_own_text && let Some((object, is_wrapped)) = as_object(&call.input, is_encoded) {
                if piece.is_native {
                    piece.set(
                        input_path,
                        Some(&if is_encoded { json_as_text(&object) } else { object.clone() }),
                    );
                }
                if is_wrapped || piece.is_native {
                    notes.about(seq, Change::Arguments, call.name.clone());
                }
                call.input = Input::Json(Cow::Owned(object));
            }
        }
        id
    }

    /// Gives a native result the id and tool name that its call has in the request.
    pub(in crate::request) fn repair_result(&self, call: &mut CallOutcome<'a>) {
        let Some((_, piece)) =
            call.result.as_mut().filter(|(_, piece)| piece.is_native && !call.needs_native_result)
        else {
            return;
        };
        let Block::ToolResult(result) = &piece.block else { return };
        let has_id = result.id.as_ref() == Some(&call.id);
        let has_name = result.name.as_ref() == Some(&call.name);
        let format = self.target.format;
        // In these formats, a translated call is a function call, and its result must be a function's output.
        // So the result is translated too.
        if !call.native && matches!(format, Format::OpenaiResponses | Format::Gemini) {
            piece.is_native = false;
            return;
        }
        let [id_path, name_path] = format.provider().calls.result_fields;
        for (is_right, path, value) in [(has_id, id_path, &call.id), (has_name, name_path, &call.name)] {
            if !is_right && !path.is_empty() {
                piece.set(path, Some(&literal(value)));
            }
        }
    }

    /// Returns an id of the form `functions.NAME:INDEX`, if the model needs one for this call.
    fn indexed_id(&mut self, call: &Call<'a>) -> Option<Cow<'a, str>> {
        let Target { format, model, strict, is_fallback, .. } = self.target;
        if strict || !matches!(model.rules.tools, Tools::Indexed | Tools::OnlyIndexed) {
            return None;
        }
        let rules = &format.provider().calls;
        let prefix = format!("functions.{}:", tool_name(&call.name, format));
        let has_form =
            |id: &Cow<'_, str>| id.strip_prefix(&prefix).is_some_and(|index| index.parse::<u32>().is_ok());
        let own = call.id.clone().filter(has_form);
        // Do not convert for a format with plain IDs, whose hosts translate IDs themselves, nor in a
        // fallback, which must be able to try the original IDs.
        let converts = model.rules.tools == Tools::OnlyIndexed && !rules.has_plain_ids && !is_fallback;
        if own.is_none() && !converts {
            return None;
        }
        let id = own.filter(|id| !self.given.contains_key(id)).unwrap_or_else(|| {
            self.has_repeated = true;
            loop {
                let index = self.next_index.max(self.given.len());
                self.next_index = index + 1;
                let id = Cow::Owned(format!("{prefix}{index}"));
                if !self.given.contains_key(&id) {
                    break id;
                }
            }
        });
        if format == Format::Bedrock && id.len() > rules.id_bytes_max {
            return None;
        }
        self.given.insert(id.clone(), 1);
        Some(id)
    }

    /// Returns an id for the next call that is valid for the provider and unique in the request.
    fn unique_id(&mut self, id: Option<Cow<'a, str>>) -> Cow<'a, str> {
        let id = id.filter(|id| !id.is_empty()).unwrap_or(Cow::Borrowed("call"));
        let mut candidate = self.fitted(id);
        loop {
            let count = self.given.entry(candidate.clone()).or_insert(0);
            *count += 1;
            if *count == 1 {
                return candidate;
            }
            self.has_repeated = true;
            let next = match candidate.split_once(SIGNATURE_IN_ID) {
                Some((id, signature)) => format!("{id}_{count}{SIGNATURE_IN_ID}{signature}"),
                None => format!("{candidate}_{count}"),
            };
            candidate = self.fitted(Cow::Owned(next));
        }
    }

    /// Changes an id, if necessary, so that the provider accepts its characters and length.
    fn fitted(&self, id: Cow<'a, str>) -> Cow<'a, str> {
        let Target { format, model, strict, .. } = self.target;
        let calls = &format.provider().calls;
        match calls.has_plain_ids {
            // Mistral's strict IDs do not apply on Bedrock, which issues IDs of its own.
            _ if strict || model.rules.tools == Tools::Minimal && format != Format::Bedrock => strict_id(id),
            false if id.contains(SIGNATURE_IN_ID) => id,
            is_plain => fitted(id, calls.id_bytes_max, |char| !is_plain || plain(char)),
        }
    }
}

fn plain(char: char) -> bool {
    char.is_ascii_alphanumeric() || matches!(char, '_' | '-')
}

/// Returns a text with only `allowed` characters and at most `longest` bytes. A text that had to be changed
/// ends with a digest of the original.
fn fitted(text: Cow<'_, str>, longest: usize, allowed: impl Fn(char) -> bool) -> Cow<'_, str> {
    if text.len() <= longest && text.chars().all(&allowed) {
        return text;
    }
    let digest = format!("_{:08x}", xxh3_64(text.as_bytes()) as u32);
    let kept = text.chars().map(|char| if plain(char) { char } else { '_' });
    Cow::Owned(kept.take(longest - digest.len()).chain(digest.chars()).collect())
}

fn strict_id(id: Cow<'_, str>) -> Cow<'_, str> {
    if id.len() == STRICT_ID_LEN && id.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
        return id;
    }
    Cow::Owned(format!("{:016x}", xxh3_64(id.as_bytes()))[..STRICT_ID_LEN].to_owned())
}

/// A name for the tool that the provider accepts. It is borrowed if it needs no change.
fn tool_name(name: &str, format: Format) -> Cow<'_, str> {
    let is_lenient = !format.provider().calls.has_plain_names;
    match name {
        "" => Cow::Owned("tool".to_owned()),
        _ => fitted(Cow::Borrowed(name), NAME_BYTES_MAX, |char| {
            plain(char) || is_lenient && ".:".contains(char)
        }),
    }
}

/// The input of a tool as an object, and whether it had to be wrapped in one. `None` if it can stay as it is.
/// `is_encoded` says that the format encodes arguments as a string, and has tools that take free text.
fn as_object(input: &Input<'_>, is_encoded: bool) -> Option<(String, bool)> {
    // PHP encodes an empty object as `[]`, and Go a nil map as `null`.
    let is_nothing = |json: &str| matches!(json, "[]" | "null");
    let wrapped = |json: &str| format!("{{\"input\":{json}}}");
    match input {
        Input::Json(json) if is_nothing(json) => Some(("{}".to_owned(), false)),
        Input::Json(json) => (!json.starts_with('{')).then(|| (wrapped(json), true)),
        Input::Free(text) => (!is_encoded).then(|| (wrapped(text), false)),
        Input::Encoded(text) if is_blank(text) || is_nothing(inner(text)) => Some(("{}".to_owned(), false)),
        Input::Encoded(text) => match content(text).filter(|json| is_object(json)) {
            Some(json) => (!is_encoded).then(|| (json.trim().to_owned(), false)),
            None => Some((wrapped(text), true)),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_that_fit_stay_and_none_is_given_twice() {
        let mut ids = Calls::new(Format::Anthropic.into(), &[]);
        assert_eq!(ids.unique_id(Some("toolu_1".into())), "toolu_1");
        assert_eq!(ids.unique_id(Some("toolu_1".into())), "toolu_1_2");
        assert_eq!(ids.unique_id(Some("toolu_1_2".into())), "toolu_1_2_2");
        assert_eq!(ids.unique_id(Some("toolu_1".into())), "toolu_1_3");
        assert_eq!(ids.unique_id(None), "call");
        assert_eq!(ids.unique_id(Some("".into())), "call_2");
        let odd = ids.unique_id(Some("functions.stock:0".into()));
        assert!(odd.starts_with("functions_stock_0_") && odd.chars().all(plain), "{odd}");
    }

    #[test]
    fn long_ids_are_told_apart_by_their_digest() {
        let mut ids = Calls::new(Format::OpenaiChat.into(), &[]);
        let mut long = |end| ids.unique_id(Some(format!("{}{end}", "x".repeat(300)).into()));
        let one = long(1);
        let two = long(2);
        let again = long(2);
        assert!(one != two && two != again && [&one, &two, &again].iter().all(|id| id.len() <= 40));
        assert_eq!(ids.unique_id(Some("a.b:1".into())), "a.b:1");
        let digest = xxh3_64("näher".as_bytes()) as u32;
        assert_eq!(tool_name("näher", Format::Anthropic), format!("n_her_{digest:08x}"));
    }
}
