//! A node's disk use: the journal with the recent messages, the sealed files with the older ones, and the
//! index. The costs of erasures and backups are here too, since they follow from these sizes.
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
    /// Bytes of segments and sealed files for each retained message.
    pub journal_bytes_per_message: f64,
    /// Bytes for each message as first written, including padding.
    pub written_bytes_per_message: f64,
    /// The total bytes written to the journal.
    pub written_bytes: f64,
    /// The written bytes that are still needed: untrimmed messages before compression, and records.
    pub live_bytes: f64,
    /// The messages among `live_bytes`.
    pub body_bytes: f64,
    /// The messages that are too recent to be sealed.
    pub recent_bytes: f64,
    /// What is live in the segments: recent messages and all records.
    pub unsealed_bytes: f64,
    pub sealed_bytes: f64,
    /// The size of the journal's segments.
    pub journal_bytes: f64,
    /// Free space that reclaiming and wipes need for their copies, before they remove the old files.
    pub reclaim_bytes: f64,
    pub index_bytes: f64,
    /// Segments prepared ahead, and the reserve below which appends are rejected.
    pub reserve_bytes: f64,
    pub bytes_per_day: f64,
    /// What the wipe for a single erasure writes, and how long it takes.
    pub erase_bytes: f64,
    pub erase_seconds: f64,
    /// What a wipe writes if so much is erased that all sealed files are rewritten. `erase_seconds_most` is
    /// its duration.
    pub erase_bytes_most: f64,
    pub erase_seconds_most: f64,
    /// The most that wipes write in a day.
    pub erase_bytes_per_day: f64,
    /// CPU time of a full backup of the whole cluster.
    pub backup_seconds: f64,
    pub writes_per_second_peak: f64,
    pub fsyncs_per_second_peak: f64,
    pub write_bytes_per_second_peak: f64,
    /// Segments, sealed files, index and reserve. The JSON form has it as `needs.disk_bytes`.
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
    title: "what reclaiming and sealing leave of the journal",
    words: None,
    inputs: "disk.journal, disk.index, load.kept, --tail-keep, --window-messages, figures",
    source: "a node removes old segments once half of them is dead or idle (FASTPACA_RECLAIM_DEAD_PERCENT). It compresses the messages of conversations that were idle for \
             FASTPACA_SEAL_AFTER_MS (a day) into sealed files, and copies the rest. A cluster keeps the newest 128 MiB, which other nodes may still request. \
             The free space is for a wipe: a new segment, and copies of what is unsealed and of the index",
    departs: "images and encrypted text hardly compress, and a conversation that is written to every day is never sealed. With less room, reclaiming goes in turns. \
              Without room for one turn, the journal grows until the disk is full, and fastpaca_reclaim_missing_bytes shows how much is missing.",
};

pub const INDEX: Rule = Rule {
    id: "disk.index",
    title: "index bytes",
    words: None,
    inputs: "load.kept, nodes, figures",
    source: "measured: docs/advise-reference.md, 1,000,000 conversations of 3 messages, then 5 GB more",
    departs: "the list of all conversations takes 100 to 200 bytes for each of them, and so does that of each key in FASTPACA_INDEXED_METADATA. That is not included: \
              with 50 messages a conversation, a list is less than 0.5 % of the disk.",
};

pub const ERASING: Rule = Rule {
    id: "disk.erasing",
    title: "what an erasure writes, and how long that takes",
    words: None,
    inputs: "disk.reclaiming, disk.index, figures",
    source: "to remove erased data from its files, a node wipes them: it writes what is unsealed and its index again, at FASTPACA_RECLAIM_BYTES_PER_SECOND. A wipe begins when \
             half of FASTPACA_ERASE_WITHIN_MS (a day) has passed, and covers all erasures until then",
    departs: "each sealed file with something erased is sealed again, which adds about 1 MiB. Once a wipe covers about one conversation in 200, that is most of them. \
              A wipe goes faster if it would take more than a quarter of FASTPACA_ERASE_WITHIN_MS. \
              If nothing is erased or expires, nothing is written.",
};

pub const BACKUP: Rule = Rule {
    id: "disk.backup",
    title: "how long a full backup takes",
    words: None,
    inputs: "disk.reclaiming, nodes, figures",
    source: "a full backup reads every conversation of the cluster once, and the CPU limits its speed",
    departs: "this is the time of one core, for the nodes and the command together. A slow network or disk adds to it. \
              `fastpaca backup --since` saves only the conversations that have changed.",
};

pub const PROJECTION: Rule = Rule {
    id: "disk.projection",
    title: "disk of the days that it is sized for",
    words: None,
    inputs: "disk.reclaiming, disk.index, --retention-days",
    source: "in addition to journal, sealed files and index there are two segments of 64 MiB made ahead, and FASTPACA_DISK_RESERVE_BYTES (256 MiB), below which appends are rejected",
    departs: "when the days are over, the disk fills further (growth.timeline), unless conversations expire (--expires-in). FASTPACA_TAIL_KEEP with an \
              archive removes messages by their number.",
};

/// A journal is reclaimed when it is this many times its unsealed data, by the default of
/// FASTPACA_RECLAIM_DEAD_PERCENT.
const RECLAIM_FACTOR: f64 = 2.0;
/// The newest bytes of the journal, which stay because other nodes may request them.
const RETAINED_BYTES: f64 = (128 << 20) as f64;
/// Maximum number of wipes in a day, at the default FASTPACA_ERASE_WITHIN_MS.
const WIPES_PER_DAY: f64 = 2.0;
/// The default of FASTPACA_SEGMENT_BYTES.
const SEGMENT_BYTES: f64 = (64 << 20) as f64;

impl Disk {
    /// The disk of one of `nodes`.
    pub fn of(workload: &Workload, load: &Load, factors: &Factors, nodes: u64) -> Disk {
        let mut disk = Disk::default();
        let nodes = nodes as f64;
        let message_bytes = workload.message_bytes as f64;
        // Use the mean rate, at which most messages arrive. Higher rates need less padding.
        formula! { JOURNAL: rate = load.appends_per_second_mean * f64::min(3.0 / nodes, 1.0); }
        (disk.written_bytes_per_message, _) = written(factors, message_bytes, rate);
        formula! { RECLAIMING: share = f64::min(3.0 / nodes, 1.0); }
        let trimmed = trimmed(workload);
        let messages_per_conversation = workload.messages_per_conversation as f64;
        formula! { RECLAIMING:
            bodies = message_bytes * ((messages_per_conversation - trimmed) / messages_per_conversation);
            disk.written_bytes = load.messages_kept * share * disk.written_bytes_per_message;
            disk.body_bytes = load.messages_kept * share * bodies;
            disk.recent_bytes = f64::min(load.messages_per_day * factors.unsealed_days * share * bodies, disk.body_bytes);
            disk.live_bytes = disk.body_bytes + share * (load.messages_kept * factors.live_bytes_per_message
                + load.conversations_kept * factors.live_bytes_per_conversation);
        }
        formula! { INDEX:
            disk.index_bytes = f64::min(3.0 / nodes, 1.0)
                * (load.conversations_kept * factors.index_bytes_per_conversation
                    + load.messages_kept * factors.index_bytes_per_message);
        }
        let mut disk = disk.fullest(factors, nodes as u64, workload.retention_days);
        formula! { ERASING, SEGMENT_BYTES, WIPES_PER_DAY:
            disk.erase_bytes = SEGMENT_BYTES + factors.wipe_writes_per_byte * (disk.unsealed_bytes + disk.index_bytes);
            disk.erase_seconds = (disk.unsealed_bytes + 2.0 * disk.index_bytes) / factors.wipe_bytes_per_second;
            disk.erase_bytes_most = disk.erase_bytes + disk.sealed_bytes;
            disk.erase_seconds_most = disk.erase_seconds + (disk.body_bytes - disk.recent_bytes) / factors.wipe_bytes_per_second;
            disk.erase_bytes_per_day = WIPES_PER_DAY * disk.erase_bytes_most;
        }
        formula! { BACKUP:
            disk.backup_seconds = disk.body_bytes * f64::max(nodes / 3.0, 1.0) / 1e9 * factors.backup_seconds_per_gb;
        }
        let peak = load.appends_per_second_peak * share;
        let (bytes, batches) = written(factors, message_bytes, peak);
        Disk {
            journal_bytes_per_message: (disk.journal_bytes + disk.sealed_bytes)
                / (load.messages_kept * share),
            writes_per_second_peak: peak * batches,
            fsyncs_per_second_peak: peak * batches,
            write_bytes_per_second_peak: peak * bytes,
            ..disk
        }
    }

    /// Completes the sizes for the moment when the disk is fullest, just before segments are removed. `self`
    /// must have the written, live, body, recent and index bytes of `retention_days`.
    #[must_use]
    pub fn fullest(self, factors: &Factors, nodes: u64, retention_days: u64) -> Disk {
        let mut disk = self;
        formula! { RECLAIMING, RETAINED_BYTES, RECLAIM_FACTOR, SEGMENT_BYTES:
            disk.sealed_bytes = (disk.body_bytes - disk.recent_bytes) * factors.sealed_bytes_per_byte;
            disk.unsealed_bytes = disk.live_bytes - disk.body_bytes + disk.recent_bytes;
            newest = if nodes > 1 { RETAINED_BYTES } else { 0.0 };
            disk.journal_bytes = f64::min(disk.written_bytes, RECLAIM_FACTOR * disk.unsealed_bytes + newest);
            disk.reclaim_bytes = SEGMENT_BYTES + disk.unsealed_bytes + disk.index_bytes;
        }
        formula! { PROJECTION, SEGMENT_BYTES:
            disk_data_bytes = disk.journal_bytes + disk.sealed_bytes + disk.index_bytes;
            reserve = 2.0 * SEGMENT_BYTES + 268435456.0;
            "needs." disk_bytes = disk_data_bytes + reserve;
            disk.bytes_per_day = disk_data_bytes / retention_days as f64;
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
    fn the_journal_holds_twice_what_is_unsealed() {
        let factors = Factors { sealed_bytes_per_byte: 0.25, ..Factors::built_in() };
        // 1 GB of records, and 10 GB of messages.
        let disk = |written_bytes, recent_bytes, nodes| {
            let stored = Disk { live_bytes: 11e9, body_bytes: 10e9, index_bytes: 2e9, ..Disk::default() };
            Disk { written_bytes, recent_bytes, ..stored }.fullest(&factors, nodes, 90)
        };
        let old = disk(90e9, 2e9, 1);
        assert_eq!((old.sealed_bytes, old.journal_bytes), (2e9, 6e9));
        assert_eq!(old.reclaim_bytes, SEGMENT_BYTES + 5e9, "a wipe copies what is unsealed, and the index");
        assert_eq!(old.total_bytes, 10e9 + old.reserve_bytes);
        assert_eq!(disk(90e9, 2e9, 3).journal_bytes, 6e9 + RETAINED_BYTES);
        let new = disk(15e9, 10e9, 1);
        assert_eq!((new.sealed_bytes, new.journal_bytes), (0.0, 15e9), "no more than was written");
    }

    #[test]
    fn old_messages_add_to_a_backup_but_hardly_to_an_erasure() {
        let disk = |message_bytes, retention_days, nodes| {
            let preset = Workload::preset("1k-users").expect("a preset");
            let workload = Workload { message_bytes, retention_days, ..preset };
            Disk::of(&workload, &Load::of(&workload), &Factors::built_in(), nodes)
        };
        let month = disk(20_000, 30, 3);
        let year = disk(20_000, 360, 3);
        assert!((year.backup_seconds / month.backup_seconds - 12.0).abs() < 1e-9);
        assert!(year.erase_seconds < 2.0 * month.erase_seconds, "{month:?} {year:?}");
        let on_six = disk(20_000, 30, 6);
        assert_eq!(on_six.backup_seconds, month.backup_seconds, "a backup is of the whole cluster");
        assert!(
            year.erase_bytes_most > year.sealed_bytes
                && year.erase_seconds_most > 5.0 * month.erase_seconds_most
        );
        assert_eq!(on_six.erase_seconds, month.erase_seconds / 2.0, "each node wipes its own part");
    }

    /// The plan's constants must match the server's defaults.
    #[test]
    fn the_server_reclaims_by_the_same_share() {
        let defaults = crate::config::defaults();
        assert_eq!(defaults.reclaim_dead_percent as f64, 100.0 - 100.0 / RECLAIM_FACTOR);
        assert_eq!(defaults.segment_bytes as f64, SEGMENT_BYTES);
        assert_eq!(defaults.reclaim_bytes_per_second as f64, Factors::built_in().wipe_bytes_per_second);
        // A wipe begins when half of the time has passed.
        assert_eq!(defaults.erase_within.as_secs_f64() / 2.0 * WIPES_PER_DAY, 86_400.0);
    }

    #[test]
    fn larger_messages_take_more_disk() {
        let disk = |message_bytes| {
            let workload = Workload { message_bytes, ..Workload::preset("1k-users").expect("a preset") };
            Disk::of(&workload, &Load::of(&workload), &Factors::built_in(), 1)
        };
        let small = disk(600);
        let large = disk(1_200);
        assert_eq!(large.sealed_bytes, 2.0 * small.sealed_bytes);
        assert!(large.bytes_per_day > 1.4 * small.bytes_per_day, "{small:?} {large:?}");
    }
}
