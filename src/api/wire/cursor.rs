//! Listing cursors: the position after which the next page starts, safe to put in a URL unescaped.
//!
//! In id order a cursor is an id. Letters, digits and `._:~@-` stand for themselves, and every other byte is
//! `*` and two hexadecimal digits.
//!
//! In update order a cursor is `TIME.ID`. The time is padded with zeros, which tells the two kinds apart. In
//! the rare id that starts the same way, the dot is escaped. In creation order and in the order `oldest`, the
//! id has a prefix that no encoded id has.
//!
//! The cursor of a search has three numbers before that, which say where it stopped inside the next
//! conversation.

use std::borrow::Cow;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use crate::conversation::ConversationId;
use crate::shards::{ListOrder, ListPosition, Resume};

/// Begins an encoded byte.
const ESCAPE: char = '*';
const BY_CREATION: &str = "*~";
const BY_AGE: &str = "*_";

const ENCODED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'.').remove(b'_').remove(b':').remove(b'~').remove(b'@').remove(b'-');

/// Wider than any 64-bit number, so ids that start with a timestamp or a counter remain their own cursors.
const TIME_DIGITS: usize = 21;

/// The cursor that continues a listing after `position`.
pub(crate) fn after(order: ListOrder, position: &ListPosition) -> String {
    let id = encoded(position.id().as_str());
    match order {
        ListOrder::Id => id,
        ListOrder::Updated => format!("{:0TIME_DIGITS$}.{id}", position.time_ms()),
        ListOrder::Created => format!("{:0TIME_DIGITS$}.{BY_CREATION}{id}", position.time_ms()),
        ListOrder::Oldest => format!("{:0TIME_DIGITS$}.{BY_AGE}{id}", position.time_ms()),
    }
}

/// Returns the cursor that continues in id order after this id. The result still needs URL encoding.
pub(crate) fn after_id(id: &str) -> String {
    if id.contains(ESCAPE) || split_time(id).is_some() { encoded(id) } else { id.to_owned() }
}

/// The opposite of [`after`]. `None` if the text is not a cursor of this order.
pub(crate) fn parse(order: ListOrder, cursor: &str) -> Option<ListPosition> {
    let (time, id) = match (order, split_time(cursor)) {
        (ListOrder::Id, Some(_)) => return None,
        (ListOrder::Id, None) => ("0", cursor),
        (ListOrder::Updated, padded) => padded?,
        (ListOrder::Created, padded) => (padded?.0, padded?.1.strip_prefix(BY_CREATION)?),
        (ListOrder::Oldest, padded) => (padded?.0, padded?.1.strip_prefix(BY_AGE)?),
    };
    Some(ListPosition::new(time.parse().ok()?, ConversationId::parse(&decoded(id)?).ok()?))
}

/// The cursor that continues a search after `position`, or at the beginning.
pub(crate) fn of_search(order: ListOrder, position: Option<&ListPosition>, resume: Option<Resume>) -> String {
    let Resume { conversation, seq, found } = resume.unwrap_or(Resume { conversation: 0, seq: 0, found: 0 });
    let position = position.map(|position| after(order, position)).unwrap_or_default();
    format!("{seq}~{found}~{conversation}~{position}")
}

/// The opposite of [`of_search`].
pub(crate) fn parse_search(order: ListOrder, cursor: &str) -> Option<(Option<ListPosition>, Option<Resume>)> {
    let [seq, found, conversation, position] = cursor.splitn(4, '~').collect::<Vec<_>>()[..] else {
        return None;
    };
    let resume = Resume {
        conversation: conversation.parse().ok()?,
        seq: seq.parse().ok()?,
        found: found.parse().ok()?,
    };
    let position = if position.is_empty() { None } else { Some(parse(order, position)?) };
    Some((position, (resume.seq > 0).then_some(resume)))
}

fn split_time(text: &str) -> Option<(&str, &str)> {
    let is_time = |time: &str| time.len() == TIME_DIGITS && time.bytes().all(|byte| byte.is_ascii_digit());
    text.split_once('.').filter(|(time, _)| is_time(time))
}

fn encoded(id: &str) -> String {
    let encoded = utf8_percent_encode(id, ENCODED).to_string().replace('%', "*");
    match split_time(&encoded) {
        Some((digits, rest)) => format!("{digits}*2E{rest}"),
        None => encoded,
    }
}

/// The opposite of [`encoded`]. An id without [`ESCAPE`] may also be unescaped, as [`after_id`] writes
/// it.
fn decoded(cursor: &str) -> Option<Cow<'_, str>> {
    if !cursor.contains(ESCAPE) {
        return Some(Cow::Borrowed(cursor));
    }
    let id = percent_decode_str(&cursor.replace(ESCAPE, "%")).decode_utf8().ok()?.into_owned();
    (encoded(&id) == cursor).then_some(Cow::Owned(id))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn usual_ids_are_their_own_cursors() {
        for (id, cursor) in [
            ("user:42", "user:42"),
            ("A-z_0.~@", "A-z_0.~@"),
            ("users/7", "users*2F7"),
            ("a+b *%", "a*2Bb*20*2A*25"),
            ("é", "*C3*A9"),
        ] {
            assert_eq!(encoded(id), cursor);
            assert_eq!(decoded(cursor).as_deref(), Some(id));
        }
        assert_eq!(decoded("é/%41").as_deref(), Some("é/%41"));
        for other in ["*", "a*b", "*c3*a9", "*FF", "*61", "é*2A"] {
            assert_eq!(decoded(other), None, "{other}");
        }
    }

    #[test]
    fn a_cursor_belongs_to_one_order() {
        let at = |time, id| ListPosition::new(time, ConversationId::parse(id).unwrap());
        for id in ["chat", "17.a", "1700000000.123456", "users/7", "000000001700000000000.chat"] {
            let by_id = at(0, id);
            let by_time = at(1_700_000_000_000, id);
            let cursors = [after(ListOrder::Id, &by_id), after_id(id), after(ListOrder::Updated, &by_time)];
            let read = |order| cursors.each_ref().map(|cursor| parse(order, cursor));
            assert_eq!(read(ListOrder::Id), [Some(by_id.clone()), Some(by_id), None], "{id}");
            assert_eq!(read(ListOrder::Updated), [None, None, Some(by_time)], "{id}");
        }
    }

    proptest! {
        #[test]
        fn any_id_comes_back_from_a_url(id in any::<String>()) {
            let cursor = encoded(&id);
            let query = format!("cursor={cursor}");
            let mut received = form_urlencoded::parse(query.as_bytes());
            prop_assert_eq!(received.next().map(|(_, cursor)| cursor.into_owned()), Some(cursor.clone()));
            let read = decoded(&cursor);
            prop_assert_eq!(read.as_deref(), Some(&*id));
        }
    }
}
