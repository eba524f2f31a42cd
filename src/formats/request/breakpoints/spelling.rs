//! Finds and writes cache breakpoints in the JSON of a request.
//!
//! | Format | Breakpoint |
//! | --- | --- |
//! | Anthropic | `cache_control` in a block |
//! | Chat Completions, for gateways | `cache_control` in a part or a message |
//! | Bedrock | a block of its own, `cachePoint` |
//! | AI SDK | `cacheControl` or `cachePoint` in the `providerOptions` of a part or a message |

use std::collections::BTreeSet;
use std::ops::Range;

use super::CacheTtl;
use crate::Format;
use crate::json::fields::{is_spelling, with_field};
use crate::json::{Field, Walk, fields_of, get_field, items, string};
use crate::stored::kind;

/// Fields whose values may have breakpoints. Others, such as a tool's input or schema, are the client's data.
const CONTAINERS: [&str; 6] = ["content", "output", "source", "tool_calls", "function", "tools"];
/// Nothing is looked for below this depth. Each level scans its content again.
const DEPTH_MAX: usize = 8;

/// A range of the JSON, and what replaces it.
pub(super) type Edit = (Range<usize>, String);

/// A breakpoint that the client has set.
pub(super) struct Stored<'j> {
    /// The message, block or tool that has the breakpoint.
    pub(super) holder: &'j str,
    /// The breakpoint's fields. The AI SDK has one per provider, but only one provider receives the request,
    /// so they count as one breakpoint.
    fields: Vec<Field<'j>>,
}

impl Stored<'_> {
    pub(super) fn ttl(&self) -> CacheTtl {
        self.fields.iter().map(ttl_of).max().unwrap_or_default()
    }
}

fn ttl_of(field: &Field<'_>) -> CacheTtl {
    if get_field(field.value, "ttl") == Some(r#""1h""#) { CacheTtl::Hour } else { CacheTtl::FiveMinutes }
}

fn with_ttl(breakpoint: &str, ttl: CacheTtl) -> String {
    with_field(breakpoint, &["ttl"], (ttl == CacheTtl::Hour).then_some(r#""1h""#))
}

/// The breakpoints in messages, blocks, tools or lists of them, in the order in which Claude reads them.
pub(super) fn find<'j>(values: impl IntoIterator<Item = &'j str>) -> Vec<Stored<'j>> {
    let mut found = Vec::new();
    values.into_iter().for_each(|value| find_in(value, 0, &mut found));
    found
}

fn find_in<'j>(json: &'j str, depth: usize, found: &mut Vec<Stored<'j>>) {
    if depth > DEPTH_MAX {
        return;
    }
    if !json.starts_with('{') {
        return items(json).for_each(|item| find_in(item, depth + 1, found));
    }
    let is_breakpoint = |field: &Field<'_>| {
        let names = ["cache_control", "cachePoint"];
        field.value.starts_with('{') && names.iter().any(|name| is_spelling(&field.name, name))
    };
    let mut fields = Vec::new();
    let has_parts = kind(json) == "content";
    for field in fields_of(json) {
        if field.name == "providerOptions" {
            let providers = fields_of(field.value).filter(|provider| provider.value.starts_with('{'));
            fields.extend(providers.flat_map(|provider| fields_of(provider.value)).filter(is_breakpoint));
        } else if CONTAINERS.contains(&&*field.name) || field.name == "value" && has_parts {
            find_in(field.value, depth + 1, found);
        } else if is_breakpoint(&field) {
            fields.push(field);
        }
    }
    if !fields.is_empty() {
        found.push(Stored { holder: json, fields });
    }
}

/// Whether the entry that begins here is the assistant's.
pub(super) fn is_reply(entry: &[u8]) -> bool {
    entry.strip_prefix(b",").unwrap_or(entry).starts_with(br#"{"role":"assistant""#)
}

/// How many blocks Claude gets for a message, at most. Gateways list calls and reasoning separately.
pub(super) fn block_count(message: &str) -> usize {
    let count = |field: Field<'_>| match field.value.as_bytes().first() {
        Some(b'"') => usize::from(field.name == "content"),
        _ => items(field.value).count(),
    };
    fields_of(message).map(count).sum()
}

/// Where a breakpoint can be added.
#[derive(Clone, Copy)]
pub(super) struct Place<'j> {
    /// The block, text or message with which the cached prefix ends.
    pub(super) block: &'j str,
    /// What gets the breakpoint: the block, or its message.
    holder: &'j str,
}

impl<'j> Place<'j> {
    fn of(block: &'j str) -> Place<'j> {
        Place { block, holder: block }
    }
}

/// Reads and edits breakpoints in `json`, a buffer that ends with a request. All string arguments must be
/// slices of that buffer.
#[derive(Clone, Copy)]
pub(super) struct Speller<'j> {
    pub(super) json: &'j [u8],
    pub(super) format: Format,
    /// Whether the AI SDK may send the request to Bedrock's Converse.
    pub(super) is_on_bedrock: bool,
    /// Whether the model takes no breakpoint in a message with tool results, or directly after any media.
    pub(super) is_restricted: bool,
    /// The IDs of the calls that Claude's code has made. Neither they nor their results take a breakpoint.
    pub(super) calls_of_code: &'j BTreeSet<String>,
}

impl<'j> Speller<'j> {
    pub(super) fn text(self, range: Range<usize>) -> &'j str {
        str::from_utf8(&self.json[range]).unwrap_or_default()
    }

    pub(super) fn range(self, text: &str) -> Range<usize> {
        let start = text.as_ptr().addr() - self.json.as_ptr().addr();
        start..start + text.len()
    }

    /// The system prompt in the `head` of a request, which is all before its first entry.
    pub(super) fn system(self, head: Range<usize>) -> &'j str {
        let before = if self.format == Format::OpenaiChat { r#"{"messages":["# } else { r#"{"system":"# };
        Walk::new(self.text(head)).get_field(before).unwrap_or_default()
    }

    pub(super) fn in_system(self, system: &'j str) -> Option<Place<'j>> {
        match self.format {
            Format::OpenaiChat => self.in_content(get_field(system, "content")?),
            Format::AiSdk if system.starts_with('[') => items(system).last().map(Place::of),
            _ => self.in_content(system),
        }
    }

    /// The last place for a breakpoint in a user or tool message. Claude accepts no breakpoint in a system
    /// reminder.
    pub(super) fn in_message(self, message: &'j str) -> Option<Place<'j>> {
        let role = Walk::new(message).get_field(r#"{"role":"#)?;
        let is_tool = role == r#""tool""#;
        if !is_tool && role != r#""user""# {
            return None;
        }
        // Mark the message: LiteLLM would leave a part's breakpoint inside the result, which Claude may
        // reject.
        if is_tool && self.format == Format::OpenaiChat {
            return Some(Place::of(message));
        }
        let content = get_field(message, "content")?;
        let has_result = || items(content).any(|block| get_field(block, "toolResult").is_some());
        if self.is_restricted && (is_tool || has_result()) {
            return None;
        }
        let place = self.in_content(content)?;
        if self.format != Format::AiSdk {
            return Some(place);
        }
        // Most AI SDK providers put a message's breakpoint on its last part, but OpenRouter's puts it on each
        // result.
        let is_last = self.range(place.block).end + "]".len() >= self.range(content).end;
        let is_first = self.range(place.block).start <= self.range(content).start + "[".len();
        Some(if is_last && (is_first || !is_tool) { Place { holder: message, ..place } } else { place })
    }

    fn in_content(self, content: &'j str) -> Option<Place<'j>> {
        if content.starts_with('"') {
            return Some(Place::of(content));
        }
        items(content).filter(|block| self.takes_breakpoint(block)).last().map(Place::of)
    }

    fn takes_breakpoint(self, block: &str) -> bool {
        // Bedrock rejects a breakpoint directly after most documents.
        if self.format == Format::Bedrock {
            return fields_of(block).all(|field| match &*field.name {
                "document" | "cachePoint" => false,
                "image" | "video" | "audio" => !self.is_restricted,
                _ => true,
            });
        }
        match &*kind(block) {
            _ if self.is_for_code(block) => false,
            kind if self.is_restricted => kind == "text",
            "text" | "image" | "image_url" | "document" | "search_result" | "tool_result" | "tool-result" => {
                true
            }
            "file" if self.format == Format::AiSdk => {
                !self.is_on_bedrock
                    || get_field(block, "mediaType").is_some_and(|of| of.starts_with("\"image"))
            }
            _ => false,
        }
    }

    fn is_for_code(self, block: &str) -> bool {
        let names_call = |field: Field<'_>| {
            matches!(&*field.name, "id" | "tool_use_id" | "toolCallId")
                && string(field.value).is_some_and(|id| self.calls_of_code.contains(&*id))
        };
        !self.calls_of_code.is_empty() && fields_of(block).any(names_call)
    }

    /// Where in a message the calls of code and their results are. A breakpoint on the message counts for its
    /// last block.
    pub(super) fn blocks_for_code(self, message: &'j str) -> Vec<Range<usize>> {
        let content = get_field(message, "content").filter(|content| content.starts_with('['));
        let mut blocks = items(content.unwrap_or_default()).peekable();
        let mut found = Vec::new();
        while let Some(block) = blocks.next() {
            let end = self.range(if blocks.peek().is_some() { block } else { message }).end;
            found.extend(self.is_for_code(block).then(|| self.range(block).start..end));
        }
        found
    }

    /// The part to which a tool message's breakpoint must move, because on the message it would count once
    /// for each result.
    pub(super) fn better_place(self, stored: &Stored<'j>) -> Option<Place<'j>> {
        let is_on_results = self.format == Format::AiSdk && stored.holder.starts_with(r#"{"role":"tool""#);
        is_on_results.then(|| self.in_message(stored.holder))?.filter(|place| place.holder != stored.holder)
    }

    /// An object that has only a breakpoint.
    pub(super) fn alone(self, ttl: CacheTtl) -> String {
        self.marked("{}", ttl)
    }

    /// The `object` with a breakpoint.
    fn marked(self, object: &str, ttl: CacheTtl) -> String {
        let control = with_ttl(r#"{"type":"ephemeral"}"#, ttl);
        let point = || with_ttl(r#"{"type":"default"}"#, ttl);
        match self.format {
            Format::Bedrock => with_field(object, &["cachePoint"], Some(&point())),
            Format::AiSdk => {
                // OpenRouter's provider reads Anthropic's options too.
                let object =
                    with_field(object, &["providerOptions", "anthropic", "cacheControl"], Some(&control));
                if !self.is_on_bedrock {
                    return object;
                }
                with_field(&object, &["providerOptions", "bedrock", "cachePoint"], Some(&point()))
            }
            _ => with_field(object, &["cache_control"], Some(&control)),
        }
    }

    /// Adds a breakpoint. If it was `moved` from elsewhere and had Bedrock's `cachePoint`, it keeps that
    /// option.
    pub(super) fn add(
        mut self,
        Place { holder, .. }: Place<'j>,
        ttl: CacheTtl,
        moved: Option<&Stored<'_>>,
    ) -> Edit {
        self.is_on_bedrock |=
            moved.is_some_and(|moved| moved.fields.iter().any(|field| field.name == "cachePoint"));
        let end = self.range(holder).end;
        if self.format == Format::Bedrock {
            return (end..end, format!(",{}", self.alone(ttl)));
        }
        if holder.starts_with('"') {
            let head = if self.format == Format::AiSdk {
                r#""role":"system","content""#
            } else {
                r#""type":"text","text""#
            };
            return (self.range(holder), format!("[{{{head}:{holder},{}]", &self.alone(ttl)[1..]));
        }
        // Other breakpoints may be edited within the holder, so the rest of it is left alone.
        match fields_of(holder).filter(|field| field.name == "providerOptions").last() {
            Some(options) if self.format == Format::AiSdk => {
                let marked = self.marked(&format!("{{{}}}", options.text), ttl);
                (self.range(options.text), marked[1..marked.len() - 1].to_owned())
            }
            _ => (end - 1..end, format!(",{}", &self.alone(ttl)[1..])),
        }
    }

    pub(super) fn remove(self, stored: &Stored<'j>, edits: &mut Vec<Edit>) {
        let holder = self.range(stored.holder);
        let is_in_list = !self.json[..holder.start].trim_ascii_end().ends_with(b":");
        if is_in_list && fields_of(stored.holder).count() == 1 {
            return edits.push((holder, String::new()));
        }
        edits.extend(stored.fields.iter().map(|field| (self.range(field.text), String::new())));
    }

    pub(super) fn set_ttl(self, stored: &Stored<'j>, ttl: CacheTtl, edits: &mut Vec<Edit>) {
        let others = stored.fields.iter().filter(|field| ttl_of(field) != ttl);
        edits.extend(others.map(|field| (self.range(field.value), with_ttl(field.value, ttl))));
    }
}
