//! Encodes restored versions within a command.

use super::{Recorded, Restore, RestoreEnd, RestoredKeys, RestoredSummary, RestoredVersion, ToolLinks};
use crate::codec::{CodecError, Reader, Writer, read_some, write_some};
use crate::messages::codec::{FrameLocation, read_messages, read_one_message, write_messages};
use crate::messages::message::Location;
use crate::policy::{read_settings, write_settings};
use crate::record::event_ids::EventId;
use crate::record::idempotency::IdempotencyRecord;
use crate::record::queue::QueueChange;
use crate::record::relations::Relation;
use crate::record::runs::{ChangeKind, MAX_COUNT};
use crate::record::state::Counted;
use crate::record::times::Expiry;

const CREATED: u8 = 0;
const EVENTS: u8 = 1;
const SETTINGS: u8 = 2;
const METADATA: u8 = 3;
const COMPACTION: u8 = 4;
const TOMBSTONED: u8 = 5;
const REWOUND: u8 = 6;
const REDACTED: u8 = 7;
const RELATED: u8 = 8;
const PATCHED: u8 = 9;
const OVERFLOW: u8 = 10;
const COPY: u8 = 11;
const ENDED_SUMMARY: u8 = 12;
const REDACTED_QUOTE: u8 = 13;
const LIFTED_SUMMARIES: u8 = 14;
const QUEUE: u8 = 72;

impl Restore {
    pub(crate) fn write(&self, out: &mut Writer) {
        if let Some(recorded) = &self.recorded {
            recorded.write(out);
        }
        if self.recorded.is_some() || self.is_of_generation() {
            self.write_generation(out);
        }
        out.optional(self.after);
        out.count(self.versions.len());
        for version in &self.versions {
            let change = match version {
                RestoredVersion::Events { inserted_at_ms, messages } => {
                    out.u8(EVENTS);
                    out.varint(*inserted_at_ms);
                    write_messages(out, messages);
                    continue;
                }
                RestoredVersion::Copy { of_seq, inserted_at_ms, message } => {
                    out.u8(COPY);
                    out.varint(*of_seq);
                    out.varint(*inserted_at_ms);
                    write_messages(out, std::slice::from_ref(message));
                    continue;
                }
                RestoredVersion::Change(change) => change,
            };
            match change {
                ChangeKind::Created(settings) => {
                    out.u8(CREATED);
                    write_settings(out, settings);
                }
                ChangeKind::Settings(settings) => {
                    out.u8(SETTINGS);
                    write_settings(out, settings);
                }
                ChangeKind::Metadata => out.u8(METADATA),
                ChangeKind::Compaction(RestoredSummary { from_seq, to_seq, inserted_at_ms, replacement }) => {
                    out.u8(COMPACTION);
                    out.varint(*from_seq);
                    out.varint(*to_seq);
                    out.varint(*inserted_at_ms);
                    write_messages(out, replacement);
                }
                ChangeKind::EndedSummary => out.u8(ENDED_SUMMARY),
                ChangeKind::RedactedQuote { seq, of_seq } => {
                    out.u8(REDACTED_QUOTE);
                    out.varint(*seq);
                    out.varint(*of_seq);
                }
                ChangeKind::LiftedSummaries { from_seq } => {
                    out.u8(LIFTED_SUMMARIES);
                    out.varint(*from_seq);
                }
                ChangeKind::Tombstoned => out.u8(TOMBSTONED),
                ChangeKind::Rewound { from_seq, to_seq } => {
                    out.u8(REWOUND);
                    out.varint(*from_seq);
                    out.varint(*to_seq);
                }
                ChangeKind::Redacted { seq } => {
                    out.u8(REDACTED);
                    out.varint(*seq);
                }
                ChangeKind::Related(relation) => {
                    out.u8(RELATED);
                    relation.write_to(out);
                }
                ChangeKind::Queue(change) => {
                    out.u8(QUEUE);
                    out.varint(change.code());
                }
                ChangeKind::Patched { seq } => {
                    out.u8(PATCHED);
                    out.varint(*seq);
                }
                ChangeKind::Overflow { max_tokens } => {
                    out.u8(OVERFLOW);
                    out.varint(*max_tokens);
                }
            }
        }
        write_some(out, &self.end, |out, end| {
            out.bytes(&end.metadata);
            out.varint(end.updated_at_ms);
        });
        if let Some(RestoredKeys { after, keys }) = &self.keys {
            out.varint(*after);
            out.count(keys.len());
            for (key, record) in keys {
                out.raw(key);
                out.bytes(&record.encode());
            }
        }
    }

    /// Writes the fields that were added with generations of ids. They precede the versions.
    fn write_generation(&self, out: &mut Writer) {
        out.varint(self.first_version);
        write_some(out, &self.expiry, |out, expiry| expiry.write_to(out));
        out.count(self.event_ids.len());
        for (seq, id) in &self.event_ids {
            out.varint(*seq);
            id.write_to(out);
        }
        out.flag(self.keys.is_some());
    }

    /// Reads a piece that begins with its [`Recorded`].
    pub(crate) fn read_as_recorded(
        input: &mut Reader,
        counted: Counted,
        base: FrameLocation,
        locations: &mut Vec<Location>,
    ) -> Result<Restore, CodecError> {
        let recorded = Some(Recorded { counted, ..Recorded::read(input)? });
        Ok(Restore { recorded, ..Restore::read_of_generation(input, base, locations)? })
    }

    /// Reads a piece that begins with what [`Restore::write_generation`] writes.
    pub(crate) fn read_of_generation(
        input: &mut Reader,
        base: FrameLocation,
        locations: &mut Vec<Location>,
    ) -> Result<Restore, CodecError> {
        let first_version = input.varint()?;
        if first_version > MAX_COUNT {
            return Err(CodecError::Invalid("first version"));
        }
        let expiry = read_some(input, Expiry::read_from)?;
        let mut event_ids = Vec::new();
        for _ in 0..input.count()? {
            event_ids.push((input.varint()?, EventId::read_from(input)?));
        }
        let has_keys = input.flag()?;
        let piece = Restore::read(input, has_keys, base, locations)?;
        Ok(Restore { first_version, event_ids, expiry, ..piece })
    }

    /// `has_keys`: the piece was written with idempotency keys.
    pub(crate) fn read(
        input: &mut Reader,
        has_keys: bool,
        base: FrameLocation,
        locations: &mut Vec<Location>,
    ) -> Result<Restore, CodecError> {
        let after = input.optional()?;
        let mut versions = Vec::new();
        for _ in 0..input.count()? {
            let tag = input.u8()?;
            if tag == EVENTS {
                let inserted_at_ms = input.varint()?;
                let messages = read_messages(input, base, locations)?;
                versions.push(RestoredVersion::Events { inserted_at_ms, messages });
                continue;
            }
            if tag == COPY {
                versions.push(RestoredVersion::Copy {
                    of_seq: input.varint()?,
                    inserted_at_ms: input.varint()?,
                    message: read_one_message(input, base, locations)?,
                });
                continue;
            }
            versions.push(RestoredVersion::Change(match tag {
                CREATED => ChangeKind::Created(read_settings(input)?),
                SETTINGS => ChangeKind::Settings(read_settings(input)?),
                METADATA => ChangeKind::Metadata,
                COMPACTION => ChangeKind::Compaction(RestoredSummary {
                    from_seq: input.varint()?,
                    to_seq: input.varint()?,
                    inserted_at_ms: input.varint()?,
                    replacement: read_messages(input, base, locations)?,
                }),
                ENDED_SUMMARY => ChangeKind::EndedSummary,
                REDACTED_QUOTE => ChangeKind::RedactedQuote { seq: input.varint()?, of_seq: input.varint()? },
                LIFTED_SUMMARIES => ChangeKind::LiftedSummaries { from_seq: input.varint()? },
                TOMBSTONED => ChangeKind::Tombstoned,
                REWOUND => ChangeKind::Rewound { from_seq: input.varint()?, to_seq: input.varint()? },
                REDACTED => ChangeKind::Redacted { seq: input.varint()? },
                RELATED => ChangeKind::Related(Relation::read_from(input)?),
                QUEUE => ChangeKind::Queue(QueueChange::of_code(input.varint()?)),
                PATCHED => ChangeKind::Patched { seq: input.varint()? },
                OVERFLOW => ChangeKind::Overflow { max_tokens: input.varint()? },
                other => {
                    return Err(CodecError::UnknownOrdinal { what: "restored version", value: other.into() });
                }
            }));
        }
        let end = read_some(input, |input| {
            Ok(RestoreEnd { metadata: input.bytes()?, updated_at_ms: input.varint()? })
        })?;
        let keys = if has_keys { Some(RestoredKeys::read(input)?) } else { None };
        Ok(Restore { after, versions, keys, end, ..Restore::default() })
    }
}

impl Recorded {
    fn write(&self, out: &mut Writer) {
        out.count(self.links.len());
        for (seq, links) in &self.links {
            out.varint(*seq);
            out.bytes(&links.0);
        }
        out.count(self.rewound.len());
        for (to_seq, from_seq) in &self.rewound {
            out.varint(*to_seq);
            out.varint(*from_seq);
        }
    }

    fn read(input: &mut Reader) -> Result<Recorded, CodecError> {
        let mut recorded = Recorded::default();
        for _ in 0..input.count()? {
            recorded.links.insert(input.varint()?, ToolLinks(input.bytes()?));
        }
        for _ in 0..input.count()? {
            recorded.rewound.insert(input.varint()?, input.varint()?);
        }
        Ok(recorded)
    }
}

impl RestoredKeys {
    fn read(input: &mut Reader) -> Result<RestoredKeys, CodecError> {
        let after = input.varint()?;
        let mut keys = Vec::new();
        for _ in 0..input.count()? {
            keys.push((input.digest()?, IdempotencyRecord::decode(input.bytes()?)?));
        }
        Ok(RestoredKeys { after, keys })
    }
}
