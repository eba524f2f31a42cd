//! Brings messages into the order that models expect: what the assistant said, the results of its calls, then
//! everything else.
//!
//! - Each call has exactly one result. It comes directly after the assistant's words, in the order of the
//!   calls.
//! - No result is anywhere else. One that came too late becomes text at its own place. So the beginning of a
//!   request does not change when messages are added. Only Anthropic has calls that stay open for more
//!   results.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::mem;

use super::block::{Answer, Block, CallKind, MessagePart, Output};
use super::note::{Change, Notes};
use super::read::{Content, Message, Speaker};
use super::repair::Calls;
use super::round::{CallOutcome, Round, Taken};
use super::{Target, Unready};
use crate::formats::Format;
use crate::formats::fields::{is_blank, json_as_text, literal};
use crate::formats::json::members;

/// How many turns, and calls in each, are searched for the call of a late result. This keeps the cost linear.
const LATE_TURNS_MAX: usize = 32;

/// What one speaker said without interruption in one message, or the results of a round.
#[derive(Clone, Debug)]
pub(crate) struct Turn<'a> {
    /// Position of the message that it comes from.
    pub(crate) at: usize,
    /// The role that it has in the request. Only results have that of a tool.
    pub(crate) speaker: Speaker,
    /// Whether everything directly before it is in the request too.
    pub(crate) follows: bool,
    pub(crate) said: Said<'a>,
}

#[derive(Clone, Debug)]
pub(crate) enum Said<'a> {
    /// As a JSON string.
    Text(&'a [u8]),
    Pieces(Vec<MessagePart<'a>>),
    /// One for each call of the round before, in the same order.
    Results(Vec<CallOutcome<'a>>),
}

impl<'a> Turn<'a> {
    pub(crate) fn is_empty(&self) -> bool {
        match &self.said {
            Said::Text(_) => false,
            Said::Pieces(pieces) => pieces.is_empty(),
            Said::Results(results) => results.is_empty(),
        }
    }

    /// Its parts or its results, each with the position of its message.
    pub(crate) fn parts(&mut self) -> impl Iterator<Item = (usize, &mut MessagePart<'a>)> {
        let (pieces, results): (&mut [MessagePart<'a>], &mut [CallOutcome<'a>]) = match &mut self.said {
            Said::Text(_) => (&mut [], &mut []),
            Said::Pieces(pieces) => (pieces, &mut []),
            Said::Results(results) => (&mut [], results),
        };
        let answers = results.iter_mut().filter_map(|result| result.answer.as_mut());
        let at = self.at;
        pieces.iter_mut().map(move |piece| (at, piece)).chain(answers.map(|(at, piece)| (*at, piece)))
    }
}

/// The conversation in the order of the request.
#[derive(Debug)]
pub(crate) struct Arranged<'a> {
    /// What becomes the system prompt. Empty for OpenAI Responses, where system messages keep their places.
    pub(crate) system: Vec<Turn<'a>>,
    pub(crate) turns: Vec<Turn<'a>>,
    /// Whether the provider may continue the assistant's last words.
    pub(crate) is_open: bool,
    /// Positions of the messages that begin a round.
    pub(crate) rounds: Vec<usize>,
}

pub(crate) struct Arranger<'a> {
    target: Target,
    /// Whether everything between the last turn and the current message is shown.
    follows: bool,
    calls: Calls<'a>,
    round: Option<Round<'a>>,
    /// Calls whose first result said that more would follow: their ids as sent, and in the request.
    running: BTreeMap<Cow<'a, str>, Cow<'a, str>>,
    done: Arranged<'a>,
}

impl<'a> Arranger<'a> {
    /// Begins a request of about this many messages.
    pub(crate) fn new(target: Target, messages: usize) -> Arranger<'a> {
        let turns = Vec::with_capacity(messages);
        let done = Arranged { system: Vec::new(), turns, is_open: false, rounds: Vec::new() };
        Arranger {
            target,
            follows: true,
            calls: Calls::new(target),
            round: None,
            running: BTreeMap::new(),
            done,
        }
    }

    /// Goes on behind a section, which `follows` the last message or not.
    pub(crate) fn pass(&mut self, follows: bool) {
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
                self.push(at, Speaker::Assistant, Said::Text(text));
            }
            (Speaker::Assistant, Content::Pieces(pieces)) => self.assistant(at, message.seq, pieces, notes),
            (_, Content::Text(text)) => self.say_as_other(at, message, Said::Text(text), notes),
            (_, Content::Pieces(pieces)) => self.other(at, message, pieces, notes),
        }
    }

    fn push(&mut self, at: usize, speaker: Speaker, said: Said<'a>) {
        self.done.turns.push(Turn { at, speaker, follows: self.follows, said });
        self.follows = true;
    }

    /// The assistant speaks. Returns the current round, or begins the next one.
    fn current_round(&mut self) -> &mut Round<'a> {
        match &mut self.round {
            Some(round) if round.end.is_some() && round.calls.is_empty() => round.begin_again(),
            Some(round) if round.end.is_some() => self.end_round(),
            _ => {}
        }
        self.round.get_or_insert_with(Round::default)
    }

    /// Something else follows the assistant's words. So the results have their place here.
    fn place_results(&mut self, at: usize) {
        let Some(round) = &mut self.round else { return };
        if round.end.is_some() {
            return;
        }
        round.end = Some(self.done.turns.len());
        if !round.calls.is_empty() {
            self.push(at, Speaker::Tool, Said::Results(Vec::new()));
        }
    }

    /// Ends the round: nothing can be added to it any more. Puts the results in their place.
    fn end_round(&mut self) {
        let Some(mut round) = self.round.take() else { return };
        for call in round.calls.iter().filter(|call| call.is_hopeless()) {
            if let Some(Turn { said: Said::Pieces(pieces), .. }) = self.done.turns.get_mut(call.place.0) {
                pieces[call.place.1].block = Block::Removed;
            }
        }
        let end = round.end.and_then(|end| self.done.turns.get_mut(end));
        if let Some(Turn { said: Said::Results(results), .. }) = end {
            round.calls.retain(|call| !call.is_hopeless());
            round.calls.iter_mut().for_each(|call| self.calls.repair_result(call));
            *results = round.calls;
        }
    }

    pub(crate) fn finish(
        mut self,
        messages: &[Message<'a>],
        notes: &mut Notes<'a>,
    ) -> Result<Arranged<'a>, Unready> {
        if let Some(round) = &mut self.round {
            let since = round.end.is_some_and(|end| end + 1 < self.done.turns.len());
            let ids = round.waits_for(since);
            if !ids.is_empty() && !round.asked {
                return Err(Unready::AwaitingResults { ids });
            }
            if !round.calls.is_empty() {
                self.place_results(self.done.turns.last().map_or(0, |turn| turn.at));
            }
            self.done.is_open = self.round.as_ref().is_some_and(|round| round.end.is_none());
            self.end_round();
        }
        let turns = &self.done.turns;
        for turn in turns {
            let Said::Results(results) = &turn.said else { continue };
            for call in results.iter().filter(|call| call.answer.is_none() && !call.runs) {
                notes.about(messages[turns[call.place.0].at].seq, Change::Interrupted, call.name.clone());
            }
        }
        Ok(self.done)
    }

    fn assistant(&mut self, at: usize, seq: u64, pieces: Vec<MessagePart<'a>>, notes: &mut Notes<'a>) {
        let mut kept = Vec::with_capacity(pieces.len());
        let (mut answered, mut stepped) = (false, false);
        for mut piece in pieces {
            let is_of_call = match piece.block {
                Block::Step => {
                    stepped = true;
                    continue;
                }
                Block::Call(_) | Block::Answer(_) | Block::Permission { .. } | Block::Permitted { .. } => {
                    true
                }
                _ => false,
            };
            if answered && (stepped || !is_of_call) {
                // A `UIMessage` has the results within the assistant's message. What follows them was said
                // later.
                self.say(at, mem::take(&mut kept));
                self.place_results(at);
                answered = false;
            }
            stepped = false;
            self.current_round();
            let place = (self.done.turns.len(), kept.len());
            let Some(round) = &mut self.round else { continue };
            match &piece.block {
                Block::Call(call) if call.kind == CallKind::Repeatable && round.awaits(call.id.clone()) => {}
                Block::Call(call) => {
                    round.call(self.calls.repair(call.clone(), &mut piece, place, seq, notes));
                    kept.push(piece);
                }
                Block::Answer(_) => match round.answer(at, piece) {
                    Taken::Yes(_) => answered = true,
                    Taken::Again => notes.add(seq, Change::RepeatedResult),
                    Taken::No(stray) => kept.extend(result_as_text(stray, seq, notes)),
                },
                Block::Permission { id, call } => match round.permission(id.clone(), call.clone()) {
                    Some(sent_id) => {
                        piece.set(&["toolCallId"], Some(&literal(sent_id)));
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

    /// Adds what the assistant says.
    fn say(&mut self, at: usize, pieces: Vec<MessagePart<'a>>) {
        if !pieces.is_empty() {
            self.current_round();
            self.push(at, Speaker::Assistant, Said::Pieces(pieces));
        }
    }

    /// Adds what the user, the system or a tool says.
    fn say_as_other(&mut self, at: usize, message: &Message<'a>, said: Said<'a>, notes: &mut Notes<'a>) {
        let (format, is_system) = (self.target.format, message.speaker == Speaker::System);
        let may_be_directive = matches!(format, Format::Anthropic | Format::Bedrock);
        let is_prompt = message.summary || self.done.turns.is_empty();
        if is_system
            && is_prompt
            && format != Format::OpenaiResponses
            && !(may_be_directive && message.is_directive)
        {
            if !matches!(format, Format::OpenaiChat | Format::AiSdk) {
                members(&message.fields).for_each(|field| {
                    notes.about(message.seq, Change::ForeignField, field.name.into_owned());
                });
            }
            return self.done.system.push(Turn { at, speaker: Speaker::System, follows: true, said });
        }
        // Older models of Anthropic and Bedrock reject the role here, so it stays only where it is needed.
        let keeps_role = match format {
            Format::OpenaiChat | Format::OpenaiResponses => !self.target.strict,
            _ => may_be_directive && (message.is_directive || !message.fields.is_empty()),
        };
        if is_system && !keeps_role {
            notes.add(message.seq, Change::SystemAsUser);
        }
        self.place_results(at);
        if let Some(round) = &mut self.round {
            round.asked |= !is_system;
        }
        self.push(at, if is_system && keeps_role { Speaker::System } else { Speaker::User }, said);
    }

    /// Adds the parts of a message that is not the assistant's.
    fn other(
        &mut self,
        at: usize,
        message: &Message<'a>,
        pieces: Vec<MessagePart<'a>>,
        notes: &mut Notes<'a>,
    ) {
        let (mut said, mut strays) = (Vec::new(), Vec::new());
        for piece in pieces {
            match &piece.block {
                Block::Answer(_) => strays.extend(self.answer(at, message.seq, piece, notes)),
                Block::Permitted { id } => {
                    self.place_results(at);
                    if !self.round.as_mut().is_some_and(|round| round.permit(id, piece.raw.clone())) {
                        notes.add(message.seq, Change::Unpaired);
                    }
                }
                Block::Call(call) => {
                    notes.add(message.seq, Change::Unpaired);
                    said.push(MessagePart::text(&format!("[tool call: {}]", call.name)));
                }
                Block::Step => {}
                Block::Thought(_) | Block::Served(_) | Block::Permission { .. } => {
                    notes.add(message.seq, Change::Unpaired);
                }
                _ => said.push(piece),
            }
        }
        if !strays.is_empty() {
            self.push(at, Speaker::User, Said::Pieces(strays));
        }
        if !said.is_empty() {
            self.say_as_other(at, message, Said::Pieces(said), notes);
        }
    }

    /// Gives a result to its call. If it came too late or its call is missing, returns what stands for it.
    fn answer(
        &mut self,
        at: usize,
        seq: u64,
        piece: MessagePart<'a>,
        notes: &mut Notes<'a>,
    ) -> Vec<MessagePart<'a>> {
        self.place_results(at);
        let Block::Answer(Answer { id, is_running, .. }) = &piece.block else { return Vec::new() };
        let open = id.clone().filter(|_| piece.is_native && self.target.format == Format::Anthropic);
        let is_running = *is_running;
        let taken = match &mut self.round {
            Some(round) => round.answer(at, piece),
            None => Taken::No(piece),
        };
        // Such results look for their call in earlier rounds.
        notes.ties.is_entangled |= is_running || matches!(taken, Taken::No(_));
        match taken {
            Taken::Yes(sent_id) => self.running.extend(open.filter(|_| is_running).map(|id| (id, sent_id))),
            Taken::Again => notes.add(seq, Change::RepeatedResult),
            Taken::No(mut piece) => {
                let Some((id, sent_id)) = open.and_then(|id| self.running.remove_entry(&id)) else {
                    self.name_tool(&mut piece);
                    return result_as_text(piece, seq, notes);
                };
                piece.set(&["tool_use_id"], Some(&literal(&sent_id)));
                self.running.extend(is_running.then_some((id, sent_id)));
                return vec![piece];
            }
        }
        Vec::new()
    }

    /// Gives a late result the name of its tool, if its call was made in one of the last turns.
    fn name_tool(&self, piece: &mut MessagePart<'a>) {
        let Block::Answer(answer @ Answer { id: Some(_), name: None, .. }) = &mut piece.block else { return };
        let rounds = self.done.turns.iter().rev().take(LATE_TURNS_MAX).filter_map(|turn| match &turn.said {
            Said::Results(calls) => Some(calls.iter().take(LATE_TURNS_MAX)),
            _ => None,
        });
        answer.name =
            rounds.flatten().find(|call| call.known_as.0 == answer.id).map(|call| call.name.clone());
    }
}

/// Turns a result into text.
fn result_as_text<'a>(piece: MessagePart<'a>, seq: u64, notes: &mut Notes<'a>) -> Vec<MessagePart<'a>> {
    let Block::Answer(Answer { name, output, .. }) = piece.block else { return Vec::new() };
    notes.add(seq, Change::StrayResult);
    let heading =
        MessagePart::text(&format!("[result of {}]", name.as_deref().unwrap_or("an earlier tool call")));
    let said = match output {
        Output::Text(text) if is_blank(&text) => Vec::new(),
        Output::Text(text) => vec![MessagePart::made(Block::Text(text))],
        Output::Json(json) => vec![MessagePart::made(Block::Text(json_as_text(json).into()))],
        // The parts of a result have other shapes than those of a message.
        Output::Pieces(pieces) => {
            let is_content =
                |piece: &MessagePart<'_>| matches!(piece.block, Block::Text(_) | Block::Media(_));
            pieces.into_iter().filter(is_content).map(|piece| MessagePart::made(piece.block)).collect()
        }
    };
    std::iter::once(heading).chain(said).collect()
}
