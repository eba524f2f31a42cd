//! Takes turns in the conversations of one system, all on this thread, and measures the server meanwhile.

use super::Variant;
use super::clients::Client;
use super::history::History;
use crate::Error;
use crate::cpu::measure;
use crate::driver::Response;
use crate::run::Measured;
use std::time::Duration;

/// Turns in one append while a conversation is filled.
const BATCH: usize = 500;

pub(super) struct Load<C> {
    pub(super) history: History,
    /// Each client, with the numbers of its conversation and of its next turn.
    pub(super) clients: Vec<(C, usize, u64)>,
    /// The processes of the server.
    pub(super) pids: Vec<u32>,
}

impl<C: Client> Load<C> {
    /// Opens the conversations, and fills each with this many turns.
    pub(super) async fn fill(
        history: History,
        conversations: usize,
        turns: u64,
        open: impl AsyncFn(u64) -> Result<C, Error>,
    ) -> Result<Load<C>, Error> {
        let mut clients = Vec::new();
        for conversation in 0..conversations {
            let mut client = open(conversation as u64).await?;
            for first in (0..turns).step_by(BATCH) {
                let batch = (first..turns).take(BATCH).flat_map(|turn| history.turn(conversation, turn));
                client.append(&batch.collect::<Vec<_>>()).await?;
            }
            clients.push((client, conversation, turns));
        }
        Ok(Load { history, clients, pids: Vec::new() })
    }

    pub(super) async fn measure(&mut self, variant: Variant, length: Duration) -> Result<Measured, Error> {
        let history = self.history;
        let turn = async |(client, conversation, next): &mut (C, usize, u64), _| {
            let [input, reply] = history.turn(*conversation, *next);
            client.append(&[input]).await?;
            let bytes = client.read(variant).await?;
            client.append(&[reply]).await?;
            *next += 1;
            Ok(Response { bytes, failure: None })
        };
        measure(&self.pids, length, &mut self.clients, turn).await
    }
}
