//! Encodings of what forks need: two commands, and a response between nodes.

use bytes::Bytes;

use super::lineage::is_lineage;
use super::{Fill, FillPart, Fork, Records};
use crate::codec::{CodecError, Reader, Writer, read_some, write_some};
use crate::messages::codec::{FrameLocation, read_body, read_one_message, write_body, write_messages};
use crate::messages::message::{Location, read_metas, write_metas};
use crate::messages::pairing::RecentCalls;
use crate::policy::{read_settings, write_settings};
use crate::record::annotations::Patches;
use crate::record::event_ids::{read_event_ids, write_event_ids};
use crate::record::origin::{ForkSource, read_seq};
use crate::record::runs::{Summary, read_changes, run_of, write_changes};
use crate::record::state::read_summaries;
use crate::record::times::Expiry;

/// First byte of a fork that another node has planned.
const FORMAT: u8 = 1;
/// First byte of a fork with superseded summaries.
const FORMAT_WITH_SUPERSEDED: u8 = 2;
/// First byte of a fork with a lineage or patches.
const FORMAT_WITH_LINEAGE: u8 = 3;
/// Has the layout of [`FORMAT_WITH_LINEAGE`], for a source with pinned messages.
const FORMAT_WITH_PINNED: u8 = 4;

impl Fork {
    /// Encodes the fork for the node that was asked for it.
    pub fn encode(&self) -> Bytes {
        let bodies: usize = self.bodies.iter().map(Bytes::len).sum();
        let format = match (self.has_lineage(), self.superseded.is_empty()) {
            _ if self.has_pinned => FORMAT_WITH_PINNED,
            (true, _) => FORMAT_WITH_LINEAGE,
            (false, false) => FORMAT_WITH_SUPERSEDED,
            (false, true) => FORMAT,
        };
        let mut out =
            Writer::new(format, 1024 + 40 * self.newest.events.len() + self.metadata.len() + bodies);
        self.write_to(&mut out);
        out.finish()
    }

    pub fn decode(bytes: Bytes) -> Result<Fork, CodecError> {
        let (mut input, format) = Reader::up_to(bytes, FORMAT_WITH_PINNED)?;
        let has_superseded = format != FORMAT;
        let has_lineage = format >= FORMAT_WITH_LINEAGE;
        let base = FrameLocation::default();
        let fork = Fork::read_from(&mut input, has_superseded, has_lineage, base, &mut Vec::new())?;
        input.expect_end()?;
        Ok(Fork { has_pinned: format == FORMAT_WITH_PINNED, ..fork })
    }

    pub(crate) fn write_to(&self, out: &mut Writer) {
        self.source.write_to(out);
        out.varint(self.version);
        write_settings(out, &self.settings);
        out.bytes(&self.metadata);
        write_some(out, &self.expiry, |out, expiry| expiry.write_to(out));
        self.newest.write_to(out);
        write_metas(out, 0, self.leading_system.as_slice());
        out.count(self.rewound.len() + self.summaries.len());
        self.rewound.iter().chain(&self.summaries).for_each(|summary| summary.write(out));
        if !self.superseded.is_empty() || self.has_lineage() {
            out.count(self.superseded.len());
            self.superseded.iter().for_each(|summary| summary.write(out));
        }
        write_bodies(out, &self.bodies);
        self.calls.write(out);
        if self.has_lineage() {
            write_changes(out, &self.lineage);
            self.patches.write_to(out);
        }
    }

    /// Decodes a fork. Rejects only what would produce an unreadable record. In particular, the number of
    /// summaries is not limited: a fork that ends inside a summary gets all the summaries that this one had
    /// replaced.
    pub(crate) fn read_from(
        input: &mut Reader,
        has_superseded: bool,
        has_lineage: bool,
        base: FrameLocation,
        locations: &mut Vec<Location>,
    ) -> Result<Fork, CodecError> {
        let source = ForkSource::read_from(input)?;
        let version = input.varint()?;
        let settings = read_settings(input)?;
        let metadata = input.bytes()?;
        let expiry = read_some(input, Expiry::read_from)?;
        let newest = Records::read_from(input)?;
        let mut leading = read_metas(input, 0)?;
        if leading.len() > 1 || newest.first_seq + newest.events.len() as u64 != source.at_seq + 1 {
            return Err(CodecError::Invalid("events of a fork"));
        }
        let mut rewound = read_summaries(input)?;
        // The list has the rewound ranges and then the summaries. The first summary begins before the last
        // rewound range ends, so the break in the order separates them.
        let are_sorted = |pair: &[Summary]| pair[0].to_seq < pair[1].from_seq;
        let first = rewound.windows(2).position(|pair| !are_sorted(pair)).map_or(0, |last| last + 1);
        let summaries = rewound.split_off(first);
        let superseded = if has_superseded { read_summaries(input)? } else { Vec::new() };
        if !summaries.windows(2).all(are_sorted)
            || !rewound.iter().all(Summary::is_gap)
            || rewound.iter().chain(&summaries).chain(&superseded).any(|of| of.to_seq > source.at_seq)
        {
            return Err(CodecError::Invalid("summaries of a fork"));
        }
        let bodies = read_bodies(input, base, locations)?;
        let calls = RecentCalls::read(input, source.at_seq)?;
        let (lineage, patches) =
            if has_lineage { (read_changes(input)?, Patches::read_from(input)?) } else { Default::default() };
        if !is_lineage(&lineage, source.at_seq) {
            return Err(CodecError::Invalid("lineage of a fork"));
        }
        let leading_system = leading.pop();
        let fork = Fork {
            source,
            version,
            settings,
            metadata,
            expiry,
            newest,
            leading_system,
            rewound,
            summaries,
            superseded,
            bodies,
            calls,
            lineage,
            patches,
            has_pinned: false,
        };
        if fork.bodies.len() != fork.summary_messages().count() {
            return Err(CodecError::Invalid("number of bodies"));
        }
        Ok(fork)
    }
}

impl Records {
    /// How many bytes these records take in a command.
    pub fn encoded_len(&self) -> usize {
        let mut out = Writer::new(FORMAT, 40 * self.events.len());
        self.write_to(&mut out);
        out.finish().len()
    }

    fn write_to(&self, out: &mut Writer) {
        out.varint(self.first_seq);
        write_metas(out, 0, &self.events);
        write_event_ids(out, &self.event_ids);
    }

    fn read_from(input: &mut Reader) -> Result<Records, CodecError> {
        let first_seq = read_seq(input)?;
        let events = read_metas(input, 0)?;
        let event_ids = read_event_ids(input)?;
        if run_of(first_seq) != first_seq || ![0, events.len()].contains(&event_ids.len()) {
            return Err(CodecError::Invalid("records"));
        }
        Ok(Records { first_seq, events, event_ids })
    }
}

const NOTHING: u8 = 0;
const RECORDS: u8 = 1;
const BODIES: u8 = 2;
const ERASED: u8 = 3;
const ERASED_WITH_SUMMARIES: u8 = 4;

impl Fill {
    pub(crate) fn write_to(&self, out: &mut Writer) {
        self.source.write_to(out);
        match &self.part {
            FillPart::Nothing => out.u8(NOTHING),
            FillPart::Records(records) => {
                out.u8(RECORDS);
                records.write_to(out);
            }
            FillPart::Bodies { first_seq, bodies } => {
                out.u8(BODIES);
                out.varint(*first_seq);
                write_bodies(out, bodies);
            }
            FillPart::Redacted { version, seq, placeholder, ends_summaries } => {
                out.u8(if *ends_summaries { ERASED_WITH_SUMMARIES } else { ERASED });
                out.varint(*version);
                out.varint(*seq);
                write_messages(out, std::slice::from_ref(placeholder));
            }
        }
    }

    pub(crate) fn read_from(
        input: &mut Reader,
        base: FrameLocation,
        locations: &mut Vec<Location>,
    ) -> Result<Fill, CodecError> {
        let source = ForkSource::read_from(input)?;
        let part = match input.u8()? {
            NOTHING => FillPart::Nothing,
            RECORDS => FillPart::Records(Records::read_from(input)?),
            BODIES => {
                FillPart::Bodies { first_seq: read_seq(input)?, bodies: read_bodies(input, base, locations)? }
            }
            tag @ (ERASED | ERASED_WITH_SUMMARIES) => FillPart::Redacted {
                ends_summaries: tag == ERASED_WITH_SUMMARIES,
                version: input.varint()?,
                seq: read_seq(input)?,
                placeholder: read_one_message(input, base, locations)?,
            },
            other => return Err(CodecError::UnknownOrdinal { what: "part of a fork", value: other.into() }),
        };
        Ok(Fill { source, part })
    }
}

fn write_bodies(out: &mut Writer, bodies: &[Bytes]) {
    out.count(bodies.len());
    bodies.iter().for_each(|body| write_body(out, body));
}

fn read_bodies(
    input: &mut Reader,
    base: FrameLocation,
    locations: &mut Vec<Location>,
) -> Result<Vec<Bytes>, CodecError> {
    let mut bodies = Vec::new();
    for _ in 0..input.count()? {
        let (body, location) = read_body(input, base)?;
        bodies.push(body);
        locations.push(location);
    }
    Ok(bodies)
}
