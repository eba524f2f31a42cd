//! Single requests, each on its own connection, which the bench sends to nodes between measurements.

use crate::Error;
use crate::process;
use serde_json::Value;
use std::net::SocketAddr;
use std::time::Duration;

/// Longer than a server takes to time out a request, or to compute the digests of all its data.
const ANSWER_MAX: Duration = Duration::from_secs(120);

/// Sends a `GET` and returns the status and the body.
pub(crate) fn get(address: SocketAddr, path: &str) -> Result<(u16, String), Error> {
    Ok(process::get(address, path, ANSWER_MAX)?)
}

/// Sends a `GET` and parses the answer as JSON. Any status other than 200 is an error.
pub(crate) fn json(address: SocketAddr, path: &str) -> Result<Value, Error> {
    match get(address, path)? {
        (200, body) => Ok(serde_json::from_str(&body)?),
        (status, body) => Err(format!("GET {path}: {status} {body}").into()),
    }
}

/// The metrics of a node at one moment.
pub(crate) struct Metrics(String);

impl Metrics {
    pub(crate) fn of(address: SocketAddr) -> Result<Metrics, Error> {
        match get(address, "/metrics")? {
            (200, text) => Ok(Metrics(text)),
            (status, text) => Err(format!("GET /metrics: {status} {text}").into()),
        }
    }

    /// The value of a metric; 0 if there is none of that name. `name` includes the labels.
    pub(crate) fn value(&self, name: &str) -> f64 {
        let of_name = |line: &str| line.strip_prefix(name)?.strip_prefix(' ')?.trim().parse().ok();
        self.0.lines().find_map(of_name).unwrap_or_default()
    }

    /// The sum of a metric over all its labels.
    pub(crate) fn sum(&self, name: &str) -> f64 {
        let of_name = self.0.lines().filter(|line| line.split([' ', '{']).next() == Some(name));
        of_name.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum()
    }
}
