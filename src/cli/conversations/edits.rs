//! What was done to a log besides appending. An export lists it, and an import repeats it. Otherwise the
//! model would lose its summaries, and see messages that the user has corrected.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::client::responses::parse;
use crate::client::{ClientError, path_of};
use crate::conversation::Gaps;

/// The response to `GET .../edits`.
#[derive(Debug, Default, Deserialize)]
pub(super) struct Edits {
    pub(super) has_ids: bool,
    pub(super) edits: Vec<Edit>,
}

#[derive(Debug, Deserialize, Serialize)]
pub(super) struct Edit {
    #[serde(rename = "type")]
    pub(super) kind: Kind,
    /// The seq of the log's last event when the edit was made.
    pub(super) after_seq: u64,
    /// The first seq of the range that the edit affects. 0 for a change of settings.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(super) from_seq: u64,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(super) to_seq: u64,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(super) of_seq: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) metadata: Option<Box<RawValue>>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) replacement: Vec<Box<RawValue>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Kind {
    Rewind,
    Compaction,
    Redaction,
    Settings,
    Copy,
    Moved,
    Edited,
    Alternative,
    Removed,
    Metadata,
    /// A range from an older export, which records only that it is not in the transcript.
    #[serde(skip)]
    RewoundRange,
}

/// A range of rewound events in an export's `taken_back`, which is written for older releases.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(super) struct Range {
    pub(super) from_seq: u64,
    pub(super) to_seq: u64,
}

impl From<Range> for Edit {
    fn from(Range { from_seq, to_seq }: Range) -> Edit {
        let kind = Kind::RewoundRange;
        let replacement = Vec::new();
        Edit { kind, after_seq: to_seq, from_seq, to_seq, of_seq: 0, metadata: None, replacement }
    }
}

impl Edit {
    pub(super) fn is_summary(&self) -> bool {
        self.kind == Kind::Compaction && !self.replacement.is_empty()
    }

    pub(super) fn is_copy(&self) -> bool {
        matches!(self.kind, Kind::Copy | Kind::Moved)
    }

    pub(super) fn rewinds(&self) -> bool {
        matches!(self.kind, Kind::Rewind | Kind::Compaction | Kind::RewoundRange) && !self.is_summary()
    }
}

impl Edits {
    /// The edits of a conversation as of a version.
    pub(super) async fn of(
        get: impl AsyncFn(&str) -> Result<Bytes, ClientError>,
        id: &str,
        version: u64,
    ) -> Result<Edits, ClientError> {
        let path = format!("{}/edits?copy=true&at_version={version}", path_of(id));
        parse(&get(&path).await?, &path)
    }

    pub(super) fn rewound(&self) -> Gaps {
        self.edits.iter().filter(|edit| edit.rewinds()).map(|edit| (edit.from_seq, edit.to_seq)).collect()
    }

    /// Whether these edits rewind an event that the others do not.
    pub(super) fn rewinds_more_than(&self, others: &Edits) -> bool {
        let theirs = others.rewound();
        self.rewound().ranges().iter().any(|(from, to)| theirs.at_or_after(*from) <= *to)
    }

    /// Whether the settings were last changed right after this event.
    pub(super) fn has_settings_after(&self, seq: u64) -> bool {
        self.edits.iter().any(|edit| edit.kind == Kind::Settings && edit.after_seq == seq)
    }

    /// The fields that an export adds to the conversation, each after a comma.
    pub(super) fn fields(&self) -> Result<String, serde_json::Error> {
        let mut fields = String::from(if self.has_ids { r#","has_ids":true"# } else { "" });
        let rewound = self.rewound();
        let ranges: Vec<Range> =
            rewound.ranges().iter().map(|&(from_seq, to_seq)| Range { from_seq, to_seq }).collect();
        if !ranges.is_empty() {
            fields += &format!(r#","taken_back":{}"#, serde_json::to_string(&ranges)?);
        }
        if self.edits.iter().any(|edit| edit.kind != Kind::RewoundRange) {
            fields += &format!(r#","edits":{}"#, serde_json::to_string(&self.edits)?);
        }
        Ok(fields)
    }
}

fn is_zero(seq: &u64) -> bool {
    *seq == 0
}
