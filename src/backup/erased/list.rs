//! A list of erasures: the file that `fastpaca erasures --since` and `fastpaca backups run` write.
//!
//! It has a line for each erasure, and a last line that describes the list. Without that line, a file that
//! was cut off would bring people back.
//!
//! ```text
//! {"erasures":1,"cluster_id":"5f0c...","taken_at":"2026-11-21T08:05:00Z","forgotten_ms":0}
//! ```

use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::path::Path;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::super::file::Header;
use super::withdrawn::Decision;
use super::{Erasure, ErasureSet, Remembered, all_remembered, forgotten_after, lines, parse};
use crate::backup::{BackupError, Invalid};
use crate::client::missing::Missing;
use crate::client::rescue::Rescue;
use crate::client::{Client, quorum};
use crate::conversation::RestoredErasure;
use crate::text;

/// The largest list that is read. A cluster remembers at most four million erasures, which take less.
const FILE_BYTES_MAX: u64 = 1 << 30;
/// The same for a pipe or a device, which must be read up to its limit to find that it is endless.
const PIPE_BYTES_MAX: u64 = 128 << 20;

pub(crate) struct List {
    pub(crate) erasures: Vec<Erasure>,
    pub(crate) end: End,
}

/// The last line of a list.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct End {
    erasures: usize,
    /// The groups that could not be read.
    #[serde(default, skip_serializing_if = "Missing::is_empty")]
    pub(crate) missing: Missing,
    /// Set if the list does not reach back to `--since`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) forgotten_until: Option<String>,
    /// Lists of release 0.6.0 and earlier lack this field and the following ones.
    #[serde(default)]
    pub(super) cluster_id: String,
    #[serde(default)]
    taken_at: String,
    /// What was erased up to this time may be missing.
    #[serde(default)]
    pub(super) forgotten_ms: u64,
    /// Set if an operator has written the list, to withdraw erasures or to undo that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) decision: Option<Decision>,
}

impl End {
    /// When the first group was read.
    pub(super) fn taken_at(&self) -> Option<Timestamp> {
        self.taken_at.parse().ok()
    }

    /// Says what the list with this name lacks.
    pub(super) fn warnings(&self, name: &str) -> impl Iterator<Item = String> + use<> {
        let missing =
            (!self.missing.is_empty()).then(|| format!("warning: {name} is incomplete: {}", self.missing));
        let forgotten = self.forgotten_until.as_ref();
        missing
            .into_iter()
            .chain(forgotten.map(|until| format!("warning: {name} may lack what was erased until {until}")))
    }
}

/// Returns the list of a cluster's erasures. Its last line says whether erasures after `since` may be
/// missing.
pub(crate) async fn of_cluster(client: &Client, since: Timestamp) -> Result<List, BackupError> {
    let rescue = Rescue::begin(client).await?;
    let cluster_id = quorum::cluster_id(client).await?;
    let taken_at = format!("{:.0}", Timestamp::now());
    let (erasures, Remembered { forgotten_ms, .. }) = all_remembered(&rescue).await?;
    let missing = Missing::of_groups(rescue.lost(|_| true));
    let forgotten_until = forgotten_after(forgotten_ms, since);
    let end = End {
        erasures: erasures.len(),
        missing,
        forgotten_until,
        cluster_id,
        taken_at,
        forgotten_ms,
        decision: None,
    };
    Ok(List { erasures, end })
}

fn text_of(erasures: &[Erasure], end: &End) -> String {
    format!("{}{}\n", lines(erasures), serde_json::to_string(end).expect("plain values become JSON"))
}

/// Returns the last line of a list that is stored together with the backup that has this header.
pub(crate) fn end_for_backup(
    erasures: usize,
    header: &Header,
    missing: &Missing,
    forgotten_ms: u64,
) -> String {
    let end = End {
        erasures,
        missing: Missing::of_groups(missing.groups.clone()),
        forgotten_until: None,
        cluster_id: header.cluster_id.clone(),
        taken_at: header.begun_at.clone(),
        forgotten_ms,
        decision: None,
    };
    text_of(&[], &end)
}

/// Passes each erasure of a runner's list to `take`, with only one line in memory. Returns `false` if the
/// file is anything else, which shows only at its end.
pub(crate) fn for_each_in(
    path: &Path,
    mut take: impl FnMut(RestoredErasure, Option<u16>) -> Result<(), BackupError>,
) -> Result<bool, BackupError> {
    let file = File::open(path).map_err(|error| BackupError::file(path, error))?;
    let mut lines = BufReader::new(file).lines().enumerate();
    while let Some((count, Ok(line))) = lines.next() {
        let Ok(erasure) = serde_json::from_str::<Erasure>(&line) else {
            let end = serde_json::from_str::<End>(&line);
            return Ok(end.is_ok_and(|end| end.erasures == count && end.decision.is_none())
                && lines.next().is_none());
        };
        let Ok(restored) = erasure.restored() else { break };
        take(restored, erasure.group)?;
    }
    Ok(false)
}

impl List {
    /// Returns the list with this number that withdraws some erasures, and lets others apply again.
    pub(crate) fn deciding(number: u64, withdrawn: &ErasureSet, reinstated: &ErasureSet) -> List {
        let lines = |set: &ErasureSet| Vec::from_iter(set.iter().map(|(it, group)| Erasure::new(*group, it)));
        let decision = Some(Decision { number, withdrawn: lines(withdrawn) });
        List {
            erasures: lines(reinstated),
            end: End { erasures: reinstated.len(), decision, ..End::default() },
        }
    }

    pub(super) fn read(path: &Path) -> Result<List, Invalid> {
        let file = File::open(path).map_err(Invalid::because)?;
        let metadata = file.metadata().map_err(Invalid::because)?;
        let most = if metadata.is_file() { FILE_BYTES_MAX } else { PIPE_BYTES_MAX };
        let mut bytes = Vec::new();
        if metadata.len() > most
            || file.take(most + 1).read_to_end(&mut bytes).map_err(Invalid::because)? as u64 > most
        {
            let mib = most >> 20;
            return Err(Invalid(format!(
                "it has over {mib} MiB: name a file that `fastpaca erasures --since` wrote"
            )));
        }
        List::parse(bytes)
    }

    pub(crate) fn parse(bytes: Vec<u8>) -> Result<List, Invalid> {
        let text = text::with_line_feeds(&text::decode(bytes).map_err(Invalid::because)?);
        let lines = text.trim_end();
        let (lines, last) = lines.rsplit_once('\n').unwrap_or(("", lines));
        let end: End = serde_json::from_str(last).map_err(|_| {
            Invalid::because("it is cut off, or was not written by `fastpaca erasures --since`")
        })?;
        let erasures = parse(lines)?;
        if erasures.len() != end.erasures {
            return Err(Invalid(format!(
                "it has {} erasures, but should have {}",
                erasures.len(),
                end.erasures
            )));
        }
        Ok(List { erasures, end })
    }

    pub(crate) fn text(&self) -> String {
        text_of(&self.erasures, &self.end)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// As release 0.6.0 writes it.
    const LIST: &str = r#"{"digest":"ba7816bf8f01cfea414140de5dae2223","below_version":85,"erased_at":"then"}
{"digest":"3e23e8160039594a33894f6564e1b134","seq":7,"below_version":9,"erased_at":"then","group":3}
{"erasures":2}
"#;

    #[test]
    fn files_that_are_cut_off_are_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("erasures");
        let read = |bytes: &[u8]| {
            fs::write(&path, bytes).unwrap();
            List::read(&path).map(|list| list.erasures)
        };
        let erasures = read(LIST.as_bytes()).unwrap();
        assert_eq!(lines(&erasures), LIST.replace("{\"erasures\":2}\n", ""));
        let from_windows = format!("\u{feff}{}", LIST.replace('\n', "\r\n"));
        let from_windows = Vec::from_iter(from_windows.encode_utf16().flat_map(u16::to_le_bytes));
        assert_eq!(read(&from_windows), Ok(erasures));
        assert_eq!(read(text_of(&[], &End::default()).as_bytes()), Ok(Vec::new()));
        let (first, rest) = LIST.split_once('\n').unwrap();
        for wrong in ["", "[]", first, rest, &LIST[..LIST.len() - 3]] {
            assert!(read(wrong.as_bytes()).is_err(), "{wrong}");
        }
    }
}
