//! What conversations cost that nobody uses any more, compared with the same rows in Postgres: disk, the
//! first read, a search, an erasure and a backup. It also measures what sealing them costs appends.
//!
//! Compression decides most of these, so the text must be real and must not repeat. Reads and searches find
//! the files of both systems in the page cache, and nothing in Fastpaca's own caches.

mod chats;
pub(crate) mod disks;
mod node;
mod postgres;

use self::chats::{Chats, MESSAGES, USERS};
use self::node::{Cost, IdleNode};
use self::postgres::Tables;
use crate::arguments::Common;
use crate::load::{APPEND_UNCOUNTED, CONNECTIONS, Conversations, Request};
use crate::report::{Report, megabytes, seconds};
use crate::run::{Measured, median_by};
use crate::search::{median_ms, search_ms};
use crate::text::Random;
use crate::{Error, machine};
use std::path::PathBuf;

/// A word that the text must not have.
const ABSENT: &str = "unrefundably";

#[derive(clap::Args)]
#[command(next_help_heading = "Of the scenarios `idle` and `disks`")]
pub(crate) struct Options {
    /// A directory with UTF-8 text that does not repeat: 1.01 GB for the default numbers
    #[arg(long, required_if_eq_any([("scenario", "idle"), ("scenario", "disks")]))]
    text: Option<PathBuf>,
    /// Idle conversations, each with about 40 KB of text
    #[arg(long, default_value_t = 25_000, value_parser = clap::value_parser!(u64).range(2_000..))]
    conversations: u64,
    /// Conversations of the two nodes that compare an erasure with 40 KB and with 400 KB in each
    #[arg(long, default_value_t = 2_500, value_parser = clap::value_parser!(u64).range(2_000..))]
    pair_conversations: u64,
}

struct Bench<'a> {
    common: &'a Common,
    report: Report,
    chats: Chats<'a>,
    node: IdleNode,
}

pub(crate) fn run(common: &Common, options: &Options) -> Result<(), Error> {
    machine::introduce(common)?;
    let text = chats::read_text(options.text.as_deref().ok_or("--text is missing")?)?;
    let chats = Chats::cut(&text, common.size(options.conversations, 300), 1)?;
    let pair_count = common.size(options.pair_conversations, 80);
    let pair = [Chats::cut(&text, pair_count, 1)?, Chats::cut(&text, pair_count, 10)?];
    let tables = Tables::fill(&chats)?;
    let node = IdleNode::fill(common, &chats)?;
    let mut bench = Bench { common, report: Report::default(), chats, node };
    bench.appends_while_sealing()?;
    bench.disk(&tables)?;
    bench.first_reads(&tables)?;
    bench.search(&tables)?;
    drop(tables);
    bench.erasure(&pair)?;
    bench.backups()?;
    bench.report.summary();
    Ok(())
}

impl Bench<'_> {
    /// Each round has its own copy of the node, because the chats can be sealed only once.
    fn appends_while_sealing(&mut self) -> Result<(), Error> {
        let active = self.chats.count()..self.chats.count() + self.common.conversations();
        // Both nodes have just started, and their first seconds are slow with or without sealing.
        let appends = |node: &IdleNode| {
            let load = || node.0.at().load(APPEND_UNCOUNTED, active.clone(), CONNECTIONS);
            load().timed(self.common.longest()).measure()?;
            load().timed(3 * self.common.longest()).measure()
        };
        let mut rounds = Vec::new();
        let mut ended_early = 0;
        for _ in 0..self.common.rounds() {
            let mut copy = self.node.copy(self.common)?;
            copy.0.at().create(active.clone(), CONNECTIONS)?;
            let without = appends(&copy)?;
            copy.begin_sealing()?;
            rounds.push([without, appends(&copy)?]);
            ended_early += usize::from(!copy.logged("reclaim_finished").is_empty());
        }
        let ratio = |[without, during]: &[Measured; 2]| during.p99_us() / without.p99_us();
        let median = median_by(rounds, ratio);
        self.report.title("Durable single appends while idle conversations are sealed");
        self.report.rows(["without", "while sealing"], &median);
        self.report.at_most("p99 of appends while sealing, × without", ratio(&median), 1.5);
        self.report.value("rounds in which sealing ended before the appends", ended_early);
        Ok(())
    }

    fn disk(&mut self, tables: &Tables) -> Result<(), Error> {
        let count = self.chats.count();
        let text = self.chats.text_bytes();
        let theirs = tables.disk_bytes()?;
        self.report.title(&format!(
            "Disk for {count} idle conversations of {MESSAGES} messages, with {} of text",
            megabytes(text)
        ));
        self.size("Postgres, without its write-ahead log", theirs);
        let before = self.data_directory("before sealing");
        let sealing = self.node.seal()?;
        let after = self.data_directory("after sealing");
        self.cost("sealing", &sealing);
        self.report.value("before sealing, × Postgres", format_args!("{:.2}", ratio(before, theirs)));
        self.report.at_most("after sealing, × Postgres", ratio(after, theirs), 0.6);
        let growing = ratio(after - self.node.disk().segments, theirs);
        self.report.value("without the segments, × Postgres", format_args!("{growing:.2}"));
        Ok(())
    }

    fn first_reads(&mut self, tables: &Tables) -> Result<(), Error> {
        self.report.title("CPU of the first read of an idle conversation");
        self.node.0.restart(&[])?;
        let mut shuffled: Vec<u64> = (0..self.chats.count()).collect();
        shuffled.sort_by_cached_key(|chat| Random::new(*chat).below(u64::MAX));
        for (these, connections) in shuffled.chunks(shuffled.len() / 2).zip([1, 16]) {
            let read = Request::Page { in_format: false };
            let chats = Conversations::These(these.to_vec());
            let ours = self.node.0.at().load(read, chats, connections).measure()?.cpu_us();
            let theirs = tables.read_us(these, connections)?;
            self.report.value(&format!("Fastpaca, connections: {connections}"), format_args!("{ours:.0} µs"));
            self.report
                .value(&format!("Postgres, connections: {connections}"), format_args!("{theirs:.0} µs"));
            self.report.at_most(&format!("× Postgres, connections: {connections}"), ours / theirs, 1.0);
        }
        Ok(())
    }

    /// Each measurement searches the chats of another user, which no cache of Fastpaca has.
    fn search(&mut self, tables: &Tables) -> Result<(), Error> {
        let count = self.chats.count() / USERS;
        let text = megabytes(self.chats.text_bytes() / USERS);
        self.report.title(&format!("A search of {count} idle conversations with {text} that finds nothing"));
        self.node.0.restart(&[])?;
        let ours = median_ms(|user| search_ms(&self.node.0.at(), user, &format!("{ABSENT}&q_in=all"), 0))?;
        let unicode = median_ms(|user| tables.ilike_ms(user, ABSENT, "C.utf8"))?;
        let ascii = median_ms(|user| tables.ilike_ms(user, ABSENT, "C"))?;
        self.report.value("Fastpaca", format_args!("{ours:.1} ms"));
        self.report.value("ILIKE", format_args!("{unicode:.1} ms"));
        self.report.value("ILIKE that folds only ASCII", format_args!("{ascii:.1} ms"));
        self.report.at_most("a search that finds nothing, × ILIKE", ours / unicode, 0.5);
        Ok(())
    }

    /// The first wipe also seals the newest segment, whose fill is a matter of chance. The second finds it
    /// empty.
    fn erasure(&mut self, pair: &[Chats<'_>; 2]) -> Result<(), Error> {
        self.report.title("Erasing one idle conversation");
        let [first, second] = [self.node.erase(1)?, self.node.erase(2)?];
        self.cost("first erasure", &first);
        self.cost("second erasure", &second);
        self.data_directory("after the erasures");
        let text = self.chats.text_bytes();
        self.report.at_most("bytes written by the first, × the text", ratio(first.bytes, text), 0.2);
        self.report.at_most("bytes written by the second, × the text", ratio(second.bytes, text), 0.2);

        self.report.title(&format!("Erasing one of {}, with messages ten times as long", pair[0].count()));
        let mut erasures = |chats: &Chats<'_>| {
            let mut node = IdleNode::fill(self.common, chats)?;
            node.seal()?;
            let [first, second] = [node.erase(1)?, node.erase(2)?];
            let text = megabytes(chats.text_bytes());
            self.cost(&format!("first erasure with {text} of text"), &first);
            self.cost(&format!("second erasure with {text} of text"), &second);
            Ok::<_, Error>([first.bytes, second.bytes])
        };
        let usual = erasures(&pair[0])?;
        let tenfold = erasures(&pair[1])?;
        self.report.at_most("bytes written by the first, × the usual", ratio(tenfold[0], usual[0]), 1.2);
        self.report.at_most("bytes written by the second, × the usual", ratio(tenfold[1], usual[1]), 1.2);
        Ok(())
    }

    fn backups(&mut self) -> Result<(), Error> {
        self.report.title("A backup after two messages were appended to 1% of the conversations");
        let dir = self.common.temp_dir()?;
        let [full_path, next_path] = ["full.backup", "next.backup"].map(|name| dir.path().join(name));
        let full = self.node.back_up(&full_path, None)?;
        self.cost("full", &full);
        let changed = Conversations::These((0..self.chats.count()).step_by(100).collect());
        self.node.0.at().load(Request::uncounted(2, 2_000), changed, 1).send()?;
        let next = self.node.back_up(&next_path, Some(&full_path))?;
        self.cost("with --since", &next);
        self.report.at_most("time, × a full backup", next.time.div_duration_f64(full.time), 0.05);
        self.report.at_most("size, × a full backup", ratio(next.bytes, full.bytes), 0.05);
        Ok(())
    }

    /// Prints the node's disk use and its parts, and returns the total.
    fn data_directory(&mut self, when: &str) -> u64 {
        let disk = self.node.disk();
        self.size(&format!("data directory {when}"), disk.total());
        self.size("- segments", disk.segments);
        self.size("- sealed files", disk.sealed);
        self.size("- index", disk.index);
        disk.total()
    }

    fn size(&mut self, label: &str, bytes: u64) {
        let share = ratio(bytes, self.chats.text_bytes());
        self.report.value(label, format_args!("{:.1} MB, {share:.3} × the text", bytes as f64 / 1e6));
    }

    fn cost(&mut self, label: &str, cost: &Cost) {
        let written = cost.bytes as f64 / 1e6;
        let time = seconds(cost.time);
        let cpu = seconds(cost.cpu);
        self.report
            .value(label, format_args!("{written:.1} MB written in {time}, {cpu} of the server's CPU"));
    }
}

fn ratio(bytes: u64, other: u64) -> f64 {
    bytes as f64 / other as f64
}
