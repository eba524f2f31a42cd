//! What uploads of large messages cost the small appends of other conversations.

use super::{Bench, milliseconds};
use crate::Error;
use crate::driver::{Run, block_on};
use crate::http::{self, Connection};
use crate::load::{APPEND, CONNECTIONS, Id};
use crate::report::megabytes;
use std::net::SocketAddr;
use std::time::Duration;
use support::process::peak_resident_bytes;

const UPLOADERS: usize = 20;
/// Just below the default limit of a message.
const PHOTO_BYTES: usize = (8 << 20) - 1_024;
const P99_GROWTH_MAX: f64 = 3.0;
/// The `Retry-After` of a rejected upload.
const RETRY_AFTER: Duration = Duration::from_secs(1);

impl Bench {
    pub(super) fn uploads(&mut self) -> Result<(), Error> {
        let cluster = self.cluster_with(0..self.scale.conversations)?;
        cluster.settle()?;
        let at = cluster.at();
        let leaders = cluster.leaders()?;
        let small = self.timed(&at, APPEND, 0..self.scale.conversations, CONNECTIONS);
        let alone = small.measure()?;
        let (uploaded, during) = std::thread::scope(|threads| {
            let measuring = threads.spawn(|| small.measure());
            (block_on(upload_until(|| measuring.is_finished(), &at.addresses)), measuring.join())
        });
        let measured = [alone, during.map_err(|_| "the measurement panicked")??];
        let uploaded = uploaded?;

        self.report.title(&format!("Small appends while {UPLOADERS} clients upload messages of 8 MiB"));
        self.report.rows(["without uploads", "with uploads"], &measured);
        let p99 = measured.map(|measured| Duration::from_micros(measured.outcome.p99_us));
        self.report.detail("p99", p99.map(milliseconds).join(", then "));
        self.report.at_most("p99 with uploads, × without", p99[1].div_duration_f64(p99[0]), P99_GROWTH_MAX);
        self.report.value("messages uploaded", uploaded);
        let changed = leaders.iter().zip(cluster.leaders()?).filter(|(old, new)| *old != new).count();
        self.report.value("groups with another leader afterwards", changed);
        let peaks = at.pids.into_iter().map(peak_resident_bytes).collect::<Result<Vec<_>, _>>()?;
        self.report.value("peak memory of a node", megabytes(peaks.into_iter().max().unwrap_or_default()));
        Ok(())
    }
}

/// Returns how many messages were stored.
async fn upload_until(is_over: impl Fn() -> bool, nodes: &[SocketAddr]) -> Result<u64, Error> {
    let url = format!("data:image/jpeg;base64,{}", "/9j/".repeat(PHOTO_BYTES / 4));
    let part = format!(r#"{{"type":"image_url","image_url":{{"url":"{url}"}}}}"#);
    let body = format!(r#"{{"event":{{"role":"user","content":[{part}]}}}}"#);
    let mut uploaders = Vec::new();
    for (number, address) in nodes.iter().cycle().take(UPLOADERS).enumerate() {
        let id = Id(number as u64);
        let mut request = Vec::new();
        http::render(&mut request, format_args!("POST /v1/conversations/{id}/events"), "", body.as_bytes())?;
        uploaders.push((*address, request, 0));
    }
    let upload = async |(address, request, stored): &mut (SocketAddr, Vec<u8>, u64), ()| {
        match Connection::open(*address).await?.exchange(request).await? {
            (201, _) => *stored += 1,
            (503, _) => tokio::time::sleep(RETRY_AFTER).await,
            (status, body) => return Err(http::describe(status, body).into()),
        }
        Ok(())
    };
    let run = Run::start(Duration::ZERO);
    run.paced(&mut uploaders, |_| (!is_over()).then_some((Duration::ZERO, ())), upload).await?;
    Ok(uploaders.iter().map(|(.., stored)| stored).sum())
}
