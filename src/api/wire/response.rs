//! Writes responses by copying stored bytes into one buffer. Message bodies are not parsed or serialised
//! again, unless a provider's format is asked for.

use std::borrow::Cow;
use std::ops::RangeInclusive;

use axum::body::Body;
use axum::response::Response;
use http::{HeaderValue, StatusCode, header};
use serde::Serialize;

use super::json_writer::Json;
use super::viewed::{Viewed, Viewer};
use crate::api::JSON_UTF8;
use crate::api::access::Principal;
use crate::conversation::{ConversationId, Cut, Description, LeftOut, OverBudget, Reason, Segment, patched};
use crate::formats::Format;
use crate::formats::fallback::Fallback;
use crate::formats::receipt::{RequestReceipt, Reserved};
use crate::formats::request::{Boundary, Gap, Note, Request};
use crate::formats::search::Snippet;
use crate::formats::stored::original::Original;
use crate::shards::{EventPage, Hit, StoredEvent, Window, WindowMessage};

/// Bytes that an event takes in a response besides its body: seq, token count, time and their keys.
const STAMPS_BYTES: usize = 128;
/// A page of a listing ends early once its JSON is longer than this, because metadata may be large.
const LISTING_BYTES_MAX: usize = 4 << 20;

/// How the context of a model is used, for the budget of a whole request.
#[derive(Clone, Copy)]
pub(crate) struct RequestSizes {
    pub budget_tokens: u64,
    pub reserved_tokens: u64,
    pub output_tokens: u64,
    pub input_tokens: u64,
}

/// The building blocks of responses. Each writes an object, or a part of one.
impl Json {
    /// One event of the log.
    fn event(&mut self, event: &Viewed<'_>) -> &mut Json {
        self.raw(r#"{"seq":"#).number(event.seq).raw(",").raw(event.patched_body());
        self.event_stamps(event)
    }

    /// One event of the log without line breaks, for formats in which a line break is a delimiter.
    pub(crate) fn event_on_one_line(&mut self, event: &Viewed<'_>) -> &mut Json {
        self.raw(r#"{"seq":"#).number(event.seq).raw(",").raw_on_one_line(event.patched_body());
        self.event_stamps(event)
    }

    /// One event on one line, with its message in the format of the SDK that sent it. A message of another
    /// shape stays in the server's own format, which `"format":null` says.
    pub(crate) fn event_as(&mut self, event: &Viewed<'_>, format: Format) -> &mut Json {
        self.raw(r#"{"seq":"#).number(event.seq).fields_as(event, format)
    }

    /// A queued message, in the form of an event. It has its number in place of a seq.
    pub(crate) fn queued(&mut self, format: Option<Format>, message: &Viewed<'_>) -> &mut Json {
        self.raw(r#"{"queued":"#).number(message.seq);
        match format {
            None => self.raw(",").raw(&message.body).event_stamps(message),
            Some(format) => self.fields_as(message, format),
        }
    }

    fn fields_as(&mut self, event: &Viewed<'_>, format: Format) -> &mut Json {
        let sent = std::str::from_utf8(&event.body).ok().and_then(|body| Original::of(body, format));
        match sent {
            Some(Original { message, metadata, created_at, is_redacted }) => {
                self.raw(r#","message":"#).raw_on_one_line(message);
                // Patched keys stay outside the message, so that it still equals the stored one when an SDK
                // sends it back.
                let metadata = match (metadata.map(str::as_bytes), event.patch.as_deref()) {
                    (appended, Some(patch)) => Some(Cow::Owned(patched(appended.unwrap_or(b"{}"), patch))),
                    (appended, None) => appended.map(Cow::Borrowed),
                };
                if let Some(metadata) = metadata {
                    self.raw(r#","metadata":"#).raw_on_one_line(metadata);
                }
                if let Some(created_at) = created_at {
                    self.raw(r#","created_at":"#).raw(created_at);
                }
                if is_redacted {
                    self.raw(r#","erased":true"#);
                }
            }
            None => {
                self.raw(r#","format":null,"message":{"#).raw_on_one_line(event.patched_body()).raw("}");
            }
        }
        self.event_stamps(event)
    }

    /// One event of the log, with its message in the given format if there is one.
    fn event_in(&mut self, format: Option<Format>, event: &Viewed<'_>) -> &mut Json {
        match format {
            None => self.event(event),
            Some(format) => self.event_as(event, format),
        }
    }

    /// One message of a window.
    pub(crate) fn message(&mut self, message: &WindowMessage) -> &mut Json {
        self.raw(r#"{"seq":"#).number(message.seq);
        if let Some(to_seq) = message.to_seq {
            self.raw(r#","to_seq":"#).number(to_seq);
        }
        self.raw(",").raw(&message.body);
        self.stamps(Some(message.token_count), message.inserted_at_ms)
    }

    /// Appends the field with the token counts of a message's parts, if it has any.
    pub(crate) fn part_tokens(&mut self, counts: &[(u32, u32)]) -> &mut Json {
        if counts.is_empty() {
            return self;
        }
        self.raw(r#","part_tokens":"#).list(counts, |json, (tokens, marker_tokens)| {
            json.raw("[").number((*tokens).into()).raw(",").number((*marker_tokens).into()).raw("]");
        })
    }

    fn event_stamps(&mut self, event: &Viewed<'_>) -> &mut Json {
        if event.rewound {
            self.raw(r#","taken_back":true"#);
        }
        if let Some(original) = event.copy_of {
            self.raw(r#","copy_of":"#).number(original);
        }
        if !event.versions.is_empty() {
            self.raw(r#","versions":"#).list(event.versions, |json, seq| _ = json.number(*seq));
        }
        if !event.next_versions.is_empty() {
            self.raw(r#","next_versions":"#).list(event.next_versions, |json, seq| _ = json.number(*seq));
        }
        if let Some(snippet) = event.hit {
            self.hit(&format!(r#""seq":{}"#, event.seq), snippet);
        }
        self.stamps(event.token_count, event.inserted_at_ms)
    }

    /// Appends the field `hit`, which shows where a search matches. `place` is the JSON field that names the
    /// matching message or metadata key.
    fn hit(&mut self, place: &str, snippet: &Snippet) {
        self.raw(r#","hit":{"#).raw(place).raw(r#","snippet":"#).string(&snippet.text);
        self.raw(r#","matches":"#).list(&snippet.matches, |json, found| {
            json.raw(r#"{"start":"#)
                .number(found.start as u64)
                .raw(r#","end":"#)
                .number(found.end as u64)
                .raw("}");
        });
        self.raw("}");
    }

    fn stamps(&mut self, token_count: Option<u32>, inserted_at_ms: u64) -> &mut Json {
        if let Some(token_count) = token_count {
            self.raw(r#","token_count":"#).number(token_count.into());
        }
        self.raw(r#","inserted_at":"#).time(inserted_at_ms).raw("}")
    }

    /// Appends the fields that say how full a window is.
    fn sizes(
        &mut self,
        window: &Window,
        of_request: Option<RequestSizes>,
        fallback: &Fallback,
        manifest: &str,
    ) {
        self.raw(r#","used_tokens":"#).number(window.used_tokens);
        if let Some(sizes) = of_request {
            self.raw(r#","budget_tokens":"#).number(sizes.budget_tokens);
            self.raw(r#","reserved_tokens":"#).number(sizes.reserved_tokens);
            self.raw(r#","input_tokens":"#).number(sizes.input_tokens);
        }
        if let Some(of_window) = window.receipt {
            let reserved =
                of_request.map(|of| Reserved { preamble: of.reserved_tokens, output: of.output_tokens });
            let mut receipt = RequestReceipt { window: of_window, reserved }.to_string();
            receipt.push_str(manifest);
            receipt.extend(fallback.attempt().map(|attempt| attempt.to_string()));
            self.raw(r#","receipt":"#).string(&receipt);
        }
        if let Some(step) = fallback.step() {
            self.raw(r#","fallback":"#).string(step.name());
        }
        if fallback.is_uncached() {
            self.raw(r#","uncached":true"#);
        }
        if fallback.is_probe() {
            self.raw(r#","probe":true"#);
        }
        if let Some(truncation) = window.truncation {
            self.raw(r#","truncation":{"sent_tokens":"#).number(truncation.sent_tokens);
            self.raw(r#","billed_tokens":"#).number(truncation.billed_tokens);
            self.raw(r#","context_tokens":"#).number(truncation.context_tokens).raw("}");
        }
        if let Some(tokens) = window.unread_reasoning {
            self.raw(r#","unread_reasoning_tokens":"#).number(tokens);
        }
        if fallback.is_halved() {
            self.raw(r#","cut_by":"half""#);
        } else if window.is_cut_by_overflow {
            self.raw(r#","cut_by":"overflow""#);
        }
        if window.binds_reasoning {
            self.raw(r#","binds_reasoning":true"#);
        }
        if let Some(family) = window.model.family() {
            self.raw(r#","family":"#).string(family);
        }
        // Bedrock also needs an opening for models of no known family, such as Amazon's Titan.
        if window.model.family().is_some() || window.model.needs_opening() {
            self.raw(r#","needs_opening":"#).bool(window.model.needs_opening());
        }
        if let Some(roles) = window.roles.name() {
            self.raw(r#","roles":"#).string(roles);
        }
        self.raw(r#","needs_compaction":"#).bool(window.needs_compaction);
        self.raw(r#","compaction_due":"#).bool(window.compaction_due);
    }

    /// Appends one more field: what a window leaves out. Each range names the `summaries` that it contains.
    fn left_out(&mut self, left_out: &[LeftOut], mut summaries: &[(u64, u64)]) {
        self.raw(r#","left_out":"#).list(left_out, |json, left_out| {
            json.raw("{").range(left_out.from_seq..=left_out.to_seq);
            json.raw(r#","reason":""#).raw(left_out.reason.as_str()).raw("\"");
            let within;
            (within, summaries) =
                summaries.split_at(summaries.partition_point(|(_, to)| *to <= left_out.to_seq));
            if !within.is_empty() {
                json.summaries(within);
            }
            json.raw("}");
        });
    }

    /// Appends one more field: the ranges of some summaries.
    fn summaries(&mut self, ranges: &[(u64, u64)]) {
        self.raw(r#","summaries":"#).list(ranges, |json, (from_seq, to_seq)| {
            json.raw("{").range(*from_seq..=*to_seq).raw("}");
        });
    }

    /// Appends the number of notes, if there are any. With `explain`, also the notes.
    fn notes(&mut self, window: &Window, of_request: &[Note<'_>], gaps: &[Gap], explain: bool) {
        let in_gaps: usize = gaps.iter().map(|gap| gap.section.note_count).sum();
        let count = window.notes.len() + of_request.len() + in_gaps;
        if count > 0 {
            self.raw(r#","omitted":"#).number(count as u64);
        }
        if explain {
            let of_window = window.notes.iter().map(|note| (note.seq, note.text.clone()));
            let mut notes: Vec<_> =
                of_window.chain(of_request.iter().map(|note| (note.seq, note.text()))).collect();
            notes.sort_by_key(|(seq, _)| *seq);
            self.raw(r#","notes":"#).list(&notes, |json, (seq, text)| {
                json.raw(r#"{"seq":"#).number(*seq).raw(r#","text":"#).string(text).raw("}");
            });
        }
    }

    /// A conversation with its settings and state, as far as the caller sees them. The object stays open.
    fn conversation(&mut self, caller: &Principal, id: &ConversationId, of: &Description) -> &mut Json {
        if let Some(keys) = caller.visible_metadata() {
            self.viewed_conversation(id, of, keys);
            return self;
        }
        self.raw(r#"{"id":"#).string(id.as_str());
        self.raw(r#","token_budget":"#).number(of.token_budget);
        self.raw(r#","trigger_ratio":"#).raw(of.trigger_ratio.to_string());
        self.raw(r#","policy":"#).raw(&of.policy);
        self.raw(r#","metadata":"#).raw(&of.metadata);
        self.raw(r#","status":""#).raw(of.status.as_str());
        self.raw(r#"","version":"#).number(of.version);
        self.raw(r#","last_seq":"#).number(of.last_seq);
        self.raw(r#","created_at":"#).time(of.created_at_ms);
        self.raw(r#","updated_at":"#).time(of.updated_at_ms);
        // Write only the kind of expiry that was set, so that a client can send back what it has read.
        match (of.expires_after_ms, of.expires_at_ms) {
            (Some(after_ms), _) => self.raw(r#","expires_in_seconds":"#).number(after_ms / 1_000),
            (None, Some(due_ms)) => self.raw(r#","expires_at":"#).time(due_ms),
            (None, None) => self,
        }
    }
}

impl From<Json> for Body {
    fn from(json: Json) -> Body {
        Body::from(json.finish())
    }
}

/// Responds with a finished JSON text.
pub(crate) fn respond(status: StatusCode, text: impl Into<Body>) -> Response {
    let mut response = Response::new(text.into());
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(JSON_UTF8));
    response
}

/// Responds with a value whose type is also its schema in the API document.
pub(crate) fn json(status: StatusCode, value: &impl Serialize) -> Response {
    respond(status, serde_json::to_vec(value).expect("a response has only strings as keys"))
}

/// A conversation with its settings and state.
pub(crate) fn conversation(
    caller: &Principal,
    status: StatusCode,
    id: &ConversationId,
    description: &Description,
) -> Response {
    let mut json = Json::with_capacity(512);
    json.conversation(caller, id, description).raw("}");
    respond(status, json)
}

/// The rows of a listing, and how many of them fit. The JSON object is left open, for more fields after them.
pub(crate) fn listing<'a>(
    caller: &Principal,
    rows: impl ExactSizeIterator<Item = (&'a ConversationId, &'a Description, Option<&'a Hit>)>,
) -> (Json, usize) {
    let mut json = Json::with_capacity(rows.len() * 512 + 64);
    let mut count = 0;
    json.raw(r#"{"conversations":["#);
    for (id, description, hit) in rows {
        if json.len() > LISTING_BYTES_MAX {
            break;
        }
        json.raw(if count > 0 { "," } else { "" }).conversation(caller, id, description);
        if let Some(state) = description.queue {
            json.raw(r#","queue":"#).string(state.as_str());
        }
        if let Some(losses) = description.losses {
            json.raw(r#","losses":"#).number(losses.into());
        }
        if let Some(retention) =
            description.retention.as_ref().filter(|_| caller.visible_metadata().is_none())
        {
            json.raw(r#","retention":{"seconds":"#).number(retention.after_ms / 1_000);
            json.raw(r#","keys":"#).raw(serde_json::json!(retention.keys).to_string());
            json.raw(r#","expires_at":"#).time(retention.due_ms).raw("}");
        }
        json.raw(r#","replying":"#).bool(description.is_replying);
        match hit {
            Some(Hit::Event { seq, is_gap, snippet }) => {
                let rewound = if *is_gap { r#","taken_back":true"# } else { "" };
                json.hit(&format!(r#""seq":{seq}{rewound}"#), snippet);
            }
            Some(Hit::Metadata(key, snippet)) => {
                json.hit(&format!(r#""key":{}"#, serde_json::Value::from(&**key)), snippet);
            }
            None => {}
        }
        json.raw("}");
        count += 1;
    }
    json.raw("]");
    (json, count)
}

/// One event of the log.
pub(crate) fn event(format: Option<Format>, event: &Viewed<'_>) -> Response {
    let mut json = Json::with_capacity(event.body.len() + STAMPS_BYTES);
    json.event_in(format, event);
    respond(StatusCode::OK, json)
}

/// A page of the log. `next_cursor` is where the next page begins. `reset` says that the id has a new
/// generation, so the client must discard the events that it has.
pub(crate) fn event_page(
    viewer: &Viewer,
    format: Option<Format>,
    page: &EventPage,
    next_cursor: Option<u64>,
    reset: bool,
) -> Response {
    let mut json = events(viewer, format, &page.events);
    json.raw(r#","next_cursor":"#).optional(next_cursor);
    json.raw(r#","has_more":"#).bool(page.has_more);
    if page.scan.is_some_and(|scan| scan.has_skipped_trimmed) {
        json.raw(r#","trimmed":true"#);
    }
    if page.scan.is_some_and(|scan| scan.has_skipped_damaged) {
        json.raw(r#","damaged":true"#);
    }
    if reset {
        json.raw(r#","reset":true"#);
    }
    json.raw("}");
    respond(StatusCode::OK, json)
}

/// A page counted from the end of the log. `next_offset` is where the page before it begins, if there is one.
pub(crate) fn event_tail(
    viewer: &Viewer,
    format: Option<Format>,
    page: &EventPage,
    next_offset: Option<u64>,
) -> Response {
    let mut json = events(viewer, format, &page.events);
    json.raw(r#","next_offset":"#).optional(next_offset);
    json.raw(r#","has_more":"#).bool(next_offset.is_some()).raw("}");
    respond(StatusCode::OK, json)
}

/// The rewound events. `page` is `None` if they were not read.
pub(crate) fn rewound(
    format: Option<Format>,
    version: u64,
    range: RangeInclusive<u64>,
    page: Option<&EventPage>,
) -> Response {
    let has_more = page.map_or(!range.is_empty(), |page| page.has_more);
    let mut json = events(&Viewer::ALL, format, page.map_or(&[][..], |page| page.events.as_slice()));
    json.raw(r#","version":"#).number(version).raw(",").range(range);
    json.raw(r#","has_more":"#).bool(has_more).raw("}");
    respond(StatusCode::OK, json)
}

/// The visible events. The JSON object is left open, for more fields after the list.
fn events(viewer: &Viewer, format: Option<Format>, events: &[StoredEvent]) -> Json {
    let bodies: usize = events.iter().map(|event| event.body.len() + STAMPS_BYTES).sum();
    let mut json = Json::with_capacity(bodies + 128);
    let visible = events.iter().filter_map(|event| viewer.event(event));
    json.raw(r#"{"events":"#).list(visible, |json, event| {
        json.event_in(format, &event);
    });
    json
}

/// The window of a conversation, and the boundaries between its messages. With `explain`, also what was left
/// out.
pub(crate) fn window(
    window: &Window,
    sizes: Option<RequestSizes>,
    fallback: &Fallback,
    manifest: &str,
    explain: bool,
) -> (Vec<u8>, Vec<Boundary>) {
    let bodies: usize = window.messages.iter().map(|message| message.body.len() + STAMPS_BYTES).sum();
    let mut json = Json::with_capacity(bodies + 256);
    json.raw(r#"{"version":"#).number(window.version);
    let mut boundaries = Vec::with_capacity(window.messages.len());
    json.raw(r#","messages":"#).list(window.messages.iter().enumerate(), |json, (before, message)| {
        boundaries.extend((before > 0).then(|| Boundary { before, offset: json.len() - ",".len() }));
        json.message(message);
    });
    json.sizes(window, sizes, fallback, manifest);
    json.raw(r#","segments":"#).list(&window.segments, |json, segment| {
        let (kind, from, to) = match segment {
            Segment::Summary { from_seq, to_seq } => ("summary", *from_seq, *to_seq),
            Segment::Live { from_seq, to_seq } => ("live", *from_seq, *to_seq),
        };
        json.raw(r#"{"type":""#).raw(kind).raw(r#"","#).range(from..=to).raw("}");
    });
    if let Some(over) = &window.over_budget {
        json.raw(r#","over_budget":{"seq":"#).number(over.seq);
        json.raw(r#","token_count":"#).number(over.token_count.into()).raw("}");
    }
    match &window.over_budget {
        _ if explain => json.left_out(&window.left_out, &window.summaries_left_out),
        // Even without `explain`, the client must see that this window is incomplete.
        Some(OverBudget { seq, .. }) => {
            json.left_out(&[LeftOut { from_seq: *seq, to_seq: *seq, reason: Reason::ExceedsBudget }], &[]);
        }
        None => {}
    }
    json.notes(window, &[], &[], explain && !window.notes.is_empty());
    json.raw("}");
    (json.finish(), boundaries)
}

/// A request to a provider's model, and its boundaries. With `explain`, also what happened to each message.
pub(crate) fn request(
    window: &Window,
    sizes: Option<RequestSizes>,
    fallback: &Fallback,
    manifest: &str,
    request: &mut Request<'_>,
    gaps: &[Gap],
    explain: bool,
) -> (Vec<u8>, Vec<Boundary>) {
    let mut boundaries = Vec::new();
    let mut json = Json::with_capacity(request.bytes() + 256);
    json.raw(r#"{"version":"#).number(window.version);
    json.sizes(window, sizes, fallback, manifest);
    let cut = window.cut.unwrap_or(Cut { seq: 1, version: window.version, rebound: u64::MAX });
    json.raw(r#","cut_seq":"#)
        .number(cut.seq)
        .raw(r#","cut_version":"#)
        .number(cut.version.max(version_of(window, request.displaced_by)));
    json.raw(r#","request":"#).written(|out| boundaries = request.write(out));
    if let Some(breakpoint) = &request.instructions_breakpoint {
        json.raw(r#","instructions_breakpoint":"#).raw(breakpoint);
    }
    if explain {
        json.left_out(&window.left_out, &window.summaries_left_out);
    }
    json.notes(window, &request.notes, gaps, explain);
    json.raw("}");
    (json.finish(), boundaries)
}

/// The version that appended an event of the window, or a later one if the conversation was changed in other
/// ways since. 0 for seq 0.
fn version_of(window: &Window, seq: u64) -> u64 {
    let newest = window.messages.last().map_or(0, |message| message.to_seq.unwrap_or(message.seq));
    if seq == 0 { 0 } else { window.version.saturating_sub(newest.saturating_sub(seq)) }
}
