//! Judges the bills that the replay of [`auto`](super::auto) meets, one after the other.
//!
//! A bill is compared with the window that the replay has before its reply. What was billed beyond that is
//! *surplus*. Two things make the comparison void:
//!
//! - The request was read with another budget, and so was cut at other times than the replay is. Then the
//!   bills differ from the replay by an *offset*, and only their growth tells anything.
//! - The usage is not that of one request.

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
        let is_void = is_excessive && self.was_excessive;
        self.was_excessive = is_excessive;
        self.matching_seq = (self.offset == 0 && !is_void).then_some(seq);
        match surplus {
            _ if is_void => Verdict::TakeBack(u64::MAX),
            ..=0 => Verdict::TakeBack(surplus.unsigned_abs()),
            _ => Verdict::Add(surplus.unsigned_abs()),
        }
    }
}
