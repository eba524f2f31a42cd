//! What uploads of large messages cost the small appends of other conversations.

use super::steady::append;
use super::{Bench, milliseconds};
use crate::Error;
use crate::http::Connection;
use crate::load::{Conversations, Id};
use crate::nodes::NODES;
use crate::process::peak_resident_bytes;
use crate::report::megabytes;
use crate::run::measure_over;
use futures_util::future::try_join_all;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const UPLOADERS: usize = 20;
/// Just below the default limit of a message.
const PHOTO_BYTES: usize = (8 << 20) - 1_024;
const P99_GROWTH_MAX: f64 = 3.0;
/// The `Retry-After` of a rejected upload.
const RETRY_AFTER: Duration = Duration::from_secs(1);

impl Bench {
    pub(super) fn uploads(&mut self) -> Result<(), Error> {
        let cluster = self.cluster_with(self.scale.conversations)?;
        cluster.settle()?;
        let (at, pids, leaders) = (cluster.addresses(), cluster.pids(), cluster.leaders()?);
        let all = Conversations::first(self.scale.conversations);
        let small = self.timed(at, append(), all, self.scale.connections);
        let alone = measure_over(&small, &pids)?;
        let is_over = AtomicBool::new(false);
        let (beside, uploaded) = std::thread::scope(|threads| {
            let uploading = threads.spawn(|| upload_until(&is_over, at));
            let beside = measure_over(&small, &pids);
            is_over.store(true, Ordering::Relaxed);
            (beside, uploading.join())
        });
        let (beside, uploaded) = (beside?, uploaded.map_err(|_| "the uploaders panicked")??);

        self.report.title(&format!("Small appends while {UPLOADERS} clients upload messages of 8 MiB"));
        self.report.row("without uploads", &alone, 1, &alone);
        self.report.row("with uploads", &beside, 1, &alone);
        let p99 = [&alone, &beside].map(|measured| Duration::from_micros(measured.outcome.p99_us));
        self.report.detail("p99", p99.map(milliseconds).join(", then "));
        self.report.at_most("p99 with uploads, × without", p99[1].div_duration_f64(p99[0]), P99_GROWTH_MAX);
        self.report.figure("messages uploaded", uploaded);
        let changed = leaders.iter().zip(cluster.leaders()?).filter(|(old, new)| *old != new).count();
        self.report.figure("groups with another leader afterwards", changed);
        let peaks = pids.into_iter().map(peak_resident_bytes).collect::<Result<Vec<_>, _>>()?;
        self.report.figure("peak memory of a node", megabytes(peaks.into_iter().max().unwrap_or_default()));
        Ok(())
    }
}

/// Returns how many messages were stored.
fn upload_until(is_over: &AtomicBool, nodes: &[SocketAddr]) -> Result<u64, Error> {
    let url = format!("data:image/jpeg;base64,{}", "/9j/".repeat(PHOTO_BYTES / 4));
    let part = format!(r#"{{"type":"image_url","image_url":{{"url":"{url}"}}}}"#);
    let body = format!(r#"{{"event":{{"role":"user","content":[{part}]}}}}"#);
    let upload = async |client: usize| {
        let (id, length) = (Id(client as u64), body.len());
        let head = format!("POST /v1/conversations/{id}/events HTTP/1.1\r\nhost: bench");
        let request = format!("{head}\r\ncontent-length: {length}\r\n\r\n{body}");
        let mut stored = 0;
        while !is_over.load(Ordering::Relaxed) {
            match Connection::open(nodes[client % NODES]).await?.exchange(request.as_bytes()).await? {
                (201, _) => stored += 1,
                (503, _) => tokio::time::sleep(RETRY_AFTER).await,
                (status, why) => return Err(format!("{status} {}", String::from_utf8_lossy(why)).into()),
            }
        }
        Ok::<u64, Error>(stored)
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    Ok(runtime.block_on(try_join_all((0..UPLOADERS).map(&upload)))?.into_iter().sum())
}
