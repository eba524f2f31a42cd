//! What a token costs beside a key: for reads, and for one conversation with many readers.

use super::{Bench, MESSAGE_BYTES, fanout};
use crate::Error;
use crate::jwt;
use crate::load::{Conversations, Extent, Id, Load, Order, Request, Signed};
use crate::run::{Measured, Role, measure_as, median_by};
use serde::Serialize;
use serde_json::json;

const API_KEY: &str = "the-api-key-of-the-bench";
const SECRET: &str = "the-secret-of-the-named-key-of-the-bench";
/// Enough that none of them reaches its rate limit.
const USERS: usize = 8_192;
/// What the server's CPU for tokens may be, × that for a key.
const READ_MAX: f64 = 1.1;
const FANOUT_MAX: f64 = 1.2;

impl Bench {
    pub(super) fn access(&mut self) -> Result<(), Error> {
        let dir = self.temp_dir()?;
        let file = dir.path().join("keys.toml");
        std::fs::write(&file, format!("[web]\nsecret = {SECRET:?}\nrights = [\"write\"]\n"))?;
        let server = self.server_with(|node| {
            let node = node.with_env("FASTPACA_API_KEY", API_KEY).with_env("FASTPACA_KEYS_FILE", &file);
            node.with_env("FASTPACA_STREAM_MAX_CONNECTIONS", "1024")
        })?;
        let (address, pid) = (server.process.address(), server.process.pid());
        let append = Request::Append { events: 20, message_bytes: MESSAGE_BYTES, own_token_count: true };
        for request in [Request::Create { window: 50 }, append] {
            let (extent, conversations) = (Extent::Requests(1), Conversations::first(1));
            let addresses = vec![address];
            let work =
                Load { addresses, connections: 1, extent, request, conversations, order: Order::InTurn };
            measure_as(
                Role::Load,
                &Signed { work, reads_with: Vec::new(), writes_with: Some(SECRET.into()) },
                &[pid],
            )?;
        }
        for (what, request, see) in [
            ("a conversation", Request::Describe, "text"),
            ("20 events", Request::Tail, "all"),
            ("20 events", Request::Tail, "text"),
        ] {
            let load = self.timed(address, request, 1, self.scale.connections);
            self.beside_a_key(&format!("Reads of {what}"), (Role::Load, load), see, pid, READ_MAX)?;
        }
        let audience = self.audience(address);
        let what = format!("Messages to {} websockets", fanout::READERS);
        self.beside_a_key(&what, (Role::Clients, audience), "text", pid, FANOUT_MAX)
    }

    /// Measures the same work with a key and with tokens, in turns.
    fn beside_a_key(
        &mut self,
        what: &str,
        (role, work): (Role, impl Serialize),
        see: &str,
        pid: u32,
        most: f64,
    ) -> Result<(), Error> {
        let token = |user: usize| {
            let (sub, id) = (user.to_string(), Id(0).to_string());
            let claims = json!({"aud": "fastpaca", "sub": sub, "exp": jwt::after(3_000.0), "conversation": id, "see": see});
            jwt::sign(&json!({"alg": "HS256", "kid": "web"}), &claims, SECRET)
        };
        let tokens: Vec<String> = (0..USERS).map(token).collect();
        let measure = |reads_with| {
            measure_as(role, &Signed { work: &work, reads_with, writes_with: Some(SECRET.into()) }, &[pid])
        };
        let rounds =
            (0..self.scale.rounds).map(|_| Ok((measure(vec![SECRET.into()])?, measure(tokens.clone())?)));
        let ratio = |(by_key, by_token): &(Measured, Measured)| by_token.cpu_us() / by_key.cpu_us();
        let median = median_by(rounds.collect::<Result<_, Error>>()?, ratio);
        self.report.title(what);
        self.report.row("with a key", &median.0, 1, &median.0);
        self.report.row(&format!("with tokens that see {see}"), &median.1, 1, &median.0);
        self.report.at_most(
            &format!("{what}: CPU with tokens that see {see}, × a key"),
            ratio(&median),
            most,
        );
        Ok(())
    }
}
