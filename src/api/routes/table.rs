//! Every route of the server: who may call it, how it is admitted, its handler, its OpenAPI operation, and
//! the narrowing names that it honours in its query.

use http::Method;

use super::Class::{Health, Lasting, LastingIf, Monitoring, Operator, Work};
use super::{Route, document, route};
use crate::api::access::Right::{
    AnyKey, Backup, File, Follow, Inspect, List, Metrics, Operate, Public, Read, Root, Shared, Status, Stop,
    View, Write,
};
use crate::api::handlers::{
    append, checkpoints, cluster, conversations, erasures, event_metadata, files, fingerprint, health,
    internal, listing, log_changes, log_pages, node_tasks, one_event, others, overflow, plan_summary, queue,
    recall, recovery, redact, replace_message, retention, rewind, root, sent, store_summary, switch, sync,
    transcript, window,
};
use crate::api::replies::{begin, read, replay, stop, write};
use crate::api::wire::query::Wait;
use crate::api::{console, stream};

const GET: Method = Method::GET;
const PUT: Method = Method::PUT;
const POST: Method = Method::POST;
const PATCH: Method = Method::PATCH;
const DELETE: Method = Method::DELETE;

const VERSIONS: &[&str] = &["if_version", "if_transcript"];
/// The conditions of a write that an open reply can reject.
const TURN: &[&str] = &["if_version", "if_transcript", "if_replying"];
const WINDOW: &[&str] = &["if_version", "at_version"];
const AT_VERSION: &[&str] = &["at_version"];
const SEQS: &[&str] = &["from_seq", "to_seq"];

#[rustfmt::skip]
pub(super) fn api() -> Vec<Route> {
    vec![
        route(GET, "/", Public, Operator, root::read).doc(root::read_doc),
        route(GET, "/health/live", Public, Health, health::live).doc(health::live_doc),
        route(GET, "/health/ready", Public, Health, health::ready).doc(health::ready_doc),
        route(GET, "/metrics", Metrics, Monitoring, health::metrics).doc(health::metrics_doc),
        route(GET, "/openapi.json", AnyKey, Work, document::read).doc(document::read_doc),

        route(GET, "/v1/cluster", Status, Operator, cluster::status).doc(cluster::status_doc),
        route(POST, "/v1/cluster/drain", Operate, Operator, cluster::drain).doc(cluster::drain_doc),
        route(POST, "/v1/cluster/undrain", Operate, Operator, cluster::undrain).doc(cluster::undrain_doc),
        route(POST, "/v1/cluster/demote", Operate, Operator, cluster::demote).doc(cluster::demote_doc),
        route(POST, "/v1/cluster/undemote", Operate, Operator, cluster::undemote).doc(cluster::undemote_doc),
        route(DELETE, "/v1/cluster/nodes/{name}", Operate, Operator, cluster::remove_node)
            .doc(cluster::remove_node_doc).without_body(),

        route(GET, "/v1/erasures/{erasure}", Read, Work, erasures::read).doc(erasures::read_doc),

        route(GET, "/v1/conversations", List, LastingIf(Wait::is_requested), listing::list)
            .doc(listing::list_doc),
        route(PUT, "/v1/conversations/{id}", Write, Work, conversations::put)
            .doc(conversations::put_doc).honours(VERSIONS),
        route(GET, "/v1/conversations/{id}", View, Work, conversations::get).doc(conversations::get_doc),
        route(DELETE, "/v1/conversations/{id}", Write, Work, conversations::delete)
            .doc(conversations::delete_doc).honours(VERSIONS),
        route(PATCH, "/v1/conversations/{id}/metadata", Write, Work, conversations::patch_metadata)
            .doc(conversations::patch_metadata_doc).honours(VERSIONS),
        route(PUT, "/v1/conversations/{id}/retention", Write, Work, retention::set)
            .doc(retention::set_doc).honours(VERSIONS),
        route(DELETE, "/v1/conversations/{id}/retention", Write, Work, retention::cancel)
            .doc(retention::cancel_doc).honours(VERSIONS),
        route(POST, "/v1/conversations/{id}/events", Write, Work, append::append)
            .doc(append::append_doc).honours(TURN),
        route(GET, "/v1/conversations/{id}/events", Shared, LastingIf(log_pages::waits), log_pages::read)
            .doc(log_pages::read_doc).honours(SEQS),
        route(GET, "/v1/conversations/{id}/tail", Shared, Work, log_pages::tail).doc(log_pages::tail_doc),
        route(POST, "/v1/conversations/{id}/sync", Write, Work, sync::sync).doc(sync::sync_doc).honours(TURN),
        route(GET, "/v1/conversations/{id}/transcript", Read, Work, transcript::read)
            .doc(transcript::read_doc).honours(SEQS),
        route(GET, "/v1/conversations/{id}/fingerprint", Read, Work, fingerprint::read)
            .doc(fingerprint::read_doc).honours(AT_VERSION),
        route(GET, "/v1/conversations/{id}/window", Inspect, Work, window::read)
            .doc(window::read_doc).honours(WINDOW),
        route(POST, "/v1/conversations/{id}/window", Inspect, Work, window::fit)
            .doc(window::fit_doc).honours(WINDOW),
        route(POST, "/v1/conversations/{id}/overflow", Write, Work, overflow::report)
            .doc(overflow::report_doc).honours(VERSIONS),
        route(POST, "/v1/conversations/{id}/recovery", Write, Work, recovery::report)
            .doc(recovery::report_doc).honours(VERSIONS),
        route(GET, "/v1/conversations/{id}/recall", Inspect, Work, recall::recall).doc(recall::recall_doc),
        route(GET, "/v1/conversations/{id}/others", Read, Work, others::search)
            .doc(others::search_doc),
        route(POST, "/v1/conversations/{id}/others/expand", Read, Work, others::expand)
            .doc(others::expand_doc),
        route(GET, "/v1/conversations/{id}/compaction", Inspect, Work, plan_summary::plan)
            .doc(plan_summary::plan_doc),
        route(POST, "/v1/conversations/{id}/compaction", Inspect, Work, plan_summary::plan_to_fit)
            .doc(plan_summary::plan_to_fit_doc),
        route(POST, "/v1/conversations/{id}/compact", Write, Work, store_summary::compact)
            .doc(store_summary::compact_doc).honours(VERSIONS),
        route(POST, "/v1/conversations/{id}/rewind", Write, Work, rewind::rewind)
            .doc(rewind::rewind_doc).honours(TURN),
        route(POST, "/v1/conversations/{id}/switch", Write, Work, switch::switch)
            .doc(switch::switch_doc).honours(TURN),
        route(GET, "/v1/conversations/{id}/edits", Read, Work, log_changes::read)
            .doc(log_changes::read_doc).honours(AT_VERSION),
        route(POST, "/v1/conversations/{id}/edits", Write, Work, log_changes::relate)
            .doc(log_changes::relate_doc).honours(VERSIONS),
        route(GET, "/v1/conversations/{id}/stream", Follow, Lasting, stream::open).doc(stream::open_doc),
        route(GET, "/v1/conversations/{id}/events/{seq}", Shared, Work, one_event::read).doc(one_event::read_doc),
        route(PUT, "/v1/conversations/{id}/events/{seq}", Write, Work, replace_message::edit)
            .doc(replace_message::edit_doc).honours(TURN),
        route(DELETE, "/v1/conversations/{id}/events/{seq}", Write, Work, redact::redact)
            .doc(redact::redact_doc).honours(VERSIONS),
        route(PATCH, "/v1/conversations/{id}/events/{seq}/metadata", Write, Work, event_metadata::patch)
            .doc(event_metadata::patch_doc).honours(VERSIONS),
        route(GET, "/v1/conversations/{id}/events/{seq}/files/{file}", File, Work, files::read)
            .doc(files::read_doc),
        route(GET, "/v1/conversations/{id}/events/{seq}/sent", Inspect, Work, sent::read)
            .doc(sent::read_doc),
        route(GET, "/v1/conversations/{id}/checkpoints", Read, Work, checkpoints::read)
            .doc(checkpoints::read_doc),
        route(POST, "/v1/conversations/{id}/checkpoints", Write, Work, checkpoints::write)
            .doc(checkpoints::write_doc).honours(VERSIONS),

        route(GET, "/v1/conversations/{id}/queue", View, Work, queue::read).doc(queue::read_doc),
        route(POST, "/v1/conversations/{id}/queue/take", Write, Work, queue::take)
            .doc(queue::take_doc).honours(VERSIONS),
        route(DELETE, "/v1/conversations/{id}/queue/{queued}", Write, Work, queue::withdraw)
            .doc(queue::withdraw_doc).honours(VERSIONS),

        route(GET, "/v1/conversations/{id}/replies", View, Work, read::list).doc(read::list_doc),
        route(PUT, "/v1/conversations/{id}/replies/{reply}", Write, Work, begin::begin)
            .doc(begin::begin_doc).honours(TURN),
        route(GET, "/v1/conversations/{id}/replies/{reply}", View, LastingIf(Wait::is_requested), read::get)
            .doc(read::get_doc),
        route(POST, "/v1/conversations/{id}/replies/{reply}/chunks", Write, Lasting, write::chunks)
            .doc(write::chunks_doc),
        route(POST, "/v1/conversations/{id}/replies/{reply}/end", Write, Work, write::end)
            .doc(write::end_doc).honours(VERSIONS),
        route(POST, "/v1/conversations/{id}/replies/{reply}/stop", Stop, Work, stop::stop)
            .doc(stop::stop_doc).without_body(),
        route(POST, "/v1/conversations/{id}/replies/current/stop", Stop, Work, stop::stop_turn)
            .doc(stop::stop_turn_doc).without_body(),
        route(GET, "/v1/conversations/{id}/replies/{reply}/stream", Follow, Lasting, replay::open)
            .doc(replay::open_doc),

        route(GET, "/internal/digests", Backup, Work, internal::replica_digests),
        route(GET, "/internal/versions", Backup, Work, internal::version_digests),
        route(GET, "/internal/history", Backup, Work, internal::history),
        route(GET, "/internal/conversations", Backup, Work, internal::conversations),
        route(GET, "/internal/erasures", Backup, Work, internal::erasures),
        route(GET, "/internal/inventory", Backup, Work, internal::inventory),
        route(GET, "/internal/ids/{id}", Write, Work, internal::id_use),
        route(POST, "/internal/restore", Root, Work, internal::restore),
        route(POST, "/internal/scrub", Operate, Operator, node_tasks::scrub).without_body(),
        route(GET, "/internal/lost", Backup, Operator, node_tasks::list_lost),
        route(POST, "/internal/repair", Root, Work, node_tasks::repair),
        route(POST, "/internal/give-up", Root, Work, node_tasks::give_up).without_body(),
        route(POST, "/internal/archive-absent", Root, Work, erasures::declare_archive_absent).without_body(),
        route(POST, "/internal/hold-upgrade", Operate, Operator, node_tasks::hold_upgrade).without_body(),
        route(POST, "/internal/finish-upgrade", Operate, Operator, node_tasks::finish_upgrade).without_body(),
    ]
}

/// The files of the console, which a setting can switch off.
pub(super) fn console() -> impl Iterator<Item = Route> {
    console::paths().map(|path| route(GET, path, Public, Operator, console::file))
}
