//! Joins the pieces of the tool calls in a Chat Completions stream.
//!
//! OpenAI gives each call its own `index`, names it once, and sends its arguments once. Servers that imitate
//! the API break each of these rules. What still holds is that nothing can continue a whole JSON object.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::stream::merge;
use crate::json::digest::digest;
use crate::json::fields::{content, is_empty, is_object, with_field};
use crate::json::items;
use crate::reply::draft::{PartialJson, field, index, is_full};
use crate::reply::report::Finish;

#[derive(Default)]
pub(super) struct Calls<'c> {
    all: Vec<Call<'c>>,
    /// The position of the newest call with each `index`.
    by_index: BTreeMap<usize, usize>,
    by_id: BTreeMap<&'c str, usize>,
}

#[derive(Default)]
struct Call<'c> {
    draft: PartialJson,
    id: Option<&'c str>,
    name: Option<&'c str>,
    /// The number of pieces in which the call's arguments arrived.
    pieces: usize,
    brackets: Brackets,
    /// The digest of its arguments, while they are a whole object.
    whole: Option<u64>,
    /// Whether this entry may be only the repeated name of the previous call. If arguments follow, it is a
    /// real call.
    may_be_echo: bool,
    /// Whether a later call has reused this call's `index`.
    is_displaced: bool,
}

/// One entry of `tool_calls` in a chunk. Empty fields count as absent.
struct Piece<'c> {
    json: &'c str,
    id: Option<&'c str>,
    name: Option<&'c str>,
    arguments: Cow<'c, str>,
    /// The digest of its arguments, if they are a whole object.
    whole: Option<u64>,
}

/// How a piece relates to an existing call.
enum Relation {
    Continues,
    /// The piece repeats the call's arguments.
    Repeats,
    /// The piece has the real arguments, for which the call's `{}` was a placeholder.
    Replaces,
    Another,
}

impl<'c> Calls<'c> {
    /// Adds the `tool_calls` of a chunk. `is_final` says whether the chunk has a finish reason.
    pub(super) fn add(&mut self, pieces: &'c str, is_final: bool) {
        let earlier = self.all.len();
        for piece in items(pieces).map(Piece::read) {
            let index = index(piece.json, "index");
            let is_repeated = |at: &&usize| {
                let call = &self.all[**at];
                piece.whole.is_some()
                    && call.whole == piece.whole
                    && piece.name.is_none_or(|_| piece.name == call.name)
            };
            let repeated = piece.id.and_then(|id| self.by_id.get(id)).filter(is_repeated);
            let known = repeated.or(self.by_index.get(&index)).copied();
            let relation = |at: usize| self.all[at].relation(&piece, is_final && at < earlier);
            let at = match known.map(|at| (at, relation(at))) {
                Some((at, Relation::Continues)) => at,
                Some((at, Relation::Repeats)) => {
                    let rest = with_field(piece.json, &["function", "arguments"], None);
                    merge(&mut self.all[at].draft, "", &rest, 0);
                    continue;
                }
                Some((at, Relation::Replaces)) => {
                    let call = &mut self.all[at];
                    call.draft.at("function").remove("arguments");
                    (call.brackets, call.pieces) = Default::default();
                    at
                }
                _ if is_full(self.all.len(), || false) => return,
                Some((_, Relation::Another)) | None => {
                    let before = known.map(|at| &mut self.all[at]);
                    let may_be_echo =
                        piece.id.is_none() && before.as_ref().is_some_and(|call| call.name == piece.name);
                    before.into_iter().for_each(|call| call.is_displaced = true);
                    self.by_index.insert(index, self.all.len());
                    self.all.push(Call { may_be_echo, ..Call::default() });
                    self.all.len() - 1
                }
            };
            self.all[at].add(&piece);
            self.by_id.extend(self.all[at].id.map(|id| (id, at)));
        }
    }

    /// Returns the calls that the provider finished, and whether any call was dropped. `is_vouched` says that
    /// the finish reason confirms that all calls are complete.
    pub(super) fn finished(mut self, ending: Finish, is_vouched: bool) -> (Vec<PartialJson>, bool) {
        self.all.retain(|call| !call.may_be_echo || call.pieces > 0);
        let count = self.all.len();
        let finish = |(at, Call { mut draft, is_displaced, .. }): (usize, Call<'_>)| {
            let is_finished = if draft.has("custom") {
                // A custom tool's input is free text, so only the finish reason shows whether it is complete.
                ending.is_natural()
            } else {
                is_vouched && !is_displaced || is_whole(draft.at("function"), ending, at + 1 == count)
            };
            draft.remove("index");
            if !draft.has("type") {
                draft.set("type", r#""function""#);
            }
            is_finished.then_some(draft)
        };
        let finished: Vec<_> = self.all.into_iter().enumerate().filter_map(finish).collect();
        let has_lost_one = finished.len() < count;
        (finished, has_lost_one)
    }
}

/// Whether the arguments of a `function` are whole.
pub(super) fn is_whole(function: &mut PartialJson, ending: Finish, is_last: bool) -> bool {
    let arguments = function.at("arguments");
    // Several calls may be announced before any arguments, so a later call does not prove that this one has
    // none.
    let has_begun = !arguments.is_empty() || arguments.json() == Some("{}") || ending.is_natural();
    let input = if has_begun { arguments.whole_input() } else { None };
    input.is_some_and(|input| !is_last || ending.confirms_last_call(!input.is_empty()))
}

impl<'c> Piece<'c> {
    fn read(json: &'c str) -> Piece<'c> {
        let get = |path: &[&str]| field(json, path).filter(|value| !is_empty(value));
        let arguments = text_of(field(json, &["function", "arguments"]).unwrap_or_default());
        let whole = is_object(&arguments).then(|| digest(&arguments));
        let name = get(&["function", "name"]).or_else(|| get(&["custom", "name"]));
        Piece { json, id: get(&["id"]), name, arguments, whole }
    }
}

impl<'c> Call<'c> {
    /// `may_sum_up` says that the piece is in a last chunk, where some servers repeat all that came before.
    fn relation(&self, piece: &Piece<'_>, may_sum_up: bool) -> Relation {
        let differs =
            |own: Option<&str>, other: Option<&str>| own.zip(other).is_some_and(|(own, other)| own != other);
        let is_anonymous = piece.name.is_some() && piece.id.is_none();
        let has_other_name = differs(self.name, piece.name) && (is_anonymous || self.whole.is_some());
        if has_other_name || piece.name.is_some() && differs(self.id, piece.id) {
            return Relation::Another;
        }
        let Some(whole) = self.whole else { return Relation::Continues };
        let empty = digest("{}");
        let begins_object = piece.arguments.trim_start().starts_with('{');
        match piece.whole {
            // A model may well make the same call twice.
            Some(same) if same == whole && is_anonymous && self.pieces == 1 && !may_sum_up => {
                Relation::Another
            }
            Some(same) if same == whole || same == empty => Relation::Repeats,
            _ if begins_object && whole == empty => Relation::Replaces,
            _ if is_anonymous || begins_object && piece.name.is_some() => Relation::Another,
            _ => Relation::Continues,
        }
    }

    fn add(&mut self, piece: &Piece<'c>) {
        merge(&mut self.draft, "", piece.json, 0);
        self.id = self.id.or(piece.id);
        self.name = self.name.or(piece.name);
        let closes = self.brackets.close_within(&piece.arguments);
        if !piece.arguments.trim().is_empty() {
            self.pieces += 1;
            // Parsing only when the brackets close keeps the cost linear.
            let all = closes.then(|| self.draft.at("function").at("arguments").to_string());
            self.whole = all.as_deref().map(text_of).filter(|all| is_object(all)).map(|all| digest(&all));
        }
    }
}

/// The text of arguments. Some servers send the object itself instead of a string.
fn text_of(arguments: &str) -> Cow<'_, str> {
    content(arguments).unwrap_or(Cow::Borrowed(arguments))
}

/// Follows the nesting of JSON that arrives in pieces.
#[derive(Default)]
struct Brackets {
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
    has_closed: bool,
}

impl Brackets {
    /// Whether the outermost bracket closes within this piece. That happens at most once.
    fn close_within(&mut self, piece: &str) -> bool {
        if self.has_closed {
            return false;
        }
        for byte in piece.bytes() {
            match byte {
                _ if self.is_escaped => self.is_escaped = false,
                b'\\' => self.is_escaped = true,
                b'"' => self.is_in_string = !self.is_in_string,
                _ if self.is_in_string => {}
                b'{' | b'[' => self.depth += 1,
                b'}' | b']' => {
                    self.depth = self.depth.saturating_sub(1);
                    self.has_closed |= self.depth == 0;
                }
                _ => {}
            }
        }
        self.has_closed
    }
}
