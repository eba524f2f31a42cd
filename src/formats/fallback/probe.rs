//! Decides when the original request is tried again. A fallback step is a guess, and the problem that caused
//! it may have gone away.
//!
//! Probes are due on the first call of the turns 1, 2, 4, 8 and so on after the reply that has recorded the
//! oldest step in force. So a transient error costs a turn or two, and a lasting cause few rejections. The
//! turns are counted in the window, and no counter is stored.
//!
//! Those probes omit all steps, so they keep failing if one step is needed permanently, and cannot end a
//! second step that a transient error has added. So the turn after a further step tries the earlier steps
//! alone.
//!
//! A probe that fails in any way is retried with the steps in force, unless a content filter refused it. If
//! the client cannot retry, the log shows the failed turn, and the next turn gets no probe. The log does not
//! show when the same call is repeated, as after a timeout. So a client announces each probe, and skips a
//! probe that was announced before.

use super::Recorded;
use super::in_force::{Origin, receipt_of};
use super::plain::{is_reply, is_written_by_user};
use crate::request::Shown;

/// Replies pass some steps on. Once the reply that has recorded them has left the window, a probe is due
/// after every this many events.
const EVENTS_BETWEEN_PROBES: u64 = 128;

/// Which of the steps in force a request omits. A stored reply to the request ends the omitted steps.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Probe {
    #[default]
    None,
    All,
    Newest,
}

/// When a client may get a probe.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Probing {
    /// The client does not retry a rejected call, so it gets no probe.
    #[default]
    Never,
    /// The client may get a probe on the first call of a turn. It may not report an outage, so a probe may
    /// cost it that turn.
    BetweenTurns,
    /// The client may get a probe on any call. It reports every error, so a probe cannot end an
    /// [agent's](super::agent) run.
    WithinTurns,
}

/// The probe that is due in the window with these messages.
pub(super) fn due(recorded: &Recorded, messages: &[Shown<'_>]) -> Probe {
    let probe = scheduled(recorded, messages);
    // An application may store a message of its own in place of the reply to a failed call.
    let is_own = |at: &usize| receipt_of(messages[*at].body).is_none();
    let follows_failed_probe = || {
        let own_reply = messages.iter().rposition(is_reply).filter(is_own);
        own_reply.is_some_and(|at| scheduled(recorded, &messages[..at]) != Probe::None)
    };
    if probe != Probe::None && is_first_try(messages) && !follows_failed_probe() {
        probe
    } else {
        Probe::None
    }
}

/// Whether the newest user message is as many seqs after the last reply as in the two previous turns. After a
/// failed call, the user's next message is further away, even if the failed one was rewound. The usual
/// distance need not be 1: an application may add a note or a second message to every turn.
fn is_first_try(messages: &[Shown<'_>]) -> bool {
    let mut asked_at = None;
    let mut distances = messages.iter().rev().filter_map(|shown| {
        if is_reply(shown) {
            return Some(asked_at.take()? - shown.seq);
        }
        asked_at = asked_at.or_else(|| is_written_by_user(shown).then_some(shown.seq));
        None
    });
    let newest = distances.next();
    let usual = distances.next().zip(distances.next()).map_or(1, |(one, other)| one.min(other));
    newest == Some(usual)
}

fn scheduled(recorded: &Recorded, messages: &[Shown<'_>]) -> Probe {
    let turns_after = |seq: u64| turns_up_to_a_new_one(seq, messages);
    if recorded.before_newest.as_ref().is_some_and(|(newest, _)| turns_after(*newest).len() == 1) {
        return Probe::Newest;
    }
    let period = |seq: u64| seq / EVENTS_BETWEEN_PROBES;
    let is_due = match recorded.in_force.origin {
        None => false,
        Some(Origin::Recorded(seq)) => turns_after(seq).len().is_power_of_two(),
        Some(Origin::Inherited(seq)) => match turns_after(seq)[..] {
            [] => false,
            [newest] => period(seq - 1) < period(newest),
            [.., previous, newest] => period(previous) < period(newest),
        },
    };
    if is_due { Probe::All } else { Probe::None }
}

/// The first seq of each turn after the reply at `reply_seq`. Empty if the newest turn already has a reply.
fn turns_up_to_a_new_one(reply_seq: u64, messages: &[Shown<'_>]) -> Vec<u64> {
    let mut turns = Vec::new();
    let mut awaits_reply = false;
    for shown in messages.iter().filter(|shown| shown.seq > reply_seq) {
        if is_reply(shown) {
            awaits_reply = false;
        } else if !awaits_reply && is_written_by_user(shown) {
            turns.push(shown.seq);
            awaits_reply = true;
        }
    }
    if awaits_reply { turns } else { Vec::new() }
}
