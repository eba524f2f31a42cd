//! Appends the log of an exported conversation, with its edits between the events.
//!
//! The events get seqs of the new log. The time at which an event was stored before becomes its own date,
//! `created_at`. The conversation's dates are set after its last event.

use bytes::Bytes;
use http::Method;
use indicatif::ProgressBar;

use super::beginning::ConversationFields;
use super::copies::CopiedLines;
use super::destination::{Destination, Existing};
use super::event::{Conversion, dated, is_result};
use super::known;
use super::lines::EventLines;
use super::opening::Opening;
use super::repeat::Target;
use super::report::{Imported, Stopped};
use super::unfinished::Unfinished;
use crate::cli::conversations::batches::{Appended, Batch, Batches, Generation, Run};
use crate::cli::conversations::edits::{Edit, Edits, Kind};
use crate::cli::conversations::queue;
use crate::cli::input::{Input, Line};
use crate::client::responses::{Conversation, parse};
use crate::client::{Client, ClientError, path_of};
use crate::formats::json::items;

/// The warning for an erased conversation that begins at version 0 again, because a list of erasures cannot
/// distinguish it from the erased one.
const ERASURE_FORGOTTEN: &str = "was erased, but this cluster does not remember that. So a restore that applies \
    the erasure leaves the conversation out again: import it with --prefix instead";

/// The most bytes in the events of a conversation that is created together with them. They nearly always fit
/// into one batch.
const SHORT_BYTES_MAX: u64 = 64 << 10;

/// Imports the conversation whose events are the next lines of `input`.
pub(super) async fn import(
    destination: &Destination<'_>,
    id: &str,
    settings: ConversationFields<'_>,
    input: &mut Input,
    bar: &ProgressBar,
) -> Result<Imported, Stopped> {
    let events_bytes = input.bytes();
    let lines = &mut EventLines::of(input);
    let existing = destination.find(id).await?;
    let last_seq = existing.as_ref().map_or(0, |existing| existing.last_seq);
    let mut known = known::count(destination.client, id, last_seq, lines).await?;
    let begun = Begun::from(destination, id, settings, existing.as_ref(), known, events_bytes).await?;
    if begun.last_seq != last_seq {
        // Another client has appended meanwhile.
        known = known::count(destination.client, id, begun.last_seq, lines).await?;
    }
    begun.import(lines, known, bar).await
}

/// A conversation that is ready for the imported events.
pub(super) struct Begun<'a> {
    pub(super) client: &'a Client,
    pub(super) id: String,
    pub(super) generation: Generation,
    /// Its settings, if it does not exist yet, and its first events create it.
    create: Option<String>,
    /// The last event that it had before the import.
    pub(super) last_seq: u64,
    pub(super) token_budget: u64,
    /// Whether it was changed here after the export.
    pub(super) is_newer: bool,
    /// Whether an earlier import has left it [unfinished](super::unfinished).
    pub(super) is_resumed: bool,
    /// Whether it is marked as unfinished now.
    is_marked: bool,
    edits: Edits,
    /// What to set after the import: see [`ConversationFields::times`].
    times: Vec<String>,
    expiry_warning: Option<&'static str>,
    /// Whether it was exported from a backup after its erasure.
    was_erased: bool,
    /// Whether it was created under its erased ID, in a cluster that does not remember the erasure.
    is_erasure_forgotten: bool,
    /// Whether to delete it after the import, because it was exported as deleted.
    is_deleted: bool,
    /// The list of its queued messages.
    queued: Option<String>,
    /// See [`Imported::kept`].
    kept: Vec<String>,
}

impl<'a> Begun<'a> {
    /// Creates the conversation, or applies the settings to an existing one that has not changed since.
    /// It has the first `known` events of the file, and these events have at most `events_bytes` in all.
    async fn from(
        destination: &Destination<'a>,
        id: &str,
        mut settings: ConversationFields<'_>,
        existing: Option<&Existing>,
        known: u64,
        events_bytes: u64,
    ) -> Result<Begun<'a>, Stopped> {
        let Destination { client, options, .. } = *destination;
        let is_deleted = settings.is_deleted();
        let edits = settings.take_edits();
        let Opening { body, is_newer, is_resumed, is_marked, kept } =
            Opening::of(destination, id, &settings, &edits, existing, known).await?;
        // A short conversation saves a request, unless a later step needs what `PUT` returns. Its versions
        // begin at 0, because `find` has checked that its ID was not erased.
        let needs_budget = edits.edits.iter().any(|edit| edit.kind == Kind::Settings);
        let is_plain = !needs_budget && settings.queued.is_none() && !options.include_erased;
        let is_short = (1..=SHORT_BYTES_MAX).contains(&events_bytes);
        let (create, (generation, last_seq, token_budget)) = if existing.is_none() && is_plain && is_short {
            (Some(body), Default::default())
        } else {
            // The file's metadata replaces that of an existing conversation.
            let updating = existing.is_some().then(|| client.only_updating());
            let Conversation { version, last_seq, token_budget, created_at, .. } =
                put(updating.as_ref().unwrap_or(client), id, body, is_deleted).await?;
            (None, (Generation { created_at, version }, last_seq, token_budget))
        };
        let times = if is_newer { Vec::new() } else { settings.times(options) };
        let was_erased = settings.erased_at.is_some();
        let is_erasure_forgotten = was_erased && generation.version == 0 && options.prefix.is_none();
        Ok(Begun {
            client,
            id: id.to_owned(),
            generation,
            create,
            last_seq,
            token_budget,
            is_newer,
            is_resumed,
            is_marked,
            edits,
            times,
            expiry_warning: settings.expiry_warning(options).filter(|_| !is_newer),
            was_erased,
            is_erasure_forgotten,
            is_deleted,
            queued: settings.queued.map(|list| list.get().to_owned()),
            kept,
        })
    }

    /// Appends the events that follow in the input, up to the next conversation.
    async fn import(
        &self,
        lines: &mut EventLines<'_>,
        known: u64,
        bar: &ProgressBar,
    ) -> Result<Imported, Stopped> {
        let mut kept = self.kept.clone();
        let mut edits = self.edits.edits.as_slice();
        if known == 0 && self.last_seq > 0 {
            if self.was_erased {
                let why = "another conversation has taken its ID since the erasure: import it with --prefix";
                return Err(Stopped::Unfit(why.to_owned()));
            }
            if edits.iter().any(Edit::rewinds) {
                let why = "it has other events, so the file's `taken_back` does not fit: change the id";
                return Err(Stopped::Unfit(why.to_owned()));
            }
            if edits.iter().any(|edit| edit.is_summary() || edit.kind == Kind::Metadata) {
                kept.push(
                    "other events, so the file's summaries and patched metadata are left out".to_owned(),
                );
            }
            edits = &[];
        }
        let mut imported = self.append(lines, known, edits, bar).await?;
        imported.kept.splice(..0, kept);
        imported.warnings.extend(self.is_erasure_forgotten.then_some(ERASURE_FORGOTTEN));
        Ok(imported)
    }

    /// Appends the events after the first `known` ones, and repeats the edits.
    async fn append(
        &self,
        lines: &mut EventLines<'_>,
        known: u64,
        edits: &[Edit],
        bar: &ProgressBar,
    ) -> Result<Imported, Stopped> {
        let unfinished = |error: ClientError| match Stopped::from(error) {
            Stopped::Failed(why) => Stopped::Failed(format!(
                "{why}. The rewinds or summaries of {} may be missing: import it again",
                self.id
            )),
            stopped => stopped,
        };
        let mut target = Target::of(self, &self.edits).await.map_err(unfinished)?;
        let run = Run::first(self.client, &self.id);
        let mut run = match &self.create {
            Some(settings) => run.creating(settings),
            None => run.only_in(self.generation.clone()),
        };
        run.done = Appended { events: known, known };
        run.keeps_ids = self.edits.has_ids;
        run.is_copy = true;
        let has_other_events = known == 0 && self.last_seq > 0;
        let conversion = if has_other_events { conversion(&run, lines).await? } else { Conversion::AnyCase };
        let mut batches = Batches::after(known);
        let mut copied = CopiedLines::of(edits);
        for _ in 0..known {
            lines.next()?.inspect(|event| copied.pass(&event.text));
        }
        let mut edits = edits.iter().peekable();
        let mut last_seq = known;
        loop {
            let before = lines.input.position();
            let next = lines.next()?;
            while let Some(edit) = edits.next_if(|edit| edit.after_seq <= last_seq) {
                send(&mut run, batches.end()).await?;
                let before_result = next.as_ref().is_some_and(|next| is_result(&next.text));
                target.repeat(edit, before_result).await.map_err(unfinished)?;
                run.saw_version(target.version);
            }
            let Some(Line { number, text }) = next else { break };
            if let Some((copy, earlier)) = copied.upcoming()
                && edits.peek().is_none_or(|edit| edit.after_seq >= copy.to_seq)
            {
                send(&mut run, batches.end()).await?;
                for relation in earlier {
                    target.repeat(relation, false).await.map_err(unfinished)?;
                    run.saw_version(target.version);
                }
                let after = lines.input.position();
                lines.input.go_to(before)?;
                if copied.match_originals(&copy, lines)?
                    && target.append_copies(&copy).await.map_err(unfinished)?
                {
                    copied.pass_copies(&copy);
                    run.saw_version(target.version);
                    run.done.events += copy.to_seq - last_seq;
                    last_seq = copy.to_seq;
                    batches = Batches::after(copy.to_seq);
                    continue;
                }
                lines.input.go_to(after)?;
            }
            copied.pass(&text);
            last_seq += 1;
            target.version += 1;
            let event = converted(&Line { number, text }, conversion)?;
            send(&mut run, batches.add(&event)).await?;
            bar.set_position(lines.input.read_bytes());
        }
        send(&mut run, batches.end()).await?;
        if let Some(edit) = edits.find(|edit| edit.rewinds() || edit.is_summary()) {
            let seq = edit.after_seq;
            return Err(Stopped::Unfit(format!(
                "the file ends before event #{seq}, which a rewind or a summary follows"
            )));
        }
        let mut imported = Imported { appended: run.done, ..target.finish().await.map_err(unfinished)? };
        // An interrupted import may have sent the queued messages, which have then joined the log.
        let joined = self.queued.as_deref().filter(|_| self.is_resumed).map_or(0, |list| items(list).count());
        if known < self.last_seq && known + joined as u64 != self.last_seq {
            // The conversation has events that are not in the file, so it keeps its own times, expiry and
            // status.
            self.unmark().await?;
            return Ok(imported);
        }
        if let Some(list) = &self.queued {
            target.version = match queue::import(self.client, &self.id, list, self.edits.has_ids).await {
                Err(ClientError::Rejected { status: 409, .. }) if self.is_deleted => target.version,
                sent => sent?,
            };
        }
        self.set_times(target.version).await?;
        self.unmark().await?;
        imported.warnings.extend(self.expiry_warning);
        if self.is_deleted {
            match self.client.patiently(Method::DELETE, &path_of(&self.id), Bytes::new()).await {
                // `404` means that the conversation has already expired.
                Ok(_) | Err(ClientError::Rejected { status: 404, .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(imported)
    }

    async fn unmark(&self) -> Result<(), ClientError> {
        if self.is_marked { Unfinished::end(self.client, &self.id).await } else { Ok(()) }
    }

    /// Restores the exported `updated_at`, so that listings keep their order, and sets the expiry. If another
    /// client has changed the conversation since `version`, its times stay.
    async fn set_times(&self, mut version: u64) -> Result<(), ClientError> {
        let path = path_of(&self.id);
        for times in &self.times {
            let body = format!(r#"{{{times},"if_version":{version}}}"#);
            match self.client.patiently(Method::PUT, &path, body.into()).await {
                Err(ClientError::Rejected { status: 409, .. }) => break,
                response => version = parse::<Conversation>(&response?, &path)?.version,
            }
        }
        Ok(())
    }
}

/// Creates a conversation, or applies settings to it.
async fn put(client: &Client, id: &str, body: String, is_deleted: bool) -> Result<Conversation, ClientError> {
    let path = path_of(id);
    match client.patiently(Method::PUT, &path, body.into()).await {
        // An earlier import has already deleted the conversation. If events are missing, appending them is
        // rejected later.
        Err(ClientError::Rejected { status: 409, .. }) if is_deleted => client.read(&path).await,
        response => parse(&response?, &path),
    }
}

/// Returns the conversion of the earlier release that has appended these lines, or else the current one. If
/// the log begins with other events, only the batches' idempotency keys prevent duplicates.
async fn conversion(run: &Run<'_>, lines: &mut EventLines<'_>) -> Result<Conversion, Stopped> {
    let first = lines.input.position();
    for earlier in Conversion::EARLIER {
        let batch = earlier.first_own_batch(|| lines.next(), converted)?;
        lines.input.go_to(first)?;
        if let Some(batch) = batch
            && run.has_sent(&batch, 0).await.map_err(Stopped::Unfit)?
        {
            return Ok(earlier);
        }
    }
    Ok(Conversion::AnyCase)
}

/// Returns a line as it is sent.
fn converted(line: &Line, conversion: Conversion) -> Result<Line, String> {
    Ok(Line { number: line.number, text: dated(conversion.apply(&line.text)?.into_owned()) })
}

async fn send(run: &mut Run<'_>, batch: Option<Batch>) -> Result<(), Stopped> {
    let Some(batch) = batch else { return Ok(()) };
    run.send(&batch)
        .await
        .map_err(|why| if run.is_in_doubt() { Stopped::Failed(why) } else { Stopped::Unfit(why) })
}
