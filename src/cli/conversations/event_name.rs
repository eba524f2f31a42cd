//! Names one message by its seq or by its ID. An ID may consist of digits too, so digits are looked up
//! before anything is destroyed.

use std::fmt;

use serde::Deserialize;

use crate::cli::Failed;
use crate::cli::show::on_one_line;
use crate::client::{Client, ClientError, encoded, path_of};

#[derive(Clone, Copy)]
pub(super) enum EventName<'a> {
    Seq(u64),
    Id(&'a str),
}

#[derive(Deserialize)]
struct Found {
    seq: u64,
    copy_of: Option<u64>,
}

impl Found {
    fn original(&self) -> u64 {
        self.copy_of.unwrap_or(self.seq)
    }
}

impl<'a> EventName<'a> {
    /// Interprets `given` as a seq or a message ID. Fails if it is the seq of one message and the ID of
    /// another, or if the lookup that would rule this out fails.
    pub(super) async fn of(client: &Client, id: &str, given: &'a str) -> Result<EventName<'a>, Failed> {
        let by_id = EventName::Id(given);
        let is_digits = given.bytes().all(|byte| byte.is_ascii_digit());
        let Some(seq) = given.parse().ok().filter(|_| is_digits) else { return Ok(by_id) };
        let by_seq = EventName::Seq(seq);
        let choose = format!("name the message with --event-seq {seq} or --event-id {given}");
        let find = async |name: EventName<'_>| {
            let unknown =
                |error| format!("cannot tell whether {given} is a seq or an ID ({error}): {choose}");
            name.find(client, id).await.map_err(|error| unknown(error.about(id)))
        };
        let Some(with_id) = find(by_id).await? else { return Ok(by_seq) };
        match find(by_seq).await? {
            None => Ok(by_id),
            Some(with_seq) if with_seq.original() == with_id.original() => Ok(by_seq),
            Some(_) => {
                let other = with_id.seq;
                Err(format!("{given} is the seq of one message, and the ID of event {other}: {choose}")
                    .into())
            }
        }
    }

    pub(super) fn path(self, id: &str) -> String {
        match self {
            EventName::Seq(seq) => format!("{}/events/{seq}", path_of(id)),
            EventName::Id(event_id) => format!("{}/events/by-id?id={}", path_of(id), encoded(event_id)),
        }
    }

    async fn find(self, client: &Client, id: &str) -> Result<Option<Found>, ClientError> {
        let separator = if matches!(self, EventName::Seq(_)) { '?' } else { '&' };
        match client.read(&format!("{}{separator}versions=true", self.path(id))).await {
            Err(ClientError::Rejected { status: 404, .. }) => Ok(None),
            found => found.map(Some),
        }
    }
}

impl fmt::Display for EventName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            EventName::Seq(seq) => write!(f, "event {seq}"),
            EventName::Id(event_id) if event_id.bytes().all(|byte| byte.is_ascii_digit()) => {
                write!(f, "the event with the ID {event_id}")
            }
            EventName::Id(event_id) => write!(f, "event {}", on_one_line(event_id)),
        }
    }
}
