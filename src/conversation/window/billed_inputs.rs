//! Judges the billed inputs that the replay of [`auto`](super::auto) meets, one after the other. A *billed
//! input* is the input tokens that the provider reported for the request that produced a reply.
//!
//! What was billed beyond the counts of a request is *surplus*. The replay attributes it to its own window,
//! which may not be the one that was sent: the request may have had another budget, or no summary yet. The
//! billed inputs then differ from the replay by an *offset*, and only their growth tells anything. A reply's
//! receipt says what was sent. Without one, the offset is inferred from the sizes.
//!
//! A usage that sums several requests is ignored. It shows as a jump that no file explains, and that the next
//! billed input does not continue.
//!
//! The newest messages have no billed input yet. Their surplus is predicted by the [`Rate`].

use crate::messages::hints::Receipt;

/// No tokenizer exceeds our counts by more than this share. A larger surplus comes from a file, and does not
/// predict the surplus of later text.
const TEXT_SURPLUS_MAX: f64 = 0.6;

/// A usage that sums two requests is about twice the expected size. An increase by at least this share of the
/// expected size counts as a jump.
const JUMP_MIN: f64 = 0.75;

/// The input tokens that were billed for the messages of a request.
#[derive(Clone, Copy)]
pub(super) struct BilledInput {
    /// The seq at which the request's reply begins.
    pub(super) seq: u64,
    pub(super) tokens: u64,
    pub(super) receipt: Option<Receipt>,
}

impl BilledInput {
    /// The tokens billed beyond the counts that the receipt records. `None` without a receipt.
    pub(super) fn surplus(self) -> Option<u64> {
        self.receipt.map(|receipt| self.tokens.saturating_sub(receipt.tokens.into()))
    }

    /// The increase over the `last` billed input. `counted` is the token count of the messages in between.
    /// `None` if the window was cut in between.
    fn growth(self, last: BilledInput, counted: u64) -> Option<f64> {
        let growth = match self.receipt.zip(last.receipt) {
            Some((now, then)) if { now.messages } <= { then.messages } => return None,
            // The two requests may have been counted for different models.
            Some(_) => (counted + self.surplus()?) as f64 - last.surplus()? as f64,
            None => self.tokens as f64 - last.tokens as f64,
        };
        Some(growth).filter(|growth| *growth >= counted as f64 / 2.0)
    }
}

/// What a billed input does to the surplus of a window.
pub(super) enum Verdict {
    /// Adds surplus to the round before the reply, and to the base, which every request has.
    Add { to_round: u64, to_base: u64 },
    /// Removes at most this much surplus. A billed input never lowers the stored counts.
    Reduce(u64),
    /// Removes at most this much surplus, from the base too if necessary. The request had the replayed
    /// window, so its billed input also limits the base.
    ReduceWithBase(u64),
    /// Changes nothing, because the window is unknown, or the usage seems to be a sum of several requests.
    Ignore,
}

/// The replayed window before a reply.
pub(super) struct Expected {
    /// The token count of the rounds and user messages. `surplus` is their surplus, and `room` limits the
    /// sum.
    pub(super) counted: u64,
    pub(super) surplus: u64,
    pub(super) room: u64,
    pub(super) base: u64,
    pub(super) pinned: u64,
    /// The counts of its other messages: summaries, markers and pinned ones.
    pub(super) fixed: u64,
    /// Tokens of the instructions and tools.
    pub(super) reserved: u64,
    pub(super) messages: usize,
    /// Whether its newest message is only text, and so hides no file.
    pub(super) ends_with_text: bool,
    /// Whether the round before the reply has no billed input of its own.
    pub(super) follows_unbilled_round: bool,
}

#[derive(Default)]
pub(super) struct BilledInputs {
    /// The newest billed reply, if its request had the replayed window.
    pub(super) matching_seq: Option<u64>,
    /// Tokens that the replay has cut since the last billed input, and how many of them were surplus.
    pub(super) cut_tokens: u64,
    pub(super) cut_surplus: u64,
    pub(super) rate: Rate,
    last: Option<BilledInput>,
    /// The part of the last billed input that `by_size` attributed to rounds and user messages.
    last_judged: u64,
    offset: i64,
    /// How many more messages the last request with a receipt had than the replay.
    extra_messages: i64,
    /// Whether the last billed input had more surplus than there is room.
    was_excessive: bool,
    /// Whether any billed input has grown in line with the token counts. If none has, the counts may be far
    /// too low.
    has_grown_as_text: bool,
}

impl BilledInputs {
    /// The surplus of `billed_input`, capped at that of the previous billed input. A single billed input is
    /// not trusted, because it may be the sum of several requests.
    pub(super) fn confirmed_surplus(&self, billed_input: BilledInput) -> Option<u64> {
        Some(billed_input.surplus()?.min(self.last.and_then(BilledInput::surplus).unwrap_or(u64::MAX)))
    }

    /// Takes the next billed input. `expected` is `None` if the replay does not know the window before it.
    /// Older billed inputs fade from the rate once they cover more than `memory` tokens.
    pub(super) fn judge(
        &mut self,
        billed_input: BilledInput,
        expected: Option<Expected>,
        memory: u64,
    ) -> Verdict {
        let counted = std::mem::take(&mut self.rate.unbilled);
        let last = self.last.replace(billed_input);
        let growth = last.and_then(|last| billed_input.growth(last, counted));
        let grows_as_text = growth.is_some_and(|growth| growth <= (1.0 + JUMP_MIN) * counted as f64);
        let verdict = expected.map(|expected| self.compare(billed_input, &expected, counted, grows_as_text));
        self.has_grown_as_text |= grows_as_text;
        if let Some(growth) = growth
            && !matches!(verdict, Some(Verdict::Ignore))
        {
            self.rate.observe(growth, counted as f64, memory);
        }
        verdict.unwrap_or(Verdict::Ignore)
    }

    /// Compares a billed input with the replayed window. `counted` is the token count of the messages since
    /// the last billed input.
    fn compare(
        &mut self,
        billed_input: BilledInput,
        expected: &Expected,
        counted: u64,
        grows_as_text: bool,
    ) -> Verdict {
        let surplus = match billed_input.surplus().zip(billed_input.receipt) {
            Some((surplus, receipt)) => self.by_receipt(surplus, receipt, expected),
            None => {
                self.by_size(billed_input.tokens.saturating_sub(expected.fixed + expected.base), expected)
            }
        };
        let is_same_window = self.offset == 0 && self.extra_messages == 0;
        // A receipt makes the surplus certain enough to shorten the task for it.
        let room = expected.room + billed_input.receipt.map_or(0, |_| expected.pinned);
        let is_excessive = u64::try_from(surplus).is_ok_and(|surplus| surplus > room);
        // One file may explain such a surplus. If the next reply has one too, the usages are sums of many
        // requests.
        let is_void = is_excessive && (self.was_excessive || expected.ends_with_text);
        self.was_excessive = is_excessive;
        let whole = expected.reserved + expected.fixed + expected.base + expected.counted + expected.surplus;
        // Surplus that a cut has removed reappears if it belongs to every request, so it is not a jump.
        let jump = surplus - std::mem::take(&mut self.cut_surplus) as i64;
        let is_sum = !grows_as_text
            && jump as f64 >= JUMP_MIN * whole as f64
            && (expected.follows_unbilled_round || expected.ends_with_text && self.has_grown_as_text);
        self.matching_seq = (is_same_window && !is_void && !is_sum).then_some(billed_input.seq);
        match surplus {
            _ if is_void => Verdict::Reduce(u64::MAX),
            _ if is_sum => Verdict::Ignore,
            ..=0 if is_same_window => Verdict::ReduceWithBase(surplus.unsigned_abs()),
            ..=0 => Verdict::Reduce(surplus.unsigned_abs()),
            _ => {
                let has_no_file =
                    billed_input.receipt.is_some() && (expected.ends_with_text || grows_as_text);
                let most = if has_no_file { (counted as f64 * TEXT_SURPLUS_MAX) as u64 } else { u64::MAX };
                let to_round = most.min(surplus.unsigned_abs());
                Verdict::Add { to_round, to_base: surplus.unsigned_abs() - to_round }
            }
        }
    }

    /// The surplus that the replay has not yet attributed, for a request with a receipt and a total of
    /// `surplus`.
    fn by_receipt(&mut self, surplus: u64, receipt: Receipt, expected: &Expected) -> i64 {
        let of_steps = surplus as i64 - expected.base as i64;
        let difference = of_steps - expected.surplus as i64;
        let sent = i64::from({ receipt.messages }.get());
        let extra = sent - i64::from(Receipt::count(expected.messages).get());
        self.offset = match extra {
            0 => 0,
            // Neither the request nor the replay was cut.
            _ if extra == self.extra_messages => self.offset,
            // The messages that only the request had are assumed to have their share of the surplus.
            1.. => of_steps.max(0) * extra / sent,
            // The messages that only the replay has keep their surplus.
            _ => difference.min(0),
        };
        self.extra_messages = extra;
        self.cut_tokens = 0;
        self.last_judged = 0;
        difference - self.offset
    }

    /// The surplus that the replay has not yet attributed, for a request without a receipt. `billed` is the
    /// part of its billed input for rounds and user messages.
    fn by_size(&mut self, billed: u64, expected: &Expected) -> i64 {
        let difference = billed as i64 - (expected.counted + expected.surplus) as i64;
        let cut = std::mem::take(&mut self.cut_tokens) as i64;
        let has_fallen = 2 * billed < std::mem::replace(&mut self.last_judged, billed);
        if (difference - self.offset - cut).abs() < cut / 4 {
            // Only the replay was cut.
            self.offset += cut;
        } else if cut > 0 || difference.abs() < self.offset.abs() / 2 {
            self.offset = 0;
        } else if has_fallen && (self.offset != 0 || 4 * billed < 3 * expected.counted) {
            // Only the request was cut.
            self.offset = difference;
        }
        self.extra_messages = 0;
        difference - self.offset
    }
}

/// By how much recent billed inputs have grown faster than the counts, as they do with another tokenizer.
#[derive(Default)]
pub(super) struct Rate {
    /// Tokens of the messages since the last billed input.
    pub(super) unbilled: u64,
    counted: f64,
    surplus: f64,
    /// The surplus as a share of the counts. `of_sum` is its share of the counts plus the surplus.
    of_counts: Share,
    of_sum: Share,
}

impl Rate {
    /// Notes by how much a billed input has grown for messages with these counts.
    fn observe(&mut self, growth: f64, counted: f64, memory: u64) {
        let kept = if self.counted > memory as f64 { 0.5 } else { 1.0 };
        self.counted = kept * self.counted + counted;
        self.surplus = kept * self.surplus + (growth - counted).clamp(0.0, counted * TEXT_SURPLUS_MAX);
        self.of_counts = Share::new(self.surplus, self.counted);
        self.of_sum = Share::new(self.surplus, self.counted + self.surplus);
    }

    /// The surplus to expect for this many tokens.
    pub(super) fn surplus_of(&self, tokens: u64) -> u64 {
        self.of_counts.of(tokens)
    }

    /// How many tokens fit into `room` together with their surplus.
    pub(super) fn fitting(&self, room: u64) -> u64 {
        room - self.of_sum.of(room)
    }
}

/// A fraction below 1, in fixed point. The replay multiplies by three shares for every round, so this avoids
/// a division.
#[derive(Clone, Copy, Default)]
struct Share(u32);

impl Share {
    fn new(part: f64, whole: f64) -> Share {
        Share((part / whole.max(1.0) * (1u64 << 32) as f64).ceil() as u32)
    }

    fn of(self, tokens: u64) -> u64 {
        ((u128::from(tokens) * u128::from(self.0)) >> 32) as u64
    }
}
