//! A single node inside the command's own process, with its data in scratch space.
//!
//! It listens on the loopback interface, and accepts only a random key. Of the operator's settings it takes
//! only the size limits, so it can reach neither their cluster nor their archive.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bytes::Bytes;
use http::Method;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use crate::cli::remark;
use crate::client::Client;
use crate::config::{self, Config, MIB, Secret};
use crate::server::{self, Server};
use crate::tokens::EstimatorSpec;
use crate::{files, workers};

/// The node reads each conversation only once, so caches gain little.
const CACHE_BYTES: u64 = 8 * MIB;
const WORKER_THREADS: usize = 2;
const READY_MAX: Duration = Duration::from_secs(120);
const READY_POLL: Duration = Duration::from_millis(50);

/// Dropping it stops the node, and waits until its files are closed.
pub(super) struct TemporaryNode {
    config: Config,
    stop: CancellationToken,
    thread: Option<JoinHandle<()>>,
}

impl TemporaryNode {
    /// Returns once the node is ready.
    pub(super) async fn start(data_dir: PathBuf, operators: &Config) -> Result<TemporaryNode, String> {
        let failed = |why: &dyn std::fmt::Display| format!("the temporary node did not start: {why}");
        files::create_private_dir(&data_dir).map_err(|error| failed(&error))?;
        server::raise_file_limit();
        let config = settings(data_dir, operators);
        let stop = CancellationToken::new();
        let (started, address) = oneshot::channel();
        // The node gets its own thread, because the command blocks its runtime while it reads and writes
        // files.
        let thread = thread::spawn({
            let (config, stop) = (config.clone(), stop.clone());
            move || serve(config, started, &stop)
        });
        let mut node = TemporaryNode { config, stop, thread: Some(thread) };
        node.config.listen = address.await.map_err(|error| failed(&error))?.map_err(|why| failed(&why))?;

        let client = node.client()?;
        let deadline = Instant::now() + READY_MAX;
        while let Err(error) = client.exchange(Method::GET, "/health/ready", Bytes::new()).await {
            if Instant::now() > deadline {
                return Err(failed(&error));
            }
            sleep(READY_POLL).await;
        }
        Ok(node)
    }

    pub(super) fn client(&self) -> Result<Client, String> {
        Ok(Client::new(None, None, &self.config)?.reporting_to(remark))
    }
}

impl Drop for TemporaryNode {
    fn drop(&mut self) {
        self.stop.cancel();
        // If the thread has panicked, the panic was already printed.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

fn settings(data_dir: PathBuf, operators: &Config) -> Config {
    Config {
        node_name: "temporary".to_owned(),
        data_dir,
        listen: SocketAddr::from(([127, 0, 0, 1], 0)),
        api_keys: vec![Secret::new(Uuid::new_v4().to_string())],
        pin_workers: false,
        // Restored messages keep their token counts, so no vocabulary is needed.
        token_estimator: EstimatorSpec::chars(4),
        batch_body_max_bytes: operators.batch_body_max_bytes,
        body_max_bytes: operators.body_max_bytes,
        segment_bytes: operators.segment_bytes,
        disk_reserve_bytes: MIB,
        record_cache_bytes: CACHE_BYTES,
        message_cache_bytes: Some(CACHE_BYTES),
        window_cache_bytes: Some(CACHE_BYTES),
        index_cache_bytes: CACHE_BYTES,
        ..config::defaults()
    }
}

/// Runs the node until it is stopped.
fn serve(config: Config, started: oneshot::Sender<Result<SocketAddr, String>>, stop: &CancellationToken) {
    // If a send fails, the command has been interrupted, and stops the node.
    let runtime = match workers::runtime("worker", WORKER_THREADS, false) {
        Ok(runtime) => runtime,
        Err(error) => {
            let _ = started.send(Err(error.to_string()));
            return;
        }
    };
    let shutdown_max = config.shutdown_timeout;
    runtime.block_on(async {
        match Server::start(config).await {
            Ok(server) => {
                let _ = started.send(Ok(server.address()));
                stop.cancelled().await;
                // The data is deleted next, so an unfinished shutdown loses nothing.
                let _ = timeout(shutdown_max, server.shutdown()).await;
            }
            Err(error) => _ = started.send(Err(error.to_string())),
        }
    });
    runtime.shutdown_background();
}
