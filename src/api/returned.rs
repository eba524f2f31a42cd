//! Restores messages that a client sends back after reading them: links become files again, and metadata
//! patches are undone. The messages then equal those in the log.
//!
//! A backend's key may read every user's files, and a user can type any path into a message. So a link to
//! another conversation is followed only with its signature. Otherwise the conversation must have the file
//! already, as a fork does.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::LazyLock;

use bytes::Bytes;
use memchr::memmem::Finder;

use super::access::Right;
use super::error::{ApiError, BATCH_SETTING};
use super::scope::Scope;
use super::transport::body::Received;
use super::wire::file_links::LinkedFile;
use super::wire::request::BATCH_MAX;
use crate::conversation::ConversationId;
use crate::formats::files::{files_by_digest, find_file, replaced, slots};
use crate::formats::json::{fields_of, get_field, integer, items};
use crate::formats::stored::redacted::is_redacted;
use crate::shards::{EventsQuery, ReadOptions, StoredEvent};

/// Every append is searched for these markers. The finders are cached, because building one costs more than
/// the search.
static FILE_LINK: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new("/files"));
static INSERTED_AT: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(r#""inserted_at""#));

/// How many bytes of the newest messages are searched for the files of unsigned links, and how many at a
/// time.
const SEARCHED_BYTES_MAX: usize = 256 << 20;
const PAGE_BYTES: u64 = 4 << 20;
const UNSIGNED: &str =
    "A link to another conversation's file needs its signature: send the link with its query";

/// How the messages of a body with links will be used.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// All of its messages are stored.
    Store,
    /// A sync. It may repeat messages that were redacted or erased since. Those are not stored, so their
    /// links stay. The sync rejects a new message that still has a link.
    Sync,
}

/// Replaces the links in the body of a request to the conversation `id` by their files.
pub(super) async fn with_files(
    scope: &Scope,
    id: &ConversationId,
    body: Received,
    purpose: Purpose,
) -> Result<Received, ApiError> {
    let Some(text) = text_with(&body, &FILE_LINK) else { return Ok(body) };
    // Boxed, so that this rarely needed future does not enlarge the future of every request.
    let found = Box::pin(linked_files(scope, id, text, purpose)).await?;
    changed(scope, &body, text, found)
}

/// Returns where each link is in `text`, with the JSON string that the link has replaced.
async fn linked_files(
    scope: &Scope,
    id: &ConversationId,
    text: &str,
    purpose: Purpose,
) -> Result<Vec<(Range<usize>, String)>, ApiError> {
    let links =
        Vec::from_iter(slots(text).into_iter().filter_map(|slot| Some((LinkedFile::of(&slot)?, slot.at))));
    for (link, _) in &links {
        scope.principal.check(Right::Read)?;
        scope.principal.check_id(link.id.as_str())?;
    }
    let may_follow =
        |link: &LinkedFile| link.id == *id || scope.app.access.has_issued(&link.path(), &link.query);
    let unsigned = links.iter().filter(|(link, _)| !may_follow(link)).map(|(link, _)| link.digest).collect();
    let own_seqs = find_own(scope, id, unsigned).await?;
    let (limit_bytes, setting) = match purpose {
        Purpose::Store => (scope.app.limits.batch_bytes, Some(BATCH_SETTING)),
        Purpose::Sync => (usize::try_from(scope.shards().window_bytes_max()).unwrap_or(usize::MAX), None),
    };
    let mut found = Vec::new();
    let mut memory = Vec::new();
    let mut bytes = text.len();
    for (mut link, at) in links {
        if !may_follow(&link) {
            match (own_seqs.get(&link.digest), purpose) {
                (Some(&seq), _) => link = LinkedFile { id: id.clone(), seq, ..link },
                (None, Purpose::Sync) => continue,
                (None, Purpose::Store) => return Err(ApiError::Forbidden(UNSIGNED)),
            }
        }
        let Some(file) = linked(scope, id, &link, purpose).await? else { continue };
        bytes += file.len();
        if bytes > limit_bytes {
            let what = "The request body, with the files that its links stand for,".into();
            return Err(ApiError::TooLarge { what, limit_bytes, setting });
        }
        memory.push(scope.app.bodies.reserve(file.len())?);
        found.push((at, file));
    }
    Ok(found)
}

/// For each of these files that the conversation has, finds an event with it.
async fn find_own(
    scope: &Scope,
    id: &ConversationId,
    digests: BTreeSet<u128>,
) -> Result<BTreeMap<u128, u64>, ApiError> {
    let mut query =
        EventsQuery { descending: true, limit: BATCH_MAX, limit_bytes: PAGE_BYTES, ..EventsQuery::default() };
    let mut seqs = BTreeMap::new();
    let mut bytes = 0;
    while seqs.len() < digests.len() && bytes < SEARCHED_BYTES_MAX {
        let Some(page) = scope.shards().events(id, query.clone(), ReadOptions::default()).await? else {
            break;
        };
        for StoredEvent { seq, body, .. } in &page.events {
            let files = files_by_digest(std::str::from_utf8(body).unwrap_or_default());
            seqs.extend(
                files.filter(|(digest, _)| digests.contains(digest)).map(|(digest, _)| (digest, *seq)),
            );
            bytes += body.len();
        }
        if !page.has_more {
            break;
        }
        query.cursor = page.last_read();
    }
    Ok(seqs)
}

/// The JSON string that a link has replaced. `None` if the link is to stay.
async fn linked(
    scope: &Scope,
    id: &ConversationId,
    link: &LinkedFile,
    purpose: Purpose,
) -> Result<Option<String>, ApiError> {
    let file_in = |body: Option<Bytes>| {
        let file = find_file(std::str::from_utf8(body.as_ref()?).ok()?, link.digest);
        file.map(|file| file.json.to_owned())
    };
    match (unredacted(scope, &link.id, link.seq).await?, purpose) {
        // A fork has its own copy of the file, under the same seq.
        (None, Purpose::Sync) => Ok(file_in(unredacted(scope, id, link.seq).await?)),
        (body, _) => file_in(body).map(Some).ok_or_else(|| {
            ApiError::InvalidRequest(format!("a link names a file that event {} does not have", link.seq))
        }),
    }
}

async fn unredacted(scope: &Scope, id: &ConversationId, seq: u64) -> Result<Option<Bytes>, ApiError> {
    Ok(read(scope, id, seq).await?.map(|event| event.body).filter(|body| !is_redacted(body)))
}

/// For an append that deduplicates, resets the patched metadata keys of this conversation's events to their
/// values at append time. Only the stored form of a message contains patched keys, and it is recognised by
/// its fields `seq` and `inserted_at`.
pub(super) async fn without_patches(
    scope: &Scope,
    id: &ConversationId,
    body: Received,
) -> Result<Received, ApiError> {
    let Some(text) = text_with(&body, &INSERTED_AT).filter(|text| get_field(text, "format").is_some()) else {
        return Ok(body);
    };
    let batch = get_field(text, "events").into_iter().flat_map(items).take(BATCH_MAX);
    let messages: Vec<&str> = get_field(text, "event").into_iter().chain(batch).collect();
    let mut found = Vec::new();
    for message in messages {
        let [seq, own_id, Some(sent)] = ["seq", "id", "metadata"].map(|name| get_field(message, name)) else {
            continue;
        };
        let Some(seq) = own_id.and(seq).and_then(integer) else { continue };
        let Some(StoredEvent { body, patch: Some(patch), .. }) = Box::pin(read(scope, id, seq)).await? else {
            continue;
        };
        let [stored, patch] = [&body, &patch].map(|json| std::str::from_utf8(json).unwrap_or_default());
        if get_field(stored, "id") == own_id {
            let is_patched = |name: &str| get_field(patch, name).is_some();
            let appended = fields_of(get_field(stored, "metadata").unwrap_or_default());
            let kept = fields_of(sent).filter(|key| !is_patched(&key.name));
            let keys: Vec<_> =
                kept.chain(appended.filter(|key| is_patched(&key.name))).map(|key| key.text).collect();
            let start = sent.as_ptr().addr() - text.as_ptr().addr();
            found.push((start..start + sent.len(), format!("{{{}}}", keys.join(","))));
        }
    }
    found.sort_unstable_by_key(|(at, _)| at.start);
    changed(scope, &body, text, found)
}

/// Returns the body as text if it contains `marker`. Few bodies do, and the others cost only this search.
fn text_with<'b>(body: &'b Received, marker: &Finder<'_>) -> Option<&'b str> {
    marker.find(&body.bytes).and_then(|_| std::str::from_utf8(&body.bytes).ok())
}

fn changed(
    scope: &Scope,
    body: &Received,
    text: &str,
    with: Vec<(Range<usize>, String)>,
) -> Result<Received, ApiError> {
    if with.is_empty() {
        return Ok(body.clone());
    }
    scope.app.bodies.keep(replaced(text, with.into_iter()).into_owned().into())
}

async fn read(scope: &Scope, id: &ConversationId, seq: u64) -> Result<Option<StoredEvent>, ApiError> {
    let page = scope.shards().events(id, EventsQuery::only(seq), ReadOptions::default()).await?;
    Ok(page.and_then(|mut page| page.events.pop()))
}
