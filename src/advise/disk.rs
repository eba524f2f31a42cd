//! What lies on a node's disk: the journal, which is the history, and the index over it.
//!
//! The journal grows by all that is written to it, padding included, and shrinks when the server reclaims
//! segments. What is said here is the most that it takes: just before it does.

use serde::Serialize;

use super::figures::Figures;
use super::load::Load;
use super::rule::Rule;
use super::units::MIB;
use super::workload::Workload;
use crate::conversation::EVENT_RUN;

/// Bytes on one node's disk, by what they are.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct Disk {
    /// Of the journal, for each message kept.
    pub journal_bytes_per_message: f64,
    /// As a message is first written, padding included.
    pub written_bytes_per_message: f64,
    /// All that was written to the journal.
    pub written_bytes: f64,
    /// Of that, what is needed: messages that were not trimmed, and records.
    pub live_bytes: f64,
    pub journal_bytes: f64,
    /// What reclaiming copies before it removes the old files. So much must be free then.
    pub reclaim_bytes: f64,
    pub index_bytes: f64,
    /// Segments prepared ahead, and the reserve below which appends are refused.
    pub reserve_bytes: f64,
    pub bytes_per_day: f64,
    /// Written at most in a day to be rid of what was erased.
    pub erase_bytes_per_day: f64,
    pub writes_per_second_peak: f64,
    pub fsyncs_per_second_peak: f64,
    pub write_bytes_per_second_peak: f64,
}

pub const JOURNAL: Rule = Rule {
    id: "disk.journal",
    title: "bytes written to the journal for a message",
    formula: "rate = appends_per_second_mean × min(3 / nodes, 1); \
              frames = message_bytes + frame_bytes; \
              padding = block_bytes × ceil(frames / block_bytes) - frames; \
              batches = 1 / (1 + (rate × batch_seconds) ^ 1.4); \
              commit = block_bytes / exp(rate × quiet_seconds); \
              disk.written_bytes_per_message = frames + padding × batches + commit",
    inputs: "--message-bytes, load.appends, nodes, figures",
    source: "the journal writes whole blocks of 4 KiB, one or more a batch. Messages that arrive together share a batch; one that comes alone fills \
             its block with padding, and after 0.2 s without another its commit takes a block more",
    departs: "so at a low rate padding is most of what is written. Reclaiming takes it away later (disk.reclaiming).",
};

pub const RECLAIMING: Rule = Rule {
    id: "disk.reclaiming",
    title: "what reclaiming leaves of the journal",
    formula: "share = min(3 / nodes, 1); \
              trimmed = 128 × max(floor((messages_per_conversation - max(tail_keep, window_messages)) / 128), 0); \
              bodies = message_bytes × (1 - trimmed / messages_per_conversation); \
              disk.written_bytes = messages_kept × share × disk.written_bytes_per_message; \
              disk.live_bytes = share × (messages_kept × (bodies + live_bytes_per_message) + conversations_kept × live_bytes_per_conversation); \
              newest = if(nodes > 1, 134217728, 0); \
              disk.journal_bytes = min(disk.written_bytes, 2 × disk.live_bytes + newest); \
              disk.reclaim_bytes = if(retention_days > expires_in_days, disk.live_bytes, min(disk.written_bytes - disk.journal_bytes, disk.live_bytes))",
    inputs: "disk.journal, load.kept, --expires-in, --tail-keep, --window-messages, figures",
    source: "a node removes old segments once half of the journal is dead (FASTPACA_RECLAIM_DEAD_PERCENT); in a cluster the newest 128 MiB stay, which \
             other nodes may still ask for. First it copies what is live in them, so that it needs that much free space. Once conversations expire, it copies everything daily",
    departs: "with less room it goes in turns, and writes all records again in each. Without room for one turn the journal grows until the disk is full, \
              and fastpaca_reclaim_missing_bytes says how much is missing",
};

pub const INDEX: Rule = Rule {
    id: "disk.index",
    title: "index bytes",
    formula: "disk.index_bytes = min(3 / nodes, 1) × (conversations_kept × index_bytes_per_conversation + messages_kept × index_bytes_per_message)",
    inputs: "load.kept, nodes, figures",
    source: "measured: docs/benchmarks.md, 1,000,000 conversations of 3 messages, then 5 GB more",
    departs: "the list of all conversations takes 100 to 200 bytes for each of them, and so does that of each key in FASTPACA_INDEXED_METADATA. That is not in the figure: \
              beside 50 messages a list is less than 0.5 % of the disk.",
};

pub const ERASING: Rule = Rule {
    id: "disk.erasing",
    title: "bytes written in a day if something is erased every day",
    formula: "disk.erase_bytes_per_day = 2 × (disk.live_bytes + 2 × disk.index_bytes)",
    inputs: "disk.reclaiming, disk.index",
    source: "to be rid of what was erased, a node writes all that is live and its index again. It begins when half of FASTPACA_ERASE_WITHIN_MS (a day) has passed, once for \
             all erasures until then",
    departs: "where nothing is erased nothing is written. It needs as much free room as reclaiming. A longer FASTPACA_ERASE_WITHIN_MS writes less often.",
};

pub const PROJECTION: Rule = Rule {
    id: "disk.projection",
    title: "disk of the days that it is sized for",
    formula: "reserve = 2 × 67108864 + 268435456; \
              needs.disk_bytes = disk.journal_bytes + disk.index_bytes + reserve; \
              disk.bytes_per_day = (disk.journal_bytes + disk.index_bytes) / retention_days",
    inputs: "disk.reclaiming, disk.index, --retention-days",
    source: "beside journal and index there are two segments of 64 MiB made ahead, and FASTPACA_DISK_RESERVE_BYTES (256 MiB), below which appends are refused",
    departs: "when the days are over, the disk fills further (growth.timeline), unless conversations expire (--expires-in). FASTPACA_TAIL_KEEP with an \
              archive removes messages by their number.",
};

/// What is prepared ahead and kept free.
const RESERVE_BYTES: f64 = (2 * 64 * MIB + 256 * MIB) as f64;
/// Of a journal, what must be dead before any of it is reclaimed (the default of
/// FASTPACA_RECLAIM_DEAD_PERCENT).
const DEAD_SHARE: f64 = 0.5;
/// The newest of the journal, which stays where other nodes may ask for it.
const RETAINED_BYTES: f64 = (128 * MIB) as f64;

/// How often a node writes everything again in a day, at most, by the default of FASTPACA_ERASE_WITHIN_MS.
const WIPES_PER_DAY: f64 = 2.0;

/// A journal at its fullest, just before segments go.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Fullest {
    pub journal_bytes: f64,
    /// What is copied from them before they go.
    pub reclaim_bytes: f64,
}

impl Fullest {
    /// Of the journal of one of `nodes`, to which so much was written, of which so much is needed. Once
    /// conversations expire, the daily wipes copy all live data, however little is dead.
    pub fn of(written_bytes: f64, live_bytes: f64, nodes: u64, is_expiring: bool) -> Fullest {
        let newest = if nodes > 1 { RETAINED_BYTES } else { 0.0 };
        let journal_bytes = written_bytes.min(live_bytes / DEAD_SHARE + newest);
        let reclaim_bytes =
            if is_expiring { live_bytes } else { (written_bytes - journal_bytes).min(live_bytes) };
        Fullest { journal_bytes, reclaim_bytes }
    }
}

impl Disk {
    /// Of one of `nodes`, which hold `share` of everything.
    pub fn of(workload: &Workload, load: &Load, figures: &Figures, nodes: u64) -> Disk {
        let share = replica_share(nodes);
        let bytes = workload.message_bytes as f64;
        // The day's volume comes at the mean rate; a busy node pads less.
        let mean = load.appends_per_second_mean * share;
        let peak = load.appends_per_second_peak * share;
        let written_each = figures.journal_bytes(bytes, mean);
        let written_bytes = load.messages_kept * share * written_each;
        let live_each = bytes * untrimmed_share(workload) + figures.live_bytes_per_message;
        let live_bytes = share
            * (load.messages_kept * live_each
                + load.conversations_kept * figures.live_bytes_per_conversation);
        let is_expiring = workload.expires_in_days.is_some_and(|days| workload.retention_days > days);
        let Fullest { journal_bytes, reclaim_bytes } =
            Fullest::of(written_bytes, live_bytes, nodes, is_expiring);
        let index_bytes = share
            * (load.conversations_kept * figures.index_bytes_per_conversation
                + load.messages_kept * figures.index_bytes_per_message);
        let fsyncs = peak * figures.batches_per_append(peak);
        Disk {
            journal_bytes_per_message: journal_bytes / (load.messages_kept * share),
            written_bytes_per_message: written_each,
            written_bytes,
            live_bytes,
            journal_bytes,
            reclaim_bytes,
            index_bytes,
            reserve_bytes: RESERVE_BYTES,
            bytes_per_day: (journal_bytes + index_bytes) / workload.retention_days as f64,
            erase_bytes_per_day: WIPES_PER_DAY * (live_bytes + 2.0 * index_bytes),
            writes_per_second_peak: fsyncs,
            fsyncs_per_second_peak: fsyncs,
            write_bytes_per_second_peak: peak * figures.journal_bytes(bytes, peak),
        }
    }

    pub fn total_bytes(&self) -> f64 {
        self.journal_bytes + self.index_bytes + self.reserve_bytes
    }

    /// The smallest disk of which this is no more than `share`, and that has room for reclaiming.
    pub fn to_have_bytes(&self, share: f64) -> f64 {
        (self.total_bytes() / share).max(self.total_bytes() + self.reclaim_bytes)
    }
}

/// Of a disk, what may be used: the level `soon` of its threshold.
pub const DISK_SHARE_MAX: f64 = 0.8;

/// Of the messages of a conversation, what trimming leaves. It goes by runs of 128 and never takes what a
/// window shows.
pub(super) fn untrimmed_share(workload: &Workload) -> f64 {
    let Some(keep) = workload.tail_keep else { return 1.0 };
    let messages = workload.messages_per_conversation;
    let trimmed = messages.saturating_sub(keep.max(workload.window_messages)) / EVENT_RUN * EVENT_RUN;
    (messages - trimmed) as f64 / messages as f64
}

/// Whether a smaller FASTPACA_TAIL_KEEP, or one at all, would take anything from the disks.
pub fn could_trim_more(workload: &Workload) -> bool {
    untrimmed_share(&Workload { tail_keep: Some(0), ..workload.clone() }) < untrimmed_share(workload)
}

/// Of everything, what one of `nodes` holds: all of it up to three.
pub fn replica_share(nodes: u64) -> f64 {
    (3.0 / nodes as f64).min(1.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trimming_leaves_whole_runs() {
        let share = |messages_per_conversation, window_messages, tail_keep| {
            let preset = Workload::preset("1k-users").expect("there is such a preset");
            untrimmed_share(&Workload { messages_per_conversation, window_messages, tail_keep, ..preset })
        };
        assert_eq!(share(512, 50, None), 1.0);
        assert_eq!(share(512, 50, Some(128)), 0.25);
        assert_eq!(share(512, 300, Some(128)), 0.75, "the window stays");
        assert_eq!(share(127, 1, Some(0)), 1.0, "short conversations are never trimmed");
        let could = |messages_per_conversation, tail_keep| {
            let preset = Workload::preset("1k-users").expect("there is such a preset");
            could_trim_more(&Workload { messages_per_conversation, tail_keep, ..preset })
        };
        // The window shows 50 messages.
        assert_eq!(
            [(177, None), (178, None), (512, Some(256)), (512, Some(50))].map(|(n, keep)| could(n, keep)),
            [false, true, true, false]
        );
    }

    #[test]
    fn reclaiming_leaves_twice_what_is_live() {
        let fullest = |written, live| {
            let Fullest { journal_bytes, reclaim_bytes } = Fullest::of(written, live, 1, false);
            (journal_bytes, reclaim_bytes)
        };
        assert_eq!(fullest(9e9, 1e9), (2e9, 1e9));
        assert_eq!(fullest(2.5e9, 1e9), (2e9, 0.5e9), "no more than was written");
        assert_eq!(fullest(1.5e9, 1e9), (1.5e9, 0.0), "most of it is live: nothing goes");
        assert_eq!(Fullest::of(9e9, 1e9, 3, false).journal_bytes, 2e9 + RETAINED_BYTES);
        assert_eq!(Fullest::of(1.5e9, 1e9, 1, true).reclaim_bytes, 1e9, "a wipe copies it all the same");
    }

    /// The reclaiming that is reckoned with is that of the defaults.
    #[test]
    fn the_server_reclaims_by_the_same_share() {
        let defaults = crate::config::defaults();
        assert_eq!(defaults.reclaim_dead_percent as f64, DEAD_SHARE * 100.0);
        // A wipe begins when half of the time has passed.
        assert_eq!(defaults.erase_within.as_secs_f64() / 2.0 * WIPES_PER_DAY, 86_400.0);
    }

    #[test]
    fn the_size_of_messages_tells_in_the_disk() {
        let disk = |message_bytes| {
            let workload = Workload { message_bytes, ..Workload::preset("1k-users").expect("a preset") };
            Disk::of(&workload, &Load::of(&workload), &Figures::built_in(), 1)
        };
        let (small, large) = (disk(600), disk(1_200));
        assert!(large.journal_bytes > 1.6 * small.journal_bytes, "{small:?} {large:?}");
        assert!(large.bytes_per_day > 1.6 * small.bytes_per_day, "{small:?} {large:?}");
    }
}
