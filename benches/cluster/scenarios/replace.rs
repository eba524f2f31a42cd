//! A node that lost its disk is replaced by an empty one: how fast it gets the data, compared with a plain
//! copy under the same load, and how much slower appends are meanwhile.

use super::{Bench, PREPARING_CONNECTIONS};
use crate::Error;
use crate::clients::{Client, Crowd, History};
use crate::load::{BATCH, CONNECTIONS, MESSAGE_BYTES, Request};
use crate::nodes::{Cluster, LOOK, NODES};
use crate::report::megabytes;
use crate::watch::{Moment, Watch, failures, in_words, rate};
use std::fs::{self, File};
use std::io;
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::time::{Duration, Instant};

/// Lowest allowed rate of the transfer, as a share of a plain copy's.
const COPY_SHARE_MIN: f64 = 0.5;
/// Highest allowed p99 of appends during the transfer, as a multiple of the usual one.
const P99_RATIO_MAX: f64 = 1.5;
/// The node that is replaced.
const REPLACED: usize = NODES - 1;
/// Longest wait for the replacement to be complete.
const WHOLE_MAX: Duration = Duration::from_secs(600);

#[derive(Clone, clap::Args)]
#[command(next_help_heading = "Of the scenario `replace`")]
pub(crate) struct Replacement {
    /// Megabytes of messages that the node has lost
    #[arg(long, default_value_t = 500)]
    pub(super) stored_mb: u64,
    /// Milliseconds between a response and the next request of each client. With 0, they saturate the nodes
    #[arg(long, default_value_t = 0)]
    think_ms: u64,
}

/// The times at which the replacement made progress.
struct Replaced {
    killed: Moment,
    /// The node was admitted and hosts its first replica.
    admitted: Moment,
    /// The node hosts all groups and has caught up, and no group's members change any more.
    whole: Moment,
    even: Moment,
    end: Moment,
}

impl Bench {
    pub(super) fn replace(&mut self) -> Result<(), Error> {
        let mut cluster = self.cluster_with(0..self.scale.conversations)?;
        let begin = Instant::now();
        let append = Request::append(BATCH, MESSAGE_BYTES);
        let fill = cluster.at().load(append, 0..self.scale.conversations, PREPARING_CONNECTIONS);
        fill.requests(self.scale.replaced_bytes / (BATCH * MESSAGE_BYTES) as u64).send()?;
        let filled = begin.elapsed().as_secs_f64();
        self.report.title("A node that lost its data is replaced under load");
        let size = megabytes(self.scale.replaced_bytes);
        self.report.value("filled with", format!("{size} of messages in {filled:.0} s"));
        let watch = Watch::start(&self.crowd_of_all(&cluster))?;
        let sent_before = bulk_bytes(&cluster)?;
        let times = self.replace_node(&mut cluster, &watch)?;
        let sent = bulk_bytes(&cluster)? - sent_before;
        self.report.value("sent as compressed snapshots", megabytes(sent as u64));
        let journal = cluster.data_dir(0).join("journal");
        let copied = plain_copy(&journal, self.temp_dir()?.path(), self.scale.replaced_bytes)?;
        let copy = (copied, watch.now());
        let seen = watch.stop()?;
        self.report_replacement(&times, copy, &seen);
        let alike = cluster.wait_alike()?;
        self.report.detail("load ended: all replicas alike after", format!("{:.1} s", alike.as_secs_f64()));
        Ok(())
    }

    /// `copy` is the number of bytes of the plain copy, and when it ended. It began at the end of `times`.
    fn report_replacement(&mut self, times: &Replaced, copy: (f64, Moment), seen: &[History]) {
        let Replaced { killed, admitted, whole, even, end } = *times;
        let times = [("let in", admitted), ("whole", whole), ("leaders even", even)];
        for (what, at) in times {
            self.report.value(
                &format!("{what}, seconds after the kill"),
                format!("{:.1}", at.seconds_since(killed)),
            );
        }
        let (copied, copy_end) = copy;
        let mut speed = |what, bytes: f64, seconds: f64| {
            let size = megabytes(bytes as u64);
            let speed = bytes / seconds / 1e6;
            self.report.value(what, format!("{size} in {seconds:.1} s, {speed:.0} MB/s"));
            speed
        };
        let fed = speed("messages fetched", self.scale.replaced_bytes as f64, whole.seconds_since(admitted));
        let plain = speed("a plain copy under the same load", copied, copy_end.seconds_since(end));
        for (what, from, to) in [
            ("before, three nodes", Moment(0), killed),
            ("from the kill on, two nodes", killed, admitted),
            ("while it fetches", admitted, whole),
            ("afterwards, three nodes", even, end),
            ("during the plain copy", end, copy_end),
        ] {
            let rate = rate(seen, from, to);
            let p99 = p99_ms(seen, from, to);
            self.report.detail(&format!("appends, {what}"), format!("{rate:.0} a second, p99 {p99:.1} ms"));
        }
        self.report.detail("attempts that failed", in_words(&failures(seen, Moment(0), end)));
        self.report.at_least("rate at which a node is fed, × a plain copy", fed / plain, COPY_SHARE_MIN);
        // The filling may still slow the appends before the kill, which would flatter the ratio.
        let usual = p99_ms(seen, Moment(0), killed).min(p99_ms(seen, even, end));
        let slowdown = p99_ms(seen, admitted, whole) / usual;
        self.report.at_most("append p99 while a node is fed, × usual", slowdown, P99_RATIO_MAX);
    }

    /// As many clients as the other scenarios have connections, over all conversations, at the nodes that
    /// keep running.
    fn crowd_of_all(&self, cluster: &Cluster) -> Crowd {
        let step = CONNECTIONS;
        let at = cluster.others(REPLACED);
        let client = |number: usize| {
            let mut addresses = at.clone();
            addresses.rotate_left(number % at.len());
            let conversations = (number as u64..self.scale.conversations).step_by(step).collect();
            Client { conversations, addresses }
        };
        let clients = (0..step).map(client).collect();
        let pause = Duration::from_millis(self.settings.replace.think_ms);
        Crowd { clients, pause }
    }

    fn replace_node(&self, cluster: &mut Cluster, watch: &Watch) -> Result<Replaced, Error> {
        let all = hosted(cluster)?;
        std::thread::sleep(self.scale.around_replacement);
        let killed = watch.now();
        cluster.kill(REPLACED)?;
        cluster.wipe(REPLACED)?;
        // The node starts immediately: the cluster admits it as soon as its former self counts as dead.
        cluster.spawn(REPLACED)?;
        let deadline = Instant::now() + WHOLE_MAX;
        let mut wait = |what: &str, done: fn(&mut Cluster, f64) -> Result<bool, Error>| {
            while !done(cluster, all)? {
                if Instant::now() > deadline {
                    return Err(Error::from(format!("the replacement is not {what} in time")));
                }
                std::thread::sleep(LOOK);
            }
            Ok(watch.now())
        };
        let admitted = wait("let in", |cluster, _| Ok(hosted(cluster)? > 0.0))?;
        let whole = wait("whole", |cluster, all| {
            Ok(hosted(cluster)? >= all && cluster.moving()? == 0 && cluster.is_ready(REPLACED)?)
        })?;
        cluster.settle()?;
        let even = watch.now();
        std::thread::sleep(self.scale.around_replacement);
        Ok(Replaced { killed, admitted, whole, even, end: watch.now() })
    }
}

/// The number of replicas that the replaced node hosts.
fn hosted(cluster: &Cluster) -> Result<f64, Error> {
    cluster.metric(REPLACED, "fastpaca_groups_hosted")
}

/// The number of bytes that the other nodes have sent as snapshots.
fn bulk_bytes(cluster: &Cluster) -> Result<f64, Error> {
    let name = r#"fastpaca_peer_bytes_sent_total{lane="bulk"}"#;
    (0..NODES).filter(|node| *node != REPLACED).map(|node| cluster.metric(node, name)).sum()
}

/// The 99th percentile of the latency of appends that ended between two moments.
fn p99_ms(clients: &[History], from: Moment, to: Moment) -> f64 {
    let appends = clients.iter().flat_map(|history| history.sent.iter().zip(&history.acknowledged));
    let within = appends.filter(|(_, acknowledged)| (from.0..to.0).contains(acknowledged));
    let mut latencies: Vec<u32> = within.map(|(sent, acknowledged)| acknowledged - sent).collect();
    latencies.sort_unstable();
    latencies.get(latencies.len() * 99 / 100).map_or(f64::NAN, |latency| f64::from(*latency) / 10.0)
}

/// Sends the oldest files in `from` over TCP to a file in `to`, until at least `bytes` are sent, and syncs
/// it. Returns how many bytes that were.
fn plain_copy(from: &Path, to: &Path, bytes: u64) -> Result<f64, Error> {
    let mut files = fs::read_dir(from)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    files.sort();
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let mut link = TcpStream::connect(listener.local_addr()?)?;
    let sender = std::thread::spawn(move || {
        let mut sent = 0;
        for file in files {
            if sent < bytes {
                sent += io::copy(&mut File::open(file)?, &mut link)?;
            }
        }
        io::Result::Ok(())
    });
    let mut copy = File::create(to.join("copy"))?;
    let copied = io::copy(&mut listener.accept()?.0, &mut copy)?;
    copy.sync_all()?;
    sender.join().map_err(|_| "the sender of the copy panicked")??;
    Ok(copied as f64)
}
