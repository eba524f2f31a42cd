//! Appends the log of an exported conversation, with its edits between the events.
//!
//! The events get seqs of the new log. The time at which an event was stored before becomes its own date,
//! `created_at`. If a conversation has an expiry, it is set after its last event.

use bytes::Bytes;
use http::Method;
use indicatif::ProgressBar;
use tokio::time::sleep;

use super::beginning::ConversationFields;
use super::copies::CopiedLines;
use super::destination::Destination;
use super::event::{Comparison, Conversion, compared_with, dated, has_unread_date, is_result};
use super::lines::EventLines;
use super::repeat::Target;
use super::report::{Imported, Stopped};
use crate::cli::conversations::batches::{Appended, Batch, Batches, Generation, Run};
use crate::cli::conversations::edits::{Edit, Edits, Kind};
use crate::cli::conversations::events::{NDJSON, RANGE_PATIENCE};
use crate::cli::conversations::export::FailedAt;
use crate::cli::conversations::queue;
use crate::cli::input::{Input, Line};
use crate::client::responses::{Conversation, parse};
use crate::client::{ATTEMPTS_APART, ATTEMPTS_MAX, Client, ClientError, path_of};

/// The warning for an erased conversation that begins at version 0 again, because a list of erasures cannot
/// distinguish it from the erased one.
const ERASURE_FORGOTTEN: &str = "was erased, but this cluster does not remember that. So a restore that applies \
    the erasure leaves the conversation out again: import it with --prefix instead";

/// The most bytes in the events of a conversation that is created together with them. They nearly always fit
/// into one batch.
const SHORT_BYTES_MAX: u64 = 64 << 10;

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
    /// Its events have at most `events_bytes`.
    pub(super) async fn from(
        destination: &Destination<'a>,
        id: &str,
        mut settings: ConversationFields<'_>,
        events_bytes: u64,
    ) -> Result<Begun<'a>, Stopped> {
        let existing = destination.find(id).await?;
        let Destination { client, options, .. } = *destination;
        let is_deleted = settings.is_deleted();
        let mut metadata = settings.metadata(options, None);
        if let Some(existing) = &existing {
            metadata = metadata.map(|metadata| existing.keep_user(metadata));
        }
        let newer = existing.as_ref().filter(|existing| settings.is_outdated_by(existing));
        let mut kept = Vec::new();
        // Do not report an exported tombstone that is deleted here too: its last change was an earlier
        // import's deletion.
        if let Some(newer) = newer.filter(|newer| !is_deleted || newer.status != "tombstoned") {
            let differs = metadata.as_ref().is_some_and(|metadata| metadata != newer.metadata());
            let own = [("metadata", differs), ("expiry", settings.expiry(options).is_some())];
            let own = own.into_iter().filter(|(_, differs)| *differs);
            kept.extend(
                own.map(|(what, _)| format!("its own {what}, because it was changed after the export")),
            );
        }
        let body = match newer {
            Some(_) => format!("{{{}}}", options.given_settings().join(",")),
            None => settings.body(options, metadata, existing.is_none()),
        };
        // A short conversation saves a request, unless a later step needs what `PUT` returns. Its versions
        // begin at 0, because `find` has checked that its ID was not erased.
        let is_plain = !settings.has_edits() && settings.queued.is_none() && !options.include_erased;
        let is_short = (1..=SHORT_BYTES_MAX).contains(&events_bytes);
        let (create, (generation, last_seq, token_budget)) = if existing.is_none() && is_plain && is_short {
            (Some(body), Default::default())
        } else {
            let Conversation { version, last_seq, token_budget, created_at, .. } =
                put(client, id, body, is_deleted).await?;
            (None, (Generation { created_at, version }, last_seq, token_budget))
        };
        let times = if newer.is_none() { settings.times(options) } else { Vec::new() };
        let was_erased = settings.erased_at.is_some();
        let is_erasure_forgotten = was_erased && generation.version == 0 && options.prefix.is_none();
        Ok(Begun {
            client,
            id: id.to_owned(),
            generation,
            create,
            last_seq,
            token_budget,
            is_newer: newer.is_some(),
            edits: settings.take_edits(),
            times,
            expiry_warning: settings.expiry_warning(options).filter(|_| newer.is_none()),
            was_erased,
            is_erasure_forgotten,
            is_deleted,
            queued: settings.queued.map(|list| list.get().to_owned()),
            kept,
        })
    }

    /// Appends the events that follow in the input, up to the next conversation.
    pub(super) async fn import(&self, input: &mut Input, bar: &ProgressBar) -> Result<Imported, Stopped> {
        let lines = &mut EventLines::of(input);
        let known = self.known(lines).await?;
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
        if known < self.last_seq {
            // The conversation has events that are not in the file, so it keeps its own times, expiry and
            // status.
            return Ok(imported);
        }
        if let Some(list) = &self.queued {
            target.version = match queue::import(self.client, &self.id, list, self.edits.has_ids).await {
                Err(ClientError::Rejected { status: 409, .. }) if self.is_deleted => target.version,
                sent => sent?,
            };
        }
        self.set_times(target.version).await?;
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

    /// Returns how many of the events an earlier import has already appended: the log then begins with them.
    /// If the log begins with other events, the result is 0 and all events are appended.
    async fn known(&self, lines: &mut EventLines<'_>) -> Result<u64, Stopped> {
        let first = lines.input.position();
        let mut attempts = 0;
        loop {
            let known = match self.last_seq {
                0 => Ok(0),
                _ => self.compare(lines).await,
            };
            lines.input.go_to(first)?;
            match known {
                Err(FailedAt::Node(error)) if attempts < ATTEMPTS_MAX && self.client.is_transient(&error) => {
                    attempts += usize::from(!self.client.is_waiting_its_turn(&error));
                    sleep(ATTEMPTS_APART).await;
                }
                Err(FailedAt::Node(error)) => return Err(error.into()),
                Err(FailedAt::Here(why)) => return Err(Stopped::Unfit(why)),
                Ok(known) => return Ok(known),
            }
        }
    }

    /// Compares the file with the log, and returns how many events are already stored. Rejects a file that
    /// matches most, but not all, events by position: it is a corrected copy, and would duplicate the
    /// conversation. A few equal events are coincidence, such as "hello" or a system prompt.
    async fn compare(&self, lines: &mut EventLines<'_>) -> Result<u64, FailedAt> {
        let range = format!("{}/events?copy=true&from_seq=1&to_seq={}", path_of(&self.id), self.last_seq);
        let mut log = self.client.lines(&range, NDJSON).await.map_err(FailedAt::Node)?;
        let mut compared = 0;
        let mut equal = 0;
        let mut first_different = None;
        let mut with_other_dates = Vec::new();
        let mut has_unread_dates = false;
        while let Some(event) = lines.next().map_err(FailedAt::Here)? {
            let Some(logged) = log.next(RANGE_PATIENCE).await.map_err(FailedAt::Node)? else { break };
            compared += 1;
            let logged = String::from_utf8_lossy(&logged);
            has_unread_dates |= has_unread_date(&event.text) || has_unread_date(&logged);
            match compared_with(&event.text, &logged) {
                Comparison::Equal => equal += 1,
                Comparison::Different => _ = first_different.get_or_insert((event.number, compared)),
                Comparison::OtherDate => with_other_dates.push((event.number, compared)),
            }
        }
        if has_unread_dates {
            equal += with_other_dates.len() as u64;
        } else {
            first_different = with_other_dates.into_iter().chain(first_different).min();
        }
        match first_different {
            None => Ok(equal),
            Some((line, seq)) if equal * 2 > compared => Err(FailedAt::Here(format!(
                "it has {equal} of these events already, but line {line} differs from its event #{seq}. A log \
                 cannot be changed: change the id, or erase the conversation and pass --include-erased"
            ))),
            Some(_) => Ok(0),
        }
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
