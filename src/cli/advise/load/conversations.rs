//! The conversations that a load test writes to. The test creates them with a recognisable prefix, and erases
//! them at the end.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use http::Method;
use serde_json::json;
use tokio::time::sleep;

use crate::advise::trial::Traffic;
use crate::advise::trial::text::{Random, append_body};
use crate::advise::units::bytes;
use crate::advise::workload::Workload;
use crate::cli::advise::nodes::{Nodes, read_metrics};
use crate::cli::{EXIT_USAGE, Failed, remark};
use crate::client::responses::Page;
use crate::client::{ATTEMPTS_APART, ATTEMPTS_MAX, Client, ClientError, encoded, path_of};
use crate::progress;

/// Every id begins with this.
const PREFIX: &str = "load-test-";
/// Concurrent requests while conversations are created and erased.
const AT_ONCE: usize = 64;
/// Limits of a batch. They are below the nodes' defaults.
const BATCH_MESSAGES_MAX: usize = 500;
const BATCH_BYTES_MAX: usize = 4 << 20;
/// Maximum number of bytes to write before the test. More conversations would not change its result.
const FILL_BYTES_MAX: u64 = 1 << 30;
/// A single append takes a whole block on disk, whatever its size.
const BLOCK_BYTES: f64 = 4_096.0;

pub(super) struct TestConversations {
    nodes: Vec<Arc<Client>>,
    traffic: Traffic,
    window_messages: usize,
    ids: Vec<String>,
}

impl TestConversations {
    pub(super) fn new(nodes: &Nodes, workload: &Workload, traffic: Traffic) -> TestConversations {
        let begun = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
        // A window has no more messages than its conversation. The plan counts in the same way.
        let window_messages = workload.window_messages.min(workload.messages_per_conversation);
        let each = window_messages * workload.message_bytes;
        let count = traffic.conversations.min(FILL_BYTES_MAX / each).max(1);
        TestConversations {
            nodes: nodes.clients().to_vec(),
            traffic,
            window_messages: window_messages as usize,
            ids: (1..=count).map(|number| format!("{PREFIX}{begun}-{number}")).collect(),
        }
    }

    pub(super) fn ids(&self) -> &[String] {
        &self.ids
    }

    fn first(&self) -> &Client {
        &self.nodes[0]
    }

    /// Rejects the test if the nodes hold other conversations, unless `among_others`, or if it would use over
    /// half of the free disk space.
    pub(super) async fn check(&self, measure: Duration, among_others: bool) -> Result<(), Failed> {
        let reject = |why: String| Err(Failed { why, code: EXIT_USAGE });
        if let (false, Some(id)) = (among_others, self.another_conversation().await?) {
            return reject(format!(
                "{} holds conversations that no load test made, such as {id}: their users would be slowed down by the load. Test a system that is not live yet, or add --among-others",
                self.first().name()
            ));
        }
        let to_write = self.bytes_to_write(measure);
        let free = read_metrics(self.first()).await?.get("fastpaca_disk_free_bytes").unwrap_or(f64::MAX);
        if to_write > free / 2.0 {
            return reject(format!(
                "the test would write about {} to each disk, and {} has {} free: lower --seconds or --share",
                bytes(to_write),
                self.first().name(),
                bytes(free)
            ));
        }
        Ok(())
    }

    /// Finds a conversation that no load test has created. It is listed before or after those of load tests.
    async fn another_conversation(&self) -> Result<Option<String>, ClientError> {
        let after = format!("&cursor={}", encoded(&format!("{PREFIX}~")));
        for cursor in ["", &after] {
            let page: Page = self.first().read(&format!("/v1/conversations?limit=1{cursor}")).await?;
            let other = page.conversations.into_iter().map(|described| described.conversation.id);
            if let Some(id) = other.into_iter().find(|id| !id.starts_with(PREFIX)) {
                return Ok(Some(id));
            }
        }
        Ok(None)
    }

    fn bytes_to_write(&self, measure: Duration) -> f64 {
        let appends = self.traffic.appends_per_second * measure.as_secs_f64();
        let message = self.traffic.message_bytes as f64;
        self.ids.len() as f64 * self.window_messages as f64 * message + appends * (message + BLOCK_BYTES)
    }

    /// Creates the conversations, each with as many messages as a window has.
    pub(super) async fn prepare(&self) -> Result<(), Failed> {
        if (self.ids.len() as u64) < self.traffic.conversations {
            remark(&format!(
                "{} conversations instead of {}: more would take long to fill",
                self.ids.len(),
                self.traffic.conversations
            ));
        }
        let bar = progress::counting("preparing conversations", Some(self.ids.len() as u64));
        let settings = json!({
            "policy": {"strategy": "last_n", "config": {"limit": self.window_messages}},
            "token_budget": 1_u64 << 40,
        });
        let settings = Bytes::from(settings.to_string());
        let batches = self.batches();
        let made = stream::iter(self.ids.iter().enumerate()).map(Ok::<_, Failed>);
        let done = made.try_for_each_concurrent(AT_ONCE, |(number, id)| {
            let node = &self.nodes[number % self.nodes.len()];
            let path = path_of(id);
            let settings = settings.clone();
            let batches = &batches;
            let bar = &bar;
            async move {
                node.patiently(Method::PUT, &path, settings).await?;
                for batch in batches {
                    // The window has the same size if a retry appends a batch twice.
                    node.patiently(Method::POST, &format!("{path}/events"), batch.clone()).await?;
                }
                bar.inc(1);
                Ok::<_, Failed>(())
            }
        });
        done.await?;
        bar.finish_and_clear();
        Ok(())
    }

    /// The batches that together fill a window.
    fn batches(&self) -> Vec<Bytes> {
        let most = (BATCH_BYTES_MAX / self.traffic.message_bytes).clamp(1, BATCH_MESSAGES_MAX);
        let begins = (0..self.window_messages).step_by(most);
        let lengths = begins.map(|begin| most.min(self.window_messages - begin));
        let body = |length| append_body(&mut Random::new(1), length, self.traffic.message_bytes, true);
        lengths.map(|length| body(length).into()).collect()
    }

    /// Erases the conversations. Some may never have been created.
    pub(super) async fn erase(&self) {
        let bar = progress::counting("erasing conversations", Some(self.ids.len() as u64));
        let erased = stream::iter(self.ids.iter().enumerate()).map(|(number, id)| {
            let node = &self.nodes[number % self.nodes.len()];
            let bar = &bar;
            async move {
                let is_erased = erase_one(node, id).await;
                bar.inc(1);
                is_erased
            }
        });
        let left = erased
            .buffer_unordered(AT_ONCE)
            .filter(|is_erased| std::future::ready(!*is_erased))
            .count()
            .await;
        bar.finish_and_clear();
        let name = self.ids[0].trim_end_matches(|c: char| c.is_ascii_digit());
        remark(&match left {
            0 => format!(
                "the conversations of the test, {name}*, are erased; their bytes leave the disks within FASTPACA_ERASE_WITHIN_MS"
            ),
            left => format!(
                "{left} conversations of the test could not be erased: `fastpaca list` has them as {name}*, `fastpaca erase` erases one"
            ),
        });
    }
}

/// Returns whether the conversation is gone. Waits if the node limits the rate of requests, but not for a
/// node that is out of reach: with thousands of conversations, that would take hours.
async fn erase_one(node: &Client, id: &str) -> bool {
    let path = format!("{}?erase=true", path_of(id));
    for _ in 0..ATTEMPTS_MAX {
        match node.exchange(Method::DELETE, &path, Bytes::new()).await {
            Ok(_) | Err(ClientError::Rejected { status: 404, .. }) => return true,
            Err(ClientError::Rejected { status: 429, .. }) => sleep(ATTEMPTS_APART).await,
            Err(_) => return false,
        }
    }
    false
}
