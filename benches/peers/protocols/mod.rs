//! Clients of the other systems, and a load generator that appends with them. Any response other than success
//! ends the load.

mod etcd;
pub(crate) mod jetstream;
pub(crate) mod redis;

use crate::Error;
use crate::driver::{Outcome, Response};
use crate::load::{Id, Load};
use serde::{Deserialize, Serialize};
use sqlx::{Connection, PgConnection};
use std::collections::HashMap;

/// An append to Postgres: a transaction of its own, prepared once for each connection.
pub(crate) const INSERT: &str = "INSERT INTO messages (conversation, body) VALUES ($1, $2)";

#[derive(Serialize, Deserialize)]
pub(crate) enum Protocol {
    /// `XADD` to a stream for each conversation.
    Redis,
    Postgres {
        url: String,
    },
    Etcd,
    /// The conversations are spread over this number of streams. The clients share one connection to each
    /// node.
    JetStream {
        streams: u64,
    },
}

pub(crate) async fn generate((protocol, load): (Protocol, Load)) -> Result<Outcome, Error> {
    match protocol {
        Protocol::Redis => {
            let append = async |client: &mut redis::Client, _, id: Id, body: &[u8]| {
                client.queue(&[b"XADD", id.to_string().as_bytes(), b"*", b"body", body])?;
                client.exchange(|_| ()).await.map(|_| Response::default())
            };
            load.generate(redis::Client::open, append).await
        }
        Protocol::Postgres { url } => {
            let append = async |connection: &mut PgConnection, _, id: Id, body: &[u8]| {
                sqlx::query(INSERT)
                    .bind(id.to_string())
                    .bind(str::from_utf8(body)?)
                    .execute(connection)
                    .await?;
                Ok(Response::default())
            };
            load.generate(async |_| Ok(PgConnection::connect(&url).await?), append).await
        }
        Protocol::Etcd => load.generate(etcd::Client::open, etcd::Client::append).await,
        Protocol::JetStream { streams } => {
            let mut connections = HashMap::new();
            for address in &load.at.addresses {
                connections.insert(*address, jetstream::Shared::open(*address).await?);
            }
            let append = async |connection: &mut jetstream::Shared, _, id: Id, body: &[u8]| {
                connection.publish(format!("s{}.{id}", id.0 % streams), body).await?;
                Ok(Response::default())
            };
            load.generate(async |address| Ok(connections[&address].clone()), append).await
        }
    }
}
