//! A node's disk use: the journal, which holds the history, and its index.
//!
//! The journal grows with every write, including padding, and shrinks when the server reclaims segments. The
//! sizes here are the peak, just before reclaiming.

use serde::Serialize;

use super::factors::Factors;
use super::formula::formula;
use super::load::Load;
use super::rule::Rule;
use super::workload::Workload;
use crate::conversation::EVENT_RUN;

/// Bytes on one node's disk, by purpose.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize)]
pub struct Disk {
    /// Journal bytes for each retained message.
    pub journal_bytes_per_message: f64,
    /// Bytes for each message as first written, including padding.
    pub written_bytes_per_message: f64,
    /// All that was written to the journal.
    pub written_bytes: f64,
    /// The part that is still needed: untrimmed messages, and records.
    pub live_bytes: f64,
    pub journal_bytes: f64,
    /// Free space that reclaiming needs for its copies, before it removes the old files.
    pub reclaim_bytes: f64,
    pub index_bytes: f64,
    /// Segments prepared ahead, and the reserve below which appends are rejected.
    pub reserve_bytes: f64,
    pub bytes_per_day: f64,
    /// The most that wipes write in a day.
    pub erase_bytes_per_day: f64,
    pub writes_per_second_peak: f64,
    pub fsyncs_per_second_peak: f64,
    pub write_bytes_per_second_peak: f64,
    /// Journal, index and reserve. The JSON form has it as `needs.disk_bytes`.
    #[serde(skip)]
    pub total_bytes: f64,
}

pub const JOURNAL: Rule = Rule {
    id: "disk.journal",
    title: "bytes written to the journal for a message",
    words: None,
    inputs: "--message-bytes, load.appends, nodes, figures",
    source: "the journal writes whole blocks of 4 KiB, one or more a batch. Messages that arrive together share a batch; one that comes alone fills \
             its block with padding, and after 0.2 s without another its commit takes a block more",
    departs: "so at a low rate padding is most of what is written. Reclaiming takes it away later (disk.reclaiming).",
};

pub const RECLAIMING: Rule = Rule {
    id: "disk.reclaiming",
    title: "what reclaiming leaves of the journal",
    words: None,
    inputs: "disk.journal, load.kept, --expires-in, --tail-keep, --window-messages, figures",
    source: "a node removes old segments once half of the journal is dead (FASTPACA_RECLAIM_DEAD_PERCENT); in a cluster the newest 128 MiB stay, which \
             other nodes may still ask for. First it copies what is live in them, so that it needs that much free space. Once conversations expire, it copies everything daily",
    departs: "with less room it goes in turns, and writes all records again in each. Without room for one turn the journal grows until the disk is full, \
              and fastpaca_reclaim_missing_bytes says how much is missing",
};

pub const INDEX: Rule = Rule {
    id: "disk.index",
    title: "index bytes",
    words: None,
    inputs: "load.kept, nodes, figures",
    source: "measured: docs/benchmarks.md, 1,000,000 conversations of 3 messages, then 5 GB more",
    departs: "the list of all conversations takes 100 to 200 bytes for each of them, and so does that of each key in FASTPACA_INDEXED_METADATA. That is not included: \
              with 50 messages a conversation, a list is less than 0.5 % of the disk.",
};

pub const ERASING: Rule = Rule {
    id: "disk.erasing",
    title: "bytes written in a day if something is erased every day",
    words: None,
    inputs: "disk.reclaiming, disk.index",
    source: "to be rid of what was erased, a node writes all that is live and its index again. It begins when half of FASTPACA_ERASE_WITHIN_MS (a day) has passed, once for \
             all erasures until then",
    departs: "where nothing is erased nothing is written. It needs as much free room as reclaiming. A longer FASTPACA_ERASE_WITHIN_MS writes less often.",
};

pub const PROJECTION: Rule = Rule {
    id: "disk.projection",
    title: "disk of the days that it is sized for",
    words: None,
    inputs: "disk.reclaiming, disk.index, --retention-days",
    source: "in addition to journal and index there are two segments of 64 MiB made ahead, and FASTPACA_DISK_RESERVE_BYTES (256 MiB), below which appends are rejected",
    departs: "when the days are over, the disk fills further (growth.timeline), unless conversations expire (--expires-in). FASTPACA_TAIL_KEEP with an \
              archive removes messages by their number.",
};

/// A journal is reclaimed when it is this many times its live data, by the default of
/// FASTPACA_RECLAIM_DEAD_PERCENT.
const RECLAIM_FACTOR: f64 = 2.0;
/// The newest bytes of the journal, which stay because other nodes may request them.
const RETAINED_BYTES: f64 = (128 << 20) as f64;
/// Most wipes in a day, at the default FASTPACA_ERASE_WITHIN_MS. Each rewrites all live data.
const WIPES_PER_DAY: f64 = 2.0;

impl Disk {
    /// The disk of one of `nodes`.
    pub fn of(workload: &Workload, load: &Load, factors: &Factors, nodes: u64) -> Disk {
        let (mut disk, nodes, message_bytes) = (Disk::default(), nodes as f64, workload.message_bytes as f64);
        // Use the mean rate, at which most messages arrive. Higher rates need less padding.
        formula! { JOURNAL: rate = load.appends_per_second_mean * f64::min(3.0 / nodes, 1.0); }
        (disk.written_bytes_per_message, _) = written(factors, message_bytes, rate);
        formula! { RECLAIMING: share = f64::min(3.0 / nodes, 1.0); }
        let (trimmed, messages_per_conversation) =
            (trimmed(workload), workload.messages_per_conversation as f64);
        formula! { RECLAIMING:
            bodies = message_bytes * ((messages_per_conversation - trimmed) / messages_per_conversation);
            disk.written_bytes = load.messages_kept * share * disk.written_bytes_per_message;
            disk.live_bytes = share * (load.messages_kept * (bodies + factors.live_bytes_per_message)
                + load.conversations_kept * factors.live_bytes_per_conversation);
        }
        formula! { INDEX:
            disk.index_bytes = f64::min(3.0 / nodes, 1.0)
                * (load.conversations_kept * factors.index_bytes_per_conversation
                    + load.messages_kept * factors.index_bytes_per_message);
        }
        formula! { ERASING, WIPES_PER_DAY:
            disk.erase_bytes_per_day = WIPES_PER_DAY * (disk.live_bytes + 2.0 * disk.index_bytes);
        }
        let disk = disk.fullest(nodes as u64, workload.retention_days, workload.expires_in_days);
        let peak = load.appends_per_second_peak * share;
        let (bytes, batches) = written(factors, message_bytes, peak);
        Disk {
            journal_bytes_per_message: disk.journal_bytes / (load.messages_kept * share),
            writes_per_second_peak: peak * batches,
            fsyncs_per_second_peak: peak * batches,
            write_bytes_per_second_peak: peak * bytes,
            ..disk
        }
    }

    /// Takes the written, live and index bytes of `retention_days`, and adds the sizes just before segments
    /// are removed. Once conversations expire, the daily wipes copy all live data, however little is dead.
    #[must_use]
    pub fn fullest(self, nodes: u64, retention_days: u64, expires_in_days: Option<u64>) -> Disk {
        let (mut disk, expires_in_days) = (self, expires_in_days.unwrap_or(u64::MAX));
        formula! { RECLAIMING, RETAINED_BYTES, RECLAIM_FACTOR:
            newest = if nodes > 1 { RETAINED_BYTES } else { 0.0 };
            disk.journal_bytes = f64::min(disk.written_bytes, RECLAIM_FACTOR * disk.live_bytes + newest);
            disk.reclaim_bytes = if retention_days > expires_in_days { disk.live_bytes }
                else { f64::min(disk.written_bytes - disk.journal_bytes, disk.live_bytes) };
        }
        formula! { PROJECTION:
            reserve = 2.0 * 67108864.0 + 268435456.0;
            "needs." disk_bytes = disk.journal_bytes + disk.index_bytes + reserve;
            disk.bytes_per_day = (disk.journal_bytes + disk.index_bytes) / retention_days as f64;
        }
        Disk { reserve_bytes: reserve, total_bytes: disk_bytes, ..disk }
    }

    /// The smallest disk that this data fills to at most `share`, and that has room for reclaiming.
    pub fn to_have_bytes(&self, share: f64) -> f64 {
        (self.total_bytes / share).max(self.total_bytes + self.reclaim_bytes)
    }
}

/// The bytes and the batches that the journal writes for each message, at `rate` messages a second.
fn written(factors: &Factors, message_bytes: f64, rate: f64) -> (f64, f64) {
    formula! { JOURNAL:
        frames = message_bytes + factors.frame_bytes;
        padding = factors.block_bytes * f64::ceil(frames / factors.block_bytes) - frames;
        batches = 1.0 / (1.0 + (rate * factors.batch_seconds).powf(1.4));
        commit = factors.block_bytes * f64::exp(-rate * factors.quiet_seconds);
        "disk." written_bytes_per_message = frames + padding * batches + commit;
    }
    (written_bytes_per_message, batches)
}

/// The usable share of a disk: its threshold's level `soon`.
pub const DISK_SHARE_MAX: f64 = 0.8;

/// How many messages of a conversation are trimmed. Trimming takes whole runs, and never what a window shows.
pub(super) fn trimmed(workload: &Workload) -> f64 {
    let tail_keep = workload.tail_keep.map_or(f64::INFINITY, |keep| keep as f64);
    formula! { RECLAIMING, EVENT_RUN:
        trimmed = EVENT_RUN as f64 * f64::max(f64::floor((workload.messages_per_conversation as f64
            - f64::max(tail_keep, workload.window_messages as f64)) / EVENT_RUN as f64), 0.0);
    }
    trimmed
}

/// Whether setting or lowering FASTPACA_TAIL_KEEP would free any disk space.
pub fn could_trim_more(workload: &Workload) -> bool {
    trimmed(&Workload { tail_keep: Some(0), ..workload.clone() }) > trimmed(workload)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trimming_leaves_whole_runs() {
        let share = |messages_per_conversation, window_messages, tail_keep| {
            let preset = Workload::preset("1k-users").expect("there is such a preset");
            let workload = Workload { messages_per_conversation, window_messages, tail_keep, ..preset };
            1.0 - trimmed(&workload) / messages_per_conversation as f64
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
        let disk = |written_bytes, live_bytes| Disk { written_bytes, live_bytes, ..Disk::default() };
        let fullest = |written, live| {
            let Disk { journal_bytes, reclaim_bytes, .. } = disk(written, live).fullest(1, 90, None);
            (journal_bytes, reclaim_bytes)
        };
        assert_eq!(fullest(9e9, 1e9), (2e9, 1e9));
        assert_eq!(fullest(2.5e9, 1e9), (2e9, 0.5e9), "no more than was written");
        assert_eq!(fullest(1.5e9, 1e9), (1.5e9, 0.0), "most of it is live: nothing goes");
        assert_eq!(disk(9e9, 1e9).fullest(3, 90, None).journal_bytes, 2e9 + RETAINED_BYTES);
        assert_eq!(disk(1.5e9, 1e9).fullest(1, 90, Some(30)).reclaim_bytes, 1e9, "a wipe copies it all");
    }

    /// The plan's constants must match the server's defaults.
    #[test]
    fn the_server_reclaims_by_the_same_share() {
        let defaults = crate::config::defaults();
        assert_eq!(defaults.reclaim_dead_percent as f64, 100.0 - 100.0 / RECLAIM_FACTOR);
        // A wipe begins when half of the time has passed.
        assert_eq!(defaults.erase_within.as_secs_f64() / 2.0 * WIPES_PER_DAY, 86_400.0);
    }

    #[test]
    fn the_size_of_messages_tells_in_the_disk() {
        let disk = |message_bytes| {
            let workload = Workload { message_bytes, ..Workload::preset("1k-users").expect("a preset") };
            Disk::of(&workload, &Load::of(&workload), &Factors::built_in(), 1)
        };
        let (small, large) = (disk(600), disk(1_200));
        assert!(large.journal_bytes > 1.6 * small.journal_bytes, "{small:?} {large:?}");
        assert!(large.bytes_per_day > 1.6 * small.bytes_per_day, "{small:?} {large:?}");
    }
}
