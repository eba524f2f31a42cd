//! The load generator's clients, one for each protocol. Each sends one append and waits for its answer. Any
//! other answer than success ends the load.

mod etcd;
pub(crate) mod jetstream;
mod postgres;
mod redis;

use crate::Error;
use crate::load::{self, HttpClient, Load, Outcome};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use tokio::io::BufReader;
use tokio::net::TcpStream;

#[derive(Serialize, Deserialize)]
pub(crate) enum Protocol {
    /// Fastpaca's and the floor's.
    Http,
    Redis,
    Postgres {
        url: String,
    },
    Etcd,
    /// The conversations are spread over this number of streams.
    JetStream {
        streams: u64,
    },
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Traffic {
    pub(crate) protocol: Protocol,
    pub(crate) load: Load,
}

pub(crate) fn run_from_stdin() -> Result<(), Error> {
    let traffic: Traffic = serde_json::from_reader(std::io::stdin().lock())?;
    load::print_outcome(run(traffic))
}

async fn run(Traffic { protocol, load }: Traffic) -> Result<Outcome, Error> {
    match protocol {
        Protocol::Http => load::run(load, HttpClient::open).await,
        Protocol::Redis => load::run(load, redis::Client::open).await,
        Protocol::Postgres { url } => {
            load::run(load, async |_: SocketAddr| postgres::Client::open(&url).await).await
        }
        Protocol::Etcd => load::run(load, etcd::Client::open).await,
        Protocol::JetStream { streams } => {
            load::run(load, async |address: SocketAddr| jetstream::Client::open(address, streams).await).await
        }
    }
}

pub(crate) async fn connect(address: SocketAddr) -> Result<BufReader<TcpStream>, Error> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(BufReader::new(stream))
}
