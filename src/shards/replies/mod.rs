//! Streaming replies, at any node. [`crate::conversation::ReplyInfo`] is their state.
//!
//! - `write` begins, writes, ends and stops them, and `turns` stops them for other commands.
//! - `finish` turns a closed reply into events.
//! - `read` reads and follows them.
//! - `queue` has the messages that wait for them.
//!
//! Leaders join the chunks of many replies in `routing/lanes.rs`, and look after them in `upkeep/replies.rs`.

mod finish;
mod queue;
mod read;
mod turns;
mod write;

use std::sync::{Arc, OnceLock};

use tokio::sync::Semaphore;

pub use self::finish::{Assembler, ClosedReply, Finished};
pub(super) use self::queue::serve_queue;
pub(super) use self::read::serve_replies;
pub use self::read::{ReplyNews, ReplyReader};
pub use self::write::Begun;
use super::{ReadError, WriteError};
use crate::conversation::{MAX_REPLY_BYTES, Rejection};

/// Maximum number of bytes of chunks that are being assembled on this node. More replies wait.
const ASSEMBLED_BYTES_MAX: u32 = MAX_REPLY_BYTES as u32;

/// Why a request about a reply has failed. All such requests are safe to repeat.
#[derive(Debug, thiserror::Error)]
pub enum ReplyError {
    #[error(transparent)]
    Rejected(#[from] Rejection),
    #[error(transparent)]
    Write(#[from] WriteError),
    #[error(transparent)]
    Read(#[from] ReadError),
}

/// What a node needs to finish replies.
pub(super) struct Assembly {
    assembler: OnceLock<Arc<dyn Assembler>>,
    bytes: Arc<Semaphore>,
}

impl Default for Assembly {
    fn default() -> Self {
        Self { assembler: OnceLock::new(), bytes: Arc::new(Semaphore::new(ASSEMBLED_BYTES_MAX as usize)) }
    }
}
