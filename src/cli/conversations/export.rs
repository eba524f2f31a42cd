//! `fastpaca export`: writes whole conversations as lines of JSON, for other tools and other clusters.
//!
//! A line with `conversation` begins a conversation and has its settings and edits. Its events follow, one
//! per line. Use a backup for an exact copy.
//!
//! If several conversations are exported, each is either written completely or omitted and reported, so the
//! result can always be imported. A single conversation is written as it is read, up to the first failure.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, BufWriter, Seek, Write};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use clap::Args;
use futures_util::future::join_all;
use indicatif::ProgressBar;
use tokio::task::spawn_blocking;

use super::edits::Edits;
use super::events::{NDJSON, RANGE_PATIENCE};
use super::queue::Exported;
use super::references::References;
use crate::cli::arguments::warn_if_empty;
use crate::cli::client::NodeArgs;
use crate::cli::spool::SpoolDir;
use crate::cli::{Failed, show};
use crate::client::listing::{Amount, Listing};
use crate::client::missing::Missing;
use crate::client::rescue::Rescue;
use crate::client::responses::{Conversation, Described, parse};
use crate::client::{Client, ClientError, path_of};
use crate::config::Config;
use crate::formats::json::get_field;
use crate::{files, progress};

/// A conversation is buffered until it is complete: in memory up to this size, and beyond it in a temporary
/// file.
const MEMORY_BYTES_MAX: usize = 64 << 20;
/// Number of conversations that are read concurrently, if they are small.
const CONCURRENCY: usize = 32;
/// The most events and bytes of a small conversation.
const SMALL_EVENTS_MAX: u64 = 100;
const SMALL_BYTES_MAX: usize = 1 << 20;
/// The header that says at which version the exported conversation began.
const FIRST_VERSION: &str = "fastpaca-first-version";

#[derive(Debug, Args)]
pub(crate) struct ExportArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// IDs of the conversations.
    #[arg(required_unless_present_any = ["all", "prefix"])]
    ids: Vec<String>,
    /// Every conversation.
    #[arg(long, conflicts_with_all = ["ids", "prefix"])]
    all: bool,
    /// Every conversation with this ID prefix.
    #[arg(long, conflicts_with = "ids")]
    prefix: Option<String>,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, Args)]
pub(crate) struct OutputArgs {
    /// Write each copy of a message as a reference to its original, which makes edited conversations much
    /// smaller.
    #[arg(long)]
    compact: bool,
    /// Write to this file instead of standard output.
    #[arg(short, long, value_name = "PATH")]
    output: Option<PathBuf>,
}

pub(crate) async fn run(args: &ExportArgs, config: &Config) -> Result<String, Failed> {
    let client = args.node.client(config)?;
    warn_if_empty(args.prefix.as_deref());
    let rescue = Rescue::begin(&client).await?;
    let listing = || {
        let listing = Listing::of_readable(&rescue);
        args.prefix.iter().fold(listing, |listing, prefix| listing.with("prefix", prefix))
    };
    let is_listed = args.ids.is_empty();
    let total =
        if is_listed && progress::is_seen() { Some(Amount::of(listing()).await?.events) } else { None };
    let mut export = Export::begin(&rescue, &args.output, total, config)?;
    export.is_single = args.ids.len() == 1;
    if is_listed {
        let mut pages = listing();
        while let Some(page) = pages.next().await? {
            for conversations in page.chunks(CONCURRENCY) {
                export.add_all(conversations).await?;
            }
        }
        export.missing.groups = rescue.lost(|_| true);
    }
    for id in &args.ids {
        export.add_named(id, "").await?;
    }
    export.finish()?;
    Ok(String::new())
}

/// Exports conversations by their IDs, each with further fields for its first line. `missing` is what the
/// caller has left out already.
pub(in crate::cli) async fn with_fields(
    client: &Client,
    conversations: impl Iterator<Item = (&str, String)>,
    missing: Missing,
    output: &OutputArgs,
    config: &Config,
) -> Result<(), Failed> {
    let rescue = Rescue::begin(client).await?;
    let mut export = Export { missing, ..Export::begin(&rescue, output, None, config)? };
    for (id, fields) in conversations {
        export.add_named(id, &fields).await?;
    }
    export.finish()
}

async fn describe(rescue: &Rescue<'_>, id: &str) -> Result<Described, ClientError> {
    rescue.check_group_of(id)?;
    let path = path_of(id);
    parse(&rescue.get(&path).await?, &path)
}

/// An export that is being written.
struct Export<'a> {
    rescue: &'a Rescue<'a>,
    out: Out,
    bar: ProgressBar,
    /// Whether only one conversation is exported. It is then written unbuffered, and its failure ends the
    /// export.
    is_single: bool,
    is_compact: bool,
    missing: Missing,
    /// Where a long conversation waits until it is whole.
    spool_dir: SpoolDir,
}

impl<'a> Export<'a> {
    fn begin(
        rescue: &'a Rescue<'a>,
        output: &OutputArgs,
        total_events: Option<u64>,
        config: &Config,
    ) -> Result<Export<'a>, String> {
        Ok(Export {
            rescue,
            out: Out::to(output.output.as_deref())?,
            bar: progress::counting("exporting", total_events),
            is_single: false,
            is_compact: output.compact,
            missing: Missing::default(),
            spool_dir: SpoolDir::choose(config),
        })
    }

    fn finish(self) -> Result<(), Failed> {
        let Export { out, bar, missing, .. } = self;
        bar.finish_and_clear();
        missing.check(out.finish(missing.is_empty())?)
    }

    async fn add_named(&mut self, id: &str, fields: &str) -> Result<(), String> {
        match describe(self.rescue, id).await {
            Ok(described) => self.add(&described, fields).await,
            Err(error) => self.leave_out(id, Stopped::At(FailedAt::Node(error))).await,
        }
    }

    /// Exports conversations in their order. The small ones are read concurrently, which costs the node and
    /// this command far less CPU.
    async fn add_all(&mut self, conversations: &[Described]) -> Result<(), String> {
        let small = join_all(conversations.iter().map(|described| self.read_if_small(described))).await;
        let mut lines = Vec::new();
        for (described, small) in conversations.iter().zip(small) {
            if let Some(small) = small {
                lines.extend(small);
                self.bar.inc(described.conversation.last_seq);
            } else {
                self.out.pass(&std::mem::take(&mut lines)).await?;
                self.add(described, "").await?;
            }
        }
        self.out.pass(&lines).await
    }

    /// Returns the lines of a conversation. `None` if it is large or fails, which [`Self::add`] handles.
    async fn read_if_small(&self, described: &Described) -> Option<Vec<u8>> {
        if described.conversation.last_seq > SMALL_EVENTS_MAX {
            return None;
        }
        let mut lines = Vec::new();
        let mut write = |line: &[u8]| {
            lines.extend_from_slice(line);
            if lines.len() > SMALL_BYTES_MAX { Err("it is large".to_owned()) } else { Ok(()) }
        };
        one(self.rescue, described, "", self.is_compact, &mut write, &ProgressBar::hidden()).await.ok()?;
        Some(lines)
    }

    /// Exports one conversation. `fields` are extra JSON fields for its first line, each with a leading
    /// comma.
    async fn add(&mut self, described: &Described, fields: &str) -> Result<(), String> {
        let mut held = self.spool_dir.spool(MEMORY_BYTES_MAX);
        let temporary = |error: io::Error| format!("a temporary file: {error}");
        let mut write = |line: &[u8]| match self.is_single {
            true => self.out.write(line),
            false => held.write_all(line).map_err(|error| error.to_string()),
        };
        if let Err(stopped) =
            one(self.rescue, described, fields, self.is_compact, &mut write, &self.bar).await
        {
            return self.leave_out(&described.conversation.id, stopped).await;
        }
        held.rewind().map_err(temporary)?;
        let mut held = BufReader::with_capacity(64 << 10, held);
        while let chunk @ [_, ..] = held.fill_buf().map_err(temporary)? {
            self.out.pass(chunk).await?;
            let len = chunk.len();
            held.consume(len);
        }
        Ok(())
    }

    /// Records a conversation as missing. Fails if the error also prevents exporting the others, or there are
    /// none.
    async fn leave_out(&mut self, id: &str, stopped: Stopped) -> Result<(), String> {
        let why = match stopped {
            Stopped::Erased => "the conversation was erased during the export".to_owned(),
            Stopped::At(FailedAt::Node(error)) => {
                self.rescue.reason(error).await.map_err(|error| error.about(id))?
            }
            Stopped::At(FailedAt::Here(error)) => return Err(error),
        };
        if self.is_single {
            return Err(format!("{}: {why}", show::on_one_line(id)));
        }
        self.missing.conversations.insert(id.to_owned(), why);
        Ok(())
    }
}

/// Why a conversation was not exported to its end.
enum Stopped {
    Erased,
    At(FailedAt),
}

impl From<ClientError> for Stopped {
    fn from(error: ClientError) -> Stopped {
        match error {
            ClientError::Rejected { status: 404, .. } => Stopped::Erased,
            error => Stopped::At(FailedAt::Node(error)),
        }
    }
}

/// Exports one conversation, up to the last event that it had when it was described.
async fn one(
    rescue: &Rescue<'_>,
    described: &Described,
    fields: &str,
    is_compact: bool,
    write: &mut impl FnMut(&[u8]) -> Result<(), String>,
    bar: &ProgressBar,
) -> Result<(), Stopped> {
    rescue.check_group_of(&described.conversation.id)?;
    let queue = Exported::of(rescue, described).await?;
    let described = queue.newer.as_ref().unwrap_or(described);
    let Conversation { id, version, last_seq, .. } = &described.conversation;
    let edits = Edits::of(async |path| rescue.get(path).await, id, *version).await?;
    let begun = beginning(described, fields, &edits, &queue.field)
        .and_then(|line| write(show::line(line.as_bytes()).as_bytes()));
    begun.map_err(|error| Stopped::At(FailedAt::Here(error)))?;
    let mut references = References::of(if is_compact { &edits.edits } else { &[] });
    let mut next = 1;
    let mut to_seq = *last_seq;
    let mut retries = rescue.retries();
    while next <= *last_seq {
        let before = next;
        let mut write_event = |line: &[u8]| {
            let reference = references.next(line);
            write(&[reference.as_ref().map_or(line, String::as_bytes), b"\n"].concat())?;
            next += 1;
            bar.inc(1);
            Ok(())
        };
        match events(rescue.client, &described.conversation, before..=to_seq, &mut write_event).await {
            Err(here @ FailedAt::Here(_)) => return Err(Stopped::At(here)),
            // Continues after the last line that was received.
            _ if next > before => (to_seq, retries) = (*last_seq, rescue.retries()),
            // The expected events are gone, so the conversation was erased and its id reused.
            Ok(()) => return Err(Stopped::Erased),
            Err(FailedAt::Node(error)) => {
                // Retry only the next event: a response that aborts at an unreadable event can lose the end
                // of the previous one.
                if !error.is_rate_limit() {
                    to_seq = next;
                }
                retries.wait_after(error).await?;
            }
        }
    }
    Ok(())
}

/// The line that begins a conversation.
fn beginning(described: &Described, added: &str, edits: &Edits, queued: &str) -> Result<String, String> {
    let more = edits.fields().map_err(|error| error.to_string())?;
    let fields = described.text.get().strip_suffix('}').ok_or("the conversation is no object")?;
    // Drop the fields that only a listing's rows end with, because they describe momentary state.
    let without = |fields, name: &str| {
        let last = get_field(described.text.get(), name).map(|value| format!(r#","{name}":{value}"#));
        last.and_then(|last| str::strip_suffix(fields, &last)).unwrap_or(fields)
    };
    let fields = ["replying", "retention", "queue"].into_iter().fold(fields, without);
    Ok(format!(r#"{{"conversation":{fields}{added}{more}{queued}}}}}"#))
}

/// Which side caused a failure.
pub(crate) enum FailedAt {
    Node(ClientError),
    /// A file could not be read or written.
    Here(String),
}

/// Passes the lines of these events to `write`, but none of a later conversation with the same id.
async fn events(
    client: &Client,
    Conversation { id, version, .. }: &Conversation,
    seqs: RangeInclusive<u64>,
    write: &mut impl FnMut(&[u8]) -> Result<(), String>,
) -> Result<(), FailedAt> {
    let range = format!("{}/events?copy=true&from_seq={}&to_seq={}", path_of(id), seqs.start(), seqs.end());
    let mut lines = client.lines(&range, NDJSON).await.map_err(FailedAt::Node)?;
    let first_version = lines.headers.get(FIRST_VERSION).and_then(|value| value.to_str().ok()?.parse().ok());
    if first_version > Some(*version) {
        return Ok(());
    }
    while let Some(line) = lines.next(RANGE_PATIENCE).await.map_err(FailedAt::Node)? {
        write(&line).map_err(FailedAt::Here)?;
    }
    Ok(())
}

/// Where an export goes.
enum Out {
    Standard,
    /// `replaces` is an earlier file, which stays until this one is complete.
    File {
        file: BufWriter<File>,
        path: PathBuf,
        replaces: Option<PathBuf>,
    },
}

impl Out {
    fn to(path: Option<&Path>) -> Result<Out, String> {
        let Some(path) = path else { return Ok(Out::Standard) };
        let open =
            |path: PathBuf, replaces: Option<PathBuf>| match files::private().truncate(true).open(&path) {
                Ok(file) => Ok(Out::File { file: BufWriter::new(file), path, replaces }),
                Err(error) => Err(format!("{}: {error}", path.display())),
            };
        let in_place = || open(path.to_owned(), None);
        if !fs::metadata(path).is_ok_and(|earlier| earlier.is_file() && earlier.len() > 0) {
            return in_place();
        }
        // The directory may be read-only although the file is not.
        open(format!("{}.partial", path.display()).into(), Some(path.to_owned())).or_else(|_| in_place())
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), String> {
        match self {
            Out::Standard => show::put(bytes),
            Out::File { file, path, .. } => {
                file.write_all(bytes).map_err(|error| format!("{}: {error}", path.display()))
            }
        }
    }

    /// Writes like [`Out::write`], but lets the caller notice a signal while the reader of a pipe pauses.
    async fn pass(&mut self, bytes: &[u8]) -> Result<(), String> {
        let Out::Standard = self else { return self.write(bytes) };
        let bytes = bytes.to_vec();
        spawn_blocking(move || show::put(&bytes)).await.map_err(|error| error.to_string())?
    }

    /// Completes the output, and returns its name for messages. An earlier file is replaced only if
    /// `is_complete`.
    fn finish(self, is_complete: bool) -> Result<String, String> {
        let Out::File { mut file, path, replaces } = self else { return Ok("the export".to_owned()) };
        file.flush().map_err(|error| format!("{}: {error}", path.display()))?;
        let Some(earlier) = replaces.filter(|_| is_complete) else { return Ok(path.display().to_string()) };
        // Copied, not renamed, so that the file keeps its mode, its owner and its links.
        let copied = File::open(&path).and_then(|mut from| io::copy(&mut from, &mut File::create(&earlier)?));
        copied
            .and_then(|_| fs::remove_file(&path))
            .map_err(|error| format!("{}: {error}", earlier.display()))?;
        Ok(earlier.display().to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::testing::{NO_RESPONSE, node_with};

    #[tokio::test]
    async fn an_export_ends_if_a_shorter_conversation_takes_the_id() {
        let edits = (200, r#"{"has_ids":false,"edits":[]}"#);
        let queue = (200, r#"{"version":3,"messages":[]}"#);
        let (client, asked) = node_with(&[queue, edits, NO_RESPONSE, (200, "{}\n"), (200, "")]);
        let rescue = Rescue::after_outage(&client, Default::default());
        let described = r#"{"id":"a","status":"active","version":3,"last_seq":3,"token_budget":1,
            "policy":{"strategy":"manual"},"created_at":"1","updated_at":"2"}"#;
        let described = serde_json::from_str(described).expect("a conversation");
        let exported = one(&rescue, &described, "", false, &mut |_| Ok(()), &ProgressBar::hidden()).await;
        assert!(matches!(exported, Err(Stopped::Erased)));
        let asked = asked.lock();
        assert!(
            asked[3].contains("from_seq=1&to_seq=1") && asked[4].contains("from_seq=2&to_seq=3"),
            "{asked:?}"
        );
    }
}
