//! A simple model of windows: the rules of `window`, applied to whole lists, without reading backwards and
//! without shortcuts.

use std::collections::BTreeMap;

use super::super::window::SKIPPED_MAX;
use super::super::*;
use super::model::{Model, ModelWindow, PartAt, Shown};
use crate::messages::kinds::{is_reasoning, is_signed, is_silent, is_whole_exchange};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Who {
    User,
    Assistant,
    Results,
    System,
}

/// A live message with something that a model may be shown.
#[derive(Clone, Debug)]
struct Said {
    seq: u64,
    who: Who,
    plain: bool,
    edits: Vec<PartEdit>,
    tokens: u64,
    /// Tokens of its results that may be shortened.
    results: Vec<u64>,
    /// Tokens of its calls' arguments that may be shortened.
    arguments: Vec<u64>,
    is_shortened: bool,
    gone: bool,
}

/// A user message or a round. Its messages are in ascending order.
struct Piece {
    said: Vec<Said>,
    is_user_message: bool,
    /// It begins the log, or follows a summary.
    follows_gap: bool,
    /// It begins the log, or follows a summary that covers a user message.
    first: bool,
    /// The model has to continue it.
    open: bool,
    /// Signed reasoning is left in it.
    signed: bool,
    /// Its tokens before it was shortened to fit alongside its user message.
    tokens_alone: u64,
}

struct Log<'m> {
    messages: Vec<NewMessage>,
    /// The call of each result.
    links: BTreeMap<PartAt, PartAt>,
    policy: &'m Policy,
    /// Ranges of messages that were rewound.
    rewound: Vec<(u64, u64)>,
    /// Those ranges, and the ones that were summarised.
    replaced: Vec<std::ops::RangeInclusive<u64>>,
    transcript: Vec<u64>,
    for_request: bool,
}

impl Model {
    /// The window as of a version. It keeps all signed reasoning that the policy keeps.
    pub(super) fn window(&self, version: u64, budget: Option<u64>, for_request: bool) -> ModelWindow {
        let settings = self.settings_at(version);
        if !settings.policy.pairing() {
            return self.window_by_first_rules(version, budget);
        }
        let summaries = self.summaries_at(version);
        let events = &self.events[..self.last_seq_at(version) as usize];
        let messages: Vec<NewMessage> = events.iter().map(|event| event.message.clone()).collect();
        let rewound = summaries.iter().filter(|(.., replacement)| replacement.is_empty());
        let log = Log {
            links: self.pairs_at(version).into_iter().collect(),
            messages,
            policy: &settings.policy,
            rewound: rewound.map(|(from, to, _)| (*from, *to)).collect(),
            replaced: summaries.iter().map(|(from, to, _)| *from..=*to).collect(),
            transcript: self.transcript_at(version),
            for_request,
        };
        let covered = |seq: u64| summaries.iter().any(|(from, to, _)| (*from..=*to).contains(&seq));
        let first_seq = (1..).find(|seq| !log.is_gap(*seq)).unwrap();
        let first = log.messages.get(first_seq as usize - 1);
        let system = first.filter(|first| first.role == RoleKind::System && !covered(first_seq));
        let alone = |first: &&NewMessage| first.parts.iter().all(|part| part.tool == ToolRef::None);
        let system = system.filter(|_| log.who(first_seq).is_some()).filter(alone);
        let mut pieces = log.pieces(&covered, first_seq + u64::from(system.is_some()));
        // A message without anything for a model does not separate the last piece from a summary after it.
        let counts = |seq: &u64| !log.is_gap(*seq) && (covered(*seq) || log.who(*seq).is_some());
        let newest = (1..=log.messages.len() as u64).rev().find(counts);
        log.edit(&mut pieces, newest.is_some_and(covered));
        let says_something = |message: &NewMessage| !message.parts.iter().all(|part| is_silent(&part.kind));
        let blocks = self.blocks(version, &says_something);
        let leads = summaries.iter().any(|(from, _, replacement)| {
            *from == first_seq && replacement.first().is_some_and(|message| message.role == RoleKind::System)
        });
        let system = system.map(|message| (first_seq, u64::from(message.token_count)));
        let budget =
            budget.unwrap_or(settings.token_budget).min(self.overflow_at(version).unwrap_or(u64::MAX));
        let mut choice = Choice::new(&settings.policy, budget);
        if settings.policy.behaviour().shortens_results {
            shorten(
                &mut pieces,
                budget.saturating_sub(system.map_or(0, |(_, tokens)| tokens)),
                choice.max_tokens,
            );
        } else {
            pieces.iter_mut().for_each(|piece| piece.tokens_alone = size(&[piece]).0);
        }
        join_first_rounds(&mut pieces);
        choice.run(system, &pieces, &blocks, leads, for_request);
        let trigger = settings.trigger_ratio * settings.token_budget as f64;
        let is_shortened = |said: &Said| said.is_shortened && choice.live.contains(&said.seq);
        choice.forced |= pieces.iter().flat_map(|piece| &piece.said).any(is_shortened);
        let shown = choice.shown(system, &log, pieces, blocks);
        let used = shown.iter().map(|shown| shown.tokens).sum::<u64>();
        ModelWindow { used, needs_compaction: choice.forced || used > budget || used as f64 > trigger, shown }
    }
}

impl Log<'_> {
    fn call_of(&self, result: PartAt) -> Option<PartAt> {
        self.links.get(&result).copied().filter(|call| call.0 != result.0)
    }

    fn is_gap(&self, seq: u64) -> bool {
        self.rewound.iter().any(|(from, to)| (*from..=*to).contains(&seq))
    }

    fn parts(&self, seq: u64) -> &[PartMeta] {
        &self.messages[seq as usize - 1].parts
    }

    fn is_silent(&self, at: PartAt) -> bool {
        is_silent(&self.parts(at.0)[at.1].kind)
    }

    /// Whether a part is kept as a result. An exchange that resolves no earlier call is kept as a call.
    fn is_result(&self, at: PartAt) -> bool {
        match self.parts(at.0)[at.1].tool {
            ToolRef::Result(_) => true,
            ToolRef::Exchange(_) => self.links.contains_key(&at),
            _ => false,
        }
    }

    fn is_call(&self, at: PartAt) -> bool {
        self.parts(at.0)[at.1].tool != ToolRef::None && !self.is_result(at)
    }

    fn who(&self, seq: u64) -> Option<Who> {
        let speaker = match self.messages[seq as usize - 1].role {
            RoleKind::System => Who::System,
            RoleKind::User => Who::User,
            RoleKind::Other => Who::Assistant,
        };
        let mut results = 0;
        let mut named = 0;
        let mut others = 0;
        for (n, part) in self.parts(seq).iter().enumerate().filter(|(_, part)| !is_silent(&part.kind)) {
            let own = self.links.get(&(seq, n)).is_some_and(|call| call.0 == seq);
            if self.is_result((seq, n)) && !own && !is_whole_exchange(&part.kind) {
                results += 1;
                named += usize::from(self.call_of((seq, n)).is_some());
            } else {
                others += 1;
            }
        }
        match speaker {
            _ if results + others == 0 => None,
            Who::User if named > 0 || results > 0 && others == 0 => Some(Who::Results),
            Who::Assistant if results > 0 && others == 0 => Some(Who::Results),
            _ => Some(speaker),
        }
    }

    fn said(&self, seq: u64) -> Option<Said> {
        let plain = |part: &PartMeta| part.tool == ToolRef::None && !is_reasoning(&part.kind);
        Some(Said {
            seq,
            who: self.who(seq)?,
            plain: self.parts(seq).iter().all(plain),
            edits: vec![PartEdit::Keep; self.parts(seq).len()],
            tokens: self.messages[seq as usize - 1].token_count.into(),
            results: Vec::new(),
            arguments: Vec::new(),
            is_shortened: false,
            gone: false,
        })
    }

    /// Whether the user's message at `at` is an interjection. Results may follow before the assistant speaks
    /// again or `next`, the next user message. It is one if the newest call that they resolve is in the
    /// assistant's last words before the message.
    fn is_interjection(&self, stretch: &[Said], at: usize, next: usize) -> bool {
        let later = stretch[at + 1..next].iter().take_while(|said| said.who != Who::Assistant);
        let results = later.filter(|said| said.who == Who::Results);
        let calls = results.flat_map(|said| (0..self.parts(said.seq).len()).map(|n| (said.seq, n)));
        let Some((call, _)) = calls.filter_map(|at| self.call_of(at)).max_by_key(|call| call.0) else {
            return false;
        };
        let before = stretch[..at].iter().rev().skip_while(|said| said.who != Who::Assistant);
        before.take_while(|said| said.who == Who::Assistant).any(|said| said.seq == call)
    }

    fn pieces(&self, covered: &dyn Fn(u64) -> bool, first_seq: u64) -> Vec<Piece> {
        let mut pieces: Vec<Piece> = Vec::new();
        let mut stretches: Vec<Vec<Said>> = vec![Vec::new()];
        let seqs = first_seq..=self.messages.len() as u64;
        for seq in seqs.filter(|seq| !self.is_gap(*seq)) {
            if covered(seq) {
                stretches.push(Vec::new());
            } else {
                stretches.last_mut().unwrap().extend(self.said(seq));
            }
        }
        for stretch in stretches {
            let mut begins_turn = vec![false; stretch.len()];
            let mut next = stretch.len();
            for at in (0..stretch.len()).rev() {
                if stretch[at].who == Who::User && !self.is_interjection(&stretch, at, next) {
                    begins_turn[at] = true;
                    next = at;
                }
            }
            for (at, said) in stretch.iter().enumerate() {
                let speaks = |said: &Said| said.who == Who::Assistant;
                let begins = at == 0
                    || begins_turn[at]
                    || begins_turn[at - 1]
                    || speaks(said) && (!speaks(&stretch[at - 1]) || said.plain && stretch[at - 1].plain);
                if begins {
                    let is_user_message = begins_turn[at];
                    let follows_gap = at == 0;
                    let before = pieces.last().and_then(|piece| piece.said.last()).map(|said| said.seq);
                    let is_users = |seq: u64| {
                        covered(seq) && self.transcript.contains(&seq) && self.who(seq) == Some(Who::User)
                    };
                    let first = before.is_none_or(|before| (before..said.seq).any(is_users));
                    let said = Vec::new();
                    pieces.push(Piece {
                        said,
                        is_user_message,
                        follows_gap,
                        first,
                        open: false,
                        signed: false,
                        tokens_alone: 0,
                    });
                }
                pieces.last_mut().unwrap().said.push(said.clone());
            }
        }
        pieces
    }

    fn edit(&self, pieces: &mut [Piece], ends_covered: bool) {
        let count = pieces.len();
        let firsts: Vec<bool> = pieces.iter().map(|piece| piece.follows_gap).chain([ends_covered]).collect();
        for (n, piece) in pieces.iter_mut().enumerate() {
            let cut_off = firsts[n + 1];
            let newest = n + 1 == count;
            piece.open = newest && !piece.is_user_message && self.is_open(piece);
            self.edit_piece(piece, newest && !cut_off, cut_off, !piece.open);
        }
    }

    fn is_open(&self, piece: &Piece) -> bool {
        let last = piece.said.iter().rfind(|said| matches!(said.who, Who::Assistant | Who::Results));
        last.is_some_and(|said| {
            let shown = |part: &&PartMeta| !is_silent(&part.kind);
            let part = self.parts(said.seq).iter().rfind(shown);
            let waits = |at: PartAt| {
                let has_result = self.links.iter().any(|(result, call)| *call == at && result.0 == at.0);
                let whole = is_whole_exchange(&self.parts(at.0)[at.1].kind);
                self.is_call(at) && !whole && !self.is_silent(at) && !has_result
            };
            said.who == Who::Results
                || part.is_some_and(|part| part.tool != ToolRef::None)
                || (0..self.parts(said.seq).len()).any(|n| waits((said.seq, n)))
        })
    }

    fn rule(&self, at: PartAt) -> PartEdit {
        let part = &self.parts(at.0)[at.1];
        match self.policy.strategy() {
            Strategy::StripToolResults(_) if self.is_result(at) => PartEdit::Drop,
            Strategy::StripToolResults(_) if self.is_call(at) && !self.is_silent(at) => PartEdit::Marker,
            Strategy::SkipParts { kinds, .. } => {
                let mut names = vec![part.kind.as_str()];
                if self.is_result(at) {
                    names.extend(["tool", "tool_result"]);
                } else if self.is_call(at) {
                    names.extend(["tool", "tool_call"]);
                } else if is_reasoning(&part.kind) {
                    names.push("reasoning");
                }
                let skipped = kinds
                    .iter()
                    .any(|kind| names[0].starts_with(kind.as_str()) || names[1..].contains(&kind.as_str()));
                if skipped { PartEdit::Drop } else { PartEdit::Keep }
            }
            _ => PartEdit::Keep,
        }
    }

    fn edit_piece(&self, piece: &mut Piece, newest: bool, cut_off: bool, ruled: bool) {
        let first = piece.said[0].seq;
        if ruled {
            for said in &mut piece.said {
                let seq = said.seq;
                said.edits.iter_mut().enumerate().for_each(|(n, edit)| *edit = self.rule((seq, n)));
            }
        }
        let here: Vec<PartAt> =
            piece.said.iter().flat_map(|said| (0..said.edits.len()).map(|n| (said.seq, n))).collect();
        let kept = |piece: &Piece, at: PartAt| {
            let said = piece.said.iter().find(|said| said.seq == at.0).expect("it is in this piece");
            said.edits[at.1] != PartEdit::Drop
        };
        let mut made_up: BTreeMap<u64, u64> = BTreeMap::new();
        let set = |piece: &mut Piece, at: PartAt, edit| {
            piece.said.iter_mut().find(|said| said.seq == at.0).unwrap().edits[at.1] = edit;
        };
        for &at in here.iter().filter(|at| self.is_result(**at)) {
            let Some(call) = self.links.get(&at).copied() else { continue };
            if self.is_silent(call) {
                set(piece, at, PartEdit::Drop);
            }
            if self.is_silent(call) || self.is_silent(at) {
                continue;
            }
            let whole = is_whole_exchange(&self.parts(at.0)[at.1].kind);
            let apart = call.0 < first || self.is_gap(call.0);
            if apart && kept(piece, at) && !whole {
                if !self.for_request || self.replaced.iter().any(|range| range.contains(&call.0)) {
                    set(piece, at, PartEdit::Text);
                }
                *made_up.entry(at.0).or_default() += u64::from(MADE_UP_TOKENS);
            }
            let skips = matches!(self.policy.strategy(), Strategy::SkipParts { .. });
            if !apart && ruled && skips && self.rule(call) == PartEdit::Drop {
                set(piece, at, PartEdit::Drop);
            }
        }
        for &at in here.iter().filter(|at| self.is_call(**at)) {
            let said = piece.said.iter().find(|said| said.seq == at.0).unwrap();
            let whole = is_whole_exchange(&self.parts(at.0)[at.1].kind);
            if said.edits[at.1] != PartEdit::Keep || whole || self.is_silent(at) {
                continue;
            }
            let results: Vec<PartAt> =
                here.iter().filter(|result| self.links.get(result) == Some(&at)).copied().collect();
            let speaks = |said: &&Said| {
                let words = |part: &PartMeta| part.tool == ToolRef::None && !is_silent(&part.kind);
                said.seq > at.0
                    && self.messages[said.seq as usize - 1].role == RoleKind::User
                    && (said.who == Who::User || self.parts(said.seq).iter().any(words))
            };
            let waits = results.is_empty() && newest && !piece.said.iter().any(|said| speaks(&said));
            if !waits && self.for_request && results.is_empty() && !cut_off {
                *made_up.entry(at.0).or_default() += u64::from(MADE_UP_TOKENS);
            } else if !waits && !results.iter().any(|result| kept(piece, *result) && !self.is_silent(*result))
            {
                set(piece, at, PartEdit::Drop);
            }
        }
        self.empty(piece, newest);
        piece.signed = piece.said.iter().filter(|said| !said.gone).any(|said| {
            let mut parts = self.parts(said.seq).iter().zip(&said.edits);
            parts.any(|(part, edit)| *edit != PartEdit::Drop && is_signed(&part.kind))
        });
        for said in &mut piece.said {
            for (n, (part, edit)) in self.parts(said.seq).iter().zip(&said.edits).enumerate() {
                let may_run = newest && !here.iter().any(|at| self.links.get(at) == Some(&(said.seq, n)));
                if !matches!(edit, PartEdit::Keep | PartEdit::Text) {
                    said.tokens = said.tokens.saturating_sub(part.tokens.into());
                }
                let is_result = matches!(part.tool, ToolRef::Result(_) | ToolRef::Exchange(_));
                if is_result && matches!(edit, PartEdit::Keep | PartEdit::Text) && !is_silent(&part.kind) {
                    said.results.push(part.tokens.into());
                }
                if matches!(part.tool, ToolRef::Call(_))
                    && !may_run
                    && *edit == PartEdit::Keep
                    && !is_silent(&part.kind)
                {
                    said.arguments.push(part.tokens.into());
                }
                if *edit == PartEdit::Marker {
                    said.tokens += u64::from(part.marker_tokens);
                }
            }
            said.tokens += made_up.get(&said.seq).copied().unwrap_or(0);
        }
    }

    /// Marks messages with nothing left, and messages of reasoning alone whose next message is such a one.
    fn empty(&self, piece: &mut Piece, newest: bool) {
        let mut next: Option<bool> = None;
        for said in piece.said.iter_mut().rev() {
            let parts = self.parts(said.seq);
            let speaks = |part: &PartMeta| !is_reasoning(&part.kind) && !is_silent(&part.kind);
            let left = |of: &dyn Fn(&PartMeta) -> bool| {
                parts.iter().zip(&said.edits).any(|(part, edit)| *edit != PartEdit::Drop && of(part))
            };
            let stays = if parts.iter().any(speaks) {
                left(&speaks)
            } else {
                left(&|_| true) && next.unwrap_or(newest)
            };
            said.gone = !stays;
            next = (said.who == Who::Assistant).then_some(stays);
        }
    }
}

/// What a window holds: messages by seq, summaries by position.
#[derive(Clone)]
struct Choice {
    budget: u64,
    max_tokens: u64,
    limit: u64,
    used: u64,
    count: u64,
    forced: bool,
    /// How much was too large for any window.
    skipped: u32,
    live: Vec<u64>,
    blocks: Vec<usize>,
}

enum Fit {
    Yes,
    No,
    Never,
}

impl Choice {
    fn new(policy: &Policy, budget: u64) -> Choice {
        let (limit, max_tokens) = match policy.strategy() {
            Strategy::LastN(bounds)
            | Strategy::StripToolResults(bounds)
            | Strategy::SkipParts { bounds, .. } => (bounds.limit, bounds.max_tokens.unwrap_or(u64::MAX)),
            Strategy::Manual | Strategy::Auto(_) => (u64::MAX, u64::MAX),
        };
        let live = Vec::new();
        let blocks = Vec::new();
        Choice { budget, max_tokens, limit, used: 0, count: 0, forced: false, skipped: 0, live, blocks }
    }

    fn is_never(&self, (tokens, count): (u64, u64)) -> bool {
        tokens > self.budget.min(self.max_tokens) || count > self.limit
    }

    fn fit(&mut self, (tokens, count): (u64, u64)) -> Fit {
        if self.is_never((tokens, count)) {
            self.forced |= tokens > self.budget;
            return Fit::Never;
        }
        if self.count + count > self.limit {
            return Fit::No;
        }
        if self.used + tokens > self.budget.min(self.max_tokens) {
            self.forced |= self.used + tokens > self.budget;
            return Fit::No;
        }
        Fit::Yes
    }

    fn skip(&mut self) -> bool {
        self.skipped += 1;
        self.skipped < SKIPPED_MAX
    }

    fn take(&mut self, pieces: &[&Piece]) {
        let (tokens, count) = size(pieces);
        self.used += tokens;
        self.count += count;
        self.live.extend(pieces.iter().flat_map(|piece| piece.said.iter()).map(|said| said.seq));
    }

    fn run(
        &mut self,
        system: Option<(u64, u64)>,
        pieces: &[Piece],
        blocks: &[Vec<Shown>],
        leads: bool,
        for_request: bool,
    ) {
        let begins = |piece: &Piece| piece.is_user_message || piece.first;
        let turn = pieces.iter().rposition(begins).unwrap_or(0);
        let (older, newest_turn) = pieces.split_at(turn);
        let (user_message, rounds) = match newest_turn {
            [user_message, rounds @ ..] if user_message.is_user_message => (Some(user_message), rounds),
            rounds => (None, rounds),
        };
        let user_message_fits =
            user_message.is_none_or(|user_message| size(&[user_message]).0 <= self.budget);
        match user_message {
            Some(user_message) if user_message_fits => self.take(&[user_message]),
            Some(_) => self.forced = true,
            None => {}
        }
        if let Some((seq, tokens)) = system {
            if self.used + tokens <= self.budget {
                self.used += tokens;
                self.count += 1;
                self.live.push(seq);
            } else {
                self.forced = true;
            }
        }
        let mut goes_on = true;
        let mut finished = rounds;
        if let Some((newest, rest)) = rounds.split_last()
            && user_message_fits
        {
            finished = rest;
            let tokens = size(&[newest]).0;
            if self.used + tokens <= self.budget {
                self.take(&[newest]);
            } else {
                self.forced = true;
                goes_on = tokens > self.budget;
            }
        }
        let before = goes_on.then(|| self.clone());
        self.take_blocks(blocks, leads);
        goes_on = goes_on && (!user_message_fits || self.take_rounds(finished));
        // In a request, an open turn begins with signed reasoning if it ever did.
        let is_shown = |round: &&Piece| size(&[round]).1 > 0 && self.live.contains(&round.said[0].seq);
        if let ([first, others @ ..], Some(newest), Some(before)) = (finished, rounds.last(), before)
            && for_request
            && newest.open
            && user_message_fits
            && user_message.is_some()
            && first.signed
            && !rounds.iter().find(is_shown).unwrap_or(newest).signed
            && before.used + size(&[first]).0 <= self.budget
        {
            *self = before;
            self.take(&[first]);
            self.take_blocks(blocks, leads);
            goes_on = self.take_rounds(others);
        }
        let mut end = older.len();
        while goes_on && end > 0 {
            let start = older[..end].iter().rposition(begins).unwrap_or(0);
            goes_on = self.take_turn(&older[start..end]);
            end = start;
        }
    }

    fn take_blocks(&mut self, blocks: &[Vec<Shown>], leads: bool) {
        let first = leads.then_some(0);
        for n in first.into_iter().chain((usize::from(leads)..blocks.len()).rev()) {
            let tokens = blocks[n].iter().map(|shown| shown.tokens).sum();
            if let Fit::Yes = self.fit((tokens, 0)) {
                self.used += tokens;
                self.blocks.push(n);
            }
        }
    }

    fn take_rounds(&mut self, rounds: &[Piece]) -> bool {
        for round in rounds.iter().rev() {
            match self.fit(size(&[round])) {
                Fit::Yes => self.take(&[round]),
                Fit::Never if self.skip() => {}
                Fit::No | Fit::Never => return false,
            }
        }
        true
    }

    fn take_turn(&mut self, turn: &[Piece]) -> bool {
        if !turn[0].is_user_message {
            return self.take_rounds(turn);
        }
        let all: Vec<&Piece> = turn.iter().collect();
        // A turn is read backwards, so the first bound that it exceeds decides.
        let as_read =
            |rounds: &[&Piece]| (rounds.iter().map(|round| round.tokens_alone).sum(), size(rounds).1);
        let mut read = (1..all.len()).map(|newest| as_read(&all[all.len() - newest..]));
        let never = read.find(|read| self.is_never(*read));
        match self.fit(never.unwrap_or_else(|| size(&all))) {
            Fit::Yes => self.take(&all),
            Fit::No => return false,
            Fit::Never if turn.len() > 1 => {
                let ends = [&turn[0], &turn[turn.len() - 1]];
                // The bound that keeps the whole turn out tells whether the window needs compaction.
                if self.is_never(size(&ends)) {
                    return self.skip();
                }
                match self.fit(size(&ends)) {
                    Fit::Yes => self.take(&ends),
                    Fit::No | Fit::Never => return false,
                }
            }
            Fit::Never => return self.skip(),
        }
        true
    }

    fn shown(
        &self,
        system: Option<(u64, u64)>,
        log: &Log<'_>,
        pieces: Vec<Piece>,
        blocks: Vec<Vec<Shown>>,
    ) -> Vec<Shown> {
        let first = system.filter(|(seq, _)| self.live.contains(seq)).map(|(seq, tokens)| {
            let parts = vec![PartEdit::Keep; log.parts(seq).len()];
            Shown { seq, to_seq: None, parts, tokens }
        });
        let said = pieces.into_iter().flat_map(|piece| piece.said);
        let said = said.filter(|said| self.live.contains(&said.seq) && !said.gone);
        let live =
            said.map(|Said { seq, edits, tokens, .. }| Shown { seq, to_seq: None, parts: edits, tokens });
        let blocks = blocks.into_iter().enumerate().filter(|(n, _)| self.blocks.contains(n));
        let mut shown: Vec<Shown> = first.into_iter().chain(live).collect();
        shown.extend(blocks.flat_map(|(_, block)| block));
        shown.sort_by_key(|shown| shown.seq);
        shown
    }
}

fn size(pieces: &[&Piece]) -> (u64, u64) {
    let left = pieces.iter().flat_map(|piece| piece.said.iter()).filter(|said| !said.gone);
    left.fold((0, 0), |(tokens, count), said| (tokens + said.tokens, count + 1))
}

/// Shortens the rounds that exceed `room`, alone or as the last of a turn with its user message.
fn shorten(pieces: &mut [Piece], room: u64, max_tokens: u64) {
    let mut user_message = None;
    for at in 0..pieces.len() {
        let is_last = pieces.get(at + 1).is_none_or(|next| next.is_user_message || next.first);
        let piece = &mut pieces[at];
        if piece.is_user_message || piece.first {
            user_message = piece.is_user_message.then(|| size(&[piece]).0);
        }
        shorten_round(piece, room, max_tokens);
        piece.tokens_alone = size(&[piece]).0;
        if let Some(user_message) = user_message
            && is_last
        {
            shorten_round(piece, room.saturating_sub(user_message), max_tokens);
        }
    }
}

/// Shortens the results. If even their shortest form would not fit, shortens the arguments first.
fn shorten_round(piece: &mut Piece, room: u64, max_tokens: u64) {
    type Parts = fn(&mut Said) -> &mut Vec<u64>;
    let results: Parts = |said| &mut said.results;
    let arguments: Parts = |said| &mut said.arguments;
    let capped = |piece: &mut Piece, parts: Parts, cap: u64| -> u64 {
        let shown = piece.said.iter_mut().filter(|said| !said.gone);
        shown.flat_map(|said| parts(said).clone()).map(|tokens| tokens.min(cap)).sum()
    };
    // `spared` is what later shortening can still take from other parts.
    let shorten = |piece: &mut Piece, parts: Parts, spared: u64| {
        if piece.is_user_message || size(&[piece]).0 <= room {
            return true;
        }
        let others = size(&[piece]).0 - capped(piece, parts, u64::MAX) - spared;
        let most = (room.min(max_tokens) / 4).min(room.saturating_sub(others));
        let cap = (64..=room).take_while(|cap| capped(piece, parts, *cap) <= most).last().unwrap_or(64);
        if others + capped(piece, parts, cap) > room {
            return false;
        }
        for said in piece.said.iter_mut().filter(|said| !said.gone) {
            let saved: u64 = parts(said)
                .iter_mut()
                .map(|of| std::mem::replace(of, cap.min(*of)).saturating_sub(cap))
                .sum();
            said.tokens -= saved;
            said.is_shortened |= saved > 0;
        }
        true
    };
    let spared = capped(piece, results, u64::MAX) - capped(piece, results, 64);
    if !shorten(piece, results, 0) && shorten(piece, arguments, spared) {
        shorten(piece, results, 0);
    }
}

/// In the newest turn, what comes between the user message and the assistant's first words belongs to these,
/// unless they are the newest round.
fn join_first_rounds(pieces: &mut Vec<Piece>) {
    let Some(turn) = pieces.iter().rposition(|piece| piece.is_user_message || piece.first) else { return };
    if let [user_message, before, first, _, ..] = &mut pieces[turn..]
        && user_message.is_user_message
        && before.said.iter().all(|said| said.who != Who::Assistant)
    {
        before.said.append(&mut first.said);
        before.signed |= first.signed;
        pieces.remove(turn + 2);
    }
}
