//! Reads a file of JSON lines: each line that [begins](super::beginning) a conversation, and its events.

use std::collections::BTreeMap;
use std::mem;

use futures_util::future::join_all;
use indicatif::ProgressBar;
use serde::Deserialize;

use super::beginning::{Beginning, ConversationFields};
use super::destination::{Destination, Options};
use super::event::{Conversion, text_digest_of};
use super::load::Load;
use super::log;
use super::owners::OneOwner;
use super::parents::{self, Child};
use super::products;
use super::report::{Imported, Report, Stopped};
use crate::cli::conversations::recognise;
use crate::cli::input::{Input, InputPosition, Line};
use crate::cli::remark;
use crate::cli::show::on_one_line;
use crate::conversation::ConversationId;
use crate::progress;

/// Number of small conversations that are stored concurrently.
const CONCURRENCY: usize = 32;
/// The most bytes in the lines of a small conversation.
const SMALL_BYTES_MAX: u64 = 256 << 10;

pub(super) async fn import(destination: &Destination<'_>, input: &mut Input) -> Result<Report, String> {
    let checked = check(input, destination.options).map_err(|error| explained(error, input))?;
    let bar = progress::bytes("importing", input.bytes());
    input.go_to_begin()?;
    let mut import = Import { destination, checked, bar, report: Report::default() };
    let mut small: Vec<(Chat, Input)> = Vec::new();
    while let Some(first) = input.next()? {
        let fields = fields_in(&first)?;
        let (id, had_checkpoints) = (destination.options.id(&fields.id()?), fields.had_checkpoints);
        let chat = Chat { first, id, had_checkpoints };
        let events = copy_if_small(&chat, input)?;
        // An ID that occurs again must find what its earlier lines have stored.
        if events.is_none()
            || small.len() == CONCURRENCY
            || small.iter().any(|(other, _)| other.id == chat.id)
        {
            import.store_all(mem::take(&mut small)).await?;
        }
        if let Some(events) = events {
            small.push((chat, events));
        } else {
            let result = import.store(&chat, input, &import.bar).await;
            import.count(&chat, result)?;
            // Skip the conversation's remaining lines, in case its import stopped early.
            while next_line(input)?.is_some() {}
        }
        import.bar.set_position(input.read_bytes());
    }
    import.store_all(small).await?;
    import.bar.finish_and_clear();
    if import.checked.conversations == 0 {
        remark("warning: the input is empty");
    }
    Ok(import.report)
}

struct Import<'a> {
    destination: &'a Destination<'a>,
    checked: Checked,
    bar: ProgressBar,
    report: Report,
}

/// A conversation of the file.
struct Chat {
    /// The line that begins it.
    first: Line,
    id: String,
    had_checkpoints: bool,
}

impl Import<'_> {
    /// Stores conversations concurrently. Their writes share the flushes of the disk, which costs far less
    /// CPU.
    async fn store_all(&mut self, mut chats: Vec<(Chat, Input)>) -> Result<(), String> {
        let hidden = ProgressBar::hidden();
        let results =
            join_all(chats.iter_mut().map(|(chat, events)| self.store(chat, events, &hidden))).await;
        chats.iter().zip(results).try_for_each(|((chat, _), result)| self.count(chat, result))
    }

    /// Stores a conversation, whose events are the next lines of `input`.
    async fn store(&self, chat: &Chat, input: &mut Input, bar: &ProgressBar) -> Result<Imported, Stopped> {
        let Chat { first, id, .. } = chat;
        let fields = fields_in(first)?;
        if !self.checked.trees.contains_key(&first.number) {
            return log::import(self.destination, id, fields, input, bar).await;
        }
        let tree = parents::read(first, &fields, input)?;
        let existing = self.destination.find(id).await?;
        let load = Load::new(self.destination, id, &tree, None, |event| text_digest_of(event));
        load.run(existing, &fields, |placed| placed.message.clone()).await
    }

    /// Adds a result to the report. Fails if the import cannot continue.
    fn count(&mut self, chat: &Chat, result: Result<Imported, Stopped>) -> Result<(), String> {
        let Chat { first, id, had_checkpoints } = chat;
        if let (Err(Stopped::Unfit(why)), 1) = (&result, self.checked.conversations) {
            return Err(format!("{}: {why}", on_one_line(id)));
        }
        self.report.without_checkpoints += u64::from(*had_checkpoints && result.is_ok());
        self.bar.suspend(|| self.report.add(&format!("line {}: {id}", first.number), result))
    }
}

/// Reads the events of a small conversation into memory. For a large one, `input` stays before its events.
fn copy_if_small(chat: &Chat, input: &mut Input) -> Result<Option<Input>, String> {
    let begin = input.position();
    let last_byte = (input.read_bytes() + SMALL_BYTES_MAX).saturating_sub(chat.first.text.len() as u64);
    while input.read_bytes() <= last_byte {
        if next_line(input)?.is_none() {
            return input.copy_from(begin).map(Some);
        }
    }
    input.go_to(begin).map(|()| None)
}

/// Reads a line that was found to begin a conversation.
fn fields_in(line: &Line) -> Result<ConversationFields<'_>, String> {
    ConversationFields::read(Beginning::read(&line.text).ok_or("the input has changed while it was read")?)
}

#[derive(Default)]
struct Checked {
    conversations: u64,
    /// The conversations whose lines name their parents: the number of the first line, and where it begins.
    trees: BTreeMap<u64, InputPosition>,
}

/// Checks every line before anything is sent.
fn check(input: &mut Input, options: &Options) -> Result<Checked, String> {
    input.go_to_begin()?;
    let mut checked = Checked::default();
    let mut begun = None;
    let mut owner = OneOwner::default();
    // For each event of the current conversation, whether its line has the message.
    let mut is_whole = Vec::new();
    let mut before = input.position();
    while let Some(line) = input.next()? {
        let at = |error| format!("line {}: {error}", line.number);
        if let Some(described) = Beginning::read(&line.text) {
            let fields = ConversationFields::read(described).map_err(at)?;
            let id = options.id(&fields.id().map_err(at)?);
            ConversationId::parse(&id).map_err(|error| at(error.to_string()))?;
            owner.check(fields.user().filter(|_| options.user.is_some())).map_err(at)?;
            begun = Some((line.number, before));
            checked.conversations += 1;
            checked.trees.extend(begun.filter(|_| fields.leaf.is_some()));
            is_whole.clear();
        } else if begun.is_none() {
            recognise::json(&line.text).map_err(at)?;
            return Err(at("no conversation was begun".to_owned()));
        } else if Child::read(&line.text).is_some() {
            checked.trees.extend(begun);
        } else if let Some(original) = original_of(&line.text) {
            if is_whole.get(original) != Some(&true) {
                return Err(at("`copy_of` must be the seq of an earlier message".to_owned()));
            }
            is_whole.push(false);
        } else {
            recognise::check_event(&line.text).map_err(at)?;
            Conversion::AnyCase.apply(&line.text).map_err(at)?;
            is_whole.push(true);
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
    if Beginning::read(recognise::first_line(&beginning)).is_some()
        || recognise::is_for(recognise::IMPORT, &beginning)
    {
        return format!("{error}. Nothing was imported");
    }
    if beginning.split_whitespace().collect::<String>() == "[]" {
        return "the file is an empty list: the export has no chats".to_owned();
    }
    // The parser's error comes second, since such a file is not damaged.
    let what = match recognise::described(&beginning) {
        Some(what) => format!("this seems to be {what}"),
        None => "this is not a file that can be imported".to_owned(),
    };
    format!(
        "{what} ({error}). Nothing was imported: it takes what `fastpaca export` writes, and the exports of \
         {}; docs/guides/import.md says how to convert other files",
        products::NAMES
    )
}

/// Returns the next line of the same conversation; `None` at the next conversation or the end.
pub(super) fn next_line(input: &mut Input) -> Result<Option<Line>, String> {
    let before = input.position();
    let line = input.next()?.filter(|line| Beginning::read(&line.text).is_none());
    if line.is_none() {
        input.go_to(before)?;
    }
    Ok(line)
}

/// For the line of a copy in a compact export, the index of its original among the events.
fn original_of(line: &str) -> Option<usize> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Reference {
        #[serde(rename = "seq")]
        _seq: u64,
        copy_of: usize,
    }
    let object = line.trim_start().starts_with('{').then_some(line)?;
    serde_json::from_str::<Reference>(object).ok()?.copy_of.checked_sub(1)
}

/// Reads the events of one conversation. A reference to an original reads as that original.
pub(super) struct EventLines<'a> {
    pub(super) input: &'a mut Input,
    /// The position of each event that was read so far.
    positions: Vec<InputPosition>,
    /// The line number of the last event in `positions`.
    last_number: u64,
}

impl EventLines<'_> {
    /// The next line of `input` is the first event.
    pub(super) fn of(input: &mut Input) -> EventLines<'_> {
        EventLines { input, positions: Vec::new(), last_number: 0 }
    }

    pub(super) fn next(&mut self) -> Result<Option<Line>, String> {
        let before = self.input.position();
        let Some(line) = next_line(self.input)? else { return Ok(None) };
        // Record each line only once, because callers seek back and read lines again.
        if line.number > self.last_number {
            self.last_number = line.number;
            self.positions.push(before);
        }
        let Some(original) = original_of(&line.text).and_then(|at| self.positions.get(at)) else {
            return Ok(Some(line));
        };
        let after = self.input.position();
        self.input.go_to(*original)?;
        let original = self.input.next()?;
        self.input.go_to(after)?;
        Ok(original.map(|original| Line { number: line.number, text: original.text }))
    }
}
