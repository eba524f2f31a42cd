//! Judges the bills that the replay of [`auto`](super::auto) meets, one after the other.
//!
//! A bill is compared with the window that the replay has before its reply. What was billed beyond that is
//! *surplus*. Two things make the comparison void:
//!
//! - The request was read with another budget, and so was cut at other times than the replay is. Then the
//!   bills differ from the replay by an *offset*, and only their growth tells anything.
//! - The usage is not that of one request.
//!
//! The newest messages have no bill yet. Their surplus is predicted by the [`Rate`].

/// No tokenizer exceeds our counts by more than this share. A larger surplus is a file's, and says nothing
/// about the next text.
const TEXT_SURPLUS_MAX: f64 = 0.6;

/// What a bill does to the surplus of a window.
pub(super) enum Verdict {
    Add(u64),
    /// At most this much. A bill never lowers the stored counts.
    TakeBack(u64),
}

/// The rounds and user messages of the replayed window.
pub(super) struct Expected {
    pub(super) counted: u64,
    pub(super) surplus: u64,
    /// The most that they may have together.
    pub(super) room: u64,
    /// Whether the newest of them is only text, and so hides no file.
    pub(super) ends_with_text: bool,
}

#[derive(Default)]
pub(super) struct Bills {
    /// The newest billed reply, if its request had the replayed window.
    pub(super) matching_seq: Option<u64>,
    /// Tokens that the replay has cut since the last bill.
    pub(super) cut_tokens: u64,
    last: u64,
    offset: i64,
    /// Whether the last bill had more surplus than there is room.
    was_excessive: bool,
}

impl Bills {
    /// `billed` is what the bill of the reply at `seq` leaves for rounds and user messages.
    pub(super) fn judge(&mut self, seq: u64, billed: u64, expected: Expected) -> Verdict {
        let difference = billed as i64 - (expected.counted + expected.surplus) as i64;
        let cut = std::mem::take(&mut self.cut_tokens) as i64;
        let has_fallen = 2 * billed < std::mem::replace(&mut self.last, billed);
        if (difference - self.offset - cut).abs() < cut / 4 {
            // Only the replay was cut.
            self.offset += cut;
        } else if cut > 0 || difference.abs() < self.offset.abs() / 2 {
            self.offset = 0;
        } else if has_fallen && (self.offset != 0 || 4 * billed < 3 * expected.counted) {
            // Only the request was cut.
            self.offset = difference;
        }
        let surplus = difference - self.offset;
        let is_excessive = u64::try_from(surplus).is_ok_and(|surplus| surplus > expected.room);
        // One file may be that large. If the next reply says so again, these are sums of many requests.
        let is_void = is_excessive && (self.was_excessive || expected.ends_with_text);
        self.was_excessive = is_excessive;
        self.matching_seq = (self.offset == 0 && !is_void).then_some(seq);
        match surplus {
            _ if is_void => Verdict::TakeBack(u64::MAX),
            ..=0 => Verdict::TakeBack(surplus.unsigned_abs()),
            _ => Verdict::Add(surplus.unsigned_abs()),
        }
    }
}

/// By how much recent bills have grown faster than the counts, as they do with another tokenizer.
#[derive(Default)]
pub(super) struct Rate {
    /// Tokens of the messages since the last bill.
    pub(super) unbilled: u64,
    last_bill: u64,
    counted: f64,
    surplus: f64,
    /// The surplus as a share of the counts, and of their sum with it.
    of_counts: Share,
    of_sum: Share,
}

impl Rate {
    /// Compares a bill with the one before. Older ones fade once they cover more than `memory` tokens.
    pub(super) fn observe(&mut self, billed: u64, memory: u64) {
        let counted = std::mem::take(&mut self.unbilled) as f64;
        let last = std::mem::replace(&mut self.last_bill, billed);
        let growth = billed as f64 - last as f64;
        // If the bill has hardly grown, the request was cut.
        if last == 0 || growth < counted / 2.0 {
            return;
        }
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

/// A fraction below 1, in fixed point. The replay applies three to every round, so applying one must not
/// divide.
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
