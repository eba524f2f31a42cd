//! The record of a conversation, and its history: what apply changes and what reads look at.
//!
//! | Topic | Files |
//! | --- | --- |
//! | The record; start with `state` | `state`, `generation`, `annotations`, `metadata`, `times`, `progress`, `cached` |
//! | History that has left the record | `runs`, `outline`, `history`, `losses`, `in_force` |
//! | The transcript and its branches | `transcript`, `gaps`, `tree`, `removals`, `relations`, `identity`, `closed_calls` |
//! | Retries | `idempotency`, `event_ids` |
//! | Turns | `replies`, `queue`, `unanswered`, `obligation`, `checkpoints` |
//! | Forks | `origin`, `pins` |
//! | Reads | `description`, `log`, `edits`, `rewrite`, `base`, `fingerprint`, `recounted` |
//! | Why a command changes nothing | `rejection` |

pub(crate) mod annotations;
pub(crate) mod base;
pub(crate) mod cached;
pub(crate) mod checkpoints;
pub(crate) mod closed_calls;
pub(crate) mod description;
pub(crate) mod edits;
pub(crate) mod event_ids;
pub(crate) mod fingerprint;
pub(crate) mod gaps;
pub(crate) mod generation;
pub(crate) mod history;
pub(crate) mod idempotency;
pub(crate) mod identity;
pub(crate) mod in_force;
pub(crate) mod log;
pub(crate) mod losses;
pub(crate) mod metadata;
pub(crate) mod obligation;
pub(crate) mod origin;
pub(crate) mod outline;
pub(crate) mod pins;
pub(crate) mod progress;
pub(crate) mod queue;
pub(crate) mod recounted;
pub(crate) mod rejection;
pub(crate) mod relations;
pub(crate) mod removals;
pub(crate) mod replies;
pub(crate) mod rewrite;
pub(crate) mod runs;
pub(crate) mod state;
pub(crate) mod times;
pub(crate) mod transcript;
pub(crate) mod tree;
pub(crate) mod unanswered;
