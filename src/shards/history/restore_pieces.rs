//! Turns a conversation's versions into the commands that write them again. Archives and backups are restored
//! with these.

use std::borrow::Cow;
use std::collections::BTreeSet;

use bytes::Bytes;
use serde_json::value::RawValue;
use xxhash_rust::xxh3::Xxh3;

use super::version::{StoredKind, StoredMessage, StoredSummary, StoredVersion};
use crate::conversation::{
    ChangeKind, EventId, Hints, NewMessage, PartFacts, PartKind, PartMeta, Queued, Restore, RestoreEnd,
    RestoredCheckpoints, RestoredKeys, RestoredSummary, RestoredVersion, RoleKind, ToolLinks, ToolRef,
    inspect_part,
};
use crate::formats::intake::hints::hints_of;
use crate::formats::others::mark_references;

/// About how many bytes one piece has, unless a single version is larger. With keys and metadata, its
/// encoding must fit into the smallest segment that a journal can have (1 MiB).
pub(super) const PIECE_BYTES: usize = 256 << 10;
/// What a message or another version takes in addition to its JSON.
const VERSION_BYTES: usize = 32;
/// The additional bytes for the token counts and the tool link of each part.
const PART_BYTES: usize = 24;
/// The additional bytes for the ID of an event.
const EVENT_ID_BYTES: usize = 24;

/// Some versions, with the command that restores them.
#[derive(Debug, Clone, PartialEq)]
pub struct Piece {
    /// The last of the versions. If there are none, the version that they would follow.
    pub upto: u64,
    /// [`digest_of_digests`] of the versions.
    pub digest: u128,
    pub restore: Restore,
    /// The tool links of its events, by seq. See [`Replay`](crate::conversation::Replay).
    pub links: Vec<(u64, ToolLinks)>,
}

/// Collects consecutive versions into pieces of limited size.
///
/// For example, after versions 0 to 4, of which 0 to 2 are in a finished piece:
/// - `done` has that piece, and `after` is 2.
/// - `versions` and `digests` have versions 3 and 4.
#[derive(Debug)]
pub struct Pieces {
    /// The version of the creation.
    first_version: u64,
    done: Vec<Piece>,
    after: Option<u64>,
    versions: Vec<RestoredVersion>,
    /// One for each version. `versions` has fewer entries, since events with the same time share one.
    digests: Vec<u128>,
    event_ids: Vec<(u64, EventId)>,
    links: Vec<(u64, ToolLinks)>,
    bytes: usize,
}

impl Pieces {
    /// Starts with no versions of a conversation that was created at `first_version`. The next one to add is
    /// `first`.
    pub fn new(first_version: u64, first: u64) -> Self {
        let after = (first > first_version).then(|| first - 1);
        Self {
            first_version,
            done: Vec::new(),
            after,
            versions: Vec::new(),
            digests: Vec::new(),
            event_ids: Vec::new(),
            links: Vec::new(),
            bytes: 0,
        }
    }

    /// The first version after all finished pieces.
    fn first(&self) -> u64 {
        self.after.map_or(self.first_version, |after| after + 1)
    }

    /// Adds the next version.
    ///
    /// # Errors
    /// If its messages cannot be parsed.
    pub fn add(&mut self, version: StoredVersion) -> Result<(), String> {
        let next = self.first() + self.digests.len() as u64;
        debug_assert_eq!(version.version, next, "versions are consecutive");
        let digest = version.digest();
        let (event_id, links) = match &version.kind {
            StoredKind::Event { seq, event_id, links, .. } => {
                (event_id.map(|own| (*seq, own)), links.clone().map(|links| (*seq, links)))
            }
            _ => (None, None),
        };
        let (restored, mut bytes) = restored(version.kind)?;
        bytes += if event_id.is_some() { EVENT_ID_BYTES } else { 0 };
        if self.bytes + bytes > PIECE_BYTES && !self.versions.is_empty() {
            self.cut(None, None);
        }
        self.bytes += bytes;
        self.digests.push(digest);
        self.event_ids.extend(event_id);
        self.links.extend(links);
        match (restored, self.versions.last_mut()) {
            (
                RestoredVersion::Events { inserted_at_ms, messages },
                Some(RestoredVersion::Events { inserted_at_ms: at, messages: before }),
            ) if *at == inserted_at_ms => before.extend(messages),
            (restored, _) => self.versions.push(restored),
        }
        Ok(())
    }

    fn cut(&mut self, keys: Option<RestoredKeys>, end: Option<RestoreEnd>) {
        let versions = std::mem::take(&mut self.versions);
        let digests = std::mem::take(&mut self.digests);
        let upto = (self.first() + digests.len() as u64).saturating_sub(1);
        let first_version = if self.after.is_none() { self.first_version } else { 0 };
        let event_ids = std::mem::take(&mut self.event_ids);
        let restore = Restore {
            after: self.after,
            versions,
            keys,
            end,
            first_version,
            event_ids,
            ..Restore::default()
        };
        let links = std::mem::take(&mut self.links);
        self.done.push(Piece { upto, digest: digest_of_digests(digests), restore, links });
        self.after = Some(upto);
        self.bytes = 0;
    }

    /// Returns the pieces, with a separate last piece for the graph checkpoints and `end`. That piece
    /// contains no versions, so an interrupted restore can send it again.
    pub(super) fn finish_with(
        mut self,
        keys: Option<RestoredKeys>,
        checkpoints: RestoredCheckpoints,
        end: Option<RestoreEnd>,
    ) -> Vec<Piece> {
        if !self.versions.is_empty() || keys.is_some() {
            self.cut(keys, None);
        }
        self.cut(None, end);
        if let Some(last) = self.done.last_mut() {
            last.restore.checkpoints = Some(checkpoints);
        }
        self.done
    }

    /// Returns the pieces. Keys and end go into the last one.
    pub fn finish(mut self, keys: Option<RestoredKeys>, end: Option<RestoreEnd>) -> Vec<Piece> {
        if !self.versions.is_empty() || keys.is_some() || end.is_some() {
            self.cut(keys, end);
        }
        self.done
    }

    /// Appends pieces that restore the queued messages: one piece for each request that queued some, since
    /// each request once fitted into a command.
    pub fn add_queued(pieces: &mut Vec<Piece>, queued: &[Queued], interrupted_upto: u64) {
        let Some(upto) = pieces.last().map(|last| last.upto) else { return };
        for request in queued.chunk_by(|a, b| a.number == b.number) {
            let queued = request.to_vec();
            let restore = Restore { after: Some(upto), queued, interrupted_upto, ..Restore::default() };
            pieces.push(Piece { upto, digest: digest_of_digests([]), restore, links: Vec::new() });
        }
    }
}

/// One digest for a sequence of versions, made of their own digests.
pub fn digest_of_digests(digests: impl IntoIterator<Item = u128>) -> u128 {
    let mut hasher = Xxh3::new();
    digests.into_iter().for_each(|digest| hasher.update(&digest.to_be_bytes()));
    hasher.digest128()
}

/// Returns a version in the form that a command writes, and about how many bytes it takes.
fn restored(kind: StoredKind) -> Result<(RestoredVersion, usize), String> {
    let change = match kind {
        StoredKind::Event { message, copy_of: Some(of_seq), .. } => {
            let inserted_at_ms = message.inserted_at_ms;
            let message = NewMessage { body: Bytes::new(), ..new_message(message)? };
            let bytes = messages_bytes(std::slice::from_ref(&message));
            return Ok((RestoredVersion::Copy { of_seq, inserted_at_ms, message }, bytes));
        }
        StoredKind::Event { message, copy_of: None, .. } => {
            let inserted_at_ms = message.inserted_at_ms;
            let messages = vec![new_message(message)?];
            let bytes = messages_bytes(&messages);
            return Ok((RestoredVersion::Events { inserted_at_ms, messages }, bytes));
        }
        StoredKind::Change(change) => change.try_map(restored_summary)?,
    };
    let bytes = match &change {
        ChangeKind::Created(settings) | ChangeKind::Settings(settings) => settings.policy.json().len(),
        ChangeKind::Compaction(summary) => messages_bytes(&summary.replacement),
        _ => 0,
    };
    Ok((RestoredVersion::Change(change), VERSION_BYTES + bytes))
}

fn restored_summary(summary: StoredSummary) -> Result<RestoredSummary, String> {
    let StoredSummary { from_seq, to_seq, replacement } = summary;
    let inserted_at_ms = replacement.first().map_or(0, |message| message.inserted_at_ms);
    let replacement = replacement.into_iter().map(new_message).collect::<Result<_, _>>()?;
    Ok(RestoredSummary { from_seq, to_seq, inserted_at_ms, replacement })
}

fn messages_bytes(messages: &[NewMessage]) -> usize {
    let bytes = |message: &NewMessage| VERSION_BYTES + message.body.len() + message.parts.len() * PART_BYTES;
    messages.iter().map(bytes).sum()
}

#[derive(serde::Deserialize)]
struct Body<'a> {
    #[serde(borrow)]
    role: Cow<'a, str>,
    parts: Vec<&'a RawValue>,
    metadata: &'a RawValue,
    tool_call_id: Option<&'a RawValue>,
}

/// The message as it was appended.
pub fn new_message(message: StoredMessage) -> Result<NewMessage, String> {
    let object = [b"{".as_slice(), &message.body, b"}"].concat();
    let body: Body<'_> = serde_json::from_slice(&object).map_err(|error| error.to_string())?;
    let of_text = [(message.token_count, 0)];
    let tokens = message.part_tokens.as_deref().unwrap_or(&of_text);
    if tokens.len() != body.parts.len() {
        return Err("a message has another number of parts than counts of tokens".to_owned());
    }
    let facts = match message.part_tokens {
        // The message was recorded as a text when it was appended, however it would be classified today.
        None => vec![PartFacts { kind: PartKind::TEXT, tool: ToolRef::None, marker: None }],
        Some(_) => facts(&body, tokens)?,
    };
    let parts = facts.into_iter().zip(tokens).map(|(facts, (tokens, marker_tokens))| PartMeta {
        kind: facts.kind,
        tokens: *tokens,
        marker_tokens: *marker_tokens,
        tool: facts.tool,
    });
    Ok(NewMessage {
        role: RoleKind::of(&body.role),
        parts: parts.collect(),
        token_count: message.token_count,
        hints: str::from_utf8(&message.body).map_or(Hints::NONE, hints_of),
        body: message.body,
    })
}

/// Classifies the parts as they were classified when the message was appended.
fn facts(body: &Body<'_>, tokens: &[(u32, u32)]) -> Result<Vec<PartFacts>, String> {
    let facts = body.parts.iter().map(|part| inspect_part(part.get()));
    let mut facts = facts.collect::<Result<Vec<_>, _>>().map_err(|error| error.to_string())?;
    PartFacts::link_to_call(
        &mut facts,
        &body.role,
        body.tool_call_id.map(RawValue::get),
        body.metadata.get(),
    );
    mark_references(body.parts.iter().map(|part| part.get()).zip(&mut facts), &body.role);
    // A tool call always has marker tokens. If it has none, the node that appended it did not recognise this
    // provider's calls, and the cluster plans windows accordingly. So neither the call nor its result may get
    // a tool link now.
    let mut unknown = BTreeSet::new();
    for (part, (_, marker_tokens)) in facts.iter_mut().zip(tokens) {
        let is_unknown = match part.tool {
            ToolRef::Call(id) | ToolRef::Exchange(id) if *marker_tokens == 0 => {
                unknown.insert(id);
                true
            }
            ToolRef::Result(id) => unknown.contains(&id),
            _ => false,
        };
        if is_unknown {
            part.tool = ToolRef::None;
        }
    }
    Ok(facts)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::conversation::{
        Action, Command, ConversationId, MAX_POLICY_BYTES, Policy, Settings, tool_digest,
    };

    fn event(version: u64, at: u64, len: usize) -> StoredVersion {
        let body = format!(
            r#""role":"user","parts":[{{"type":"text","text":"{}"}}],"metadata":{{}}"#,
            "x".repeat(len)
        );
        let message =
            StoredMessage { body: body.into(), token_count: 5, inserted_at_ms: at, part_tokens: None };
        StoredVersion {
            version,
            kind: StoredKind::Event { seq: version, event_id: None, message, links: None, copy_of: None },
        }
    }

    #[test]
    fn pieces_follow_each_other() {
        let mut pieces = Pieces::new(0, 0);
        pieces
            .add(StoredVersion { version: 0, kind: StoredKind::Change(ChangeKind::Created(Arc::default())) })
            .unwrap();
        for version in 1..=3 {
            pieces.add(event(version, 7, 10)).unwrap();
        }
        pieces.add(event(4, 8, PIECE_BYTES)).unwrap();
        pieces.add(event(5, 8, 10)).unwrap();
        let end = RestoreEnd { metadata: Bytes::from_static(b"{}"), updated_at_ms: 9 };
        let digests: Vec<u128> =
            (1..=3).map(|version| event(version, 7, 10)).map(|version| version.digest()).collect();
        let done = pieces.finish(None, Some(end.clone()));
        let shape = |Piece { upto, restore, .. }: &Piece| {
            (restore.after, *upto, restore.versions.len(), restore.messages().count())
        };
        let shapes: Vec<_> = done.iter().map(shape).collect();
        assert_eq!(shapes, [(None, 3, 2, 3), (Some(3), 4, 1, 1), (Some(4), 5, 1, 1)]);
        assert_eq!(done[2].restore.end, Some(end));
        assert_eq!(done[0].restore.end, None);
        let created =
            StoredVersion { version: 0, kind: StoredKind::Change(ChangeKind::Created(Arc::default())) }
                .digest();
        assert_eq!(done[0].digest, digest_of_digests([created].into_iter().chain(digests)));
    }

    #[test]
    fn each_piece_has_the_ids_of_its_events() {
        let mut pieces = Pieces::new(0, 1);
        let own = |id| EventId { id, content: 7 };
        for (version, event_id) in [(1, Some(own(1))), (2, None), (3, Some(own(3))), (4, Some(own(4)))] {
            let mut event = event(version, 7, if version == 3 { PIECE_BYTES } else { 10 });
            let StoredKind::Event { event_id: id, .. } = &mut event.kind else { unreachable!("an event") };
            *id = event_id;
            pieces.add(event).unwrap();
        }
        let ids: Vec<_> =
            pieces.finish(None, None).into_iter().map(|piece| piece.restore.event_ids).collect();
        assert_eq!(ids, [vec![(1, own(1))], vec![(3, own(3))], vec![(4, own(4))]]);
    }

    #[test]
    fn only_the_creation_names_the_first_version() {
        let mut pieces = Pieces::new(1_000, 1_000);
        pieces
            .add(StoredVersion {
                version: 1_000,
                kind: StoredKind::Change(ChangeKind::Created(Arc::default())),
            })
            .unwrap();
        pieces.add(event(1_001, 7, PIECE_BYTES)).unwrap();
        let done = pieces.finish(None, None);
        let shape = |Piece { upto, restore, .. }: &Piece| (restore.after, *upto, restore.first_version);
        assert_eq!(
            done.iter().map(shape).collect::<Vec<_>>(),
            [(None, 1_000, 1_000), (Some(1_000), 1_001, 0)]
        );
    }

    /// Whatever the versions consist of: small messages with many parts, and long policies.
    #[test]
    fn pieces_fit_into_the_smallest_segment() {
        let policy = format!(r#"{{"strategy":"manual"{}}}"#, " ".repeat(MAX_POLICY_BYTES - 40));
        let policy = Policy::parse(policy.into()).unwrap();
        let settings = Arc::new(Settings { policy, ..Settings::default() });
        let part = r#"{"type":"a"}"#;
        let parts = vec![part; 1_000];
        let body = format!(r#""role":"user","parts":[{}],"metadata":{{}}"#, parts.join(","));
        let message = StoredMessage {
            body: body.into(),
            token_count: u32::MAX,
            inserted_at_ms: 7,
            part_tokens: Some(vec![(u32::MAX, u32::MAX); parts.len()]),
        };
        let mut pieces = Pieces::new(0, 0);
        pieces
            .add(StoredVersion {
                version: 0,
                kind: StoredKind::Change(ChangeKind::Created(settings.clone())),
            })
            .unwrap();
        for version in 1..=400 {
            let kind = match version % 2 {
                0 => StoredKind::Change(ChangeKind::Settings(settings.clone())),
                _ => {
                    let event_id = Some(EventId { id: version, content: u64::MAX });
                    StoredKind::Event {
                        seq: version / 2 + 1,
                        event_id,
                        message: message.clone(),
                        links: None,
                        copy_of: None,
                    }
                }
            };
            pieces.add(StoredVersion { version, kind }).unwrap();
        }
        let done = pieces.finish(None, None);
        assert!(done.len() > 10);
        for piece in done {
            let id = ConversationId::parse("a").unwrap();
            let encoded = Command::new(id, 7, Action::Restore(piece.restore)).encode();
            assert!(encoded.len() < 2 * PIECE_BYTES, "{}", encoded.len());
        }
    }

    #[test]
    fn parts_keep_the_kind_they_were_appended_with() {
        let restored = |body: &str, part_tokens: Option<Vec<(u32, u32)>>| {
            let body = body.to_owned().into();
            let message = StoredMessage { body, token_count: 5, inserted_at_ms: 7, part_tokens };
            let parts = new_message(message).unwrap().parts;
            parts.into_iter().map(|part| (part.kind.as_str().to_owned(), part.tool)).collect::<Vec<_>>()
        };
        let result =
            r#""role":"tool","parts":[{"type":"text","text":"41"}],"metadata":{},"tool_call_id":"x""#;
        let x = Some(tool_digest("x"));
        assert_eq!(restored(result, None), [("text".to_owned(), ToolRef::None)]);
        assert_eq!(restored(result, Some(vec![(5, 0)])), [("tool_result".to_owned(), ToolRef::Result(x))]);
        let search = r#""role":"assistant","parts":[{"type":"server_tool_use","id":"x"},
            {"type":"web_search_tool_result","tool_use_id":"x"}],"metadata":{}"#;
        let tools =
            |tokens| restored(search, Some(tokens)).into_iter().map(|(_, tool)| tool).collect::<Vec<_>>();
        assert_eq!(tools(vec![(2, 0), (3, 0)]), [ToolRef::None; 2]);
        assert_eq!(tools(vec![(2, 4), (3, 0)]), [ToolRef::Call(x), ToolRef::Result(x)]);
    }

    #[test]
    fn keys_without_versions_make_a_piece() {
        let keys = RestoredKeys { after: 9, keys: Vec::new() };
        let done = Pieces::new(0, 7).finish(Some(keys.clone()), None);
        assert_eq!((done.len(), done[0].upto, done[0].restore.after), (1, 6, Some(6)));
        assert_eq!(done[0].restore.keys, Some(keys));
        assert_eq!(Pieces::new(0, 7).finish(None, None), []);
    }
}
