//! Takes turns in the conversations of one system, all on this thread, and measures the server meanwhile.

use super::history::{History, Turn};
use super::{Case, Way};
use crate::driver::Response;
use crate::load::Id;
use crate::run::Measured;
use crate::{Error, cpu};
use std::any::Any;
use std::time::Duration;

/// Turns in one append while a conversation is filled.
const BATCH: usize = 500;

/// One connection to one conversation. Any response other than success is an error.
pub(super) trait Client {
    /// Appends durably.
    async fn append(&mut self, messages: &[String]) -> Result<(), Error>;
    /// Returns the size of the window in bytes. A system that selects no window reads the `newest` messages.
    async fn take_turn(&mut self, turn: Turn, way: Way, newest: usize) -> Result<usize, Error>;
}

/// Each client, with the numbers of its conversation and of its next turn.
type Clients<C> = Vec<(C, u64, u64)>;

pub(super) struct Load<C> {
    pub(super) history: History,
    pub(super) clients: Clients<C>,
    /// The processes of the server.
    pub(super) pids: Vec<u32>,
    /// The server, which ends when this is dropped.
    pub(super) _server: Box<dyn Any>,
}

/// Opens the conversations, and fills each beyond its budget. Their lengths differ, so that `auto` does not
/// cut all windows at the same time.
pub(super) async fn fill<C: Client>(
    case: Case<'_>,
    open: impl AsyncFn(Id) -> Result<C, Error>,
) -> Result<Clients<C>, Error> {
    let least = case.history.turns_beyond(case.tokens);
    let mut clients = Vec::new();
    for conversation in 0..case.clients {
        let mut client = open(Id(conversation)).await?;
        let turns = least + least / 2 * conversation / case.clients;
        for first in (0..turns).step_by(BATCH) {
            let batch = (first..turns).take(BATCH).map(|turn| case.history.turn(conversation, turn));
            client.append(&batch.flat_map(Turn::messages).collect::<Vec<_>>()).await?;
        }
        clients.push((client, conversation, turns));
    }
    Ok(clients)
}

impl<C: Client> Load<C> {
    pub(super) async fn measure(
        &mut self,
        way: Way,
        newest: usize,
        length: Duration,
    ) -> Result<Measured, Error> {
        let history = self.history;
        let turn = |way| {
            async move |(client, conversation, next): &mut (C, u64, u64), _| {
                let bytes = client.take_turn(history.turn(*conversation, *next), way, newest).await?;
                *next += 1;
                Ok(Response { bytes, failure: None })
            }
        };
        // A paced turn takes seconds, and warms up nothing more than a piped one.
        let warm_up = if way == Way::Paced { Way::Piped } else { way };
        cpu::measure_after(turn(warm_up), &self.pids, length, &mut self.clients, turn(way)).await
    }
}
