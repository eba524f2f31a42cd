//! What the adapters record of a reply's model calls in `metadata.window`, beside its receipt.
//!
//! An AI SDK message has the output of several calls, its *steps*. The message's receipt is that of the first
//! call, and `steps.last` has the receipt and the billed input of the last call. Only the `sent` endpoint
//! reads these records: no window depends on them.

use crate::json::fields::with_field;
use crate::json::{get_field, string};
use crate::receipt::manifest::StoredCall;
use crate::reply::report::count;
use crate::stored::{Stored, kind};

/// The fields of `metadata.window` that a guest never reads.
const RECORDS: [&str; 2] = ["steps", "cached_tokens"];

/// The last model call of a stored message. `None` if that call has no record of its own, or if a writer that
/// keeps no records has added steps since.
pub fn last_call(body: &[u8]) -> Option<StoredCall> {
    let Stored { metadata, parts, .. } = Stored::read(str::from_utf8(body).ok()?)?;
    let record = get_field(get_field(metadata, "window")?, "steps")?;
    let steps = parts.iter().filter(|part| kind(part) == "step-start").count();
    let last = get_field(record, "last").filter(|_| count(record, "count") == Some(steps as u64))?;
    Some(StoredCall {
        receipt: Some(string(get_field(last, "receipt")?)?.into_owned()),
        has_later_steps: false,
        billed_tokens: count(last, "billed_tokens"),
        cached_tokens: count(last, "cached_tokens"),
    })
}

/// A stored message without the records. `None` if it had none.
pub fn without_records(body: &[u8]) -> Option<String> {
    memchr::memmem::find(body, br#""window""#)?;
    let body = str::from_utf8(body).ok()?;
    let window = get_field(get_field(body, "metadata")?, "window")?;
    RECORDS.iter().find_map(|name| get_field(window, name))?;
    let window = RECORDS.iter().fold(window.to_owned(), |window, name| with_field(&window, &[name], None));
    let message = with_field(body, &["metadata", "window"], Some(&window));
    Some(message[1..message.len() - 1].to_owned())
}
