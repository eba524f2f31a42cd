//! `fastpaca import`: appends what [`super::export`] wrote to the conversations of its ids.
//!
//! The events get seqs of the new log. The time at which an event was stored before becomes its own date,
//! `created_at`. If a conversation has an expiry, it is set after its last event.
//!
//! The exports of other [`products`], and lines that name their [`parents`], are trees instead of logs.
//! [`load`] stores those.

mod beginning;
mod copies;
mod event;
mod load;
mod parents;
mod products;
mod repeat;
mod tree;

use std::collections::BTreeMap;
use std::path::PathBuf;

use bytes::Bytes;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use http::Method;
use indicatif::ProgressBar;
use serde_json::json;
use tokio::time::sleep;

use self::beginning::{Beginning, ConversationFields, written};
use self::copies::CopiedLines;
use self::event::{dated, is_logged_as, is_result};
use self::load::{Load, Stopped};
use self::parents::Child;
use self::products::{Archive, LeftOut};
use self::repeat::Target;
use super::batches::{Appended, Batches, Generation, Run};
use super::edits::{Edit, Edits, Kind};
use super::events::{NDJSON, RANGE_PATIENCE};
use super::export::FailedAt;
use super::{queue, recognise};
use crate::cli::client::{ATTEMPTS_APART, ATTEMPTS_MAX, Client, ClientError, NodeArgs, path_of};
use crate::cli::input::{self, Input, InputPosition, Line};
use crate::cli::responses::{Conversation, parse};
use crate::cli::show::{self, on_one_line};
use crate::cli::{EXIT_INCOMPLETE, Failed, progress, remark};
use crate::config::Config;
use crate::conversation::ConversationId;

#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// What `fastpaca export` wrote, or an export of ChatGPT, Claude, LibreChat or Open WebUI: its JSON, zip
    /// or folder [default: standard input].
    file: Option<PathBuf>,
    #[command(flatten)]
    naming: Naming,
    /// Print a summary in JSON.
    #[arg(long)]
    json: bool,
}

/// Whose the conversations are here.
#[derive(Debug, Args)]
struct Naming {
    /// Put this before the ID of each conversation.
    #[arg(long)]
    prefix: Option<String>,
    /// Set `user` in the metadata of each conversation.
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    user: Option<String>,
}

impl Naming {
    fn id(&self, in_file: &str) -> String {
        format!("{}{in_file}", self.prefix.as_deref().unwrap_or_default())
    }
}

/// What an import has done so far.
#[derive(Default)]
struct Summary {
    conversations: u64,
    sum: Appended,
    left_out: LeftOut,
    /// How many chats could not be read or stored.
    failed: u64,
}

impl Summary {
    fn add(&mut self, done: Appended) {
        self.conversations += 1;
        self.sum.events += done.events;
        self.sum.known += done.known;
    }

    fn fail(&mut self, chat: &str, why: &str) {
        self.failed += 1;
        remark(&on_one_line(&format!("{chat} is not imported: {why}")));
    }

    fn so_far(&self, error: String) -> String {
        match self.conversations {
            0 => error,
            count => format!("{error}. The {count} conversations before it are imported"),
        }
    }
}

pub(crate) async fn run(args: &ImportArgs, config: &Config) -> Result<String, Failed> {
    let client = args.node.client(config)?;
    let naming = &args.naming;
    let path = args.file.as_deref();
    let summary = if let Some(folder) = path.filter(|path| path.is_dir()) {
        products::import(&client, Archive::folder(folder)?, naming).await?
    } else {
        let name = input::name(path);
        let mut input = Input::open(path)?;
        match input.beginning()? {
            zip if zip.starts_with("PK\u{3}\u{4}") || zip.starts_with("PK\u{5}\u{6}") => {
                products::import(&client, Archive::zip(name, input)?, naming).await?
            }
            text if products::is_export(&text) => {
                products::import(&client, Archive::single(name, input), naming).await?
            }
            _ => import_lines(&client, &mut input, naming).await?,
        }
    };
    let Summary { conversations, sum: Appended { events, known }, left_out: LeftOut(left_out), failed } =
        summary;
    for (kind, count) in &left_out {
        remark(&format!("left out {kind}: {count}"));
    }
    let said = if args.json {
        let mut counts = json!({"conversations": conversations, "events": events, "deduped": known});
        if failed > 0 || !left_out.is_empty() {
            counts["failed"] = json!(failed);
            counts["left_out"] = json!(left_out);
        }
        format!("{counts}\n")
    } else {
        format!(
            "imported {conversations} conversations with {events} events, of which {known} were there already\n"
        )
    };
    if failed > 0 {
        show::put(said.as_bytes())?;
        let why = format!("the import is incomplete: {failed} chats are missing or unfinished");
        return Err(Failed { why, code: EXIT_INCOMPLETE });
    }
    Ok(said)
}

/// Imports a file in the form that `fastpaca export` writes.
async fn import_lines(client: &Client, input: &mut Input, naming: &Naming) -> Result<Summary, String> {
    let Checked { doubtful, trees } = check(input, naming).map_err(|error| explained(error, input))?;
    for Doubtful { id, fault } in doubtful {
        match client.patiently(Method::GET, &path_of(&id), Bytes::new()).await {
            Err(ClientError::Rejected { status: 404, .. }) => {
                return Err(format!("{fault}. Nothing was imported"));
            }
            response => drop(response.map_err(|error| error.about(&id))?),
        }
    }
    let bar = progress::bytes("importing", input.bytes());
    input.go_to_begin()?;
    let mut summary = Summary::default();
    while let Some(line) = input.next()? {
        let done = if trees.contains_key(&line.number) {
            import_tree(client, &line, input, naming).await
        } else {
            match Begun::from(client, fields_in(&line)?, naming).await {
                Ok(begun) => begun.import(input, &bar).await,
                Err(error) => Err(format!("line {}: {error}", line.number)),
            }
        };
        summary.add(done.map_err(|error| summary.so_far(error))?);
        bar.set_position(input.read_bytes());
    }
    bar.finish_and_clear();
    if summary.conversations == 0 {
        remark("warning: the input is empty");
    }
    Ok(summary)
}

async fn import_tree(
    client: &Client,
    first: &Line,
    input: &mut Input,
    naming: &Naming,
) -> Result<Appended, String> {
    let fields = fields_in(first)?;
    let id = naming.id(&fields.id()?);
    let tree = parents::read(first, &fields, input)?;
    let done =
        Load::new(client, &id, &tree, None).run(&fields, naming, |placed| placed.message.clone()).await;
    done.map_err(|(Stopped::Unfit(why) | Stopped::Failed(why))| format!("{}: {why}", on_one_line(&id)))
}

/// Reads a line that was found to begin a conversation.
fn fields_in(line: &Line) -> Result<ConversationFields<'_>, String> {
    ConversationFields::read(Beginning::read(&line.text).ok_or("the input has changed while it was read")?)
}

#[derive(Default)]
struct Checked {
    doubtful: Vec<Doubtful>,
    /// The conversations whose lines name their parents: the number of the first line, and where it begins.
    trees: BTreeMap<u64, InputPosition>,
}

/// An id that the server rejects, unless the conversation exists there.
struct Doubtful {
    id: String,
    fault: String,
}

/// Checks every line before anything is sent.
fn check(input: &mut Input, naming: &Naming) -> Result<Checked, String> {
    input.go_to_begin()?;
    let mut checked = Checked::default();
    let mut begun = None;
    let mut before = input.position();
    while let Some(line) = input.next()? {
        let at = |error| format!("line {}: {error}", line.number);
        if let Some(described) = Beginning::read(&line.text) {
            let fields = ConversationFields::read(described).map_err(at)?;
            let id = naming.id(&fields.id().map_err(at)?);
            let parsed = ConversationId::parse(&id).map_err(|error| at(error.to_string()))?;
            if let Some(fault) = parsed.new_id_fault() {
                checked.doubtful.push(Doubtful { id, fault: at(format!("a conversation id {fault}")) });
            }
            begun = Some((line.number, before));
            checked.trees.extend(begun.filter(|_| fields.leaf.is_some()));
        } else if begun.is_none() {
            recognise::json(&line.text).map_err(at)?;
            return Err(at("no conversation was begun".to_owned()));
        } else if Child::read(&line.text).is_some() {
            checked.trees.extend(begun);
        } else {
            recognise::check_event(&line.text).map_err(at)?;
        }
        before = input.position();
    }
    for position in checked.trees.values() {
        input.go_to(*position)?;
        if let Some(first) = input.next()? {
            parents::read(&first, &fields_in(&first)?, input)?;
        }
    }
    Ok(checked)
}

/// Explains why nothing was imported. If the file is not an export, names the kind of file that it seems to
/// be.
fn explained(error: String, input: &mut Input) -> String {
    let beginning = input.beginning().unwrap_or_default();
    if Beginning::read(recognise::first_line(&beginning)).is_some() {
        return format!("{error}. Nothing was imported");
    }
    if beginning.split_whitespace().collect::<String>() == "[]" {
        return "the file is an empty list: the export has no chats".to_owned();
    }
    format!(
        "{error}{}. Nothing was imported: it takes what `fastpaca export` writes, and the exports of {}; \
         docs/guides/import.md says how to convert other files",
        recognise::seems(&beginning),
        products::NAMES
    )
}

/// A conversation that exists and is ready for its events.
struct Begun<'a> {
    client: &'a Client,
    id: String,
    generation: Generation,
    /// The last event that it had before the import.
    last_seq: u64,
    token_budget: u64,
    edits: Edits,
    /// What to set after the import, as fields of a request: when it was last changed before it was
    /// exported, unless the server keeps no dates, and when it ends.
    times: Vec<String>,
    /// Whether to delete it after the import, because it was exported as deleted.
    is_deleted: bool,
    /// The list of its queued messages.
    queued: Option<String>,
}

impl<'a> Begun<'a> {
    /// Creates the conversation, or applies the settings to an existing one.
    async fn from(
        client: &'a Client,
        mut settings: ConversationFields<'_>,
        naming: &Naming,
    ) -> Result<Begun<'a>, String> {
        let id = naming.id(&settings.id()?);
        let is_deleted = settings.is_deleted();
        let path = path_of(&id);
        let is_newer_here = settings.is_outdated(client, &id).await.map_err(|error| error.about(&id))?;
        let body = settings.body(settings.metadata(naming, None));
        let response = match client.patiently(Method::PUT, &path, body.into()).await {
            // An earlier attempt has already deleted it at the end. If events are missing, appending them is
            // rejected as well.
            Err(ClientError::Rejected { status: 409, .. }) if is_deleted => {
                client.patiently(Method::GET, &path, Bytes::new()).await
            }
            response => response,
        };
        let response = response.map_err(|error| error.about(&id))?;
        let Conversation { version, last_seq, token_budget, created_at, .. } = parse(&response, &path)?;
        let updated_at = written(settings.updated_at).filter(|_| !is_deleted);
        let updated_at = updated_at.map(|at| format!(r#""updated_at":{at}"#));
        let times = updated_at.into_iter().chain(settings.expiry()).filter(|_| !is_newer_here).collect();
        if is_newer_here && settings.expiry().is_some() {
            remark(&format!(
                "{}: it was changed after the export, so it keeps its own expiry",
                on_one_line(&id)
            ));
        }
        let generation = Generation { created_at, version };
        Ok(Begun {
            client,
            id,
            generation,
            last_seq,
            token_budget,
            edits: settings.take_edits(),
            times,
            is_deleted,
            queued: settings.queued.map(|list| list.get().to_owned()),
        })
    }

    /// Appends the events that follow in the input, up to the next conversation.
    async fn import(&self, input: &mut Input, bar: &ProgressBar) -> Result<Appended, String> {
        let known = self.known(input).await?;
        let mut edits = self.edits.edits.as_slice();
        if known == 0 && self.last_seq > 0 {
            let id = on_one_line(&self.id);
            if edits.iter().any(Edit::rewinds) {
                return Err(format!(
                    "{id}: it has other events, so the file's `taken_back` does not fit: change the id"
                ));
            }
            if edits.iter().any(Edit::is_summary) {
                remark(&format!("{id}: it has other events, so the file's summaries are left out"));
            }
            if edits.iter().any(|edit| edit.kind == Kind::Metadata) {
                remark(&format!(
                    "{id}: it has other events, so the patched metadata of messages is left out"
                ));
            }
            edits = &[];
        }
        let unfinished = |error: ClientError| {
            format!("{}. Its rewinds or summaries may be missing: import it again", error.about(&self.id))
        };
        let mut target = Target::of(self, &self.edits).await.map_err(unfinished)?;
        let mut run = Run::first(self.client, &self.id).only_in(self.generation.clone());
        run.done = Appended { events: known, known };
        run.keeps_ids = self.edits.has_ids;
        run.is_copy = true;
        let mut batches = Batches::after(known);
        let mut copied = CopiedLines::of(edits);
        for _ in 0..known {
            next_event(input)?.inspect(|event| copied.pass(&event.text));
        }
        let mut edits = edits.iter().peekable();
        let mut last_seq = known;
        loop {
            let before = input.position();
            let next = next_event(input)?;
            while let Some(edit) = edits.next_if(|edit| edit.after_seq <= last_seq) {
                if let Some(rest) = batches.end() {
                    run.send(&rest).await?;
                }
                let before_result = next.as_ref().is_some_and(|next| is_result(&next.text));
                target.repeat(edit, before_result).await.map_err(unfinished)?;
                run.saw_version(target.version);
            }
            let Some(Line { number, text }) = next else { break };
            if let Some((copy, earlier)) = copied.upcoming()
                && edits.peek().is_none_or(|edit| edit.after_seq >= copy.to_seq)
            {
                if let Some(rest) = batches.end() {
                    run.send(&rest).await?;
                }
                for relation in earlier {
                    target.repeat(relation, false).await.map_err(unfinished)?;
                    run.saw_version(target.version);
                }
                let after = input.position();
                input.go_to(before)?;
                if copied.match_originals(copy, input)?
                    && target.append_copies(copy).await.map_err(unfinished)?
                {
                    copied.pass_copies();
                    run.saw_version(target.version);
                    run.done.events += copy.to_seq - last_seq;
                    last_seq = copy.to_seq;
                    batches = Batches::after(copy.to_seq);
                    continue;
                }
                input.go_to(after)?;
            }
            copied.pass(&text);
            last_seq += 1;
            target.version += 1;
            let event = Line { number, text: dated(text) };
            if let Some(full) = batches.add(&event) {
                run.send(&full).await?;
            }
            bar.set_position(input.read_bytes());
        }
        if let Some(rest) = batches.end() {
            run.send(&rest).await?;
        }
        if let Some(edit) = edits.find(|edit| edit.rewinds() || edit.is_summary()) {
            let id = on_one_line(&self.id);
            let seq = edit.after_seq;
            return Err(format!(
                "{id}: the file ends before event #{seq}, which a rewind or a summary follows"
            ));
        }
        if known < self.last_seq {
            // It has events of its own, so its times and its end are its own too.
            return Ok(run.done);
        }
        if let Some(list) = &self.queued {
            target.version = match queue::import(self.client, &self.id, list, self.edits.has_ids).await {
                Err(ClientError::Rejected { status: 409, .. }) if self.is_deleted => target.version,
                sent => sent.map_err(|error| error.about(&self.id))?,
            };
        }
        if !self.times.is_empty() {
            self.set_times(target.version).await?;
        }
        if self.is_deleted {
            match self.client.patiently(Method::DELETE, &path_of(&self.id), Bytes::new()).await {
                // With 404, its time was over already.
                Ok(_) | Err(ClientError::Rejected { status: 404, .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(run.done)
    }

    /// Sets the time of the last change to that of before the export, so that lists keep their order, and
    /// when the conversation ends. If another client has changed it since `version`, its times stay.
    async fn set_times(&self, version: u64) -> Result<(), String> {
        let body = format!(r#"{{{},"if_version":{version}}}"#, self.times.join(","));
        match self.client.patiently(Method::PUT, &path_of(&self.id), body.into()).await {
            Ok(_) | Err(ClientError::Rejected { status: 409, .. }) => Ok(()),
            Err(error) => Err(error.about(&self.id).into()),
        }
    }

    /// Returns how many of the events an earlier import has already appended: the log then begins with them.
    /// If the log begins with other events, the result is 0 and all events are appended.
    async fn known(&self, input: &mut Input) -> Result<u64, String> {
        let first = input.position();
        let mut attempts = 0;
        loop {
            let known = match self.last_seq {
                0 => Ok(0),
                _ => self.compare(input).await,
            };
            input.go_to(first)?;
            match known {
                Err(FailedAt::Node(error)) if attempts < ATTEMPTS_MAX && self.client.may_pass(&error) => {
                    attempts += 1;
                    sleep(ATTEMPTS_APART).await;
                }
                Err(FailedAt::Node(error)) => return Err(error.about(&self.id).into()),
                Err(FailedAt::Here(error)) => return Err(error),
                Ok(known) => return Ok(known),
            }
        }
    }

    /// Rejects a file that has most events of the log at the same positions, but not all. It is a corrected
    /// copy, and would double the conversation. A few equal events are chance: "hello", or a system prompt.
    async fn compare(&self, input: &mut Input) -> Result<u64, FailedAt> {
        let range = format!("{}/events?copy=true&from_seq=1&to_seq={}", path_of(&self.id), self.last_seq);
        let mut log = self.client.lines(&range, NDJSON).await.map_err(FailedAt::Node)?;
        let mut compared = 0;
        let mut equal = 0;
        let mut first_different = None;
        while let Some(event) = next_event(input).map_err(FailedAt::Here)? {
            let Some(logged) = log.next(RANGE_PATIENCE).await.map_err(FailedAt::Node)? else { break };
            compared += 1;
            if is_logged_as(&event.text, &logged) {
                equal += 1;
            } else {
                first_different.get_or_insert((event.number, compared));
            }
        }
        match first_different {
            None => Ok(equal),
            Some((line, seq)) if equal * 2 > compared => Err(FailedAt::Here(format!(
                "{}: it has {equal} of these events already, but line {line} differs from its event #{seq}. A log \
                 cannot be changed: erase the conversation first, or change the id",
                on_one_line(&self.id)
            ))),
            Some(_) => Ok(0),
        }
    }
}

/// Returns the next event of the same conversation; `None` at the next conversation or the end.
fn next_event(input: &mut Input) -> Result<Option<Line>, String> {
    let before = input.position();
    let event = input.next()?.filter(|line| Beginning::read(&line.text).is_none());
    if event.is_none() {
        input.go_to(before)?;
    }
    Ok(event)
}
