//! What handlers work with: the state of the node, the caller, and the permits for streams.

use std::borrow::Cow;
use std::sync::{Arc, OnceLock};

use prometheus::IntGauge;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tokio_util::task::{TaskTracker, task_tracker::TaskTrackerToken};

use super::access::{Access, CallerStream, CursorSeal, Principal, Slot, Slots};
use super::body_parser::BodyParser;
use super::error::ApiError;
use super::frames::Followed;
use super::history::History;
use super::transport::body::Bodies;
use super::transport::limits::Limits;
use super::transport::response_budget::ResponseBudget;
use super::transport::uploads::Uploads;
use super::windows::WindowCache;
use super::wire::file_links::FileLinks;
use super::wire::template::Template;
use super::wire::viewed::Viewer;
use crate::config::Config;
use crate::conversation::{ConversationId, Revision};
use crate::metrics::{Counted, Metrics};
use crate::shards::{
    ClusterControl, EventPage, EventsQuery, ListOrder, ReadError, ReadOptions, Selection, Shards, Unavailable,
};
use crate::tokens::Estimator;

/// The maximum number of files that are read and decoded at a time. No other limit covers a file until its
/// response is built.
const DECODED_FILES_MAX: usize = 16;

/// What a handler gets: the node's state, and the caller.
#[derive(Clone)]
pub(crate) struct Scope {
    pub app: Arc<AppState>,
    pub principal: Principal,
    pub(super) template: Template,
    /// The shards as the request's `since` has fenced them.
    pub(super) fenced: Option<Shards>,
}

impl Scope {
    /// The shards through which a handler reads and writes, so that `since` applies to all that it does.
    pub(crate) fn shards(&self) -> &Shards {
        self.fenced.as_ref().unwrap_or(&self.app.shards)
    }

    /// Keeps the request away from a conversation `id` that was created after `version`.
    pub(crate) fn fence(&mut self, id: &ConversationId, version: Option<u64>) {
        if let Some(version) = version {
            self.fenced = Some(self.shards().since(id, version));
        }
    }

    /// A parameter of the request's path, percent-decoded. `None` if it is not UTF-8.
    pub(crate) fn param<'p>(&self, path: &'p str, name: &str) -> Option<Cow<'p, str>> {
        self.template.param(path, name)
    }

    /// Returns the cipher for a listing's cursors, if they may name ids outside the caller's prefix.
    pub(super) fn cursor_seal(&self, order: ListOrder) -> Option<&CursorSeal> {
        (order != ListOrder::Id && self.principal.prefix().is_some()).then_some(&self.app.access.cursors)
    }

    /// How the caller sees the events of a conversation. With `links`, files are replaced by links.
    pub(crate) fn viewer(&self, id: &ConversationId, links: bool) -> Viewer {
        let links =
            links.then(|| FileLinks { id: id.clone(), signer: self.app.access.signer(&self.principal) });
        Viewer::new(self.principal.view(), self.principal.visible_metadata(), links)
    }

    /// Limits a read of events to what a share token sees.
    pub(crate) async fn confine(
        &self,
        id: &ConversationId,
        query: &mut EventsQuery,
        options: &mut ReadOptions,
    ) -> Result<(), ApiError> {
        let Some(version) = self.principal.shared_version() else { return Ok(()) };
        if query.with_versions
            || matches!(query.selection, Some(Selection::Branch(_) | Selection::AllVersions))
        {
            return Err(ApiError::Forbidden("A share token sees no other versions"));
        }
        // Ignore the caller's read options. `min_version` would reveal whether the conversation has
        // continued, and a stale read may miss a redaction.
        query.selection = Some(Selection::SharedVersion(version));
        *options = ReadOptions::default();
        // Boxed, so that the fingerprint check does not enlarge the future of other callers.
        if let signed @ Some(_) = self.principal.fingerprint()
            && Box::pin(self.shards().fingerprint(id, version, *options)).await? != signed
        {
            return Err(ApiError::NotFound);
        }
        Ok(())
    }

    /// A page of the events that the caller may read.
    pub(crate) async fn events(
        &self,
        id: &ConversationId,
        mut query: EventsQuery,
        mut options: ReadOptions,
    ) -> Result<EventPage, ApiError> {
        self.confine(id, &mut query, &mut options).await?;
        self.shards().events(id, query, options).await?.ok_or(ApiError::NotFound)
    }

    /// The current revision of a conversation. `None` if it does not exist.
    pub(crate) async fn revision(&self, id: &ConversationId) -> Result<Option<Revision>, ApiError> {
        let described = self.shards().describe(id, ReadOptions::default()).await?;
        Ok(described.as_ref().map(Revision::from))
    }
}

/// The state of the node, as far as handlers need it.
pub(crate) struct AppState {
    pub shards: Shards,
    pub access: Access,
    /// Set once the node has recovered.
    pub control: OnceLock<Arc<dyn ClusterControl>>,
    pub body_parser: BodyParser,
    pub config: Arc<Config>,
    pub metrics: Metrics,
    pub windows: WindowCache,
    /// What streams of the same conversation share.
    pub followed: Followed,
    pub limits: Limits,
    /// Memory for responses that are not sent yet.
    pub unsent: Arc<ResponseBudget>,
    /// Holds one permit for each file that is being read and decoded.
    pub decoded_files: Arc<Semaphore>,
    pub bodies: Bodies,
    pub uploads: Uploads,
    /// Cancelled when the node shuts down: streams end, long polls return.
    pub closing: CancellationToken,
    history: OnceLock<History>,
    streams: Slots,
    reply_readers: Slots,
    reply_writers: Slots,
    streams_open: TaskTracker,
}

impl AppState {
    pub(crate) fn new(
        shards: Shards,
        estimator: Estimator,
        config: Arc<Config>,
        metrics: Metrics,
    ) -> AppState {
        let limits = Limits::of(&config);
        AppState {
            shards,
            access: Access::new(&config),
            control: OnceLock::new(),
            history: OnceLock::new(),
            windows: WindowCache::new(config.read_caches().window_bytes, &metrics),
            followed: Followed::default(),
            body_parser: BodyParser::new(estimator, metrics.clone()),
            uploads: Uploads::new(config.upload_bytes_per_second, config.request_timeout, &metrics),
            metrics,
            closing: CancellationToken::new(),
            unsent: ResponseBudget::new(),
            decoded_files: Arc::new(Semaphore::new(DECODED_FILES_MAX)),
            bodies: Bodies::new(config.body_timeout, limits.piece_bytes),
            streams: Slots::new(limits.streams),
            reply_readers: Slots::new(limits.reply_connections),
            reply_writers: Slots::new(limits.reply_connections),
            streams_open: TaskTracker::new(),
            limits,
            config,
        }
    }

    /// Fails until the node belongs to a cluster.
    pub(crate) fn history(&self) -> Result<&History, ApiError> {
        if let Some(history) = self.history.get() {
            return Ok(history);
        }
        let cluster = self.control.get().and_then(|control| control.id());
        let cluster = cluster.ok_or(ReadError::from(Unavailable::Starting))?;
        Ok(self.history.get_or_init(|| History::of(cluster)))
    }

    /// Ends streams and long polls, and makes the node report that it is not ready.
    pub(crate) fn close(&self) {
        self.closing.cancel();
        self.streams_open.close();
    }

    /// Resolves once every stream has ended, after [`AppState::close`].
    pub(crate) async fn streams_ended(&self) {
        self.streams_open.wait().await;
    }
}

/// A permit for one of the node's streams. Exports and long polls take one too, because they last as long.
pub(crate) struct StreamPermit {
    /// Dropped before the permit, so that the gauge never exceeds the limit.
    _counted: Counted,
    _slot: Slot,
    _of_caller: CallerStream,
    _open: TaskTrackerToken,
}

impl StreamPermit {
    pub(crate) fn take(scope: &Scope) -> Result<StreamPermit, ApiError> {
        let app = &scope.app;
        let of_caller = scope.principal.open_stream()?;
        StreamPermit::of(scope, of_caller, &app.streams, app.limits.streams, &app.metrics.streams)
    }

    /// Takes a permit for streaming a single reply, or for waiting for its end.
    pub(crate) fn to_read_reply(scope: &Scope) -> Result<StreamPermit, ApiError> {
        let app = &scope.app;
        let of_caller = scope.principal.open_stream()?;
        StreamPermit::of(
            scope,
            of_caller,
            &app.reply_readers,
            app.limits.reply_connections,
            &app.metrics.reply_readers,
        )
    }

    /// Takes a permit for a pipe, or for a batch of chunks that waits to be committed. Readers cannot take
    /// these slots.
    pub(crate) fn to_write_reply(scope: &Scope) -> Result<StreamPermit, ApiError> {
        let app = &scope.app;
        // The key's stream limit does not apply, or its users' open streams could block its replies.
        let of_caller = CallerStream::default();
        StreamPermit::of(
            scope,
            of_caller,
            &app.reply_writers,
            app.limits.reply_connections,
            &app.metrics.reply_writers,
        )
    }

    fn of(
        scope: &Scope,
        of_caller: CallerStream,
        slots: &Slots,
        limit: usize,
        gauge: &IntGauge,
    ) -> Result<StreamPermit, ApiError> {
        Ok(StreamPermit {
            _of_caller: of_caller,
            _slot: slots.take(&scope.principal, || ApiError::TooManyStreams { limit })?,
            _counted: Counted::one(gauge),
            _open: scope.app.streams_open.token(),
        })
    }
}
