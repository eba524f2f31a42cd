//! `/internal/...`: for the commands that compare replicas, and that compare a cluster with its archive, back
//! it up and restore it. Not in the API document: only a node's own command line uses these.

use std::collections::{BTreeMap, BTreeSet};

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use http::{HeaderValue, StatusCode, Uri, header};
use serde_json::{Map, Value, json};

use super::listing;
use crate::api::error::ApiError;
use crate::api::extract::{AcceptsJson, Id, Params, PieceBody};
use crate::api::log_detail::Detail;
use crate::api::scope::Scope;
use crate::api::wire::json_writer::Json;
use crate::api::wire::query::{FromQuery, Query, whole_number};
use crate::api::wire::response;
use crate::conversation::{Action, CheckpointCursor, ConversationId, FrameLocation, GroupCommand, Outcome};
use crate::shards::placement::GROUPS;
use crate::shards::{Consistency, Cursor, DigestPage, Erased, ErasurePage, ErasuresQuery, ReadOptions};

/// Digests of the replicas on this node.
pub(crate) async fn replica_digests(
    State(scope): State<Scope>,
    _: AcceptsJson,
) -> Result<Response, ApiError> {
    let digests = scope.app.shards.digests().await?;
    let groups: Map<String, Value> = digests
        .into_iter()
        .map(|replica| {
            let digest = format!("{:032x}", replica.digest);
            (replica.group.to_string(), json!({"applied": replica.applied, "digest": digest}))
        })
        .collect();
    Ok(response::respond(StatusCode::OK, json!({"groups": groups}).to_string()))
}

/// Digests of a conversation's versions.
pub(crate) async fn version_digests(
    State(scope): State<Scope>,
    Params(VersionRange { first, limit, id }): Params<VersionRange>,
) -> Result<Response, ApiError> {
    let page = scope.app.shards.version_digests(&id, first, limit).await?.ok_or(ApiError::NotFound)?;
    let digests: Vec<String> = page.digests.iter().map(|digest| format!("{digest:032x}")).collect();
    let DigestPage { first_version, version, archived_version, .. } = page;
    let json = json!({
        "first_version": first_version, "version": version, "archived_version": archived_version,
        "digests": digests,
    });
    Ok(response::respond(StatusCode::OK, json.to_string()))
}

/// An excerpt of a conversation's history as MessagePack.
pub(crate) async fn history(
    State(scope): State<Scope>,
    Params(HistoryFrom { cursor, id, source }): Params<HistoryFrom>,
    Params(options): Params<ReadOptions>,
) -> Result<Response, ApiError> {
    let excerpt = scope.app.shards.excerpt(&id, cursor, options, source).await?.ok_or(ApiError::NotFound)?;
    let media = HeaderValue::from_static("application/vnd.msgpack");
    Ok(([(header::CONTENT_TYPE, media)], excerpt.encode()).into_response())
}

/// A page of the conversations of some groups, for backups of a cluster that has lost its quorum.
pub(crate) async fn conversations(
    State(scope): State<Scope>,
    Params(Groups { current, stale, sources }): Params<Groups>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let query = listing::query(&scope, &uri)?;
    let page = scope.app.shards.list_groups(current, stale, sources, query).await?;
    listing::respond(&scope, &page)
}

/// A page of a group's conversations with the digests of their records, for incremental backups.
pub(crate) async fn inventory(
    State(scope): State<Scope>,
    Params(InventoryFrom { group, after }): Params<InventoryFrom>,
) -> Result<Response, ApiError> {
    Ok(response::json(StatusCode::OK, &scope.app.shards.inventory(group, after).await?))
}

/// Lists a group's erasures, so that they can be applied when an earlier backup is restored.
pub(crate) async fn erasures(
    State(scope): State<Scope>,
    Params(ErasuresSince(query)): Params<ErasuresSince>,
) -> Result<Response, ApiError> {
    let ErasurePage { erased, next, forgotten_ms, applied_entries, has_lost_entries, source } =
        scope.app.shards.erasures(query).await?;
    let mut json = Json::with_capacity(64 + 128 * erased.len());
    json.raw(r#"{"erasures":"#).list(&erased, |json, Erased { id, seq, below_version, at_ms, identity }| {
        json.raw(format!(r#"{{"digest":"{:032x}""#, u128::from_be_bytes(*id)));
        if *seq > 0 {
            json.raw(r#","seq":"#).number(*seq);
        }
        json.raw(r#","below_version":"#).number(*below_version);
        json.raw(r#","erased_at":"#).time(*at_ms);
        if let Some(identity) = identity {
            json.raw(r#","identity":"#).raw(json!(identity).to_string());
        }
        json.raw("}");
    });
    json.raw(r#","next":"#).optional(next).raw(r#","forgotten_ms":"#).number(forgotten_ms);
    json.raw(r#","applied_entries":"#).optional(applied_entries);
    if let Some(source) = source {
        json.raw(format!(r#","source":"{source:x}","has_lost_entries":{has_lost_entries}"#));
    }
    json.raw("}");
    Ok(response::respond(StatusCode::OK, json))
}

/// Whether an ID is taken, erased or free. An import asks before it creates a conversation.
pub(crate) async fn id_use(State(scope): State<Scope>, Id(id): Id) -> Result<Response, ApiError> {
    Ok(Detail::Unchecked.on(response::json(StatusCode::OK, &scope.app.shards.id_use(&id).await?)))
}

/// Applies an encoded command that restores a piece of a conversation, or erasures. Other commands are
/// rejected.
pub(crate) async fn restore(
    State(scope): State<Scope>,
    PieceBody(body): PieceBody,
) -> Result<Response, ApiError> {
    let entry = GroupCommand::decode(body.bytes.clone(), FrameLocation::default());
    let command = match entry.map_err(|error| ApiError::InvalidRequest(error.to_string()))? {
        GroupCommand::Command(command, _) if matches!(command.action, Action::Restore(_)) => command,
        GroupCommand::RestoredErasures(erasures) => {
            scope.app.shards.restore_erasures(&erasures).await?;
            return Ok(StatusCode::NO_CONTENT.into_response());
        }
        _ => return Err(ApiError::InvalidRequest("the command restores nothing".into())),
    };
    match scope.app.shards.restore(command).await? {
        Outcome::Restored { version } => Ok(response::json(StatusCode::OK, &json!({"version": version}))),
        other => Err(ApiError::unexpected(other)),
    }
}

/// `?id=&first=&limit=`.
pub(crate) struct VersionRange {
    first: u64,
    limit: u64,
    id: ConversationId,
}

impl FromQuery for VersionRange {
    fn from_query(params: &Query<'_>) -> Result<VersionRange, ApiError> {
        let first = number(params, "first")?;
        let limit = params.number("limit", 0..=u64::MAX)?.unwrap_or(u64::MAX);
        Ok(VersionRange { first, limit, id: id(params)? })
    }
}

/// `?id=&version=&key=&keys=&epoch=&entry=&copies=&source=`: where an excerpt starts.
pub(crate) struct HistoryFrom {
    cursor: Cursor,
    id: ConversationId,
    source: Option<u128>,
}

impl FromQuery for HistoryFrom {
    fn from_query(params: &Query<'_>) -> Result<HistoryFrom, ApiError> {
        let version = number(params, "version")?;
        let key = number(params, "key")?;
        let keys = number(params, "keys")?;
        let seen = CheckpointCursor { epoch: number(params, "epoch")?, number: number(params, "entry")? };
        let checkpoints = (seen.epoch > 0).then_some(seen);
        let takes_copies = params.flag("copies", false)?;
        let cursor = Cursor { version, key, keys, checkpoints, takes_copies };
        Ok(HistoryFrom { cursor, id: id(params)?, source: params.text("source")?.map(node).transpose()? })
    }
}

/// `?current=&stale=&sources=`: group numbers, comma-separated. `sources` has `NODE:GROUPS;` for each node.
pub(crate) struct Groups {
    current: Vec<u16>,
    stale: Vec<u16>,
    sources: BTreeMap<u128, Vec<u16>>,
}

impl FromQuery for Groups {
    fn from_query(params: &Query<'_>) -> Result<Groups, ApiError> {
        let groups = |name, text: &str| -> Result<BTreeSet<u16>, ApiError> {
            text.split_terminator(',').map(|number| whole_number(name, number, 0..=GROUPS - 1)).collect()
        };
        let current = groups("current", params.text("current")?.unwrap_or_default())?;
        let stale = groups("stale", params.text("stale")?.unwrap_or_default())?;
        let mut sources = BTreeMap::new();
        for source in params.text("sources")?.unwrap_or_default().split_terminator(';') {
            let (id, numbers) = source.split_once(':').unwrap_or((source, ""));
            sources.insert(node(id)?, Vec::from_iter(groups("sources", numbers)?));
        }
        let stale = stale.difference(&current).copied().collect();
        Ok(Groups { stale, current: Vec::from_iter(current), sources })
    }
}

fn node(hex: &str) -> Result<u128, ApiError> {
    u128::from_str_radix(hex, 16).map_err(|_| ApiError::InvalidRequest("a source must be a node's ID".into()))
}

/// `?group=&after=&consistency=`.
pub(crate) struct ErasuresSince(ErasuresQuery);

impl FromQuery for ErasuresSince {
    fn from_query(params: &Query<'_>) -> Result<ErasuresSince, ApiError> {
        let group = group(params)?;
        let after = number(params, "after")?;
        let is_local = ReadOptions::from_query(params)?.consistency == Consistency::Local;
        Ok(ErasuresSince(ErasuresQuery { group, after, is_local }))
    }
}

/// `?group=&after=`.
pub(crate) struct InventoryFrom {
    group: u16,
    after: Option<String>,
}

impl FromQuery for InventoryFrom {
    fn from_query(params: &Query<'_>) -> Result<InventoryFrom, ApiError> {
        Ok(InventoryFrom { group: group(params)?, after: params.text("after")?.map(str::to_owned) })
    }
}

fn group(params: &Query<'_>) -> Result<u16, ApiError> {
    params.number("group", 0..=GROUPS - 1)?.ok_or_else(|| ApiError::InvalidRequest("group is missing".into()))
}

/// A whole number; 0 if it is absent.
fn number(params: &Query<'_>, name: &str) -> Result<u64, ApiError> {
    Ok(params.number(name, 0..=u64::MAX)?.unwrap_or(0))
}

pub(super) fn id(params: &Query<'_>) -> Result<ConversationId, ApiError> {
    let id = params.text("id")?.ok_or_else(|| ApiError::InvalidRequest("id is missing".into()))?;
    ConversationId::parse(id).map_err(|error| ApiError::InvalidRequest(error.to_string()))
}
