//! Trimming removes the bodies of old messages from this cluster's journals, once the archive holds them.
//!
//! All messages up to the *frontier* (`trimmed_seq`) are trimmed. The frontier is replicated, but it is not
//! part of the conversation's history: moving it changes no version.
//!
//! Of a trimmed message, only the location of its body is dropped. Everything that planning needs stays:
//! token counts, parts, links, length and checksum. The body is read from the archive and verified by the
//! checksum. So pages, windows, streams and the outcomes of idempotent retries are planned as if nothing were
//! trimmed.
//!
//! Apply enforces these rules, whatever was proposed:
//!
//! - The frontier never goes back.
//! - Only whole full runs are trimmed.
//! - Nothing is trimmed of a fork that is still being copied.
//! - Only messages up to the archive watermark are trimmed.
//! - The newest `keep` messages stay.
//! - Messages that the window shows stay.
//! - A system message that begins the log stays, and so do pinned messages and those of summaries.
//! - A later system message that begins the transcript stays if the entry names it.
//!
//! The proposing node looks up which messages the window shows. The result stays valid while only messages
//! are appended. So the entry carries the number of other changes at that time, and apply trims nothing if
//! there are more. Entries without that number come from nodes of the first release. For them, apply plans
//! the window itself, by `first_rules`.

use bytes::Bytes;

use crate::codec::{CodecError, Reader, Writer};
use crate::record::history::Log;
use crate::record::runs::{EVENT_RUN, EventRun, History, HistoryError};
use crate::window::{first_shown, leading_system_seq, pinned_task};
use crate::{Conversation, ConversationId};

/// Maximum number of conversations in one entry.
pub const MAX_TRIMS: usize = 512;
/// Maximum number of runs of one conversation that one entry trims. Applying the entry reads each of them
/// under the group's lock.
const MAX_RUNS: u64 = 64;

/// First byte of encoded trims without a number of changes. Encoded watermarks begin with 0x81.
pub(crate) const FORMAT: u8 = 0x82;
/// First byte of encoded trims with a number of changes.
pub(crate) const FORMAT_PLANNED: u8 = 0x83;
/// First byte of encoded trims that also name system messages. It came with peer protocol 13.
pub(crate) const FORMAT_WITH_SYSTEM: u8 = 0x87;

/// Asks to trim one conversation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Trim {
    pub id: ConversationId,
    /// Trim messages up to this seq, or fewer.
    pub upto_seq: u64,
    /// Number of versions that were not messages when the window was looked up. `None`: apply plans the
    /// window itself.
    pub changes: Option<u64>,
    /// The system message that begins the transcript, if its seq is not 1. Requires `changes`.
    pub system_seq: Option<u64>,
}

/// Asks to trim several conversations of one group. They are sorted by id, and each occurs once.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Trims {
    keep: u64,
    trims: Vec<Trim>,
}

impl Trims {
    /// The newest `keep` messages of each conversation stay.
    ///
    /// # Panics
    /// If there are more than [`MAX_TRIMS`], if one conversation occurs twice, or if only some of them have a
    /// number of changes.
    pub fn new(keep: u64, mut trims: Vec<Trim>) -> Trims {
        trims.sort_unstable_by(|a, b| a.id.cmp(&b.id));
        assert!(trims.len() <= MAX_TRIMS, "the caller splits what is more");
        assert!(trims.windows(2).all(|pair| pair[0].id < pair[1].id), "each conversation is there once");
        let are_alike = |pair: &[Trim]| pair[0].changes.is_some() == pair[1].changes.is_some();
        assert!(trims.windows(2).all(are_alike), "one entry has one format");
        Trims { keep, trims }
    }

    pub fn keep(&self) -> u64 {
        self.keep
    }

    pub fn as_slice(&self) -> &[Trim] {
        &self.trims
    }

    fn names_system_messages(&self) -> bool {
        self.trims.iter().any(|trim| trim.system_seq.is_some())
    }

    pub fn encode(&self) -> Bytes {
        let ids: usize = self.trims.iter().map(|trim| trim.id.as_str().len() + 8).sum();
        let is_planned = self.trims.iter().all(|trim| trim.changes.is_some());
        let format = match (is_planned, self.names_system_messages()) {
            (false, _) => FORMAT,
            (true, false) => FORMAT_PLANNED,
            (true, true) => FORMAT_WITH_SYSTEM,
        };
        let mut out = Writer::new(format, 12 + ids);
        out.varint(self.keep);
        out.count(self.trims.len());
        for trim in &self.trims {
            out.bytes(trim.id.as_str().as_bytes());
            out.varint(trim.upto_seq);
            trim.changes.iter().for_each(|changes| out.varint(*changes));
            if format == FORMAT_WITH_SYSTEM {
                out.varint(trim.system_seq.unwrap_or(0));
            }
        }
        out.finish()
    }

    pub fn decode(bytes: Bytes) -> Result<Trims, CodecError> {
        let format = match bytes.first() {
            Some(&format @ (FORMAT_PLANNED | FORMAT_WITH_SYSTEM)) => format,
            _ => FORMAT,
        };
        let mut input = Reader::new(bytes, format)?;
        let keep = input.varint()?;
        let count = input.count()?;
        if count > MAX_TRIMS {
            return Err(CodecError::Invalid("number of trims"));
        }
        let mut trims: Vec<Trim> = Vec::new();
        for _ in 0..count {
            let id = input.id()?;
            if trims.last().is_some_and(|last| last.id >= id) {
                return Err(CodecError::Invalid("order of trims"));
            }
            let upto_seq = input.varint()?;
            let changes = if format == FORMAT { None } else { Some(input.varint()?) };
            let system_seq = if format == FORMAT_WITH_SYSTEM { input.varint()? } else { 0 };
            trims.push(Trim { id, upto_seq, changes, system_seq: (system_seq > 0).then_some(system_seq) });
        }
        input.expect_end()?;
        Ok(Trims { keep, trims })
    }
}

impl Conversation {
    /// The largest trim that one entry can apply now, if any.
    pub fn trimmable(
        &self,
        id: &ConversationId,
        history: &dyn History,
        keep: u64,
    ) -> Result<Option<Trim>, HistoryError> {
        let log = Log::new(self, id, history);
        let upto_seq = self.archived_seq(id, history, keep)?;
        if upto_seq <= self.trimmed_seq {
            return Ok(None);
        }
        let upto_seq = upto_seq.min(whole_runs(first_shown(log, false)? - 1));
        let changes = Some(self.changes_so_far());
        let trimmed = self.trimmed_seq.max(1) + 1..=upto_seq;
        let system_seq = leading_system_seq(log)?.filter(|seq| trimmed.contains(seq));
        Ok((upto_seq > self.trimmed_seq).then(|| Trim { id: id.clone(), upto_seq, changes, system_seq }))
    }

    /// The highest seq that one entry may trim, ignoring the window. Returns the frontier if it cannot move.
    fn archived_seq(
        &self,
        id: &ConversationId,
        history: &dyn History,
        keep: u64,
    ) -> Result<u64, HistoryError> {
        let may_be_trimmed = self.archive_progress().may_be_trimmed(keep) && self.copied_from().is_none();
        let Some(archived) = self.archived_version.filter(|_| may_be_trimmed) else {
            return Ok(self.trimmed_seq);
        };
        let bounds = [
            self.last_seq.saturating_sub(keep),
            self.open_first_seq() - 1,
            self.trimmed_seq + MAX_RUNS * EVENT_RUN,
            Log::new(self, id, history).last_seq_at(archived)?,
        ];
        Ok(whole_runs(bounds.into_iter().min().unwrap_or(0)).max(self.trimmed_seq))
    }

    /// Number of versions that are not messages.
    pub(crate) fn changes_so_far(&self) -> u64 {
        self.version - self.last_seq
    }

    /// Trims as far as `trim` asks and the rules allow. `index` is the Raft index of the entry. Returns the
    /// trimmed runs, which replace the stored ones.
    pub fn trim(
        &mut self,
        index: u64,
        history: &dyn History,
        keep: u64,
        trim: &Trim,
    ) -> Result<Vec<EventRun>, HistoryError> {
        let Trim { id, upto_seq, changes, system_seq } = trim;
        let log = Log::new(self, id, history);
        let mut upto = whole_runs(*upto_seq).min(self.archived_seq(id, history, keep)?);
        if upto > self.trimmed_seq {
            match changes {
                None => upto = upto.min(whole_runs(first_shown(log, true)? - 1)),
                Some(changes) if *changes != self.changes_so_far() => upto = 0,
                Some(_) => {}
            }
        }
        let mut kept = if upto > self.trimmed_seq { pinned_task(log)? } else { Vec::new() };
        kept.extend(system_seq);
        let mut runs = Vec::new();
        for first_seq in (self.trimmed_seq + 1..=upto).step_by(EVENT_RUN as usize) {
            let run = EventRun::clone(&*history.event_run(id, first_seq)?).trimmed(&kept);
            runs.push(match (first_seq, &self.leading_system) {
                (1, Some(leading)) => run.beginning_with(leading),
                _ => run,
            });
        }
        if !runs.is_empty() {
            self.trimmed_seq = upto;
            self.changed_index = index;
        }
        Ok(runs)
    }
}

/// The last seq of the last run that ends at or before `seq`.
fn whole_runs(seq: u64) -> u64 {
    seq / EVENT_RUN * EVENT_RUN
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Harness, append, put, text};
    use crate::{
        Action, CompactRange, EventRange, FrameLocation, GroupCommand, NewMessage, Policy, Put, RoleKind,
        WindowQuery, plan_events, plan_window,
    };

    /// A conversation of `events` texts, all of them archived.
    fn long(events: u64, policy: &'static str) -> Harness {
        let mut real = Harness::new();
        real.apply(put());
        let policy = Some(Policy::parse(Bytes::from_static(policy.as_bytes())).unwrap());
        real.apply(Action::Put(Put { policy, ..Put::default() }));
        let first = NewMessage { role: RoleKind::System, ..text(1) };
        real.apply(append(std::iter::once(first).chain((1..events).map(|_| text(1))).collect()));
        archive(&mut real, u64::MAX);
        real
    }

    fn archive(real: &mut Harness, version: u64) {
        real.index += 1;
        real.conversation.as_mut().unwrap().mark_archived(real.index, version);
    }

    const NARROW: &str = r#"{"strategy":"last_n","config":{"limit":7}}"#;
    const WIDE: &str = r#"{"strategy":"manual"}"#;

    #[test]
    fn golden_bytes() {
        let with_system = |changes, of_b| {
            let trim = |id, upto_seq, system_seq| Trim {
                id: ConversationId::parse(id).unwrap(),
                upto_seq,
                changes,
                system_seq,
            };
            Trims::new(1_000, vec![trim("b", 300, of_b), trim("a", 128, None)]).encode()
        };
        let trims = |changes| with_system(changes, None);
        let named = with_system(Some(7), Some(5));
        assert_eq!(&named[..], b"\x87\xe8\x07\x02\x01a\x80\x01\x07\x00\x01b\xac\x02\x07\x05");
        assert!(GroupCommand::decode(named.clone(), FrameLocation::default()).is_ok());
        assert_eq!(&trims(None)[..], b"\x82\xe8\x07\x02\x01a\x80\x01\x01b\xac\x02");
        assert_eq!(&trims(Some(7))[..], b"\x83\xe8\x07\x02\x01a\x80\x01\x07\x01b\xac\x02\x07");
        for encoded in [trims(None), trims(Some(7)), named] {
            for len in 0..encoded.len() {
                assert!(
                    GroupCommand::decode(encoded.slice(..len), FrameLocation::default()).is_err(),
                    "{len}"
                );
            }
        }
        for bytes in [&b"\x82\x00\x02\x01b\x00\x01a\x00"[..], b"\x82\x00\x02\x01a\x00\x01a\x00"] {
            assert!(Trims::decode(Bytes::from_static(bytes)).is_err());
        }
    }

    #[test]
    fn trims_obey_the_rules_whatever_is_asked_for() {
        let asked = |mut real: Harness, keep, upto| real.trim(keep, upto);
        assert_eq!(asked(long(600, NARROW), 0, u64::MAX), 512, "the open run stays");
        assert_eq!(asked(long(600, NARROW), 200, u64::MAX), 384);
        assert_eq!(asked(long(600, NARROW), 600, u64::MAX), 0);
        assert_eq!(asked(long(600, NARROW), 0, 300), 256);
        assert_eq!(asked(long(600, WIDE), 0, u64::MAX), 0, "the window shows everything");
        assert_eq!(asked(long(9_000, NARROW), 0, u64::MAX), MAX_RUNS * EVENT_RUN, "one entry's share");

        let mut real = long(600, WIDE);
        let range = CompactRange { from: None, to: Some(400) };
        real.apply(Action::summarise(range, vec![text(1)], None, None));
        assert_eq!(real.trim(0, u64::MAX), 384, "what was compacted is not shown");

        let mut real = Harness::new();
        real.apply(put());
        real.apply(append((0..600).map(|_| text(1)).collect()));
        assert_eq!(real.trim(0, u64::MAX), 0, "nothing is archived");
        archive(&mut real, 600);
        assert_eq!(real.trim(0, u64::MAX), 128, "the default window shows 400 messages");
    }

    #[test]
    fn only_archived_messages_are_trimmed_and_the_frontier_never_goes_back() {
        let mut real = Harness::new();
        real.apply(put());
        real.apply(append((0..600).map(|_| text(1)).collect()));
        let policy = Some(Policy::parse(Bytes::from_static(NARROW.as_bytes())).unwrap());
        real.apply(Action::Put(Put { policy, ..Put::default() }));
        archive(&mut real, 255);
        assert_eq!(real.trim(0, u64::MAX), 128);
        archive(&mut real, 256);
        assert_eq!(real.trim(0, u64::MAX), 128);
        for (keep, upto) in [(0, 128), (600, u64::MAX), (0, 0)] {
            assert_eq!(real.trim(keep, upto), 0);
            assert_eq!(real.current().trimmed_seq(), 256);
        }
    }

    #[test]
    fn a_system_message_that_begins_the_transcript_after_a_rewind_stays() {
        let mut real = long(200, NARROW);
        real.apply(Action::rewind(0, None));
        let system = NewMessage { role: RoleKind::System, ..text(1) };
        real.apply(append(std::iter::once(system).chain((1..400).map(|_| text(1))).collect()));
        archive(&mut real, u64::MAX);
        assert_eq!(real.trim(0, u64::MAX), 512);
        let window = plan_window(real.current(), &real.id, &real.store, &WindowQuery::default(), 99).unwrap();
        assert_eq!(window.messages[0].seq, 201);
        assert!(window.messages.iter().all(|message| message.location.is_local()));
    }

    #[test]
    fn trimming_drops_only_positions() {
        let mut real = long(600, NARROW);
        let all =
            EventRange { from_seq: 1, to_seq: 600, newest_first: false, limit: 600, limit_bytes: u64::MAX };
        let events = |real: &Harness| plan_events(real.current(), &real.id, &real.store, &all).unwrap();
        let before = events(&real);
        let digest = real.current().logical_digest();
        let run = real.store.event_run(&real.id, 1).unwrap().logical_digest();
        assert_eq!(real.trim(0, u64::MAX), 512);
        let after = events(&real);
        for (before, after) in before.iter().zip(&after) {
            let trimmed = (2..=512).contains(&after.seq);
            assert_eq!(after.location.is_local(), !trimmed, "a leading system message stays");
            let mut before = *before;
            let mut after = *after;
            before.location.forget_position();
            after.location.forget_position();
            assert_eq!(before, after);
        }
        assert_ne!(real.current().logical_digest(), digest, "replicas must agree on the frontier");
        // The run's digest has not changed. Only its first message still has a position: it is the leading
        // system message.
        let trimmed = EventRun::clone(&real.store.event_run(&real.id, 1).unwrap());
        assert_eq!(trimmed.logical_digest(), run);
        let mut shown = 0;
        trimmed.clone().visit_locations(&mut |_| shown += 1);
        assert_eq!(shown, 1);
    }
}
