//! What a token costs compared with a key: for reads, and for one conversation with many readers.

use super::Bench;
use crate::Error;
use crate::load::{APPEND, CONNECTIONS, Id, Keys, Load, MESSAGE_BYTES, Request};
use crate::readers::{self, READERS};
use crate::run::{Measured, median_pair};
use serde_json::json;
use support::jwt;

const API_KEY: &str = "the-api-key-of-the-bench";
const SECRET: &str = "the-secret-of-the-named-key-of-the-bench";
/// Enough that none of them reaches its rate limit.
const USERS: usize = 8_192;
/// What the server's CPU for tokens may be, × that for a key.
const READ_MAX: f64 = 1.1;
const FANOUT_MAX: f64 = 1.2;

impl Bench {
    pub(super) fn access(&mut self) -> Result<(), Error> {
        let dir = self.common.temp_dir()?;
        let file = dir.path().join("keys.toml");
        std::fs::write(&file, format!("[web]\nsecret = {SECRET:?}\nrights = [\"write\"]\n"))?;
        let server = self.server_with(|node| {
            let node = node.with_env("FASTPACA_API_KEY", API_KEY).with_env("FASTPACA_KEYS_FILE", &file);
            node.with_env("FASTPACA_STREAM_MAX_CONNECTIONS", "1024")
        })?;
        let at = server.at();
        for request in [Request::Create { window: 50 }, Request::append(20, MESSAGE_BYTES)] {
            Load { keys: Keys::new(&[SECRET], SECRET), ..at.load(request, 0..1, 1) }.send()?;
        }
        for (what, request, see) in [
            ("a conversation", Request::Describe, "text"),
            ("20 events", Request::Tail, "all"),
            ("20 events", Request::Tail, "text"),
        ] {
            let load = self.timed(&at, request, 1, CONNECTIONS);
            self.compare_with_key(&format!("Reads of {what}"), load, Load::measure, see, READ_MAX)?;
        }
        let what = format!("Messages to {READERS} websockets");
        let load = self.timed(&at, APPEND, 1, READERS);
        self.compare_with_key(&what, load, readers::measure, "text", FANOUT_MAX)
    }

    /// Measures the same load with a key and with tokens, in turns.
    fn compare_with_key(
        &mut self,
        what: &str,
        load: Load,
        measure: fn(&Load) -> Result<Measured, Error>,
        see: &str,
        most: f64,
    ) -> Result<(), Error> {
        let token = |user: usize| {
            let sub = user.to_string();
            let id = Id(0).to_string();
            let claims = json!({"aud": "fastpaca", "sub": sub, "exp": jwt::after(3_000.0), "conversation": id, "see": see});
            jwt::sign(&json!({"alg": "HS256", "kid": "web"}), &claims, SECRET)
        };
        let tokens: Vec<String> = (0..USERS).map(token).collect();
        let by_key = Load { keys: Keys::new(&[SECRET], SECRET), ..load.clone() };
        let by_token = Load { keys: Keys::new(&tokens, SECRET), ..load };
        let pair = || Ok([measure(&by_key)?, measure(&by_token)?]);
        let (ratio, median) = median_pair(self.common.rounds(), Measured::cpu_us, pair)?;
        let label = format!("with tokens that see {see}");
        self.report.title(what);
        self.report.rows(["with a key", &label], &median);
        self.report.at_most(&format!("{what}: CPU {label}, × a key"), ratio, most);
        Ok(())
    }
}
