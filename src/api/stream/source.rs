//! Makes the frames of a stream from the conversation's changes in the log: first the past ones, then new
//! ones as they happen.
//!
//! Replay and live delivery cannot differ, because there is only one way to get a change: reading what
//! follows the position. A notification only means that reading again is worthwhile. At most one page is
//! buffered per stream, and a large frame counts against the node's memory for unsent responses. Some changes
//! need a lookup. It is done when the change's frame is due, so that a page with nothing but changes of
//! settings is not one long piece of work.
//!
//! A stream that has caught up once takes what is new from [`Newest`], if another stream has read it already.

use std::collections::VecDeque;
use std::error::Error;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::OptionFuture;
use prometheus::IntCounter;
use tokio::time::{Instant, Sleep, sleep_until};

use super::replies::Replies;
use crate::api::error::ApiError;
use crate::api::frames::{Frame, FramedChange, Kind, Newest, Wanted};
use crate::api::history::History;
use crate::api::scope::Scope;
use crate::api::transport::response_budget::StreamMemory;
use crate::api::wire::viewed::Viewer;
use crate::conversation::{ConversationId, Status};
use crate::formats::view::View;
use crate::shards::{ChangePage, ReadError, ReadOptions, Shards, Watcher};

/// Bytes of message bodies that are read in one batch (at least one change).
const PAGE_BYTES: u64 = 64 << 10;
/// `window` frames for events are at least this far apart.
const WINDOW_EVERY: Duration = Duration::from_millis(250);
/// How long a `window` frame that may be sent waits for an event to go out with. If many streams follow a
/// conversation, writing it separately would take as long as writing an event.
const WINDOW_WAIT: Duration = Duration::from_millis(50);

/// Where a client wants to begin.
#[derive(Clone, Copy)]
pub(super) struct Cursor<'a> {
    /// The last version that it has: 0 means the beginning, `None` means the next change.
    pub(super) version: Option<u64>,
    /// The history that `version` belongs to. Empty if the client only wants to learn the current history.
    pub(super) history: Option<&'a str>,
}

/// The frames of one stream, in order.
pub(super) struct Source {
    shards: Shards,
    id: ConversationId,
    viewer: Viewer,
    watcher: Watcher,
    /// The version at which the conversation began. It differs if the id is erased and created again.
    first_version: u64,
    wanted: Wanted,
    /// Set if the client wants frames about replies.
    replies: Option<Box<Replies>>,
    /// The version of the last change that was turned into frames.
    position: u64,
    /// The version of the last frame that was taken.
    delivered: u64,
    frames_total: IntCounter,
    /// The changes and frames that this stream shares with the conversation's other streams.
    newest: Arc<Newest>,
    memory: StreamMemory,
    /// Changes after `position` that were read and not yet turned into frames.
    page: VecDeque<FramedChange>,
    /// Nothing followed the page when it was read.
    is_last_page: bool,
    /// Frames that were not yet taken.
    ready: VecDeque<Frame>,
    /// The stream has caught up once, so the changes that come now are new.
    is_live: bool,
    /// New changes have altered the window since the last `window` frame.
    is_window_pending: bool,
    /// When the next `window` frame is sent at the latest.
    window_timer: Pin<Box<Sleep>>,
    /// No frame follows those that are ready.
    is_over: bool,
    /// The conversation is erased, and only the frame that says so is left.
    is_erased: bool,
    /// The client's token has expired, or its key was revoked.
    is_expired: bool,
    /// When the client connected, it already had everything, including the deletion.
    is_spent: bool,
}

impl Source {
    pub(super) async fn open(
        scope: &Scope,
        id: ConversationId,
        Cursor { version: cursor, history: named }: Cursor<'_>,
        viewer: Viewer,
        wanted: Wanted,
        replies: Option<Replies>,
    ) -> Result<Source, ApiError> {
        let shards = scope.app.shards.clone();
        // Watch before the first read: a replica on this node may get entries late until it reports that
        // somebody follows a conversation.
        let watcher = shards.watch(&id)?;
        // `since` is checked only here. A later erasure is reported by a frame.
        let described =
            scope.shards().describe(&id, ReadOptions::default()).await?.ok_or(ApiError::NotFound)?;
        let first_version = described.first_version;
        let current = described.version;
        let history = named.map(|_| scope.app.history()).transpose()?;
        let is_replaced = history.zip(named).is_some_and(|(history, named)| history.replaces(named));
        // 0 is the beginning of any generation and any history.
        let valid = cursor.filter(|cursor| *cursor == 0 || !is_replaced);
        let position = valid.unwrap_or(current).clamp(first_version, current);
        let newest = scope.app.followed.join((id.clone(), viewer.clone(), wanted));
        let mut source = Source {
            shards,
            id,
            viewer,
            watcher,
            first_version,
            wanted,
            replies: replies.map(Box::new),
            position,
            delivered: position,
            frames_total: scope.app.metrics.stream_frames_total.clone(),
            newest,
            memory: scope.app.unsent.for_stream(),
            page: VecDeque::new(),
            is_last_page: false,
            ready: VecDeque::new(),
            // A client that begins at the newest version has nothing to catch up with.
            is_live: position == current,
            is_window_pending: false,
            window_timer: Box::pin(sleep_until(Instant::now())),
            is_over: false,
            is_erased: false,
            is_expired: false,
            is_spent: described.status == Status::Tombstoned && valid == Some(current),
        };
        let is_stale = cursor.is_some_and(|cursor| cursor > 0 && valid != Some(position));
        let reset = is_stale.then(|| Frame::reset(position));
        source.ready.extend(match history.map(History::as_str) {
            Some(own) if named != Some(own) => {
                Some(reset.unwrap_or_else(|| Frame::ping(position)).naming(own))
            }
            _ => reset,
        });
        Ok(source)
    }

    /// The cursor with which a client can resume if it has processed every frame taken so far.
    pub(super) fn position(&self) -> u64 {
        if self.ready.is_empty() { self.position } else { self.delivered }
    }

    /// Whether the client already knows that nothing will follow.
    pub(super) fn is_spent(&self) -> bool {
        self.is_spent
    }

    /// Ends the stream with an `expired` frame after those that are ready, unless it ends with them anyway.
    pub(super) fn expire(&mut self) {
        if !self.is_over {
            self.ready.push_back(Frame::expired(self.position));
            self.is_over = true;
            self.is_expired = true;
        }
    }

    pub(super) fn is_expired(&self) -> bool {
        self.is_expired && !self.is_erased
    }

    /// Whether a frame can be taken without waiting.
    pub(super) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// The next frame, if it can be taken without waiting.
    pub(super) fn take_ready(&mut self) -> Option<Frame> {
        // Frames of an erased conversation are dropped by `next`.
        if self.may_be_erased() { None } else { self.take() }
    }

    fn take(&mut self) -> Option<Frame> {
        let frame = self.ready.pop_front()?;
        self.frames_total.inc();
        self.delivered = frame.version;
        Some(frame)
    }

    /// Logs why the stream ends early.
    pub(super) fn broken_off(&self, error: &dyn Error) {
        let id = (!self.watcher.is_erased()).then(|| self.id.as_str());
        tracing::error!(event = "stream_broken_off", conversation_id = id, version = self.position, %error);
    }

    /// Whether this node knows of an erasure that the client does not know of.
    fn may_be_erased(&self) -> bool {
        !self.is_erased && self.watcher.is_erased()
    }

    /// The next frame; `None` after the last one. Dropping the future loses no frame.
    pub(super) async fn next(&mut self) -> Result<Option<Frame>, ReadError> {
        loop {
            if self.may_be_erased() {
                // Confirm the erasure by a read, because it may be that of an earlier generation, reported
                // late.
                let page = self.shards.changes(&self.id, self.position, 1).await?;
                if self.of_this_generation(page).is_some() {
                    self.watcher = self.shards.watch(&self.id)?;
                }
            }
            if let Some(frame) = self.take() {
                return Ok(Some(frame));
            }
            if self.is_over {
                return Ok(None);
            }
            self.memory.ready().await;
            // Boxed, so that streams without replies do not need memory for this future.
            if let Some(replies) = &mut self.replies
                && let Some(frame) = Box::pin(replies.next(self.position, &mut self.memory)).await?
            {
                self.ready.push_back(frame);
            } else if self.memory.is_waiting() {
                // The page may hold memory that other streams wait for.
                self.page.clear();
                self.is_last_page = false;
            } else if let Some(change) = self.page.front() {
                let version = change.version;
                if change.kind == Kind::Settings {
                    // Other tasks get their turn between two lookups.
                    tokio::task::yield_now().await;
                    let Some(window) = self.window(version).await? else { continue };
                    self.page.pop_front();
                    self.on_settings(window);
                }
                self.on_changes();
                // If another stream has made the frame already, it goes out with the changes.
                if self.may_send_window()
                    && let Some(window) = self.newest.window(self.position)
                {
                    self.push_window(window);
                }
            } else if self.may_send_window() {
                if let Some(window) = self.window(self.position).await? {
                    self.push_window(window);
                }
            } else if self.is_last_page {
                self.wait().await;
            } else {
                self.read().await?;
                if let Some((replies, last)) = self.replies.as_mut().zip(self.page.back()) {
                    replies.before_changes(last.version);
                }
            }
        }
    }

    /// Gets the changes after the position, unless there is no memory for them.
    async fn read(&mut self) -> Result<(), ReadError> {
        // Use the shared page only once live. A stream that is catching up needs other changes than the rest.
        let version = self.watcher.version().filter(|version| self.is_live && *version > self.position);
        if version.is_some_and(|version| self.newest.copy_changes(self.position, version, &mut self.page)) {
            self.is_last_page = true;
            return Ok(());
        }
        let page =
            self.shards.changes_or_rewrite(&self.id, self.position, PAGE_BYTES, self.wanted.rewrites).await?;
        let Some(ChangePage { changes, rewrite, version: current, status, .. }) =
            self.of_this_generation(page)
        else {
            return Ok(());
        };
        let encode = |change| FramedChange::new(change, &self.viewer, self.wanted.events);
        let changes = changes.into_iter().map(encode).chain(rewrite.map(FramedChange::rewrite));
        let changes = changes.map(|change| change.held(&mut self.memory));
        let Some(changes) = changes.collect::<Option<Vec<_>>>() else { return Ok(()) };
        let Some(last) = changes.last() else {
            self.on_no_changes(current, status);
            return Ok(());
        };
        self.is_last_page = last.version == current;
        if self.is_last_page && version.is_some() {
            let is_shared = !self.is_alone() && !changes.iter().any(FramedChange::is_large);
            self.newest.set_changes(self.position, if is_shared { changes.as_slice() } else { &[] });
        }
        self.page = changes.into();
        Ok(())
    }

    /// Returns the page if it is of the generation that the client follows. Otherwise that generation was
    /// erased, and the stream ends.
    fn of_this_generation(&mut self, page: Option<ChangePage>) -> Option<ChangePage> {
        let page = page.filter(|page| page.first_version == self.first_version);
        if page.is_none() {
            self.on_erased();
        }
        page
    }

    /// Drops what was read and not sent.
    fn on_erased(&mut self) {
        self.page.clear();
        self.ready = [Frame::erased(self.delivered)].into();
        self.is_window_pending = false;
        self.is_over = true;
        self.is_erased = true;
    }

    /// Turns the page into frames, up to the first change that needs a lookup or follows a reply's end.
    fn on_changes(&mut self) {
        while let Some(next) = self.page.front()
            && !self.replies.as_mut().is_some_and(|replies| replies.come_first(self.position, next.seq))
            && let Some(change) = self.page.pop_front()
        {
            let version = change.version;
            match change.kind {
                Kind::Settings => return self.page.push_front(change),
                Kind::Content(frame) => {
                    self.advance(version);
                    self.ready.extend(frame);
                    self.is_window_pending |= self.is_live && self.viewer.view == View::All;
                }
                Kind::Rewrite(frame) => {
                    self.position = version;
                    self.ready.push_back(frame);
                    self.is_window_pending |= self.is_live && self.viewer.view == View::All;
                }
                Kind::Tombstoned => {
                    self.advance(version);
                    self.ready.push_back(Frame::tombstoned(version));
                    self.is_over = true;
                    self.is_window_pending = false;
                }
            }
        }
    }

    /// Queues the `window` frame of a change of settings. Such a change has no other frame, so the frame is
    /// sent during replay too.
    fn on_settings(&mut self, window: Frame) {
        self.advance(window.version);
        self.ready.push_back(window);
        self.is_window_pending = false;
    }

    fn advance(&mut self, version: u64) {
        if version > self.position + 1 {
            self.ready.push_back(Frame::gap(self.position + 1, version));
        }
        self.position = version;
    }

    /// Called when nothing could be read after the position. `current` is the conversation's version.
    fn on_no_changes(&mut self, current: u64, status: Status) {
        if status == Status::Tombstoned && self.position >= current {
            self.ready.push_back(Frame::tombstoned(current));
            self.is_over = true;
        } else if current > self.position {
            self.ready.push_back(Frame::gap(self.position + 1, current + 1));
            self.position = current;
        } else {
            self.is_last_page = true;
        }
    }

    /// Waits for new changes or news of replies, or until a `window` frame is due.
    async fn wait(&mut self) {
        self.is_live = true;
        let replies = OptionFuture::from(self.replies.as_mut().map(|replies| Box::pin(replies.changed())));
        tokio::select! {
            biased;
            () = self.watcher.beyond(self.position) => self.is_last_page = false,
            Some(()) = replies => {}
            () = self.window_timer.as_mut(), if self.is_window_pending => {}
        }
        self.newest.turn().await;
    }

    fn may_send_window(&self) -> bool {
        self.is_window_pending && Instant::now() + WINDOW_WAIT >= self.window_timer.deadline()
    }

    fn push_window(&mut self, window: Frame) {
        self.ready.push_back(window);
        self.is_window_pending = false;
        self.window_timer.as_mut().reset(Instant::now() + WINDOW_EVERY + WINDOW_WAIT);
    }

    /// The `window` frame of exactly this version. With a newer one, the client would skip what it has not
    /// seen yet. `None` if the conversation was erased, which ends the stream.
    async fn window(&mut self, version: u64) -> Result<Option<Frame>, ReadError> {
        if let Some(window) = self.newest.window(version) {
            return Ok(Some(window));
        }
        let Some(usage) = self.shards.usage(&self.id, version).await? else {
            self.on_erased();
            return Ok(None);
        };
        let window = Frame::window(version, usage);
        if !self.is_alone() {
            self.newest.set_window(window.clone());
        }
        Ok(Some(window))
    }

    /// Whether this is the only stream that uses `newest`, so that sharing frames is pointless.
    fn is_alone(&self) -> bool {
        Arc::strong_count(&self.newest) == 1
    }
}
