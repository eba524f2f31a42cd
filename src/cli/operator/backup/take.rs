//! Takes a backup: every conversation in the order of the listing, up to the version that it has when it is
//! read. One that is erased meanwhile breaks off, and the end of the backup says that it was erased.

use std::path::{Path, PathBuf};
use std::pin::pin;

use bytes::Bytes;
use futures_util::{TryStreamExt, stream};
use http::Method;
use serde_json::json;

use super::erased::{self, Erasure};
use super::file::{Header, Writer};
use super::summary;
use super::walk::{Sum, Walk};
use crate::cli::answers::Described;
use crate::cli::client::{Client, ClientError, encoded};
use crate::cli::listing::{Amount, Listing};
use crate::cli::{progress, quorum};
use crate::files;
use crate::shards::{Consistency, Cursor, Excerpt};

/// Number of conversations whose first excerpts are fetched at once. Each excerpt is held in memory.
pub(super) const AT_ONCE: usize = 8;

/// Ends the backup in the file `partial` with the erasures since it began, and moves it to `path`. Returns
/// what it holds, and its size in bytes.
pub(super) fn finish(
    mut walk: Walk,
    mut writer: Writer,
    erasures: &[Erasure],
    partial: &Path,
    path: &Path,
) -> Result<(Sum, u64), String> {
    walk.take_erased(erasures)?;
    writer.add_erased(erasures)?;
    let sum = walk.sum();
    walk.check_end(sum)?;
    let bytes = writer.finish(sum)?;
    files::rename(partial, path).map_err(|error| format!("{}: {error}", path.display()))?;
    Ok((sum, bytes))
}

/// Returns the text to print.
pub(super) async fn run(client: &Client, path: &Path, json: bool) -> Result<String, String> {
    if path.exists() {
        return Err(format!("{}: exists already, and is left as it is", path.display()));
    }
    quorum::require(client).await?;
    let status: serde_json::Value = client.read("/v1/cluster").await?;
    let cluster = status["cluster_id"].as_str().ok_or("the node belongs to no cluster yet")?;
    let partial = PathBuf::from(format!("{}.partial", path.display()));
    let mut walk = Walk::default();
    let mut writer = Writer::open(&partial, &Header::new(cluster), &mut walk)?;
    let resumed = walk.sum().versions > 0;
    fetch(client, &mut walk, &mut writer).await?;
    let begun_at = writer.begun_at().parse().map_err(|error: jiff::Error| error.to_string())?;
    let erasures = erased::since(client, begun_at).await?;
    let (sum, bytes) = finish(walk, writer, &erasures, &partial, path)?;
    if json {
        return Ok(summary(path, sum, bytes, json!({"resumed": resumed})));
    }
    let went_on = if resumed { ", going on with what was there" } else { "" };
    Ok(format!("{}: {sum}, {bytes} bytes{went_on}\n", path.display()))
}

async fn fetch(client: &Client, walk: &mut Walk, writer: &mut Writer) -> Result<(), String> {
    let total =
        if progress::is_seen() { Some(Amount::of(Listing::of(client)).await?.versions) } else { None };
    let bar = progress::counting("backing up", total);
    bar.set_position(walk.sum().versions);
    let (last_id, next) = walk.position();
    let last_id = last_id.map(str::to_owned);
    if let (Some(id), Some(next)) = (&last_id, next) {
        whole(client, id, Consistency::Linearizable, Some(next), walk, writer).await?;
    }
    let pages = stream::try_unfold(Listing::of(client).after(last_id.as_deref()), async |mut listing| {
        Ok::<_, ClientError>(listing.next().await?.map(|page| (page, listing)))
    });
    let ids = pages.map_ok(|page| stream::iter(page.into_iter().map(Ok))).try_flatten();
    let beginnings = ids.map_ok(async |Described { conversation, .. }| {
        excerpt(client, &conversation.id, Consistency::Linearizable, Cursor::default()).await
    });
    let mut beginnings = pin!(beginnings.try_buffered(AT_ONCE));
    while let Some(beginning) = beginnings.try_next().await? {
        // One that was erased since it was listed has none.
        if let Some(beginning) = beginning {
            let next = keep(&beginning, walk, writer)?;
            whole(client, &beginning.id, Consistency::Linearizable, next, walk, writer).await?;
        }
        bar.set_position(walk.sum().versions);
    }
    bar.finish_and_clear();
    Ok(())
}

/// Fetches the remaining excerpts of a conversation.
pub(super) async fn whole(
    client: &Client,
    id: &str,
    consistency: Consistency,
    mut next: Option<Cursor>,
    walk: &mut Walk,
    writer: &mut Writer,
) -> Result<(), String> {
    while let Some(from) = next {
        let goes_on = |excerpt: &Excerpt| excerpt.commands.iter().all(|command| command.after.is_some());
        // Erased meanwhile. A new conversation may have begun under the same id.
        let broken_off = || Excerpt { id: id.to_owned(), commands: Vec::new(), next: None };
        let excerpt =
            excerpt(client, id, consistency, from).await?.filter(goes_on).unwrap_or_else(broken_off);
        next = keep(&excerpt, walk, writer)?;
    }
    Ok(())
}

/// Returns where the next excerpt begins.
pub(super) fn keep(
    excerpt: &Excerpt,
    walk: &mut Walk,
    writer: &mut Writer,
) -> Result<Option<Cursor>, String> {
    walk.take(excerpt)?;
    writer.add(&excerpt.encode())?;
    Ok(excerpt.next)
}

/// Returns `None` if the conversation does not exist.
async fn excerpt(
    client: &Client,
    id: &str,
    consistency: Consistency,
    from: Cursor,
) -> Result<Option<Excerpt>, ClientError> {
    let path = excerpt_path(id, consistency, from);
    excerpt_in(client.patiently(Method::GET, &path, Bytes::new()).await, &path)
}

pub(super) fn excerpt_path(
    id: &str,
    consistency: Consistency,
    Cursor { version, key, keys }: Cursor,
) -> String {
    let local = if consistency == Consistency::Local { "&consistency=local" } else { "" };
    format!("/internal/history?id={}&version={version}&key={key}&keys={keys}{local}", encoded(id))
}

/// Decodes the response to a request for `path`.
pub(super) fn excerpt_in(
    response: Result<Bytes, ClientError>,
    path: &str,
) -> Result<Option<Excerpt>, ClientError> {
    match response {
        Ok(bytes) => {
            let unreadable = |why| ClientError::Unreadable { what: path.to_owned(), why };
            Excerpt::decode(&bytes).map(Some).map_err(unreadable)
        }
        Err(ClientError::Refused { status: 404, .. }) => Ok(None),
        Err(error) => Err(error),
    }
}
