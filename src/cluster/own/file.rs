//! What this node must remember of its membership: one small file that is always replaced as a whole.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::cluster::bootstrap::protocol::Durable;
use crate::cluster::state::{META_GROUP, NodeId};
use crate::files;
use crate::peer::RestoreMarker;

const FILE: &str = "cluster.json";
/// Raise it when older versions cannot read the file any more.
const FORMAT: u32 = 1;

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Saved {
    format: u32,
    incarnation: u64,
    membership: Durable,
    /// See [`super::markers`]. The newest is last.
    #[serde(default, rename = "marks")]
    markers: Vec<u64>,
    /// Release 0.3.0 drops this field, so the wait until an upgrade is final restarts after a rollback.
    #[serde(default)]
    upgrade: UpgradeNotes,
    /// Release 0.5.0 and earlier ones drop this field at each start. A missing field therefore shows that
    /// such a release has run.
    #[serde(default = "OpenChecks::after_upgrade")]
    open_checks: OpenChecks,
    /// Releases before 0.5.0 drop the field.
    #[serde(default)]
    crc: Option<u32>,
}

impl Saved {
    /// The checksum of the fields that identify the node's membership. A damaged digit would still be valid
    /// JSON, but would name another cluster or an earlier start.
    fn checksum(&self) -> serde_json::Result<u32> {
        Ok(crc32c::crc32c(&serde_json::to_vec(&(self.incarnation, &self.membership, &self.markers))?))
    }
}

/// What this node remembers of an upgrade that is not final yet.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::cluster) struct UpgradeNotes {
    /// A version of the peer protocol, and since when all members have spoken it, in Unix milliseconds.
    pub(in crate::cluster) spoken: Option<(u16, u64)>,
    /// The protocol version at which an operator holds the cluster.
    pub(in crate::cluster) held_at: Option<u16>,
}

/// What this node still has to do to trust its data.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::cluster) struct OpenChecks {
    /// The groups whose replica must be compared with the others.
    pub(in crate::cluster) groups: BTreeSet<u16>,
    /// The replicas that are known to differ. The conversations are not named, since no wipe reaches this
    /// file.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(in crate::cluster) differing: BTreeSet<Pair>,
    /// Whether the local snapshots must be renewed.
    pub(in crate::cluster) local_snapshots: bool,
}

/// The replica of a group on this node and one on another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(in crate::cluster) struct Pair {
    pub(in crate::cluster) group: u16,
    pub(in crate::cluster) other: NodeId,
    /// The IDs of the local and the other replica. Replica IDs are never reused.
    pub(in crate::cluster) replicas: (u64, u64),
}

impl OpenChecks {
    fn after_upgrade() -> Self {
        Self { groups: (0..=META_GROUP).collect(), local_snapshots: true, ..Self::default() }
    }
}

/// The membership file of a node. A save returns once the file is on disk.
pub struct DurableFile {
    path: PathBuf,
    incarnation: u64,
    /// The contents on disk.
    saved: Mutex<Saved>,
}

impl DurableFile {
    /// Opens the file in a data directory and counts this start of the node.
    pub fn open(data_dir: &Path) -> io::Result<(DurableFile, Durable)> {
        let path = data_dir.join(FILE);
        let mut saved = match fs::read(&path) {
            Ok(bytes) => decode(&bytes).map_err(|why| invalid(&path, &why))?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Saved {
                format: FORMAT,
                incarnation: 0,
                membership: Durable::Nothing,
                markers: Vec::new(),
                upgrade: UpgradeNotes::default(),
                open_checks: OpenChecks::default(),
                crc: None,
            },
            Err(error) => return Err(error),
        };
        saved.incarnation += 1;
        write(&path, &saved)?;
        let membership = saved.membership.clone();
        Ok((DurableFile { path, incarnation: saved.incarnation, saved: Mutex::new(saved) }, membership))
    }

    /// The cluster that the file in a data directory names, if it can be read. Changes nothing.
    pub fn cluster_in(data_dir: &Path) -> Option<u128> {
        Some(decode(&fs::read(data_dir.join(FILE)).ok()?).ok()?.membership.cluster()?.0)
    }

    /// The number of this start of the node.
    pub fn incarnation(&self) -> u64 {
        self.incarnation
    }

    pub fn save(&self, membership: &Durable) -> io::Result<()> {
        self.change(|saved| saved.membership = membership.clone()).map(drop)
    }

    /// Up to two markers, the newest last. The cluster state has one of them, or none yet.
    pub fn markers(&self) -> Vec<u64> {
        self.saved.lock().markers.clone()
    }

    /// Adds a marker and keeps only the one before it. Returns both.
    pub fn add_marker(&self) -> io::Result<Vec<u64>> {
        let random = getrandom::u64().map_err(io::Error::other)?;
        let saved = self.change(|saved| {
            saved.markers.drain(..saved.markers.len().saturating_sub(1));
            saved.markers.push(RestoreMarker::value_after(saved.markers.last().copied(), random));
        });
        saved.map(|saved| saved.markers)
    }

    pub(in crate::cluster) fn upgrade(&self) -> UpgradeNotes {
        self.saved.lock().upgrade
    }

    /// Changes and saves the upgrade notes. Returns the new notes.
    pub(in crate::cluster) fn change_upgrade(
        &self,
        change: impl FnOnce(&mut UpgradeNotes),
    ) -> io::Result<UpgradeNotes> {
        self.change(|saved| change(&mut saved.upgrade)).map(|saved| saved.upgrade)
    }

    pub(in crate::cluster) fn open_checks(&self) -> OpenChecks {
        self.saved.lock().open_checks.clone()
    }

    pub(in crate::cluster) fn change_open_checks(
        &self,
        change: impl FnOnce(&mut OpenChecks),
    ) -> io::Result<()> {
        self.change(|saved| change(&mut saved.open_checks)).map(drop)
    }

    fn change(&self, change: impl FnOnce(&mut Saved)) -> io::Result<Saved> {
        let mut saved = self.saved.lock();
        let mut changed = saved.clone();
        change(&mut changed);
        if changed != *saved {
            write(&self.path, &changed)?;
            *saved = changed.clone();
        }
        Ok(changed)
    }
}

fn write(path: &Path, saved: &Saved) -> io::Result<()> {
    let saved = Saved { crc: Some(saved.checksum()?), ..saved.clone() };
    files::replace(path, &serde_json::to_vec_pretty(&saved)?)
}

fn decode(bytes: &[u8]) -> Result<Saved, String> {
    let saved: Saved = serde_json::from_slice(bytes).map_err(|e| e.to_string())?;
    match saved.format {
        FORMAT if saved.crc.is_none_or(|crc| saved.checksum().ok() == Some(crc)) => Ok(saved),
        FORMAT => Err("its checksum does not match".to_owned()),
        other => Err(format!("format {other}, this version reads {FORMAT}")),
    }
}

fn invalid(path: &Path, why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{}: {why}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::state::ClusterId;

    #[test]
    fn the_file_may_lack_what_later_versions_added() {
        let dir = tempfile::tempdir().unwrap();
        let text = r#"{"format":1,"incarnation":3,"membership":{"state":"nothing"}}"#;
        fs::write(dir.path().join(FILE), text).unwrap();
        let (file, _) = DurableFile::open(dir.path()).unwrap();
        assert_eq!((file.incarnation(), file.markers()), (4, Vec::new()));
        assert_eq!(file.open_checks(), OpenChecks::after_upgrade());
    }

    #[test]
    fn remembers_and_counts_starts() {
        let dir = tempfile::tempdir().unwrap();
        let (file, membership) = DurableFile::open(dir.path()).unwrap();
        assert_eq!((file.incarnation(), membership), (1, Durable::Nothing));
        let member = Durable::Member { cluster: ClusterId(7) };
        file.save(&member).unwrap();
        let first = file.add_marker().unwrap();
        let second = file.add_marker().unwrap();
        assert_eq!((first.len(), second.len(), second[0]), (1, 2, first[0]));
        let third = file.add_marker().unwrap();
        assert_eq!((third.len(), third[0]), (2, second[1]));
        assert_eq!(
            third.iter().map(|marker| marker >> RestoreMarker::RANDOM_BITS).collect::<Vec<_>>(),
            [2, 3]
        );
        let (file, membership) = DurableFile::open(dir.path()).unwrap();
        assert_eq!((file.incarnation(), membership, file.markers()), (2, member, third));
        let text = fs::read_to_string(dir.path().join(FILE)).unwrap();
        for damaged in ["{".to_owned(), text.replace(r#""incarnation": 2"#, r#""incarnation": 6"#)] {
            fs::write(dir.path().join(FILE), damaged).unwrap();
            assert!(DurableFile::open(dir.path()).is_err());
        }
    }
}
