//! Adds the cache breakpoints without which Claude caches nothing.
//!
//! There are three: after the system prompt, which conversations share; after the first message, which
//! survives a cut; and at the end, for the next request to extend. That leaves one for the client's tools.
//! None of them lies between two boundaries, so no reused section has one.

use std::ops::Range;

use super::Boundary;
use crate::Format;
use crate::fields::with_field;
use crate::json::{fields_of, get_field, items};
use crate::stored::kind;

const EPHEMERAL: &str = r#"{"type":"ephemeral"}"#;

/// Where a request has breakpoints.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Breakpoints {
    pub(crate) in_system: bool,
    pub(crate) in_messages: bool,
}

impl Breakpoints {
    /// Adds them to the request that `json` has from `start` on. Keeps the `entries` of its list of messages
    /// in step.
    pub(super) fn add(self, format: Format, json: &mut Vec<u8>, start: usize, entries: &mut [Boundary]) {
        let Some(last) = entries.len().checked_sub(1) else { return };
        let marked = if last == 0 { &[last][..] } else { &[last, 0] };
        for &at in marked.iter().filter(|_| self.in_messages) {
            let end = entries.get(at + 1).map_or(json.len() - "]}".len(), |next| next.offset);
            let begin = entries[at].offset + usize::from(json.get(entries[at].offset) == Some(&b','));
            replace(json, begin..end, &mut entries[at + 1..], |message| in_message(format, message));
        }
        if self.in_system {
            replace(json, start..entries[0].offset, entries, |head| {
                let system = fields_of(head).next().filter(|field| field.name == "system")?.value;
                let (before, rest) = head.split_at(system.as_ptr().addr() - head.as_ptr().addr());
                Some([before, &in_content(format, system)?, &rest[system.len()..]].concat())
            });
        }
    }
}

fn replace(
    json: &mut Vec<u8>,
    range: Range<usize>,
    later: &mut [Boundary],
    with: impl Fn(&str) -> Option<String>,
) {
    let Some(new) = json.get(range.clone()).and_then(|old| with(str::from_utf8(old).ok()?)) else { return };
    later.iter_mut().for_each(|entry| entry.offset = entry.offset + new.len() - range.len());
    json.splice(range, new.into_bytes());
}

fn in_message(format: Format, message: &str) -> Option<String> {
    get_field(message, "role").filter(|role| matches!(*role, r#""user""# | r#""tool""#))?;
    if format == Format::AiSdk {
        let path = ["providerOptions", "anthropic", "cacheControl"];
        let has_own = path.into_iter().try_fold(message, get_field).is_some();
        return (!has_own).then(|| with_field(message, &path, Some(EPHEMERAL)));
    }
    Some(with_field(message, &["content"], Some(&in_content(format, get_field(message, "content")?)?)))
}

fn in_content(format: Format, content: &str) -> Option<String> {
    if format == Format::Anthropic && content.starts_with('"') {
        return Some(format!(r#"[{{"type":"text","text":{content},"cache_control":{EPHEMERAL}}}]"#));
    }
    let last = items(content).last()?;
    let before = &content[..last.as_ptr().addr() - content.as_ptr().addr()];
    match format {
        Format::Anthropic if matches!(&*kind(last), "text" | "tool_result" | "image" | "document") => {
            Some(format!("{before}{}]", with_field(last, &["cache_control"], Some(EPHEMERAL))))
        }
        // Bedrock rejects a breakpoint directly after most documents.
        Format::Bedrock if get_field(last, "document").is_none() => {
            Some(format!(r#"{before}{last},{{"cachePoint":{{"type":"default"}}}}]"#))
        }
        _ => None,
    }
}
