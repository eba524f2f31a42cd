//! The name of a file in a destination: its number, time, cluster, kind, ID, and the ID of its parent.
//!
//! ```text
//! 0000000041_20310701T080000Z_5f0c..._full_9c1d27e0a4b3.backup
//! 0000000042_20310701T080500Z_5f0c..._erasures_03b7f6c1d2e8.erased
//! 0000000042_20310701T080500Z_5f0c..._recent_71aa40c9be52_9c1d27e0a4b3.backup
//! ```
//!
//! A file with any other name belongs to somebody else, and is neither read nor deleted.

use std::fmt;
use std::time::Duration;

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;

const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// A list of erasures.
    Erasures,
    /// A full or incremental backup of a cluster that is [behind](super::position). No backup follows it.
    Behind,
    /// A full or incremental backup that lacks something. No backup follows it.
    Incomplete,
    /// An incremental backup that no backup follows, so that it can be deleted soon.
    Recent,
    /// An incremental backup that later ones follow.
    Hourly,
    Full,
}

impl Kind {
    const ALL: [Kind; 6] =
        [Kind::Erasures, Kind::Behind, Kind::Incomplete, Kind::Recent, Kind::Hourly, Kind::Full];

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Kind::Erasures => "erasures",
            Kind::Behind => "behind",
            Kind::Incomplete => "incomplete",
            Kind::Recent => "recent",
            Kind::Hourly => "hourly",
            Kind::Full => "full",
        }
    }
}

/// Names sort by their numbers, because a clock may be wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Name {
    /// Higher than all numbers that were in the destination when it was chosen. A backup's number is chosen
    /// before the cluster is read, and a list's afterwards. So a backup with erased data never has a higher
    /// number than the erasure's list.
    pub(crate) number: u64,
    /// When the round began, in whole seconds.
    pub(crate) time: Timestamp,
    pub(crate) cluster: u128,
    pub(crate) kind: Kind,
    /// Partly random, since two runners may choose the same number.
    pub(crate) id: u64,
    /// The ID of the backup that an incremental one follows.
    pub(crate) parent: Option<u64>,
}

impl Name {
    /// Returns `None` unless this is exactly how a name is written.
    pub(crate) fn parse(text: &str) -> Option<Name> {
        let (stem, _) = text.split_once('.')?;
        let mut fields = stem.split('_');
        let number = fields.next()?.parse::<u32>().ok()?.into();
        let time = Offset::UTC.to_timestamp(DateTime::strptime(TIME_FORMAT, fields.next()?).ok()?).ok()?;
        let cluster = u128::from_str_radix(fields.next()?, 16).ok()?;
        let kind = fields.next()?;
        let kind = Kind::ALL.into_iter().find(|known| known.as_str() == kind)?;
        let id = u64::from_str_radix(fields.next()?, 16).ok()?;
        let parent = fields.next().and_then(|parent| u64::from_str_radix(parent, 16).ok());
        let name = Name { number, time, cluster, kind, id, parent };
        (name.to_string() == text).then_some(name)
    }

    pub(crate) fn is_complete_backup(&self) -> bool {
        matches!(self.kind, Kind::Recent | Kind::Hourly | Kind::Full)
    }

    /// The distance of the file's time from `now`. A time in the future counts like one in the past.
    /// Otherwise a clock that was once fast would suspend full backups and pruning until that time.
    pub(crate) fn age(&self, now: Timestamp) -> Duration {
        now.duration_since(self.time).unsigned_abs()
    }
}

/// Returns 48 random bits, which are the last field of a UUID.
pub(crate) fn random_id() -> u64 {
    uuid::Uuid::new_v4().as_u64_pair().1 & 0xffff_ffff_ffff
}

/// Returns the ID of a backup that begins to read at `now`. Its first 10 bits are the milliseconds since the
/// name's `time`, so that the later of two backups with the same number and second is the one that is
/// restored.
pub(crate) fn backup_id(time: Timestamp, now: Timestamp) -> u64 {
    let milliseconds = now.duration_since(time).as_millis().clamp(0, 1_023) as u64;
    (milliseconds << 38) | (random_id() >> 10)
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let Name { number, time, cluster, kind, id, parent } = self;
        write!(f, "{number:010}_{}_{cluster:032x}_{}_{id:012x}", time.strftime(TIME_FORMAT), kind.as_str())?;
        if let Some(parent) = parent {
            write!(f, "_{parent:012x}")?;
        }
        f.write_str(if *kind == Kind::Erasures { ".erased" } else { ".backup" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backups_of_one_number_and_second_sort_by_their_start() {
        let time: Timestamp = "2031-07-01T08:05:00Z".parse().unwrap();
        let names = Vec::from_iter((0..1_000).map(|milliseconds| {
            let id = backup_id(time, time + Duration::from_millis(milliseconds));
            Name { number: 42, time, cluster: 0xab, kind: Kind::Recent, id, parent: Some(6) }
        }));
        assert!(names.is_sorted());
        assert!(names.iter().all(|name| name.id >> 48 == 0), "an ID has 12 digits");
    }

    #[test]
    fn only_exact_names_are_recognised() {
        let text = "0000000042_20310701T080500Z_000000000000000000000000000000ab_recent_000000000007_000000000006.backup";
        let time = "2031-07-01T08:05:00Z".parse().unwrap();
        let name = Name { number: 42, time, cluster: 0xab, kind: Kind::Recent, id: 7, parent: Some(6) };
        assert_eq!(Name::parse(text), Some(name));
        for (part, other) in [
            (".backup", ".backup.bak"),
            (".backup", "_copy.backup"),
            (".backup", ".erased"),
            ("0000000042", "42"),
            ("ab_", "AB_"),
            ("recent", "monthly"),
        ] {
            assert_eq!(Name::parse(&text.replace(part, other)), None, "{other}");
        }
    }
}
