//! Writes the blocks of a snapshot into this node's journal as they arrive. Their bodies go to sealed files
//! instead, unless the node can still be rolled back (see [`Arrivals`]).
//!
//! If a transfer breaks off, the conversations that have arrived completely are kept. The next transfer
//! continues after them, whichever leader sends it. Conversations can change while a transfer runs. So those
//! that have changed since the first transfer began are sent again at the end.
//!
//! The next sender may have applied fewer entries than the previous sender. It could then send a conversation
//! that is older than an already received erasure of the same ID, which apply cannot handle. So a resumed
//! transfer discards everything from the first such erasure on.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use uuid::Uuid;

use crate::conversation::ConversationId;
use crate::journal::{FrameKind, Position};
use crate::raft::log::codec::{self, ImportBegin};
use crate::raft::log::log_store::LogStore;
use crate::raft::types;
use crate::store::{Arrivals, GroupStore, Resume, completes, newest_erased};

/// The blocks of one snapshot in this node's journal.
pub(crate) struct Import {
    log: LogStore,
    /// Recovery reads the frames from here on.
    from: Position,
    /// Identifies this transfer to its sender. Each transfer that continues an interrupted one has a new
    /// session.
    pub(crate) session: u64,
    /// The number of the request that must come next. `None` while a request is being written, and after
    /// writing one has failed.
    pub(crate) next: Option<u64>,
    base: Option<u64>,
    frames: Vec<(Position, u32)>,
    sealing: Sealing,
    /// How many of the frames belong to conversations that have arrived completely.
    whole: usize,
    /// The progress before each block with erasures.
    before_erasures: Vec<Progress>,
    /// The progress that was reported to the sender when this transfer began. `None` if the transfer began
    /// from scratch.
    told: Option<Resume>,
    /// What has arrived so far.
    here: Resume,
    /// Whether the snapshot is being installed. The frames are then no longer given up when this value is
    /// dropped.
    taken: bool,
}

/// How far an import was before a block whose newest erasure has the log index `erased_at`.
struct Progress {
    erased_at: u64,
    whole: usize,
    upto: Option<ConversationId>,
}

/// Whether the bodies of an import are sealed.
enum Sealing {
    Off,
    On(Box<Arrivals>),
    /// Sealing has failed or was interrupted, so the frames may refer to bodies that are in no file.
    Failed,
}

impl Import {
    /// Begins to import a snapshot as of log index `at`. If `base` is given, the group has applied that
    /// index, and the snapshot contains only what changed after it.
    pub(crate) async fn begin(
        log: LogStore,
        store: &Arc<GroupStore>,
        base: Option<u64>,
        at: u64,
    ) -> io::Result<Self> {
        if let (Some(_), Some(applied)) = (base, store.applied()) {
            // When recovery reaches the snapshot's frames, it must have applied the state that they build on.
            let committed = codec::encode_log_id(Some(&types::log_id(applied)));
            log.write(FrameKind::Committed, &committed, None).await?;
        }
        let from = log.begin_import(&ImportBegin { base, kept: 0 }).await?;
        Ok(Self {
            log,
            from,
            session: new_session(),
            next: Some(0),
            base,
            frames: Vec::new(),
            sealing: Arrivals::begin(store).map_or(Sealing::Off, |arrivals| Sealing::On(arrivals.into())),
            whole: 0,
            before_erasures: Vec::new(),
            told: None,
            here: Resume { since: at, upto: None },
            taken: false,
        })
    }

    /// Continues an interrupted import with a snapshot as of log index `at`.
    pub(crate) async fn resume(&mut self, at: u64) -> io::Result<()> {
        self.next = None;
        self.flush().await?;
        if let Some(first) = self.before_erasures.iter().position(|before| before.erased_at > at)
            && let Some(Progress { whole, upto, .. }) = self.before_erasures.drain(first..).next()
        {
            self.whole = whole;
            self.here.upto = upto;
        }
        self.frames.truncate(self.whole);
        let kept = self.whole as u32;
        self.from = self.log.begin_import(&ImportBegin { base: self.base, kept }).await?;
        self.session = new_session();
        self.told = (self.whole > 0).then(|| self.here.clone());
        self.here.since = if self.whole > 0 { self.here.since.min(at) } else { at };
        self.next = Some(0);
        Ok(())
    }

    pub(crate) fn base(&self) -> Option<u64> {
        self.base
    }

    /// The part of the snapshot that need not be sent.
    pub(crate) fn told(&self) -> Option<Resume> {
        self.told.clone()
    }

    /// Writes the blocks of the next request.
    pub(crate) async fn write(&mut self, blocks: Vec<Bytes>) -> io::Result<()> {
        // If this future is dropped half-way, it is unknown what was written. The transfer must then begin
        // again.
        let number = self.next.take().ok_or_else(|| io::Error::other("the import was interrupted"))?;
        let blocks = self.seal(blocks, Arrivals::seal).await?;
        let positions = self.log.write_import(&blocks).await?;
        for (block, position) in blocks.iter().zip(positions) {
            self.frames.push((position, block.len() as u32));
            if let Some(id) = completes(block) {
                self.arrived(id);
            } else if let Some(erased_at) = newest_erased(block) {
                self.before_erasures.push(Progress {
                    erased_at,
                    whole: self.whole,
                    upto: self.here.upto.clone(),
                });
            }
        }
        self.next = Some(number + 1);
        Ok(())
    }

    /// Makes the bodies durable that were sealed so far.
    pub(crate) async fn flush(&mut self) -> io::Result<()> {
        self.seal((), |arrivals, ()| arrivals.flush()).await
    }

    /// Passes `input` through `work` on the blocking pool, if bodies are sealed.
    async fn seal<T: Send + 'static>(
        &mut self,
        input: T,
        work: fn(&mut Arrivals, T) -> io::Result<T>,
    ) -> io::Result<T> {
        if matches!(self.sealing, Sealing::Off) {
            return Ok(input);
        }
        let mut arrivals = self.take_arrivals().ok_or_else(|| io::Error::other("sealing has failed"))?;
        let done =
            tokio::task::spawn_blocking(move || work(&mut arrivals, input).map(|output| (arrivals, output)));
        let (arrivals, output) = done.await.map_err(io::Error::other)??;
        self.sealing = Sealing::On(arrivals);
        Ok(output)
    }

    /// Takes the [`Arrivals`], which hide the import's sealed files from reclaiming. Nothing more can be
    /// written afterwards.
    pub(crate) fn take_arrivals(&mut self) -> Option<Box<Arrivals>> {
        match std::mem::replace(&mut self.sealing, Sealing::Failed) {
            Sealing::On(arrivals) => Some(arrivals),
            Sealing::Off | Sealing::Failed => None,
        }
    }

    fn arrived(&mut self, id: ConversationId) {
        self.whole = self.frames.len();
        match &self.told {
            None => self.here.upto = Some(id),
            Some(Resume { upto: Some(upto), .. }) if id > *upto => self.here.upto = Some(id),
            // The sender has sent all conversations, and now repeats those that have changed since.
            Some(_) => self.here.upto = None,
        }
    }

    /// Called once the `ImportCommit` frame is written. Returns the base and the frames for the installation.
    pub(crate) fn committed(mut self) -> (Option<u64>, Vec<(Position, u32)>) {
        self.taken = true;
        (self.base, std::mem::take(&mut self.frames))
    }
}

impl Drop for Import {
    fn drop(&mut self) {
        if !self.taken {
            // Reveal the sealed files first, because a wipe that waits for this import must see them.
            drop(self.take_arrivals());
            self.log.abandon_import(self.from);
        }
    }
}

fn new_session() -> u64 {
    // Random, so that a late request to an earlier process matches no session of this one.
    Uuid::new_v4().as_u64_pair().0
}
