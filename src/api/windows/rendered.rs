//! The JSON of a window as a list of pieces, of which the next window can share most.

use std::convert::Infallible;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::Body;
use bytes::Bytes;
use http_body::{Frame, SizeHint};

use crate::formats::request::{self, Gap, Request, Seam};
use crate::shards::{Skipped, Stretch, Window};

/// A response with a window. The default stands for none.
#[derive(Clone, Default)]
pub(crate) struct Rendered {
    pub version: u64,
    pub used_tokens: u64,
    pieces: Arc<[Bytes]>,
    /// The pieces that can be reused, in order.
    sections: Arc<[Arc<Section>]>,
}

/// The JSON of consecutive messages.
struct Section {
    json: Bytes,
    stretch: Stretch,
    in_request: Option<request::Section>,
}

impl Rendered {
    pub(super) fn is_of(&self, version: u64) -> bool {
        self.version == version && !self.pieces.is_empty()
    }

    pub(super) fn stretches(&self) -> Vec<Stretch> {
        self.sections.iter().map(|section| section.stretch).collect()
    }

    pub(super) fn gap(&self, skipped: &Skipped) -> Option<Gap<'_>> {
        Some(Gap { before: skipped.before, section: self.sections[skipped.known].in_request.as_ref()? })
    }

    /// About the memory that it takes.
    pub(super) fn heap_bytes(&self) -> usize {
        let ids =
            self.sections.iter().flat_map(|section| &section.in_request).map(request::Section::heap_bytes);
        self.len() + self.pieces.len() * (size_of::<Section>() + 2 * size_of::<Bytes>()) + ids.sum::<usize>()
    }

    fn len(&self) -> usize {
        self.pieces.iter().map(Bytes::len).sum()
    }

    pub(crate) fn into_body(self) -> Body {
        Body::new(Pieces { left: self.len(), pieces: self.pieces, next: 0 })
    }
}

/// The JSON of a window without the sections that it has skipped.
pub(super) struct Draft<'a> {
    pub window: &'a Window,
    pub request: Option<&'a Request<'a>>,
    pub json: Vec<u8>,
    pub seams: Vec<Seam>,
}

impl Draft<'_> {
    /// Puts in the sections of `last`, and makes new ones if it `is_cached`. `None` if one is not at a seam.
    pub(super) fn complete(self, last: &Rendered, is_cached: bool) -> Option<Rendered> {
        let placed = if is_cached { self.place(last)? } else { Vec::new() };
        let (mut pieces, mut done) = (Vec::with_capacity(placed.len() + 2), 0);
        // Each piece has memory of its own, so that a section keeps nothing else alive.
        for (range, section) in &placed {
            if done < range.start {
                pieces.push(Bytes::copy_from_slice(&self.json[done..range.start]));
            }
            pieces.push(section.json.clone());
            done = range.end;
        }
        pieces.push(if done == 0 { self.json.into() } else { Bytes::copy_from_slice(&self.json[done..]) });
        let sections = placed.into_iter().map(|(_, section)| section).collect();
        let Window { version, used_tokens, .. } = *self.window;
        Some(Rendered { version, used_tokens, pieces: pieces.into(), sections })
    }

    /// The old and the new sections, each after the part of the JSON that it stands for.
    fn place(&self, last: &Rendered) -> Option<Vec<(Range<usize>, Arc<Section>)>> {
        let old = |skipped: &Skipped| &last.sections[skipped.known];
        let reused: usize = self.window.skipped.iter().map(|skipped| old(skipped).json.len()).sum();
        let size = section_bytes(reused + self.json.len());
        let mut placed = Vec::with_capacity(self.window.skipped.len() + 1);
        let (mut skipped, mut start) = (self.window.skipped.iter().peekable(), None);
        for &seam in &self.seams {
            let is_here = |skipped: &&Skipped| skipped.before == seam.before;
            let from: Seam = *start.get_or_insert(seam);
            if seam.offset - from.offset >= size || skipped.peek().is_some_and(is_here) {
                placed.extend(self.section(from, seam).map(|new| (from.offset..seam.offset, Arc::new(new))));
                start = Some(seam);
            }
            while let Some(skipped) = skipped.next_if(is_here) {
                placed.push((seam.offset..seam.offset, old(skipped).clone()));
            }
        }
        skipped.next().is_none().then_some(placed)
    }

    fn section(&self, from: Seam, to: Seam) -> Option<Section> {
        let stretch = self.window.stretch(from.before..to.before)?;
        let in_request = match self.request {
            Some(request) => Some(request.section(from.before..to.before)?),
            None => None,
        };
        Some(Section {
            json: Bytes::copy_from_slice(&self.json[from.offset..to.offset]),
            stretch,
            in_request,
        })
    }
}

/// The size of sections in a response of this size. A turn writes about one section again and handles each of
/// the others, so it costs least if both grow with the square root.
fn section_bytes(response_bytes: usize) -> usize {
    16 * response_bytes.isqrt()
}

/// A body that sends its pieces without copying them.
struct Pieces {
    pieces: Arc<[Bytes]>,
    next: usize,
    left: usize,
}

impl http_body::Body for Pieces {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let Some(piece) = self.pieces.get(self.next).cloned() else { return Poll::Ready(None) };
        self.next += 1;
        self.left -= piece.len();
        Poll::Ready(Some(Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.left == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::super::WindowCache;
    use super::*;
    use crate::conversation::ConversationId;

    #[test]
    fn one_window_may_take_most_of_the_cache() {
        let (cache, key) = (WindowCache::new(16 << 20), (ConversationId::parse("a").unwrap(), None, None));
        let pieces = [Bytes::from(vec![b' '; 12 << 20])].into();
        cache.put(key.clone(), Rendered { pieces, ..Rendered::default() });
        assert!(cache.get(&key).is_some());
    }
}
