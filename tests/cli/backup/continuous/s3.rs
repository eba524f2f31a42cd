//! A real S3 server on loopback, and a proxy that takes it away in the middle of a request.

use std::fs::{self, File};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use serde_json::json;
use support::client::http_client;
use support::ports::free_port;
use support::{installed, test_dir, until};
use tempfile::{TempDir, TempPath};
use tokio::io::{self, AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::Background;
use crate::run::command;

/// Every credential of these tests contains this, and no output may.
pub(super) const SECRET: &str = "confidential";

/// SeaweedFS with the bucket `backups`, and the users `writer` and `reader`.
pub(super) struct S3 {
    _process: Background,
    _dir: TempDir,
    /// SeaweedFS has no option to create these in its own directory.
    _sockets: Vec<TempPath>,
    proxy_port: u16,
    /// How many more bytes the proxy forwards to the server.
    allowance: Arc<AtomicI64>,
}

impl S3 {
    pub(super) async fn start() -> Option<S3> {
        let mut weed = Command::new(installed::seaweedfs()?);
        let dir = test_dir();
        let identity = |name: &str, actions: &[&str]| {
            let credentials = json!({"accessKey": format!("{SECRET}-{name}"), "secretKey": SECRET});
            json!({"name": name, "credentials": [credentials], "actions": actions})
        };
        let identities =
            [identity("writer", &["List", "Read", "Write"]), identity("reader", &["List", "Read"])];
        fs::write(dir.path().join("s3.json"), json!({"identities": identities}).to_string()).unwrap();
        weed.args(["-logtostderr", "server", "-dir=.", "-ip=127.0.0.1", "-master.telemetry=false"]);
        weed.args([
            "-s3",
            "-s3.config=s3.json",
            "-s3.port.iceberg=0",
            "-volume.max=32",
            "-volume.minFreeSpace=0",
        ]);
        weed.args(["-master.peers=none", "-s3.localSocket=s3.sock", "-filer.localSocket=filer.sock"]);
        let mut sockets = Vec::new();
        let [_, _, filer_port, port] = ["master", "volume", "filer", "s3"].map(|part| {
            let (port, grpc) = (free_port(), free_port());
            sockets.push(TempPath::try_from_path(format!("/tmp/seaweedfs-{part}-grpc-{grpc}.sock")).unwrap());
            weed.arg(format!("-{part}.port={port}")).arg(format!("-{part}.port.grpc={grpc}"));
            port
        });
        let log = File::create(dir.path().join("log")).unwrap();
        weed.env_clear().current_dir(dir.path()).stdout(log.try_clone().unwrap()).stderr(log);
        let mut process = Background(weed.spawn().unwrap());
        until("SeaweedFS listens", async || {
            assert_eq!(
                process.0.try_wait().unwrap(),
                None,
                "{:?}",
                fs::read_to_string(dir.path().join("log"))
            );
            TcpStream::connect(("127.0.0.1", port)).await.is_ok()
        })
        .await;
        let create =
            http_client().build().unwrap().post(format!("http://127.0.0.1:{filer_port}/buckets/backups/"));
        create.send().await.unwrap().error_for_status().unwrap();

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let proxy_port = listener.local_addr().unwrap().port();
        let allowance = Arc::new(AtomicI64::new(i64::MAX));
        tokio::spawn(proxy(listener, port, allowance.clone()));
        Some(S3 { _process: process, _dir: dir, _sockets: sockets, proxy_port, allowance })
    }

    /// `fastpaca WORDS` as this user. No variable of the machine can direct it to another storage.
    pub(super) fn command(&self, user: &str, words: &str, url: &str) -> Command {
        let mut command = command(&Vec::from_iter(words.split(' ')));
        command.env_clear().env("FASTPACA_URL", url);
        command.env("AWS_ENDPOINT_URL", format!("http://127.0.0.1:{}", self.proxy_port));
        command.env("AWS_ACCESS_KEY_ID", format!("{SECRET}-{user}"));
        // As a secret that was written with `echo`, and an unset value of a template.
        command.env("AWS_SECRET_ACCESS_KEY", format!("{SECRET}\n")).env("AWS_SESSION_TOKEN", "");
        command
    }

    /// Breaks every connection once the server has received this many more bytes.
    pub(super) fn fail_after(&self, bytes: i64) {
        self.allowance.store(bytes, Ordering::Relaxed);
    }

    pub(super) fn recover(&self) {
        self.fail_after(i64::MAX);
    }
}

async fn proxy(listener: TcpListener, port: u16, allowance: Arc<AtomicI64>) {
    while let Ok((client, _)) = listener.accept().await {
        tokio::spawn(forward(client, port, allowance.clone()));
    }
}

async fn forward(client: TcpStream, port: u16, allowance: Arc<AtomicI64>) -> io::Result<()> {
    let (mut from_client, mut to_client) = client.into_split();
    let (mut from_server, mut to_server) = TcpStream::connect(("127.0.0.1", port)).await?.into_split();
    let requests = async {
        let mut buffer = vec![0; 64 << 10];
        loop {
            let count = from_client.read(&mut buffer).await?;
            if count == 0 || allowance.fetch_sub(count as i64, Ordering::Relaxed) <= 0 {
                return Ok(());
            }
            to_server.write_all(&buffer[..count]).await?;
        }
    };
    tokio::select! {
        ended = requests => ended,
        ended = io::copy(&mut from_server, &mut to_client) => ended.map(drop),
    }
}
