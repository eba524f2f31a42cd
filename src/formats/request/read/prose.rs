//! Finds the texts of a reply that continue the text before them.
//!
//! Claude and Bedrock split their text at each citation, and Gemini anywhere, even within a word. But
//! applications also store one paragraph in each part, and a model starts a new one after it has reasoned or
//! used a tool. Where a request needs one string, only such paragraphs get an empty line between them.

use std::borrow::Cow;

use super::super::block::{Block, MessagePart};
use crate::json::fields::{content, inner, is_empty, is_spelling};
use crate::json::{fields_of, get_field, items};
use crate::stored::kind;

/// Tracks the texts of one message of the assistant.
pub(super) struct Prose<'a> {
    is_geminis: bool,
    /// The last text, unless something has interrupted it: the JSON of its part, and its position.
    open: Option<(&'a str, usize)>,
}

impl<'a> Prose<'a> {
    pub(super) fn new(is_geminis: bool) -> Prose<'a> {
        Prose { is_geminis, open: None }
    }

    /// Adds the next stored part, which was read into `pieces[first..]`, and sets `continues` on its texts.
    pub(super) fn add(&mut self, part: &'a str, pieces: &mut [MessagePart<'a>], first: usize) {
        if first == pieces.len() && self.open.is_some() && !is_annotation(part) {
            self.open = None;
        }
        for at in first..pieces.len() {
            match text(&pieces[at]) {
                None => self.open = None,
                Some("\"\"") => {}
                Some(next) => {
                    pieces[at].continues = self.open.is_some_and(|(part_before, before)| {
                        self.is_geminis
                            || [part_before, part].into_iter().any(is_cited_or_signed)
                            || text(&pieces[before]).is_some_and(|before| read_as_one(before, next))
                    });
                    self.open = Some((part, at));
                }
            }
        }
    }
}

fn text<'p>(piece: &'p MessagePart<'_>) -> Option<&'p str> {
    if let Block::Text(text) = &piece.block { Some(text) } else { None }
}

/// The text of a part, or the last one in a copied block of Bedrock's citations.
pub(super) fn last_text<'p>(piece: &'p MessagePart<'_>) -> Option<&'p str> {
    text(piece).or_else(|| {
        let cited = get_field(get_field(piece.native()?, "citationsContent")?, "content")?;
        get_field(items(cited).last()?, "text").filter(|text| text.starts_with('"'))
    })
}

/// Extends the [`last_text`] of a part by a JSON string.
pub(super) fn append_text(piece: &mut MessagePart<'_>, more: &str) {
    let Some(last) = last_text(piece) else { return };
    if text(piece).is_some() {
        let joined = format!("\"{}{}\"", inner(last), inner(more));
        piece.set(&["text"], Some(&joined));
        piece.block = Block::Text(Cow::Owned(joined));
    } else {
        let quote = last.as_ptr().addr() - piece.raw.as_ptr().addr() + last.len() - 1;
        piece.raw.to_mut().insert_str(quote, inner(more));
    }
}

/// Whether a part that the request leaves out can stand in the middle of a sentence.
fn is_annotation(part: &str) -> bool {
    let kind = kind(part);
    kind.starts_with("source") || kind.starts_with("data-") || is_spelling(&kind, "thoughtSignature")
}

fn is_cited_or_signed(part: &str) -> bool {
    let names = ["citations", "citationsContent", "thoughtSignature"];
    fields_of(part)
        .any(|field| !is_empty(field.value) && names.iter().any(|name| is_spelling(&field.name, name)))
}

/// Whether two JSON strings read as one text: whitespace already separates them, or the second begins with
/// punctuation.
fn read_as_one(before: &str, next: &str) -> bool {
    let begins_within = |char: char| char.is_whitespace() || ",.;:!?)".contains(char);
    content(before).is_some_and(|before| before.ends_with(char::is_whitespace))
        || content(next).is_some_and(|next| next.starts_with(begins_within))
}
