//! Chooses the hits for one call of the tool, as many as fit, and writes its result.

use std::fmt::{self, Display};
use std::ops::Range;

use super::excerpts::{LOSS_TOKENS, Source, excerpts};
use super::reference::{BYTES_PER_TOKEN_MAX, ChatKey, HITS_MAX, Reference};
use super::said::Said;
use crate::search::rank::{Query, Text};
use crate::tokens::Estimator;

/// The ranking weight of the assistant's passages. Its replies are long, and repeat what the user has said.
const ASSISTANT_WEIGHT: f32 = 0.7;
/// How many bytes of a chat's first message represent the chat in a list of chats.
const OPENING_BYTES: usize = 300;
/// Room for the advice that follows the reference.
const ADVICE_TOKENS: u64 = 40;

/// What a search has read of a chat.
pub struct Chat {
    pub key: ChatKey,
    /// The chat's messages, oldest first.
    pub messages: Vec<Said>,
}

/// What a search has not read.
#[derive(Clone, Copy, Default)]
pub struct Coverage {
    /// Set if the search has reached a limit. The unsearched chats last changed at or before this time.
    pub older_ms: Option<u64>,
    pub is_partial: bool,
}

/// A position in another chat from which to continue reading. A model receives it as `CHAT.SEQ.CHECK`,
/// optionally followed by `.BYTE`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Place {
    pub chat: ChatKey,
    pub seq: u64,
    /// The last three digits of the message's [check](super::Hit::check), which cost one token.
    check: u16,
    byte: usize,
}

impl Place {
    pub(super) fn new(chat: ChatKey, seq: u64, check: u16, byte: usize) -> Place {
        Place { chat, seq, check: check % 1_000, byte }
    }

    pub fn parse(text: &str) -> Option<Place> {
        let numbers = text.trim_start_matches("at=").split('.').map(|number| number.parse().ok());
        let (chat, seq, check, byte) = match numbers.collect::<Option<Vec<u64>>>()?[..] {
            // A model may omit the check, or try another seq.
            [chat, seq] => (chat, seq, 0, 0),
            [chat, seq, check] => (chat, seq, check, 0),
            [chat, seq, check, byte] => (chat, seq, check, byte),
            _ => return None,
        };
        Some(Place::new(ChatKey(chat), seq, check as u16, byte.try_into().ok()?))
    }

    pub fn is_in(self, said: &Said) -> bool {
        self == Place::new(self.chat, said.seq, said.check, self.byte)
    }
}

impl Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.chat.0, self.seq, self.check)?;
        if self.byte > 0 { write!(f, ".{}", self.byte) } else { Ok(()) }
    }
}

/// A result of the tool.
pub struct Page {
    pub result: String,
    /// For each hit, the position of its chat and its seq.
    pub hits: Vec<(usize, u64)>,
}

/// A hit that may get onto the page.
#[derive(Clone)]
struct Candidate<'c> {
    chat: usize,
    said: &'c Said,
    bytes: Range<usize>,
}

pub struct PageWriter<'c> {
    /// The chats, most recently changed first.
    pub chats: &'c [Chat],
    pub coverage: Coverage,
    pub max_tokens: u64,
}

impl<'c> PageWriter<'c> {
    /// The passages that suit a query best, after the first `offset` of them.
    pub fn search(&self, query: &str, offset: usize) -> Page {
        let chats = self.chats.iter().enumerate().rev();
        let messages =
            Vec::from_iter(chats.flat_map(|(at, chat)| chat.messages.iter().map(move |it| (at, it))));
        let text = |(at, (chat, said)): (usize, &(usize, &'c Said))| Text {
            text: &said.text,
            weight: if said.is_user { 1.0 } else { ASSISTANT_WEIGHT },
            follows_previous: at > 0 && messages[at - 1].0 == *chat,
            written_at_ms: said.written_at_ms,
        };
        let passages = Query::parse(query).rank(&Vec::from_iter(messages.iter().enumerate().map(text)));
        let candidates = passages.into_iter().map(|passage| {
            let (chat, said) = messages[passage.text];
            (Candidate { chat, said, bytes: passage.bytes }, Candidate { chat, said, bytes: passage.widened })
        });
        self.page_of(candidates, offset, "No other chat has any of these words.")
    }

    /// How each chat begins, after the first `offset` chats.
    pub fn openings(&self, offset: usize) -> Page {
        let candidates = self.chats.iter().enumerate().filter_map(|(chat, Chat { messages, .. })| {
            // An assistant's greeting is the same in all chats.
            let said = messages.iter().find(|said| said.is_user).or(messages.first())?;
            let opening = Candidate { chat, said, bytes: 0..said.text.floor_char_boundary(OPENING_BYTES) };
            Some((opening.clone(), opening))
        });
        self.page_of(candidates, offset, "No other chat was found.")
    }

    /// A page with the messages of the first chat, starting at `at`. `unread_seq` is the first seq that was
    /// not read.
    pub fn read_on(&self, at: Place, unread_seq: Option<u64>) -> Page {
        let messages = self.chats.first().into_iter().flat_map(|chat| &chat.messages);
        let rest = |said: &'c Said| {
            let start = if said.seq == at.seq { said.text.floor_char_boundary(at.byte) } else { 0 };
            Candidate { chat: 0, said, bytes: start..said.text.len() }
        };
        let candidates = Vec::from_iter(messages.map(rest).filter(|it| !it.bytes.is_empty()));
        let mut shown = self.fitting(&candidates);
        let mut next = unread_seq.map(|seq| Place::new(at.chat, seq, 0, 0));
        if let Some(candidate) = candidates.get(shown.len()) {
            let beginning = self.beginning_of(candidate, &shown);
            next = Some(Place::new(at.chat, candidate.said.seq, candidate.said.check, beginning.bytes.end));
            shown.extend(Some(beginning).filter(|it| !it.bytes.is_empty()));
        }
        let advice = next.map(|next| format!("To read on, pass at={next}."));
        self.page(
            &shown,
            advice.or_else(|| shown.is_empty().then(|| "There is nothing to read there.".into())),
        )
    }

    /// Each candidate comes with a widened version. Only the room that is left widens hits, the best first,
    /// so that none displaces another.
    fn page_of(
        &self,
        candidates: impl Iterator<Item = (Candidate<'c>, Candidate<'c>)>,
        offset: usize,
        if_none: &str,
    ) -> Page {
        let (candidates, widened): (Vec<_>, Vec<_>) = candidates.skip(offset).take(HITS_MAX + 1).unzip();
        let Some(best) = candidates.first() else {
            return self
                .page(&[], Some(if offset == 0 { if_none } else { "There are no more hits." }.into()));
        };
        let narrow = self.fitting(&candidates);
        let with_widened = |count: usize| [&widened[..count], &narrow[count..]].concat();
        let mut shown = with_widened(most(narrow.len(), |count| self.fits(&with_widened(count))));
        if shown.is_empty() {
            shown.push(self.beginning_of(best, &[]));
        }
        let has_more = shown.len() < candidates.len();
        self.page(&shown, has_more.then(|| format!("For more hits, add offset={}.", offset + shown.len())))
    }

    /// The first candidates, as many as there is room for.
    fn fitting(&self, candidates: &[Candidate<'c>]) -> Vec<Candidate<'c>> {
        candidates[..most(candidates.len(), |count| self.fits(&candidates[..count]))].to_vec()
    }

    /// As much of a candidate as there is room for, after those that are `shown`.
    fn beginning_of(&self, candidate: &Candidate<'c>, shown: &[Candidate<'c>]) -> Candidate<'c> {
        let Candidate { said, bytes: Range { start, .. }, .. } = *candidate;
        let cut = |len| Candidate { bytes: start..said.text.floor_char_boundary(start + len), ..*candidate };
        cut(most(candidate.bytes.len(), |len| self.fits(&[shown, &[cut(len)]].concat())))
    }

    fn fits(&self, candidates: &[Candidate<'c>]) -> bool {
        let room = self.max_tokens.saturating_sub(ADVICE_TOKENS);
        candidates.len() <= HITS_MAX
            && least_tokens(candidates) <= room
            && u64::from(self.reference(candidates).tokens) <= room
    }

    fn reference(&self, candidates: &[Candidate<'c>]) -> Reference {
        let hits = candidates.iter().map(|it| it.said.hit(self.chats[it.chat].key, it.bytes.clone()));
        let hits = Vec::from_iter(hits);
        let quotes = candidates.iter().zip(&hits).map(|(candidate, hit)| candidate.said.quote(hit));
        let sources = Vec::from_iter(quotes.map(|quote| quote.map_or(Source::Gone, Source::Found)));
        let counted = u64::from(Estimator::newest_gpt().count(&excerpts(&hits, &sources))) + LOSS_TOKENS;
        Reference { tokens: counted.max(least_tokens(candidates)) as u32, hits }
    }

    fn page(&self, shown: &[Candidate<'c>], advice: Option<String>) -> Page {
        let Coverage { older_ms, is_partial } = self.coverage;
        let older = older_ms.map(|ms| format!("To search older chats, add older={ms}."));
        let partial = is_partial.then(|| "This result is partial: not everything could be read.".into());
        let advice = Vec::from_iter([advice, older, partial].into_iter().flatten()).join(" ");
        let reference = if shown.is_empty() { String::new() } else { self.reference(shown).to_string() };
        Page {
            result: format!("{reference}\n\n{advice}").trim().to_owned(),
            hits: shown.iter().map(|it| (it.chat, it.said.seq)).collect(),
        }
    }
}

/// A reference must state at least this many tokens to be valid.
fn least_tokens(candidates: &[Candidate<'_>]) -> u64 {
    candidates.iter().map(|it| it.bytes.len()).sum::<usize>().div_ceil(BYTES_PER_TOKEN_MAX) as u64
}

/// The largest number up to `limit` that `fits`, by bisection, or else 0.
fn most(limit: usize, fits: impl Fn(usize) -> bool) -> usize {
    let (mut low, mut high) = (0, limit);
    while low < high {
        let middle = high - (high - low) / 2;
        if fits(middle) { low = middle } else { high = middle - 1 }
    }
    low
}
