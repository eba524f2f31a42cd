//! Finds out which events of a file a conversation has already.

use tokio::time::sleep;

use super::event::{Comparison, compared_with, has_unread_date};
use super::lines::EventLines;
use super::report::Stopped;
use crate::cli::conversations::events::{NDJSON, RANGE_PATIENCE};
use crate::cli::conversations::export::FailedAt;
use crate::client::{ATTEMPTS_APART, ATTEMPTS_MAX, Client, path_of};

/// Returns how many of the events an earlier import has already appended: the log then begins with them.
/// If the log begins with other events, the result is 0 and all events are appended.
pub(super) async fn count(
    client: &Client,
    id: &str,
    last_seq: u64,
    lines: &mut EventLines<'_>,
) -> Result<u64, Stopped> {
    let first = lines.input.position();
    let mut attempts = 0;
    loop {
        let known = match last_seq {
            0 => Ok(0),
            _ => compare(client, id, last_seq, lines).await,
        };
        lines.input.go_to(first)?;
        match known {
            Err(FailedAt::Node(error)) if attempts < ATTEMPTS_MAX && client.is_transient(&error) => {
                attempts += usize::from(!client.is_waiting_its_turn(&error));
                sleep(ATTEMPTS_APART).await;
            }
            Err(FailedAt::Node(error)) => return Err(error.into()),
            Err(FailedAt::Here(why)) => return Err(Stopped::Unfit(why)),
            Ok(known) => return Ok(known),
        }
    }
}

/// Compares the file with the log, and returns how many events are already stored. Rejects a file that
/// matches most, but not all, events by position: it is a corrected copy, and would duplicate the
/// conversation. A few equal events are coincidence, such as "hello" or a system prompt.
async fn compare(
    client: &Client,
    id: &str,
    last_seq: u64,
    lines: &mut EventLines<'_>,
) -> Result<u64, FailedAt> {
    let range = format!("{}/events?copy=true&from_seq=1&to_seq={}", path_of(id), last_seq);
    let mut log = client.lines(&range, NDJSON).await.map_err(FailedAt::Node)?;
    let mut compared = 0;
    let mut equal = 0;
    let mut first_different = None;
    let mut with_other_dates = Vec::new();
    let mut has_unread_dates = false;
    while let Some(event) = lines.next().map_err(FailedAt::Here)? {
        let Some(logged) = log.next(RANGE_PATIENCE).await.map_err(FailedAt::Node)? else { break };
        compared += 1;
        let logged = String::from_utf8_lossy(&logged);
        has_unread_dates |= has_unread_date(&event.text) || has_unread_date(&logged);
        match compared_with(&event.text, &logged) {
            Comparison::Equal => equal += 1,
            Comparison::Different => _ = first_different.get_or_insert((event.number, compared)),
            Comparison::OtherDate => with_other_dates.push((event.number, compared)),
        }
    }
    if has_unread_dates {
        equal += with_other_dates.len() as u64;
    } else {
        first_different = with_other_dates.into_iter().chain(first_different).min();
    }
    match first_different {
        None => Ok(equal),
        Some((line, seq)) if equal * 2 > compared => Err(FailedAt::Here(format!(
            "it has {equal} of these events already, but line {line} differs from its event #{seq}. A log \
             cannot be changed: change the id, or erase the conversation and pass --include-erased"
        ))),
        Some(_) => Ok(0),
    }
}
