//! A change of a conversation as its streams send it, with its frame.

use crate::api::frames::Frame;
use crate::api::transport::response_budget::StreamMemory;
use crate::api::wire::viewed::Viewer;
use crate::conversation::Rewrite;
use crate::formats::view::View;
use crate::shards::StreamedVersion;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FramedChange {
    pub version: u64,
    /// Set if the change appends an event.
    pub seq: Option<u64>,
    pub kind: Kind,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A change that may affect the window's content. It has no frame if the client did not ask for it or may
    /// not see it.
    Content(Option<Frame>),
    /// A change of content whose one frame replaces those of all versions since the previous change.
    Rewrite(Frame),
    /// A change of settings, metadata or a relation. Its frame reports the window's size, which needs a
    /// lookup.
    Settings,
    Tombstoned,
}

impl FramedChange {
    pub(crate) fn new(change: StreamedVersion, viewer: &Viewer, include_events: bool) -> FramedChange {
        let content = |frame: Frame| (frame.version, Kind::Content(Some(frame)));
        let mut seq = None;
        let (version, kind) = match change {
            StreamedVersion::Event { version, event } => {
                seq = Some(event.seq);
                let visible = include_events.then(|| viewer.event(&event)).flatten();
                (version, Kind::Content(visible.map(|event| Frame::event(version, &event))))
            }
            StreamedVersion::Compaction { version, removed: false, .. }
            | StreamedVersion::Settings { version }
            | StreamedVersion::Related { version, .. }
                if viewer.view != View::All =>
            {
                (version, Kind::Content(None))
            }
            StreamedVersion::Compaction { version, from_seq, to_seq, removed } => {
                content(Frame::compaction(version, from_seq, to_seq, removed))
            }
            StreamedVersion::Rewound { version, from_seq, to_seq } => {
                content(Frame::rewind(version, from_seq, to_seq))
            }
            StreamedVersion::Redacted { version, seq } => content(Frame::redacted_event(version, seq)),
            StreamedVersion::Queue { version, change } => content(Frame::queue(version, change)),
            StreamedVersion::Patched { version, event } => {
                let visible =
                    (include_events && viewer.sees_patches()).then(|| viewer.event(&event)).flatten();
                (version, Kind::Content(visible.map(|event| Frame::metadata(version, &event))))
            }
            StreamedVersion::Settings { version } | StreamedVersion::Related { version, .. } => {
                (version, Kind::Settings)
            }
            StreamedVersion::Tombstoned { version } => (version, Kind::Tombstoned),
        };
        FramedChange { version, seq, kind }
    }

    pub(crate) fn rewrite(rewrite: Rewrite) -> FramedChange {
        FramedChange { version: rewrite.version, seq: None, kind: Kind::Rewrite(Frame::rewrite(rewrite)) }
    }

    pub(crate) fn is_large(&self) -> bool {
        matches!(&self.kind, Kind::Content(Some(frame)) | Kind::Rewrite(frame) if frame.is_large())
    }

    /// Counts a large frame against the memory for unsent responses. See [`StreamMemory::hold`].
    pub(crate) fn held(self, memory: &mut StreamMemory) -> Option<FramedChange> {
        let kind = match self.kind {
            Kind::Content(Some(frame)) => Kind::Content(Some(frame.held(memory)?)),
            Kind::Rewrite(frame) => Kind::Rewrite(frame.held(memory)?),
            kind => kind,
        };
        Some(FramedChange { kind, ..self })
    }
}
