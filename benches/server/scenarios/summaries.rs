//! Plans of summaries with transcripts of one size, from a short backlog and from a long one.

use super::{Bench, PREPARING_CONNECTIONS};
use crate::Error;
use crate::load::{BATCH, Request};

/// Events of the short conversation. They fill more than one transcript.
const SHORT: u64 = 400;
const INPUT_TOKENS: u64 = 8_000;
const PLANS: u64 = 500;
/// What a plan of the long one may take, × one of the short one.
const PLAN_MAX: f64 = 1.5;
const MESSAGE_BYTES: usize = 300;

impl Bench {
    pub(super) fn summaries(&mut self) -> Result<(), Error> {
        let (_server, at) = self.server(2)?;
        let long = self.conversations * BATCH as u64;
        let append = Request::uncounted(BATCH, MESSAGE_BYTES);
        at.load(append, 0..1, 1).requests(SHORT / BATCH as u64).send()?;
        at.load(append, 1..2, PREPARING_CONNECTIONS).requests(long / BATCH as u64).send()?;
        let plan =
            |of| at.load(Request::Plan { input_tokens: INPUT_TOKENS }, of, 1).requests(PLANS).measure();
        let measured = [plan(0..1)?, plan(1..2)?];
        self.report.title(&format!("Plans of summaries, transcripts of {INPUT_TOKENS} tokens, 1 connection"));
        let labels = [SHORT, long].map(|events| format!("{events} unsummarised events"));
        self.report.rows([&labels[0], &labels[1]], &measured);
        let bytes = measured.each_ref().map(|plans| plans.outcome.response_bytes);
        self.report.detail("bytes of the two plans", format!("{bytes:?}"));
        let ratio = measured[1].p50_us() / measured[0].p50_us();
        self.report.at_most(&format!("p50 of a plan with {long} events, × {SHORT}"), ratio, PLAN_MAX);
        Ok(())
    }
}
