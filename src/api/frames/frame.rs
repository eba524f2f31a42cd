//! The frames that a stream sends: JSON objects with a `type` and a `version`.

use std::borrow::Cow;
use std::ops::Range;

use bytes::Bytes;

use crate::api::transport::response_budget::{SMALL_BYTES_MAX, StreamMemory};
use crate::api::wire::json_writer::Json;
use crate::api::wire::viewed::Viewed;
use crate::conversation::{QueueChange, ReplyId, ReplyInfo, Rewrite};
use crate::formats::reply::ReplyFormat;
use crate::shards::Usage;

/// A frame. After processing it, a client can resume with `version` as its cursor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Frame {
    pub version: u64,
    /// JSON on one line.
    pub text: Bytes,
}

impl Frame {
    pub(crate) fn event(version: u64, event: &Viewed<'_>) -> Frame {
        Frame::new("event", version, event.body.len() + 256, |json| {
            json.raw(r#","seq":"#).number(event.seq);
            json.raw(r#","event":"#).event_on_one_line(event);
        })
    }

    pub(crate) fn window(version: u64, usage: Usage) -> Frame {
        Frame::new("window", version, 128, |json| {
            json.raw(r#","used_tokens":"#).number(usage.used_tokens);
            json.raw(r#","needs_compaction":"#).bool(usage.needs_compaction);
        })
    }

    /// Reports a compaction. If `removed` is true, there is no summary, and the client stops showing the
    /// range.
    pub(crate) fn compaction(version: u64, from_seq: u64, to_seq: u64, removed: bool) -> Frame {
        Frame::new("compaction", version, 128, |json| {
            json.raw(r#","range":{"#).range(from_seq..=to_seq).raw("}");
            if removed {
                json.raw(r#","removed":true"#);
            }
        })
    }

    /// Reports a rewind. The client stops showing the events in the range.
    pub(crate) fn rewind(version: u64, from_seq: u64, to_seq: u64) -> Frame {
        Frame::new("rewind", version, 128, |json| {
            json.raw(r#","range":{"#).range(from_seq..=to_seq).raw("}");
        })
    }

    /// Replaces all frames of an edit, a switch or a sync with copies. The client renumbers the events that
    /// it already has, and reads the missing ones.
    pub(crate) fn rewrite(Rewrite { version, rewound, appended, kept }: Rewrite) -> Frame {
        Frame::new("rewrite", version, 256, |json| {
            if let Some((from_seq, to_seq)) = rewound {
                json.raw(r#","rewound":{"#).range(from_seq..=to_seq).raw("}");
            }
            json.raw(r#","appended":{"#).range(appended.0..=appended.1).raw("}");
            json.raw(r#","kept":"#).list(kept, |json, ((from_seq, to_seq), was_seq)| {
                json.raw("{").range(from_seq..=to_seq).raw(r#","was_seq":"#).number(was_seq).raw("}");
            });
        })
    }

    /// This event was redacted. The client reads the event again, or forgets it.
    pub(crate) fn redacted_event(version: u64, seq: u64) -> Frame {
        Frame::new("erased", version, 64, |json| {
            json.raw(r#","seq":"#).number(seq);
        })
    }

    /// Reports that keys were merged into an event's metadata. The frame contains the event's whole metadata.
    pub(crate) fn metadata(version: u64, event: &Viewed<'_>) -> Frame {
        Frame::new("metadata", version, 256, |json| {
            json.raw(r#","seq":"#).number(event.seq).raw(r#","metadata":"#).raw_on_one_line(event.metadata());
        })
    }

    /// Reports a change of the queue. The frame contains no message, because only the current queue is
    /// stored. The client reads the queue instead.
    pub(crate) fn queue(version: u64, change: QueueChange) -> Frame {
        Frame::new("queue", version, 96, |json| {
            match change {
                QueueChange::Added => json.raw(r#","change":"added","queued":"#).number(version),
                QueueChange::Withdrawn { queued } => {
                    json.raw(r#","change":"withdrawn","queued":"#).number(queued)
                }
                QueueChange::Joined => json.raw(r#","change":"joined""#),
                QueueChange::Answered => json.raw(r#","change":"answered""#),
                QueueChange::Stopped => json.raw(r#","change":"stopped""#),
                QueueChange::Due => json.raw(r#","change":"due""#),
            };
        })
    }

    /// Versions from `expected` up to `actual` (exclusive) can no longer be delivered.
    pub(crate) fn gap(expected: u64, actual: u64) -> Frame {
        Frame::new("gap", actual - 1, 96, |json| {
            json.raw(r#","expected":"#).number(expected).raw(r#","actual":"#).number(actual);
        })
    }

    pub(crate) fn tombstoned(version: u64) -> Frame {
        Frame::new("tombstoned", version, 64, |_| {})
    }

    /// Reports that the conversation was erased. The client should discard everything that it has of it.
    pub(crate) fn erased(version: u64) -> Frame {
        Frame::new("erased", version, 64, |_| {})
    }

    /// The client's cursor is of another generation of the conversation, or of another history.
    pub(crate) fn reset(version: u64) -> Frame {
        Frame::new("reset", version, 64, |_| {})
    }

    /// Adds the history to a frame, since browsers do not show a page the headers of a stream.
    pub(crate) fn naming(self, history: &str) -> Frame {
        let mut json = Json::with_capacity(self.text.len() + 32);
        json.raw(&self.text[..self.text.len() - 1]).raw(r#","history":"#).string(history).raw("}");
        Frame { text: json.finish().into(), ..self }
    }

    /// The client's token has expired, or its key is revoked. It reconnects with another one.
    pub(crate) fn expired(version: u64) -> Frame {
        Frame::new("expired", version, 64, |_| {})
    }

    /// The replies that the client should show, with the format of their chunks.
    pub(crate) fn replies<'a>(version: u64, open: impl Iterator<Item = (&'a ReplyId, ReplyFormat)>) -> Frame {
        Frame::new("replies", version, 128, |json| {
            json.raw(r#","open":"#).list(open, |json, (id, format)| {
                json.raw(r#"{"id":"#).string(id.as_str()).raw(r#","format":"#).string(format.name()).raw("}");
            });
        })
    }

    /// A chunk that is hidden from the client is `null`, so that the other chunks keep their numbers.
    /// `replaced` lists the ranges of chunks that a new attempt within `chunks` has replaced.
    pub(crate) fn chunks<'a>(
        version: u64,
        reply: &ReplyId,
        from: u64,
        chunks: impl Iterator<Item = Option<Cow<'a, str>>>,
        replaced: Vec<Range<u64>>,
    ) -> Frame {
        Frame::new("chunks", version, 512, |json| {
            json.raw(r#","reply":"#).string(reply.as_str()).raw(r#","from":"#).number(from);
            json.raw(r#","chunks":"#).list(chunks, |json, chunk| {
                json.raw_on_one_line(chunk.as_deref().unwrap_or("null"));
            });
            if !replaced.is_empty() {
                json.raw(r#","replaced":"#).list(replaced, |json, Range { start, end }| {
                    json.raw(r#"{"from":"#).number(start).raw(r#","next":"#).number(end).raw("}");
                });
            }
        })
    }

    pub(crate) fn reply_ended(version: u64, reply: &ReplyInfo) -> Frame {
        Frame::new("reply_ended", version, 128, |json| {
            json.raw(r#","reply":"#)
                .string(reply.id.as_str())
                .raw(r#","status":"#)
                .string(reply.status.as_str());
            json.raw(r#","seqs":"#).list(reply.end.iter().flat_map(|end| &end.seqs), |json, seq| {
                json.number(*seq);
            });
        })
    }

    pub(crate) fn ping(version: u64) -> Frame {
        Frame::new("ping", version, 64, |_| {})
    }

    /// Whether the frame counts against the memory for unsent responses. Such a frame must not be copied.
    pub(crate) fn is_large(&self) -> bool {
        self.text.len() > SMALL_BYTES_MAX
    }

    /// Counts a large frame against the memory for unsent responses. See [`StreamMemory::hold`].
    pub(crate) fn held(self, memory: &mut StreamMemory) -> Option<Frame> {
        if self.is_large() {
            Some(Frame { text: memory.hold(self.text.into())?, ..self })
        } else {
            Some(self)
        }
    }

    fn new(kind: &str, version: u64, capacity: usize, write_fields: impl FnOnce(&mut Json)) -> Frame {
        let mut json = Json::with_capacity(capacity);
        json.raw(r#"{"type":""#).raw(kind).raw(r#"","version":"#).number(version);
        write_fields(&mut json);
        json.raw("}");
        Frame { version, text: json.finish().into() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::wire::viewed::Viewer;
    use crate::shards::StoredEvent;

    #[test]
    fn frames_of_an_event_and_a_window() {
        let body = "\"role\":\"user\",\n\"parts\":[],\"metadata\":{}".into();
        let stored = StoredEvent { seq: 7, body, token_count: 3, ..StoredEvent::default() };
        let event = Viewer::ALL.event(&stored).unwrap();
        assert_eq!(
            Frame::event(9, &event).text,
            r#"{"type":"event","version":9,"seq":7,"event":{"seq":7,"role":"user", "parts":[],"metadata":{},"token_count":3,"inserted_at":"1970-01-01T00:00:00.000Z"}}"#
        );
        let usage = Usage { used_tokens: 5, needs_compaction: false };
        assert_eq!(
            Frame::window(2, usage).text,
            r#"{"type":"window","version":2,"used_tokens":5,"needs_compaction":false}"#
        );
    }

    #[test]
    fn frames_of_changes() {
        let text = |frame: Frame| frame.text;
        assert_eq!(
            text(Frame::compaction(5, 1, 4, false)),
            r#"{"type":"compaction","version":5,"range":{"from_seq":1,"to_seq":4}}"#
        );
        assert_eq!(
            text(Frame::compaction(5, 1, 4, true)),
            r#"{"type":"compaction","version":5,"range":{"from_seq":1,"to_seq":4},"removed":true}"#
        );
        assert_eq!(
            text(Frame::rewind(5, 1, 4)),
            r#"{"type":"rewind","version":5,"range":{"from_seq":1,"to_seq":4}}"#
        );
        assert_eq!(text(Frame::redacted_event(5, 4)), r#"{"type":"erased","version":5,"seq":4}"#);
        assert_eq!(text(Frame::gap(3, 9)), r#"{"type":"gap","version":8,"expected":3,"actual":9}"#);
        assert_eq!(text(Frame::tombstoned(3)), r#"{"type":"tombstoned","version":3}"#);
        assert_eq!(text(Frame::erased(3)), r#"{"type":"erased","version":3}"#);
        assert_eq!(text(Frame::reset(3)), r#"{"type":"reset","version":3}"#);
        assert_eq!(text(Frame::ping(3)), r#"{"type":"ping","version":3}"#);
    }
}
