//! Routing, which the API calls: takes a request to its conversation's group, on whichever node leads or
//! hosts that group.
//!
//! What is guaranteed:
//! - A write that returns an outcome was committed and applied.
//! - [`WriteError`] tells "not applied" from "unknown", even if other nodes forwarded the write.
//! - A forwarded write is never forwarded again. It is retried only if it certainly had no effect.
//!
//! The modules, from top to bottom:
//! - `readiness` and `attach`: starting to serve.
//! - `remote`: calls between nodes.
//! - `forks`, `redaction`, `writes`, `replies`, `history`, `others` and `reads`: what is done for a request,
//!   on this node or by asking another one.
//! - `absent_archive`: an operator's declaration that no archive exists.
//! - `fence`: keeps a request away from a conversation that was created after the one that it means.
//! - `protocol`: keeps commands from nodes that cannot read them.
//! - `upkeep`: what leaders do without a request.
//! - `handle`: [`Shards`] itself. The modules above it add its methods.
//! - `bodies`: message bodies, from the journal, the archive or the source of a fork.
//! - `routing`: which group and which node. `route` decides where a request goes (pure), `search` repeats
//!   that within a deadline, and `attached` is what all of them work with.
//! - `types`: requests, responses and errors.

mod absent_archive;
mod attach;
mod blocking;
mod bodies;
mod fence;
mod forks;
mod handle;
mod history;
mod message_pack;
mod others;
mod protocol;
mod readiness;
mod reads;
mod redaction;
mod remote;
mod replies;
mod routing;
mod switch;
#[cfg(test)]
mod tests;
mod types;
mod upkeep;
mod writes;

pub use crate::raft::DiskStatus;

pub use self::absent_archive::DeclarationError;
pub use self::bodies::archive::ColdStore;
pub use self::forks::ForkError;
pub use self::handle::Shards;
pub use self::history::archive::{ErasuresHere, Lagging, LaggingPage, SettledErasures};
pub use self::history::digests::ReplicaDigest;
pub(crate) use self::history::digests::{DigestQuery, Digests};
pub use self::history::page::{HistoryLimits, HistoryPage};
pub use self::history::restore_pieces::{Piece, Pieces, digest_of_digests, new_message};
pub use self::history::salvaged::SalvagedHistory;
pub use self::history::version::{StoredKind, StoredMessage, StoredSummary, StoredVersion};
pub use self::others::{Expanded, Others, Period, Scanned};
pub use self::protocol::RequireProtocol;
pub use self::readiness::Readiness;
pub use self::reads::compared::{COMPARED_MAX, ComparedLog, ComparedQuery};
pub use self::reads::edits::{Edits, SummaryMessage};
pub use self::reads::list_watcher::ListWatcher;
pub use self::reads::search::{Hit, Resume, SearchPage, SearchQuery};
pub use self::reads::sent::{SentPage, SentQuery, SentSummary};
pub use self::reads::watcher::Watcher;
pub use self::redaction::{RedactError, Redacted};
pub use self::replies::{Assembler, Begun, ClosedReply, Finished, ReplyError, ReplyNews, ReplyReader};
pub use self::routing::placement::{self, Placement};
pub use self::types::backup::{Cursor, DigestPage, Excerpt, InventoryPage, RestoringCommand};
pub use self::types::control::{
    ClusterControl, ClusterStatus, ControlError, DemotionStatus, LinkStatus, NodeState, NodeStatus, NodeTask,
    TaskReport, UpgradeStatus, ZoneObstacle, ZoneStatus,
};
pub use self::types::erasures::{
    AskArchive, AskMembers, Erased, ErasurePage, ErasureStatus, ErasuresQuery, IdUse, MemberReports,
    Obstacle, erasure_number, rounded,
};
pub use self::types::errors::{ReadError, Unavailable, UnknownOutcome, WriteError};
pub use self::types::lists::{ListOrder, ListPage, ListQuery};
pub use self::types::reads::{
    ChangePage, CompactionRead, CompactionStep, Consistency, EventName, EventPage, EventsQuery, Forecast,
    FoundEvent, ReadOptions, Reused, Scan, Search, SectionKey, Selection, StoredEvent, StreamedVersion,
    Usage, Window, WindowMessage, WindowNote, WindowRead, at_least,
};
pub use self::upkeep::hold::Hold;
pub use crate::store::{ListPosition, Trimmable};
