//! Plans of summaries with transcripts of one size, from a short backlog and from a long one.

use super::{BATCH, Bench, PREPARING_CONNECTIONS};
use crate::Error;
use crate::load::{Conversations, Extent, Load, Order, Request};
use crate::run::measure;

/// Events of the short conversation. They fill more than one transcript.
const SHORT: u64 = 400;
const INPUT_TOKENS: u64 = 8_000;
const PLANS: u64 = 500;
/// What a plan of the long one may take, × one of the short one.
const PLAN_MAX: f64 = 1.5;
const MESSAGE_BYTES: usize = 300;

impl Bench {
    pub(super) fn summaries(&mut self) -> Result<(), Error> {
        let server = self.fresh_server()?;
        let long = self.scale.conversations * BATCH as u64;
        self.create_conversations(&server.process, 2)?;
        let run = |number, connections, requests, request| {
            let load = Load {
                addresses: vec![server.process.address()],
                connections,
                extent: Extent::Requests(requests),
                request,
                conversations: Conversations::These(vec![number]),
                order: Order::InTurn,
            };
            measure(&load, server.process.pid())
        };
        let append = Request::Append { events: BATCH, message_bytes: MESSAGE_BYTES, own_token_count: false };
        run(0, 1, SHORT / BATCH as u64, append)?;
        run(1, PREPARING_CONNECTIONS, long / BATCH as u64, append)?;
        let plan = Request::Plan { input_tokens: INPUT_TOKENS };
        let (of_short, of_long) = (run(0, 1, PLANS, plan)?, run(1, 1, PLANS, plan)?);
        self.report.title(&format!("Plans of summaries, transcripts of {INPUT_TOKENS} tokens, 1 connection"));
        self.report.row(&format!("{SHORT} unsummarised events"), &of_short, 1, &of_short);
        self.report.row(&format!("{long} unsummarised events"), &of_long, 1, &of_short);
        let bytes = [&of_short, &of_long].map(|plans| plans.outcome.answer_bytes);
        self.report.detail("bytes of the two plans", format!("{bytes:?}"));
        let ratio = of_long.outcome.p50_us as f64 / of_short.outcome.p50_us as f64;
        self.report.at_most(&format!("p50 of a plan with {long} events, × {SHORT}"), ratio, PLAN_MAX);
        Ok(())
    }
}
