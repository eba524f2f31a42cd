//! Plans the cache breakpoints of a request. Claude caches nothing without them, and has four rules:
//!
//! - A request has at most four, including those of its tools and instructions.
//! - A breakpoint must not follow one that has a shorter lifetime.
//! - A breakpoint finds a cached prefix only within the 20 blocks that end with it.
//! - A call from Claude's [code](crate::stored::callers) takes none, and neither does its result.
//!
//! Nova has the same rules on Bedrock, and [some more](Breakpoints::OnBedrock).
//!
//! Breakpoints have three sources. Those that were [`Posted`] with the tools and instructions cannot be
//! changed. Those that were stored with messages accumulate, so the oldest are left out. The rest are added.
//!
//! The plan edits the written JSON, in which [`spelling`] finds a breakpoint whatever message it came from. A
//! [section](super::section) never contains a breakpoint: messages with stored breakpoints do not become
//! sections, and added breakpoints lie outside the boundaries.

mod spelling;

use std::collections::BTreeSet;
use std::mem;
use std::ops::Range;

use memchr::memmem;

use self::spelling::{Edit, Place, Speller, Stored};
use super::arrange::TurnContent;
use super::block::Block;
use super::note::{Change, Note};
use super::{Boundary, Request};
use crate::Format;
use crate::family::Breakpoints;
use crate::json::fields::is_empty;
use crate::json::{Walk, fields_of};
use crate::stored::callers::Caller;
use crate::tokens::Preamble;

const BREAKPOINTS_MAX: usize = 4;
/// The maximum number of breakpoints in the messages when the server adds any. That leaves one each for the
/// system prompt and the tools, which may have breakpoints that the client has not posted.
const IN_MESSAGES_MAX: usize = 2;
/// If the request has at least this many blocks from the last reply on, the final breakpoint may not find the
/// previous request's cached prefix. The value is below 20 because the previous request may have ended with
/// blocks that accept no breakpoint.
const LOOKBACK_BLOCKS: usize = 15;

/// How long a breakpoint keeps its prefix in the cache.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub enum CacheTtl {
    #[default]
    FiveMinutes,
    Hour,
}

/// What the plan depends on besides the messages and the target.
#[derive(Clone, Copy, Debug, Default)]
pub struct Caching {
    /// Whether the conversation's policy asks for breakpoints.
    pub is_policy: bool,
    /// The breakpoints of the call's instructions and tools. `None` if the client has not posted those.
    pub posted: Option<Posted>,
}

/// The breakpoints of the instructions and tools of a call.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Posted {
    has_instructions: bool,
    in_instructions: usize,
    in_tools: usize,
    /// The lifetime of the breakpoint that expires first.
    shortest: Option<CacheTtl>,
}

impl Posted {
    pub fn of(preamble: &Preamble<'_>) -> Posted {
        let instructions = spelling::find(preamble.instructions);
        let tools = match preamble.tools {
            // The AI SDK's tools are an object keyed by name, and Bedrock wraps its list in an object.
            Some(tools) if tools.starts_with('{') => spelling::find(fields_of(tools).map(|tool| tool.value)),
            tools => spelling::find(tools),
        };
        Posted {
            has_instructions: preamble.instructions.is_some_and(|json| !is_empty(json)),
            in_instructions: instructions.len(),
            in_tools: tools.len(),
            shortest: instructions.iter().chain(&tools).map(Stored::ttl).min(),
        }
    }
}

/// The parts of a request that may have breakpoints, in the order in which Claude reads them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Site {
    Instructions,
    System,
    /// An entry of the list of messages.
    Entry(usize),
}

/// A breakpoint that the request may get.
struct Candidate<'j> {
    site: Site,
    /// The offset in the JSON at which the marked block ends.
    end: usize,
    ttl: CacheTtl,
    stored: Option<Stored<'j>>,
    /// Where the breakpoint must be written. `None` if it is already in place, or belongs to the
    /// instructions.
    place: Option<Place<'j>>,
    /// Whether it was stored on a call from code, or on the result of one.
    is_for_code: bool,
    is_chosen: bool,
}

struct Planner<'j> {
    speller: Speller<'j>,
    /// The system prompt, or empty.
    system: &'j str,
    entries: &'j [Boundary],
    candidates: Vec<Candidate<'j>>,
    /// Indices of candidates, the most useful first.
    ranking: Vec<usize>,
    /// The last entry before which the request may have a boundary.
    last_boundary: usize,
    edits: Vec<Edit>,
}

impl Request<'_> {
    /// Edits the breakpoints of the request that `json` has from `start` on. Updates the offsets in
    /// `entries`, and removes the entries that must not become boundaries.
    pub(super) fn plan_breakpoints(&mut self, json: &mut Vec<u8>, start: usize, entries: &mut Vec<Boundary>) {
        let Some(limits) = self.target.format.provider().stored_breakpoints else { return };
        let posted = self.caching.posted.unwrap_or_default();
        let format = self.target.format;
        let is_on_bedrock = self.target.model.caches_on_bedrock();
        let is_restricted = self.target.model.rules.breakpoints == Breakpoints::OnBedrock
            && (format == Format::Bedrock || format == Format::AiSdk && is_on_bedrock);
        let calls_of_code = &self.calls_of_code();
        let speller = Speller { json, format, is_on_bedrock, is_restricted, calls_of_code };
        let mut planner = Planner::new(speller, start, entries, !self.arranged.system.is_empty());
        let mut free = BREAKPOINTS_MAX.saturating_sub(posted.in_instructions + posted.in_tools);
        let mut in_messages = limits.in_messages;
        if let Some(ttl) = self.added_ttl() {
            free = free.min(BREAKPOINTS_MAX - 1);
            in_messages = IN_MESSAGES_MAX;
            self.rank_all(&mut planner, ttl);
        } else {
            planner.rank_stored();
        }
        planner.choose(free, limits.in_system, in_messages);
        if is_restricted {
            self.edit(&mut planner, CacheTtl::FiveMinutes, Change::CacheTtlRejected);
        } else {
            self.edit(&mut planner, posted.shortest.unwrap_or(CacheTtl::Hour), Change::CacheTtlLowered);
        }
        let Planner { last_boundary, edits, .. } = planner;
        entries.truncate(last_boundary + 1);
        apply(edits, json, entries);
    }

    /// The IDs of the calls that have a `caller` in the request.
    fn calls_of_code(&self) -> BTreeSet<String> {
        let pieces = self.arranged.turns.iter().flat_map(|turn| match &turn.content {
            TurnContent::Pieces(pieces) => &pieces[..],
            _ => &[],
        });
        let ids = pieces.filter_map(|piece| match &piece.block {
            Block::Call(call) => piece.native().and_then(Caller::of).and(call.id.as_deref()),
            _ => None,
        });
        ids.map(str::to_owned).collect()
    }

    /// The lifetime of added breakpoints. `None` if none are added.
    fn added_ttl(&self) -> Option<CacheTtl> {
        let asked = self.target.cache_ttl;
        let accepts = match (self.target.format, self.target.model.rules.breakpoints) {
            _ if self.target.strict => false,
            (Format::Bedrock | Format::OpenaiChat, Breakpoints::Rejected) => false,
            (Format::OpenaiChat, Breakpoints::OnBedrock) => false,
            (Format::Bedrock | Format::OpenaiChat, Breakpoints::IfAskedFor) => asked.is_some(),
            _ => true,
        };
        (accepts && (self.caching.is_policy || asked.is_some())).then(|| asked.unwrap_or_default())
    }

    /// Ranks the stored breakpoints together with those that are worth adding.
    fn rank_all(&self, planner: &mut Planner<'_>, ttl: CacheTtl) {
        let posted = self.caching.posted;
        let is_stored = |site: fn(Site) -> bool| planner.candidates.iter().any(|stored| site(stored.site));
        let is_prompt_marked =
            is_stored(|site| site == Site::System) || posted.is_some_and(|posted| posted.in_instructions > 0);
        // A client that sets breakpoints in messages may also set some in its unposted tools and
        // instructions, so add only the essential ones.
        let is_sparing = posted.is_none() && is_stored(|site| site > Site::System);
        planner.rank_newest(ttl);
        if !is_prompt_marked {
            // Prefer a breakpoint that other conversations can use: they share their instructions, but not
            // their summaries.
            let is_shared = self.arranged.system.iter().any(|turn| !self.messages[turn.at].summary);
            let has_instructions = posted.map_or(planner.system.is_empty(), |posted| posted.has_instructions);
            if has_instructions && !is_shared {
                planner.rank_new(Site::Instructions, None, ttl);
            } else if !is_sparing {
                planner.rank_place(Site::System, ttl);
            }
        }
        planner.rank_stored();
        if !is_sparing && !planner.entries.is_empty() {
            // Mark the first message too, since it survives a cut of the window.
            planner.rank_place(Site::Entry(0), ttl);
        }
    }

    /// Collects the edits that leave only the chosen breakpoints, with a lifetime of at most `longest`. A
    /// breakpoint whose lifetime is reduced gets the note `lowered`.
    fn edit(&mut self, planner: &mut Planner<'_>, longest: CacheTtl, lowered: Change) {
        let speller = planner.speller;
        let edits = &mut planner.edits;
        let mut later = CacheTtl::FiveMinutes;
        planner.candidates.sort_by_key(|candidate| (candidate.site, candidate.end));
        for candidate in planner.candidates.iter().rev() {
            if candidate.is_chosen {
                // A longer lifetime costs nothing here: the later breakpoint pays for this prefix anyway.
                later = later.max(candidate.ttl);
            }
            let ttl = later.min(longest);
            let at = match candidate.site {
                Site::Instructions => {
                    self.instructions_breakpoint = candidate.is_chosen.then(|| speller.alone(ttl));
                    continue;
                }
                Site::System => self.arranged.system[0].at,
                Site::Entry(entry) => planner.entries[entry].before,
            };
            let seq = self.messages[at].seq;
            let mut note = |change| self.notes.push(Note::new(seq, change));
            if let Some(stored) = &candidate.stored {
                self.dependencies.add_limited(seq);
                match (candidate.is_chosen, candidate.place) {
                    (true, None) => speller.set_ttl(stored, ttl, edits),
                    _ if candidate.is_for_code => {
                        speller.remove(stored, edits);
                        note(Change::CacheBreakpointForCode);
                    }
                    (is_moved, _) => {
                        speller.remove(stored, edits);
                        note(if is_moved { Change::CacheBreakpointMoved } else { Change::CacheBreakpoint });
                    }
                }
            }
            if !candidate.is_chosen {
                continue;
            }
            if let Some(place) = candidate.place {
                edits.push(speller.add(place, ttl, candidate.stored.as_ref()));
            }
            if ttl < candidate.ttl {
                note(lowered);
            } else if candidate.stored.as_ref().is_some_and(|stored| stored.ttl() < ttl) {
                note(Change::CacheTtlRaised);
            }
        }
        if planner.candidates.iter().any(|candidate| candidate.stored.is_some()) {
            self.dependencies.sort();
        }
        self.notes.sort_unstable();
        self.notes.dedup();
    }
}

impl<'j> Planner<'j> {
    /// Finds the stored breakpoints.
    fn new(speller: Speller<'j>, start: usize, entries: &'j [Boundary], has_system: bool) -> Planner<'j> {
        let mut planner = Planner {
            speller,
            system: "",
            entries,
            candidates: Vec::new(),
            ranking: Vec::new(),
            last_boundary: entries.len(),
            edits: Vec::new(),
        };
        let head = start..planner.offset(0);
        if has_system {
            planner.system = speller.system(head.clone());
            planner.add_stored(Site::System);
        }
        // The field of a breakpoint begins with `cache` in every format, and few messages contain that.
        let finder = memmem::Finder::new("\"cache");
        let mut from = head.end;
        while let Some(found) = finder.find(&speller.json[from..]) {
            let next = entries.partition_point(|entry| entry.offset <= from + found);
            planner.add_stored(Site::Entry(next - 1));
            from = planner.offset(next);
        }
        planner
    }

    /// Where an entry begins. For the one after the last, where the list ends.
    fn offset(&self, entry: usize) -> usize {
        self.entries.get(entry).map_or(self.speller.json.len() - "]}".len(), |entry| entry.offset)
    }

    /// The messages of an entry. Only tool results in Chat Completions have several messages in one entry.
    fn messages(&self, entry: usize) -> impl Iterator<Item = &'j str> + use<'j> {
        let mut walk = Walk::new(self.speller.text(self.offset(entry)..self.offset(entry + 1)));
        std::iter::from_fn(move || walk.has_item().then(|| walk.value()))
    }

    fn add_stored(&mut self, site: Site) {
        let found = match site {
            Site::Entry(entry) => spelling::find(self.messages(entry)),
            _ => spelling::find([self.system]),
        };
        let for_code: Vec<_> = match site {
            Site::Entry(entry) if !self.speller.calls_of_code.is_empty() => {
                self.messages(entry).flat_map(|message| self.speller.blocks_for_code(message)).collect()
            }
            _ => Vec::new(),
        };
        for stored in found {
            let end = self.speller.range(stored.holder).end;
            let place = self.speller.better_place(&stored);
            let is_taken = |place: Place<'_>| {
                let end = self.speller.range(place.block).end;
                self.candidates
                    .iter()
                    .rev()
                    .take_while(|other| other.end >= end)
                    .any(|other| other.end == end)
            };
            if place.is_some_and(is_taken) {
                self.speller.remove(&stored, &mut self.edits);
                continue;
            }
            let ttl = stored.ttl();
            let is_for_code = place.is_none() && for_code.iter().any(|block| block.contains(&(end - 1)));
            let stored = Some(stored);
            self.candidates.push(Candidate { site, end, ttl, stored, place, is_for_code, is_chosen: false });
        }
    }

    /// Ranks the stored breakpoints: the last one of the system prompt, then the newest.
    fn rank_stored(&mut self) {
        let stored = (0..self.candidates.len()).rev().filter(|at| self.candidates[*at].stored.is_some());
        self.ranking.extend(stored.clone().find(|at| self.candidates[*at].site == Site::System));
        self.ranking.extend(stored);
    }

    /// Ranks the end of the request, which the next one extends, and the end of the previous request if it
    /// is too far back to be found from there.
    fn rank_newest(&mut self, ttl: CacheTtl) {
        let end = self.rank_last_before(self.entries.len(), ttl);
        let is_reply = |entry: &usize| spelling::is_reply(&self.speller.json[self.offset(*entry)..]);
        let Some(last_reply) = (0..end).rfind(is_reply) else { return };
        let reply = (0..last_reply).rev().take_while(is_reply).last().unwrap_or(last_reply);
        let blocks = (reply..=end).flat_map(|entry| self.messages(entry)).map(spelling::block_count);
        if blocks.sum::<usize>() >= LOOKBACK_BLOCKS {
            self.rank_last_before(reply, ttl);
        }
    }

    /// Ranks the last place before an entry, and returns the entry that has it.
    fn rank_last_before(&mut self, entry: usize, ttl: CacheTtl) -> usize {
        // The search may have skipped over a gap. That gap then has no boundary, so the request is made again
        // without gaps.
        self.last_boundary = (0..entry).rfind(|entry| self.rank_place(Site::Entry(*entry), ttl)).unwrap_or(0);
        self.last_boundary
    }

    /// Ranks the last place of a site, or the stored breakpoint that is there. False if it has no place.
    fn rank_place(&mut self, site: Site, ttl: CacheTtl) -> bool {
        let place = match site {
            Site::Entry(entry) => self.messages(entry).last().and_then(|last| self.speller.in_message(last)),
            _ => self.speller.in_system(self.system),
        };
        let Some(place) = place else { return false };
        let start = self.speller.range(place.block).start;
        let is_there = |other: &Candidate<'_>| other.site == site && other.end > start && !other.is_for_code;
        match self.candidates.iter().rposition(is_there) {
            Some(at) => {
                self.candidates[at].ttl = self.candidates[at].ttl.max(ttl);
                self.ranking.push(at);
            }
            None => self.rank_new(site, Some(place), ttl),
        }
        true
    }

    fn rank_new(&mut self, site: Site, place: Option<Place<'j>>, ttl: CacheTtl) {
        let end = place.map_or(0, |place| self.speller.range(place.block).end);
        self.ranking.push(self.candidates.len());
        let new = Candidate { site, end, ttl, stored: None, place, is_for_code: false, is_chosen: false };
        self.candidates.push(new);
    }

    /// Chooses the most useful candidates within these limits.
    fn choose(&mut self, mut free: usize, mut in_system: usize, mut in_messages: usize) {
        for at in &self.ranking {
            let candidate = &mut self.candidates[*at];
            let free_here = if candidate.site > Site::System { &mut in_messages } else { &mut in_system };
            if !candidate.is_chosen && !candidate.is_for_code && free > 0 && *free_here > 0 {
                candidate.is_chosen = true;
                free -= 1;
                *free_here -= 1;
            }
        }
    }
}

/// Makes the edits in one pass, and moves the `entries` with the text.
fn apply(mut edits: Vec<Edit>, json: &mut Vec<u8>, entries: &mut [Boundary]) {
    if edits.is_empty() {
        return;
    }
    edits.sort_by_key(|(range, _)| range.start);
    let capacity = json.capacity() + edits.iter().map(|(_, new)| new.len()).sum::<usize>();
    let old = mem::replace(json, Vec::with_capacity(capacity));
    let mut entries = entries.iter_mut().peekable();
    let mut copy = |json: &mut Vec<u8>, range: Range<usize>| {
        while let Some(entry) = entries.next_if(|entry| entry.offset < range.end) {
            entry.offset = entry.offset - range.start + json.len();
        }
        json.extend_from_slice(&old[range]);
    };
    let mut done = 0;
    for (range, new) in edits {
        copy(json, done..range.start);
        done = range.end;
        // A removed value also removes one adjacent comma.
        if !new.is_empty() {
            json.extend_from_slice(new.as_bytes());
        } else if let Some(before) = json.trim_ascii_end().strip_suffix(b",") {
            json.truncate(before.len());
        } else if let Some(after) = old[done..].trim_ascii_start().strip_prefix(b",") {
            done = old.len() - after.len();
        }
    }
    copy(json, done..old.len());
}
