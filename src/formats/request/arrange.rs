//! Brings messages into the order that models expect: the assistant's output, the results of its calls, then
//! everything else.
//!
//! - Each call has exactly one result. The results directly follow the assistant's output, in the order of
//!   the calls.
//! - A result that came too late becomes text and keeps its position. So adding messages does not change the
//!   beginning of a request. The exceptions are calls that may stay open: one of Anthropic that reports more
//!   results to come, also through the AI SDK, and an asynchronous one of OpenAI.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::mem;

use super::block::{Block, CallKind, MessagePart, Output, ToolResult};
use super::note::{Change, Notes};
use super::read::{Content, Message, Speaker};
use super::repair::Calls;
use super::round::{CallOutcome, Pairing, Round};
use super::{Target, Unready};
use crate::Format;
use crate::family::Roles;
use crate::json::fields::{is_blank, json_as_text, literal};
use crate::json::{fields_of, get_field};
use crate::stored::kind;

/// How many turns, and calls in each, are searched for the call of a late result. This keeps the cost linear.
const LATE_TURNS_MAX: usize = 32;

/// A run of one speaker's parts within one message, or the tool results of a round.
#[derive(Clone, Debug)]
pub(crate) struct Turn<'a> {
    /// The position of the message that the turn comes from.
    pub(crate) at: usize,
    /// The turn's role in the request. Only results have the role `Tool`.
    pub(crate) speaker: Speaker,
    /// Whether no message is missing between the previous turn and this one.
    pub(crate) follows: bool,
    pub(crate) seam: Seam,
    pub(crate) content: TurnContent<'a>,
}

/// How a turn is attached to the one before it, for models that require an order of roles.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Seam {
    /// The format's usual rule applies.
    Usual,
    /// The two turns are written as one message.
    Joined,
    /// A short assistant message is inserted between the two turns.
    AfterReply,
}

/// The content of a turn.
#[derive(Clone, Debug)]
pub(crate) enum TurnContent<'a> {
    /// A single text, as a JSON string.
    Text(&'a [u8]),
    Pieces(Vec<MessagePart<'a>>),
    /// One outcome for each call of the preceding assistant turns, in the same order.
    Results(Vec<CallOutcome<'a>>),
}

impl TurnContent<'_> {
    /// Wraps the content in labels that mark it as a system message, so that the model does not take it for
    /// the user's. The Python package writes the same labels.
    fn label_as_system(&mut self) {
        let mut pieces = match self {
            TurnContent::Text(text) => vec![MessagePart::made(Block::Text(String::from_utf8_lossy(text)))],
            TurnContent::Pieces(pieces) => mem::take(pieces),
            TurnContent::Results(_) => return,
        };
        pieces.insert(0, MessagePart::text("[System message]"));
        pieces.push(MessagePart::text("[End of the system message]"));
        *self = TurnContent::Pieces(pieces);
    }
}

impl<'a> Turn<'a> {
    pub(crate) fn new(at: usize, speaker: Speaker, follows: bool, content: TurnContent<'a>) -> Turn<'a> {
        Turn { at, speaker, follows, seam: Seam::Usual, content }
    }

    pub(crate) fn is_empty(&self) -> bool {
        match &self.content {
            TurnContent::Text(_) => false,
            TurnContent::Pieces(pieces) => pieces.is_empty(),
            TurnContent::Results(results) => results.is_empty(),
        }
    }

    /// Whether it is a turn of the assistant without [output](MessagePart::is_output).
    pub(crate) fn is_empty_reply(&self) -> bool {
        self.speaker == Speaker::Assistant
            && matches!(&self.content, TurnContent::Pieces(pieces) if !pieces.iter().any(MessagePart::is_output))
            && !self.begins_with_compaction()
    }

    /// Whether its first part is a summary that Claude has written and signed.
    pub(crate) fn begins_with_compaction(&self) -> bool {
        let TurnContent::Pieces(pieces) = &self.content else { return false };
        let first = pieces.first().filter(|first| matches!(first.block, Block::Opaque));
        first.is_some_and(|first| {
            kind(&first.raw) == "compaction" && get_field(&first.raw, "signature").is_some()
        })
    }

    /// Its parts or its results, each with the position of its message.
    pub(crate) fn parts(&mut self) -> impl Iterator<Item = (usize, &mut MessagePart<'a>)> {
        let (pieces, results): (&mut [MessagePart<'a>], &mut [CallOutcome<'a>]) = match &mut self.content {
            TurnContent::Text(_) => (&mut [], &mut []),
            TurnContent::Pieces(pieces) => (pieces, &mut []),
            TurnContent::Results(results) => (&mut [], results),
        };
        let results = results.iter_mut().filter_map(|call| call.result.as_mut());
        let at = self.at;
        pieces.iter_mut().map(move |piece| (at, piece)).chain(results.map(|(at, piece)| (*at, piece)))
    }
}

/// The conversation in the order of the request.
#[derive(Debug)]
pub(crate) struct Arranged<'a> {
    /// What becomes the system prompt. Empty for OpenAI Responses, where system messages keep their
    /// positions.
    pub(crate) system: Vec<Turn<'a>>,
    pub(crate) turns: Vec<Turn<'a>>,
    /// Whether the request ends with output of the assistant, which the provider may continue.
    pub(crate) is_open: bool,
    /// Positions of the messages that begin a round.
    pub(crate) rounds: Vec<usize>,
    /// The [positions](CallOutcome::position) of the calls that the SDK handles before it calls the model.
    pub(crate) to_run: Vec<(usize, usize)>,
}

/// Builds an [`Arranged`] conversation, one message at a time.
pub(crate) struct Arranger<'a> {
    target: Target,
    /// Whether no message is missing between the last turn and the current message.
    follows: bool,
    calls: Calls<'a>,
    round: Option<Round<'a>>,
    /// Calls whose results may come in later rounds. Maps the id as sent to the id in the request.
    running: BTreeMap<Cow<'a, str>, Cow<'a, str>>,
    /// Calls of the AI SDK whose last result says that they are still running, by their id as sent.
    acknowledged: BTreeMap<Cow<'a, str>, CallOutcome<'a>>,
    done: Arranged<'a>,
}

impl<'a> Arranger<'a> {
    /// Begins a request of about this many messages. The calls at the `spared` positions are not repaired.
    pub(crate) fn new(target: Target, messages: usize, spared: &[(usize, usize)]) -> Arranger<'a> {
        let turns = Vec::with_capacity(messages);
        let done =
            Arranged { system: Vec::new(), turns, is_open: false, rounds: Vec::new(), to_run: Vec::new() };
        Arranger {
            target,
            follows: true,
            calls: Calls::new(target, spared),
            round: None,
            running: BTreeMap::new(),
            acknowledged: BTreeMap::new(),
            done,
        }
    }

    /// Skips the messages of a reused section. `follows` is false if messages are missing before it.
    pub(crate) fn skip_section(&mut self, follows: bool) {
        self.follows &= follows;
    }

    /// Adds the next message. `at` is its position.
    #[inline]
    pub(crate) fn message(
        &mut self,
        at: usize,
        message: &Message<'a>,
        content: Content<'a>,
        notes: &mut Notes<'a>,
    ) {
        self.follows &= message.follows;
        if message.speaker == Speaker::Assistant
            && self.round.as_ref().is_none_or(|round| round.end.is_some())
        {
            self.done.rounds.push(at);
        }
        match (message.speaker, content) {
            (Speaker::Assistant, Content::Text(text)) => {
                self.current_round();
                self.push(at, Speaker::Assistant, TurnContent::Text(text));
            }
            (Speaker::Assistant, Content::Pieces(pieces)) => self.assistant(at, message.seq, pieces, notes),
            (_, Content::Text(text)) => self.push_as_other(at, message, TurnContent::Text(text), notes),
            (_, Content::Pieces(pieces)) => self.other(at, message, pieces, notes),
        }
    }

    fn push(&mut self, at: usize, speaker: Speaker, content: TurnContent<'a>) {
        self.done.turns.push(Turn::new(at, speaker, self.follows, content));
        self.follows = true;
    }

    /// Returns the round that the assistant's next output belongs to. Begins a new round if another speaker
    /// has spoken in the current one.
    fn current_round(&mut self) -> &mut Round<'a> {
        match &mut self.round {
            Some(round) if round.end.is_some() && round.calls.is_empty() => round.begin_again(),
            Some(round) if round.end.is_some() => self.end_round(),
            _ => {}
        }
        self.round.get_or_insert_with(Round::default)
    }

    /// Marks the end of the assistant's output in this round. If the round has calls, reserves a turn for
    /// their results, which [`Self::end_round`] fills.
    fn end_output(&mut self, at: usize) {
        let Some(round) = &mut self.round else { return };
        if round.end.is_some() {
            return;
        }
        round.end = Some(self.done.turns.len());
        if !round.calls.is_empty() {
            self.push(at, Speaker::Tool, TurnContent::Results(Vec::new()));
        }
    }

    /// Ends the round, and moves its results into the turn that was reserved for them.
    fn end_round(&mut self) {
        let Some(mut round) = self.round.take() else { return };
        for call in round.calls.iter().filter(|call| call.must_be_left_out()) {
            if let Some(Turn { content: TurnContent::Pieces(pieces), .. }) =
                self.done.turns.get_mut(call.position.0)
            {
                pieces[call.position.1].block = Block::Removed;
            }
        }
        let end = round.end.and_then(|end| self.done.turns.get_mut(end));
        if let Some(Turn { content: TurnContent::Results(results), .. }) = end {
            round.calls.retain(|call| !call.must_be_left_out());
            round.calls.iter_mut().for_each(|call| self.calls.repair_result(call));
            *results = round.calls;
        }
    }

    /// Closes the last round's calls up to this seq, so that they neither wait for a result nor are run by
    /// the SDK.
    pub(crate) fn close_calls(&mut self, messages: &[Message<'a>], upto_seq: u64) {
        for call in self.round.iter_mut().flat_map(|round| &mut round.calls) {
            let turn = self.done.turns.get(call.position.0);
            call.is_closed |= upto_seq > 0 && turn.is_some_and(|turn| messages[turn.at].seq <= upto_seq);
        }
    }

    /// Ends the last round. With `may_wait`, fails if calls of that round still wait for their results.
    pub(crate) fn finish(
        mut self,
        messages: &[Message<'a>],
        notes: &mut Notes<'a>,
        may_wait: bool,
    ) -> Result<Arranged<'a>, Unready> {
        if let Some(round) = &mut self.round {
            let is_last = round.end.is_none_or(|end| end + 1 >= self.done.turns.len());
            let ids = round.waits_for(is_last);
            if may_wait && !ids.is_empty() && !round.has_user_spoken {
                return Err(Unready::AwaitingResults { ids });
            }
            let to_run = round.calls.iter().filter(|call| call.runs && call.result.is_none());
            self.done.to_run = to_run.map(|call| call.position).collect();
            if !round.calls.is_empty() {
                self.end_output(self.done.turns.last().map_or(0, |turn| turn.at));
            }
            self.done.is_open = self.round.as_ref().is_some_and(|round| round.end.is_none());
            self.end_round();
        }
        let turns = &self.done.turns;
        for turn in turns {
            let TurnContent::Results(results) = &turn.content else { continue };
            for call in results.iter().filter(|call| call.result.is_none() && !call.runs) {
                notes.about(messages[turns[call.position.0].at].seq, Change::Interrupted, call.name.clone());
            }
        }
        Ok(self.done)
    }

    /// Adds the parts of a message of the assistant.
    fn assistant(&mut self, at: usize, seq: u64, pieces: Vec<MessagePart<'a>>, notes: &mut Notes<'a>) {
        let mut kept = Vec::with_capacity(pieces.len());
        let mut has_result = false;
        let mut is_new_step = false;
        let mut pieces = pieces.into_iter();
        while let Some(mut piece) = pieces.next() {
            let is_of_call = match piece.block {
                Block::Steering => {
                    self.say(at, mem::take(&mut kept));
                    let said = pieces.by_ref().take_while(|piece| !matches!(piece.block, Block::Step));
                    self.steer(at, said.collect());
                    has_result = false;
                    continue;
                }
                Block::Step => {
                    is_new_step = true;
                    continue;
                }
                Block::Call(_)
                | Block::ToolResult(_)
                | Block::Permission { .. }
                | Block::Permitted { .. } => true,
                _ => false,
            };
            if has_result && (is_new_step || !is_of_call) {
                // A `UIMessage` has its results inside the assistant's message. Parts after them belong to
                // the next round.
                self.say(at, mem::take(&mut kept));
                self.end_output(at);
                has_result = false;
            }
            is_new_step = false;
            self.current_round();
            self.follow_async_call(&piece, notes);
            let position = (self.done.turns.len(), kept.len());
            let Some(round) = &mut self.round else { continue };
            match &piece.block {
                Block::Call(call) if call.kind == CallKind::Repeatable && round.awaits(call.id.clone()) => {}
                Block::Call(call) => {
                    let call = self.calls.repair(call.clone(), &mut piece, position, seq, notes);
                    match call.known_as.0.clone().filter(|_| is_async(&piece)) {
                        Some(id) => _ = self.running.insert(id, call.id),
                        None => round.add_call(call),
                    }
                    kept.push(piece);
                }
                Block::ToolResult(_) => match round.add_result(at, piece) {
                    Pairing::Paired(_) => has_result = true,
                    Pairing::Repeated => notes.add(seq, Change::RepeatedResult),
                    Pairing::Stray(stray) => kept.extend(result_as_text(stray, seq, notes)),
                },
                Block::Permission { id, call } => match round.permission(id.clone(), call.clone()) {
                    Some(request_id) => {
                        piece.set(&["toolCallId"], Some(&literal(request_id)));
                        kept.push(piece);
                    }
                    None => notes.add(seq, Change::Unpaired),
                },
                Block::Permitted { id } => _ = round.permit(id, piece.raw.clone()),
                _ => kept.push(piece),
            }
        }
        self.say(at, kept);
    }

    /// Adds a turn of the assistant, unless it would be empty.
    fn say(&mut self, at: usize, pieces: Vec<MessagePart<'a>>) {
        if !pieces.is_empty() {
            self.current_round();
            self.push(at, Speaker::Assistant, TurnContent::Pieces(pieces));
        }
    }

    /// Adds a turn of the user from inside a message of the assistant, unless it would be empty.
    fn steer(&mut self, at: usize, pieces: Vec<MessagePart<'a>>) {
        if pieces.is_empty() {
            return;
        }
        self.end_output(at);
        if let Some(round) = &mut self.round {
            round.has_user_spoken = true;
        }
        self.push(at, Speaker::User, TurnContent::Pieces(pieces));
    }

    /// Adds a turn of the user, the system or a tool. Leading system messages and those of a summary go into
    /// the system prompt instead. The planner relies on that for signed reasoning: see `moves_to_front`
    /// there.
    fn push_as_other(
        &mut self,
        at: usize,
        message: &Message<'a>,
        mut content: TurnContent<'a>,
        notes: &mut Notes<'a>,
    ) {
        let format = self.target.format;
        let is_system = message.speaker == Speaker::System;
        let may_be_directive =
            matches!(format, Format::Anthropic | Format::Bedrock | Format::GeminiInteractions);
        let is_prompt = (message.summary || self.done.turns.is_empty()) && !message.loads_tools;
        if is_system
            && is_prompt
            && format != Format::OpenaiResponses
            && !(may_be_directive && message.is_directive)
        {
            if !matches!(format, Format::OpenaiChat | Format::AiSdk) {
                fields_of(&message.fields).for_each(|field| {
                    notes.about(message.seq, Change::ForeignField, field.name.into_owned());
                });
            }
            self.done.system.push(Turn::new(at, Speaker::System, true, content));
            return;
        }
        // Older models of Anthropic and Bedrock reject the role `system` among the messages, so only a
        // message that needs the role keeps it.
        let roles = self.target.roles();
        let keeps_role = match format {
            _ if message.loads_tools => true,
            Format::OpenaiResponses if message.summary => roles == Roles::Any,
            Format::OpenaiChat | Format::OpenaiResponses => {
                roles < Roles::OneSystem || format == Format::OpenaiResponses && self.done.turns.is_empty()
            }
            _ => may_be_directive && (message.is_directive || !message.fields.is_empty()),
        };
        if is_system && !keeps_role {
            notes.add(message.seq, Change::SystemAsUser);
            let had_role = matches!(format, Format::OpenaiChat | Format::OpenaiResponses) && !message.summary;
            if had_role && self.target.is_fallback {
                content.label_as_system();
            }
        }
        self.end_output(at);
        if let Some(round) = &mut self.round {
            round.has_user_spoken |= !is_system;
        }
        self.push(at, if is_system && keeps_role { Speaker::System } else { Speaker::User }, content);
    }

    /// Adds the parts of a message that is not the assistant's.
    fn other(
        &mut self,
        at: usize,
        message: &Message<'a>,
        pieces: Vec<MessagePart<'a>>,
        notes: &mut Notes<'a>,
    ) {
        let mut own = Vec::new();
        let mut strays = Vec::new();
        for piece in pieces {
            match &piece.block {
                Block::ToolResult(_) => strays.extend(self.add_result(at, message.seq, piece, notes)),
                Block::Permitted { id } => {
                    self.end_output(at);
                    if !self.round.as_mut().is_some_and(|round| round.permit(id, piece.raw.clone())) {
                        notes.add(message.seq, Change::Unpaired);
                    }
                }
                Block::Call(call) => {
                    notes.add(message.seq, Change::Unpaired);
                    own.push(MessagePart::text(&format!("[tool call: {}]", call.name)));
                }
                Block::Step | Block::Steering => {}
                Block::Thought(_) | Block::Served(_) | Block::Permission { .. } => {
                    notes.add(message.seq, Change::Unpaired);
                }
                _ => own.push(piece),
            }
        }
        if !strays.is_empty() {
            self.push(at, Speaker::User, TurnContent::Pieces(strays));
        }
        if !own.is_empty() {
            self.push_as_other(at, message, TurnContent::Pieces(own), notes);
        }
    }

    /// Pairs a result with its call. If the result came too late or has no call, returns the parts that show
    /// it in a user message instead.
    fn add_result(
        &mut self,
        at: usize,
        seq: u64,
        piece: MessagePart<'a>,
        notes: &mut Notes<'a>,
    ) -> Vec<MessagePart<'a>> {
        self.follow_async_call(&piece, notes);
        self.end_output(at);
        let Block::ToolResult(ToolResult { id, is_running, .. }) = &piece.block else { return Vec::new() };
        let format = self.target.format;
        let may_be_late = piece.is_native && matches!(format, Format::Anthropic | Format::OpenaiResponses);
        let late_id = if may_be_late { id.clone() } else { None };
        let is_running = *is_running;
        let pairing = match &mut self.round {
            Some(round) => round.add_result(at, piece),
            None => Pairing::Stray(piece),
        };
        // A running or stray result may belong to a call in an earlier round, which lies in another section.
        notes.dependencies.forbids_reuse |= is_running || matches!(pairing, Pairing::Stray(_));
        match pairing {
            Pairing::Paired(request_id) => {
                if is_running
                    && format == Format::Anthropic
                    && let Some(id) = late_id
                {
                    self.running.insert(id, request_id);
                }
            }
            Pairing::Repeated => notes.add(seq, Change::RepeatedResult),
            Pairing::Stray(mut piece) => {
                let Some((id, request_id)) = late_id.and_then(|id| self.running.remove_entry(&id)) else {
                    self.name_tool(&mut piece);
                    return result_as_text(piece, seq, notes);
                };
                piece.set(format.provider().calls.result_fields[0], Some(&literal(&request_id)));
                if is_running {
                    self.running.insert(id, request_id);
                }
                return vec![piece];
            }
        }
        Vec::new()
    }

    /// Prepares the round for a result of an asynchronous tool of the AI SDK. An acknowledgement records its
    /// call. A late result makes that call wait again, so that it joins the results of the current round.
    fn follow_async_call(&mut self, piece: &MessagePart<'a>, notes: &mut Notes<'a>) {
        let Block::ToolResult(ToolResult { id: Some(id), is_running, .. }) = &piece.block else { return };
        let Some(round) = self.round.as_mut().filter(|_| self.target.replays_async_tools()) else { return };
        if let Some(call) = self.acknowledged.remove(id)
            && round.accepts_results()
            && !round.awaits(Some(id.clone()))
        {
            round.add_call(call);
        }
        if *is_running && let Some(call) = round.awaited(id.clone()) {
            self.acknowledged.insert(id.clone(), CallOutcome { permitted: None, ..call.clone() });
            // The late result may arrive in a later section, so no section can be reused.
            notes.dependencies.forbids_reuse = true;
        }
    }

    /// Gives a late result the name of its tool, if its call was made in one of the last turns.
    fn name_tool(&self, piece: &mut MessagePart<'a>) {
        let Block::ToolResult(result @ ToolResult { id: Some(_), name: None, .. }) = &mut piece.block else {
            return;
        };
        let rounds =
            self.done.turns.iter().rev().take(LATE_TURNS_MAX).filter_map(|turn| match &turn.content {
                TurnContent::Results(calls) => Some(calls.iter().take(LATE_TURNS_MAX)),
                _ => None,
            });
        result.name =
            rounds.flatten().find(|call| call.known_as.0 == result.id).map(|call| call.name.clone());
    }
}

/// Whether OpenAI lets the conversation go on while this call waits for its result.
fn is_async(call: &MessagePart<'_>) -> bool {
    call.is_item && call.raw.contains("\"async\"") && get_field(&call.raw, "async") == Some("true")
}

/// Turns a result without a waiting call into text and media.
fn result_as_text<'a>(piece: MessagePart<'a>, seq: u64, notes: &mut Notes<'a>) -> Vec<MessagePart<'a>> {
    let Block::ToolResult(ToolResult { name, output, .. }) = piece.block else { return Vec::new() };
    notes.add(seq, Change::StrayResult);
    output_as_text(name.as_deref().unwrap_or("an earlier tool call"), output)
}

/// The output of a tool as parts of a user message.
pub(super) fn output_as_text<'a>(tool: &str, output: Output<'a>) -> Vec<MessagePart<'a>> {
    let heading = MessagePart::text(&format!("[result of {tool}]"));
    let parts = match output {
        Output::Text(text) if is_blank(&text) => Vec::new(),
        Output::Text(text) => vec![MessagePart::made(Block::Text(text))],
        Output::Json(json) => vec![MessagePart::made(Block::Text(json_as_text(json).into()))],
        // Rebuild the parts, because a part has a different JSON shape in a result than in a message.
        Output::Pieces(pieces) => {
            let is_content =
                |piece: &MessagePart<'_>| matches!(piece.block, Block::Text(_) | Block::Media(_));
            pieces.into_iter().filter(is_content).map(|piece| MessagePart::made(piece.block)).collect()
        }
    };
    std::iter::once(heading).chain(parts).collect()
}
