//! The conversation core: ids, settings, commands, state, and the planning of windows and pages.
//!
//! It is pure: no clock, no randomness, no environment, no IO, no iteration over hash maps. So the same
//! commands give the same state, outcomes and windows on every replica.
//!
//! A module may use only the modules that are listed below it:
//!
//! ```text
//! commands
//! retention
//! fork, restore
//! window
//! record
//! replies
//! messages, policy
//! codec, new_id
//! id
//! ```

mod codec;
mod commands;
mod fork;
mod id;
mod messages;
mod new_id;
mod policy;
mod record;
mod replies;
mod restore;
mod retention;
mod window;

pub use codec::{CodecError, Reader, Writer};
pub use commands::apply::{ApplyContext, Effects, apply};
pub use commands::checkpoints::WriteCheckpoints;
pub use commands::command::{Action, Command, Idempotency, OLDEST_PROTOCOL, PROTOCOL_22, Put};
pub use commands::contents::Contents;
pub use commands::copies::{CopiedRange, Copies, FromBodies};
pub use commands::dry_run::DryRun;
pub use commands::edit::EditEvent;
pub use commands::group_command::GroupCommand;
pub use commands::guard::{Guard, Revision, Revisions};
pub use commands::moved_on::MAX_TRANSCRIPT_AGE;
pub use commands::outcome::{Outcome, Written};
pub use commands::patch_event::PatchEvent;
pub use commands::queue::TakeQueued;
pub use commands::redact_quote::RedactQuote;
pub use commands::replies::apply::ChunksWritten;
pub use commands::replies::turns::IfReplying;
pub use commands::replies::{BeginReply, ChangeReply, EndReply, ReplyStep};
pub use commands::retention_period::RetentionPeriod;
pub use commands::rules::Rules;
pub use commands::switch::Switch;
pub use commands::write::Write;
pub use fork::{Fill, FillPart, Fork, ForkPlan, Records};
pub use id::{ConversationId, IdDigest, InvalidId, MAX_ID_BYTES};
pub use messages::codec::FrameLocation;
pub use messages::hints::{Hints, Receipt};
pub use messages::kinds::{is_file, may_bind_reasoning};
pub use messages::message::{
    CallRef, EventRef, Location, MessageMeta, NewMessage, Parts, RoleKind, Speaker, StoredPart, ToolLink,
};
pub use messages::pairing::{MAX_PENDING_CALLS, PAIR_REACH};
pub use messages::part::{
    InvalidPart, MAX_KIND_BYTES, MAX_PARTS, PartFacts, PartKind, PartMeta, REDACTED_PART, ToolRef,
    inspect_part, is_browser_state, names_of_call, tool_digest,
};
pub use new_id::NewIdFault;
pub use policy::{
    Auto, Bounds, DEFAULT_LIMIT, DEFAULT_TOKEN_BUDGET, DEFAULT_TRIGGER_RATIO, InvalidPolicy,
    MAX_POLICY_BYTES, Policy, Settings, Strategy, valid_trigger_ratio,
};
pub use record::annotations::{MAX_PATCHES_BYTES, Patches};
pub use record::base::{Age, BaseStart, Compared};
pub use record::checkpoints::{
    CheckpointCursor, CheckpointEntry, CheckpointsPage, CheckpointsQuery, MAX_CHECKPOINT_ENTRIES,
};
pub use record::closed_calls::ClosedCalls;
pub use record::description::{Description, Status};
pub use record::edits::LogEdit;
pub use record::event_ids::{EventId, EventIds};
pub use record::fingerprint::Fingerprint;
pub use record::gaps::Gaps;
pub use record::generation::Hidden;
pub use record::idempotency::{IdempotencyIndex, IdempotencyRecord, KEPT_KEYS, KEPT_MS, MAX_KEYS};
pub use record::log::{
    EventRange, StreamedVersion, Version, VersionKind, changes_after, part_tokens, plan_events,
    plan_events_without, version_after_event, versions_from,
};
pub use record::metadata::{field_texts, patched};
pub use record::obligation::{Lease, Rescue};
pub use record::origin::{ForkSource, Origin, SourceRef, Uncopied};
pub use record::outline::{Outline, STRETCH_RUNS};
pub use record::pins::{ForkPin, ForkRef, MAX_PINS};
pub use record::progress::ArchiveProgress;
pub use record::queue::{MAX_QUEUED, MAX_QUEUED_BYTES, QueueChange, QueuePage, QueueState, Queued};
pub use record::recounted::Batch;
pub use record::rejection::{QueueRejection, Rejection};
pub use record::relations::{Relation, RelationKind, Relations};
pub use record::replies::{
    CHUNK_PAGE_BYTES, RepliesPage, RepliesPlan, RepliesQuery, ReplyNeed, ReplyOptions,
};
pub use record::rewrite::{Rewrite, Upcoming};
pub use record::runs::{
    Change, ChangeKind, ChangeRun, CompactRange, EVENT_RUN, EventRun, History, HistoryError, Summary, run_of,
};
pub use record::state::{
    Conversation, Counted, MAX_METADATA_BYTES, MAX_RANGES, MAX_SUMMARIES, MAX_SUMMARY_MESSAGES,
    MAX_SUMMARY_PARTS, PROGRESS_BYTES, unarchived,
};
pub use record::times::{Expiry, NewExpiry, Retention, RetentionKeys};
pub use record::transcript::Transcript;
pub use record::tree::Tree;
pub use replies::chunks::{ChunkWrite, Chunks, MAX_CHUNK_WRITES};
pub use replies::{
    InvalidReplyId, MAX_OPEN_REPLIES, MAX_REPLY_BYTES, MAX_REPLY_ID_BYTES, ReplyEnd, ReplyId, ReplyInfo,
    ReplyStatus,
};
pub use restore::{
    Lookahead, Recorded, Replay, Restore, RestoreEnd, RestoredCheckpoints, RestoredKeys, RestoredSummary,
    RestoredVersion, ToolLinks,
};
pub use retention::absent_archive::AbsentArchive;
pub use retention::done_erasures::{DoneErasures, DonePortion, ERASURES_KEPT_MS};
pub use retention::due::Due;
pub use retention::erasure::{Erasure, ErasureRecord, Erasures, ErasuresDone, MAX_LEFT_WITH};
pub use retention::identity::{Identity, Likeness, Saved};
pub use retention::overdue::{MAX_OVERDUE, OverdueConversation, OverdueConversations};
pub use retention::restored_erasures::{MAX_RESTORED_ERASURES, RestoredErasure, RestoredErasures};
pub use retention::trims::{MAX_TRIMS, Trim, Trims};
pub use retention::watermarks::{MAX_WATERMARKS, Watermark, Watermarks};
pub use window::manifest::{CHECK_BITS, Fate, Manifest, ManifestBase, Reductions, Resolved, Stretch};
pub use window::render::render_edited;
pub use window::{
    BILLED_PERCENT_MAX, CallPosition, ChangedBy, CompactionPlan, CompactionQuery, Cut, Edit, Harm, KeptCut,
    Learned, LeftOut, MADE_UP_TOKENS, MAX_INPUT_TOKENS, MIN_INPUT_TOKENS, NO_LIMIT, OverBudget, PartEdit,
    PlanError, PlannedMessage, Reason, ReasoningRule, STALLED_REPLIES_MIN, Segment, Shortened, Source,
    SourceKind, Stall, SummaryDraft, SummaryInputLimits, SummaryStatus, WindowPlan, WindowQuery,
    check_summary, folded, marker_tokens, newest_replies, newest_user_message, plan_compaction,
    plan_served_window, plan_usage, plan_window, summary_end,
};

#[cfg(test)]
#[path = "../testing.rs"]
#[allow(dead_code, reason = "the server's tests use the rest")]
mod shared_testing;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
