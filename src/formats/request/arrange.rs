//! Brings messages into the order that models expect: what the assistant said, the results of its calls, then
//! everything else.
//!
//! - Each call has exactly one result. It comes directly after the assistant's words, in the order of the
//!   calls.
//! - No result is anywhere else. One that came too late becomes text at its own place. So the beginning of a
//!   request does not change when messages are added.

use std::borrow::Cow;
use std::mem;

use super::super::Format;
use super::block::{Answer, Block, Call, DENIED, Decision, Formats, MessagePart, Output};
use super::cache_marks::drop_old_marks;
use super::documents::name_old_documents;
use super::ids::Ids;
use super::json::{is_blank, literal};
use super::read::{Content, Message, Speaker};
use super::round::{CallOutcome, Round, Taken};
use super::tidy::{misplaced, tidy};
use super::{Note, Unready};

/// What one speaker said without interruption in one message, or the results of a round.
#[derive(Clone, Debug)]
pub(super) struct Turn<'a> {
    /// Position of the message that it comes from.
    pub(super) at: usize,
    pub(super) speaker: Speaker,
    /// Whether everything directly before it is in the request too.
    pub(super) follows: bool,
    pub(super) said: Said<'a>,
}

#[derive(Clone, Debug)]
pub(super) enum Said<'a> {
    /// As a JSON string.
    Text(&'a [u8]),
    Pieces(Vec<MessagePart<'a>>),
    /// One for each call of the round before, in the same order.
    Results(Vec<CallOutcome<'a>>),
}

impl Turn<'_> {
    fn is_empty(&self) -> bool {
        match &self.said {
            Said::Text(_) => false,
            Said::Pieces(pieces) => pieces.is_empty(),
            Said::Results(results) => results.is_empty(),
        }
    }
}

/// The conversation in the order of the request.
#[derive(Debug)]
pub(super) struct Arranged<'a> {
    /// System messages for the vendor's separate system prompt, if it has one.
    pub(super) system: Vec<Turn<'a>>,
    pub(super) turns: Vec<Turn<'a>>,
    pub(super) notes: Vec<Note>,
    /// The seq of the newest document, if older ones had to go for it. Otherwise 0.
    pub(super) displaced_by: u64,
}

pub(super) struct Arranger<'a> {
    format: Format,
    /// See [`Window`](super::Window).
    rebound: u64,
    /// Whether everything between the last turn and the current message is shown.
    follows: bool,
    ids: Ids<'a>,
    round: Option<Round<'a>>,
    done: Arranged<'a>,
}

impl<'a> Arranger<'a> {
    /// Begins a request of about this many messages.
    pub(super) fn new(format: Format, rebound: u64, messages: usize) -> Arranger<'a> {
        let turns = Vec::with_capacity(messages);
        let done = Arranged { system: Vec::new(), turns, notes: Vec::new(), displaced_by: 0 };
        Arranger { format, rebound, follows: true, ids: Ids::new(format), round: None, done }
    }

    /// Adds the next message. `at` is its position.
    pub(super) fn message(&mut self, at: usize, message: &Message<'a>, content: Content<'a>) {
        self.follows &= message.follows;
        match (message.speaker, content) {
            (_, Content::Blank) => self.note(message.seq, "An empty message is left out."),
            (Speaker::Assistant, Content::Text(text)) => {
                self.current_round();
                self.push(at, Speaker::Assistant, Said::Text(text));
            }
            (speaker, Content::Text(text)) => self.say_as_other(at, message, speaker, Said::Text(text)),
            (Speaker::Assistant, Content::Pieces(pieces)) => self.assistant(at, message, pieces),
            (speaker, Content::Pieces(pieces)) => self.pieces(at, message, speaker, pieces),
        }
    }

    fn note(&mut self, seq: u64, text: impl Into<Cow<'static, str>>) {
        self.done.notes.push(Note { seq, text: text.into() });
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
                pieces[call.place.1].block = Block::Aside;
            }
        }
        let end = round.end.and_then(|end| self.done.turns.get_mut(end));
        if let Some(Turn { said: Said::Results(results), .. }) = end {
            round.calls.retain(|call| !call.is_hopeless());
            *results = round.calls;
        }
    }

    pub(super) fn finish(mut self, messages: &[Message<'a>]) -> Result<Arranged<'a>, Unready> {
        let mut open = false;
        if let Some(round) = &mut self.round {
            let since = round.end.is_some_and(|end| end + 1 < self.done.turns.len());
            let ids = round.waits_for(since);
            if !ids.is_empty() && !round.asked {
                return Err(Unready::AwaitingResults { ids });
            }
            if !round.calls.is_empty() {
                self.place_results(self.done.turns.last().map_or(0, |turn| turn.at));
            }
            open = self.round.as_ref().is_some_and(|round| round.end.is_none());
            self.end_round();
        }
        self.tell_interrupted(messages);
        let gone = tidy(&mut self.done.turns, messages, self.format, open);
        self.done.notes.extend(gone);
        drop_old_marks(&mut self.done, self.format);
        if self.format == Format::Bedrock {
            name_old_documents(&mut self.done, messages);
        }
        self.done.turns.retain(|turn| !turn.is_empty());
        Ok(self.done)
    }

    fn tell_interrupted(&mut self, messages: &[Message<'_>]) {
        let Arranged { turns, notes, .. } = &mut self.done;
        for turn in turns.iter() {
            let Said::Results(results) = &turn.said else { continue };
            for call in results.iter().filter(|call| call.answer.is_none() && !call.runs) {
                let seq = messages[turns[call.place.0].at].seq;
                let text = format!(
                    "Its call of {} never got a result: the request says that it was interrupted.",
                    call.name
                );
                notes.push(Note { seq, text: text.into() });
            }
        }
    }

    fn assistant(&mut self, at: usize, message: &Message<'a>, pieces: Vec<MessagePart<'a>>) {
        let mut kept = Vec::with_capacity(pieces.len());
        let (mut answered, mut stepped) = (false, false);
        for piece in pieces {
            if !self.keeps(message, &piece) {
                continue;
            }
            if let Block::Step = piece.block {
                stepped = true;
                continue;
            }
            let call = matches!(piece.block, Block::Call(_) | Block::Exchange(_) | Block::Decided(_));
            if answered && (stepped || !call) {
                // A `UIMessage` has the results within the assistant's message. What follows them was said
                // later.
                self.say(at, Speaker::Assistant, mem::take(&mut kept));
                self.place_results(at);
                answered = false;
            }
            stepped = false;
            let place = (self.next_turn(), kept.len());
            match piece.block {
                Block::Exchange(exchange) => {
                    answered = true;
                    kept.extend(self.exchange(at, *exchange, place));
                }
                Block::Decided(decided) if decided.1.is_denied && self.format != Format::AiSdk => {
                    let (id, output) = (decided.0.id.clone(), Output::Text(Cow::Borrowed(DENIED)));
                    let denial = Answer { id, name: None, output, failed: true };
                    answered = true;
                    kept.extend(self.exchange(at, (decided.0, denial), place));
                }
                Block::Decided(decided) => kept.extend(self.decided(*decided, place)),
                Block::Answer(_) => {
                    if let Taken::No(stray) = self.answer_now(at, piece) {
                        kept.extend(result_as_text(stray));
                    }
                }
                Block::Permission { .. } => kept.extend(self.permission(piece)),
                Block::Call(_) => kept.push(self.call(piece, place)),
                _ => kept.push(piece),
            }
        }
        self.say(at, Speaker::Assistant, kept);
    }

    /// Adds a part that holds a call and its result. If the call came alone before, this is only its result.
    fn exchange(
        &mut self,
        at: usize,
        (call, answer): (Call<'a>, Answer<'a>),
        place: (usize, usize),
    ) -> Option<MessagePart<'a>> {
        let answer = MessagePart::made(Block::Answer(answer));
        let Taken::No(answer) = self.answer_now(at, answer) else { return None };
        let call = self.call(MessagePart::made(Block::Call(call)), place);
        self.answer_now(at, answer);
        Some(call)
    }

    /// Adds a call that the user has allowed or denied, unless it came alone before. The AI SDK acts on the
    /// decision if it finds the request for permission and the answer.
    fn decided(
        &mut self,
        (call, decision): (Call<'a>, Decision<'a>),
        place: (usize, usize),
    ) -> Vec<MessagePart<'a>> {
        let (mut kept, call_id) = (Vec::new(), call.id.clone());
        if !call_id.clone().is_some_and(|id| self.current_round().has_call(id)) {
            kept.push(self.call(MessagePart::made(Block::Call(call)), place));
        }
        if let (Format::AiSdk, Some(call)) = (self.format, call_id) {
            let asked = Block::Permission { id: decision.id.clone(), call };
            kept.extend(self.permission(MessagePart::of(Format::AiSdk, "", asked)));
            self.current_round().permit(&decision.id, Cow::Owned(decision.json));
        }
        kept
    }

    /// Adds a request for permission. It must have the id that the call has in the request.
    fn permission(&mut self, mut piece: MessagePart<'a>) -> Option<MessagePart<'a>> {
        let Block::Permission { id, call } = &piece.block else { return None };
        let (id, call) = (id.clone(), call.clone());
        let sent_id = self.current_round().permission(id.clone(), call.clone())?;
        if sent_id != call || piece.raw.is_empty() {
            let (id, call) = (literal(&id), literal(sent_id));
            let head = "{\"type\":\"tool-approval-request\",\"approvalId\":";
            piece.raw = Cow::Owned(format!("{head}{id},\"toolCallId\":{call}}}"));
        }
        Some(piece)
    }

    /// Position that the assistant's next turn will have.
    fn next_turn(&mut self) -> usize {
        self.current_round();
        self.done.turns.len()
    }

    /// Gives a result to its call, if the result is in the assistant's own message.
    fn answer_now(&mut self, at: usize, piece: MessagePart<'a>) -> Taken<'a> {
        let format = self.format;
        self.current_round().answer(at, piece, format)
    }

    fn call(&mut self, mut piece: MessagePart<'a>, place: (usize, usize)) -> MessagePart<'a> {
        if let Block::Call(call) = &mut piece.block {
            call.sent_id = self.ids.give(call.id.clone());
            if call.strict && call.id.as_ref() != Some(&call.sent_id) {
                // The vendor accepts no other id for such a call. So it is written like a call of any other
                // vendor.
                call.strict = false;
                piece.formats = Formats::NONE;
            }
            let native = piece.formats.has(self.format);
            self.current_round().call(call, native, place);
        }
        piece
    }

    fn say(&mut self, at: usize, speaker: Speaker, pieces: Vec<MessagePart<'a>>) {
        if !pieces.is_empty() {
            if speaker == Speaker::Assistant {
                self.current_round();
            }
            self.push(at, speaker, Said::Pieces(pieces));
        }
    }

    /// Adds what the user, the system or a tool says.
    fn say_as_other(&mut self, at: usize, message: &Message<'a>, speaker: Speaker, said: Said<'a>) {
        let system = speaker == Speaker::System;
        let prompt = !matches!(self.format, Format::OpenaiChat | Format::OpenaiResponses);
        if system && prompt && (message.summary || self.done.turns.is_empty()) {
            self.done.system.push(Turn { at, speaker, follows: true, said });
            return;
        }
        if system && prompt {
            self.note(message.seq, "This system message is shown to the model as a message of the user.");
        }
        self.place_results(at);
        if let Some(round) = &mut self.round {
            round.asked |= !system;
        }
        self.push(at, speaker, said);
    }

    fn pieces(&mut self, at: usize, message: &Message<'a>, speaker: Speaker, pieces: Vec<MessagePart<'a>>) {
        let (mut said, mut strays) = (Vec::new(), Vec::new());
        for piece in pieces {
            if !self.keeps(message, &piece) {
                continue;
            }
            match piece.block {
                Block::Answer(_) => strays.extend(self.answer(at, message.seq, piece)),
                Block::Permitted { ref id } => {
                    let id = id.clone();
                    self.place_results(at);
                    if let Some(round) = &mut self.round {
                        round.permit(&id, piece.raw);
                    }
                }
                Block::Call(call) => said.push(marker(&call.name)),
                Block::Decided(decided) => said.push(marker(&decided.0.name)),
                Block::Exchange(exchange) => {
                    said.push(marker(&exchange.0.name));
                    said.extend(result_as_text(MessagePart::made(Block::Answer(exchange.1))));
                }
                Block::Step | Block::Thought(_) | Block::Served(_) | Block::Permission { .. } => {}
                _ => said.push(piece),
            }
        }
        if !strays.is_empty() {
            self.place_results(at);
            self.say(at, Speaker::User, strays);
        }
        if !said.is_empty() {
            self.say_as_other(at, message, speaker, Said::Pieces(said));
        }
    }

    /// Gives a result to its call. If it came too late or its call is missing, returns it as text.
    fn answer(&mut self, at: usize, seq: u64, piece: MessagePart<'a>) -> Vec<MessagePart<'a>> {
        self.place_results(at);
        let taken = match &mut self.round {
            Some(round) => round.answer(at, piece, self.format),
            None => Taken::No(piece),
        };
        match taken {
            Taken::Yes => Vec::new(),
            Taken::Again => {
                self.note(seq, "A tool result that came twice is shown once.");
                Vec::new()
            }
            Taken::No(piece) => {
                self.note(seq, "A tool result without a call that waits for it is shown as text.");
                result_as_text(piece)
            }
        }
    }

    /// Whether this vendor accepts a part. If not, notes why.
    fn keeps(&mut self, message: &Message<'a>, piece: &MessagePart<'a>) -> bool {
        let rebound = message.seq <= self.rebound;
        let why = misplaced(piece, self.format, message.beside, rebound);
        if let Some(why) = why.filter(|why| !why.is_empty()) {
            self.note(message.seq, why);
        }
        why.is_none()
    }
}

fn marker<'a>(name: &str) -> MessagePart<'a> {
    MessagePart::made(Block::Text(Cow::Owned(literal(&format!("[tool call: {name}]")))))
}

/// Turns a result into text.
fn result_as_text(piece: MessagePart<'_>) -> Vec<MessagePart<'_>> {
    let Block::Answer(Answer { name, output, .. }) = piece.block else { return Vec::new() };
    let of = name.map_or_else(|| "an earlier tool call".to_owned(), |name| name.into_owned());
    let heading = MessagePart::made(Block::Text(Cow::Owned(literal(&format!("[result of {of}]")))));
    let said = match output {
        Output::Text(text) if is_blank(&text) => Vec::new(),
        Output::Text(text) => vec![MessagePart::made(Block::Text(text))],
        Output::Json(json) => vec![MessagePart::made(Block::Text(Cow::Owned(literal(json))))],
        Output::Pieces(pieces) => pieces,
    };
    std::iter::once(heading).chain(said.into_iter().filter(|piece| !piece.is_blank())).collect()
}
