//! Nodes with sealed chats. Each user also has an empty chat with the user's name, which searches.

use super::chats::{Histories, keywords};
use crate::Error;
use crate::arguments::Common;
use crate::driver::{Extent, Response, block_on, closed_loop};
use crate::http::Connection;
use crate::load::Endpoints;
use crate::nodes::{Cluster, LOOK, evict_files, get_json, with_settings};
use serde_json::{Value, json};
use std::fmt;
use std::time::{Duration, Instant};

/// Only a wipe seals, and it takes all chats. So the appends of a later measurement are not sealed.
const SETTINGS: [(&str, &str); 4] = [
    ("FASTPACA_INDEXED_METADATA", "user"),
    ("FASTPACA_RECLAIM_DEAD_PERCENT", "100"),
    ("FASTPACA_SEAL_AFTER_MS", "0"),
    ("FASTPACA_ERASE_WITHIN_MS", "2000"),
];
const SEALING_MAX: Duration = Duration::from_secs(120);
const FILLING_CONNECTIONS: usize = 16;

pub(super) struct Nodes {
    cluster: Cluster,
    count: usize,
}

/// The means of some requests. The CPU is that of all nodes.
#[derive(Clone, Copy)]
pub(super) struct Cost {
    pub(super) cpu_ms: f64,
    latency_ms: f64,
}

impl fmt::Display for Cost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.1} ms of CPU in {:.1} ms", self.cpu_ms, self.latency_ms)
    }
}

impl Nodes {
    pub(super) fn fill_and_seal(common: &Common, count: usize, sizes: &[Histories]) -> Result<Nodes, Error> {
        let cluster = Cluster::start_of(count, common.temp_dir()?, |node| with_settings(node, &SETTINGS))?;
        let nodes = Nodes { cluster, count };
        for histories in sizes {
            block_on(nodes.fill(*histories))?;
        }
        nodes.seal(sizes.iter().map(|histories| histories.text_bytes()).sum())?;
        Ok(nodes)
    }

    pub(super) fn at(&self) -> Endpoints {
        self.cluster.at()
    }

    async fn connect(&self) -> Result<Connection, Error> {
        Ok(Connection::open(self.at().addresses[0]).await?)
    }

    async fn fill(&self, histories: Histories) -> Result<(), Error> {
        let mut connections = Vec::new();
        for _ in 0..FILLING_CONNECTIONS {
            connections.push(self.connect().await?);
        }
        for (number, user) in (0..).zip(histories.user_names()) {
            let create = json!({"metadata": {"user": user}});
            let body = serde_json::to_vec(&create)?;
            connections[0].call(format_args!("PUT /v1/conversations/{user}"), "", &body).await?;
            let append = async |connection: &mut Connection, index: u64| {
                let chat = histories.chats_of(number).start + index;
                let event = |(role, content)| json!({"role": role, "content": content});
                let events: Vec<Value> = histories.messages(chat).into_iter().map(event).collect();
                let body = serde_json::to_vec(&json!({"create": create, "events": events}))?;
                connection
                    .call(format_args!("POST /v1/conversations/{user}-{chat}/events"), "", &body)
                    .await?;
                Ok(Response::default())
            };
            closed_loop(Extent::Requests(histories.chats), &mut connections, append).await?;
        }
        Ok(())
    }

    /// Erases a conversation, because the wipe that follows seals the newest segment too.
    fn seal(&self, text_bytes: u64) -> Result<(), Error> {
        block_on(async {
            let mut connection = self.connect().await?;
            let event = br#"{"create": {}, "event": {"role": "user", "content": "Erase this."}}"#;
            connection.call(format_args!("POST /v1/conversations/erased/events"), "", event).await?;
            connection.send(format_args!("DELETE /v1/conversations/erased?erase=true"), "", b"").await?;
            Ok(())
        })?;
        let begin = Instant::now();
        for node in 0..self.count {
            while self.cluster.metric(node, "fastpaca_wipes_total")? == 0.0
                || self.cluster.metric(node, "fastpaca_sealed_message_bytes_total")? < text_bytes as f64
            {
                if begin.elapsed() > SEALING_MAX {
                    return Err("the chats were not sealed in time".into());
                }
                std::thread::sleep(LOOK);
            }
        }
        Ok(())
    }

    /// Restarts all nodes, and removes their files from the page cache.
    pub(super) fn empty_caches(&mut self) -> Result<(), Error> {
        for node in 0..self.count {
            self.cluster.stop(node)?;
            self.cluster.spawn(node)?;
            self.cluster.wait_ready(node)?;
        }
        self.cluster.settle()?;
        (0..self.count).try_for_each(|node| evict_files(self.cluster.data_dir(node)))
    }

    /// Returns the tool's result.
    pub(super) fn search(&self, user: &str) -> Result<String, Error> {
        let path = format!("/v1/conversations/{user}/others?metadata.user={user}&q={}", keywords().join("+"));
        let found = get_json(self.at().addresses[0], &path)?;
        check_whole(&found, &found["hits"])?;
        Ok(found["result"].as_str().ok_or("there is no result")?.to_owned())
    }

    /// Expands one page repeatedly, as the model calls after a search do.
    pub(super) fn expand(&self, user: &str, times: usize) -> Result<Cost, Error> {
        let result = self.search(user)?;
        let body = serde_json::to_vec(&json!({"references": [result.split_inclusive(']').next()]}))?;
        let expand = async || {
            let mut connection = self.connect().await?;
            let line = format_args!("POST /v1/conversations/{user}/others/expand?metadata.user={user}");
            let expanded: Value = serde_json::from_slice(connection.call(line, "", &body).await?)?;
            check_whole(&expanded, &expanded["hits"][0])
        };
        self.cost(0..times, |_| block_on(expand()))
    }

    /// Makes a request for each input, one after the other.
    pub(super) fn cost<I>(
        &self,
        inputs: impl Iterator<Item = I>,
        request: impl Fn(I) -> Result<(), Error>,
    ) -> Result<Cost, Error> {
        let before = self.at().cpu_times()?;
        let begin = Instant::now();
        let requests = inputs.map(request).collect::<Result<Vec<()>, Error>>()?.len();
        let mean_ms = |total: Duration| total.as_secs_f64() * 1e3 / requests as f64;
        let latency_ms = mean_ms(begin.elapsed());
        Ok(Cost { cpu_ms: mean_ms(self.at().cpu_since(&before)?.iter().sum()), latency_ms })
    }
}

/// A response that is partial or has no hits would make the values meaningless.
fn check_whole(response: &Value, hits: &Value) -> Result<(), Error> {
    let is_whole = response["partial"] == false && hits.get(0).is_some();
    if is_whole { Ok(()) } else { Err(format!("chats are missing: {response}").into()) }
}
