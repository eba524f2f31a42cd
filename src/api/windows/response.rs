//! The response with a window: a list of buffers, most of which the next response shares.

use std::convert::Infallible;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::Body;
use bytes::Bytes;
use http_body::{Frame, SizeHint};

use super::Asked;
use crate::formats::receipt::unread::Truncation;
use crate::formats::request::{Boundary, Gap, Request, Section};
use crate::shards::Window;

/// A response with a window, as it is sent and cached.
#[derive(Clone, Default)]
pub(crate) struct WindowResponse {
    pub version: u64,
    pub used_tokens: u64,
    pub truncation: Option<Truncation>,
    /// The inputs that the response was rendered for, besides its cache key.
    pub(super) asked: Asked,
    /// The whole JSON, in order: that of the sections, and the bytes between them.
    buffers: Arc<[Bytes]>,
    /// What the next response may reuse, in order.
    pub(super) sections: Arc<[Arc<Section>]>,
}

impl WindowResponse {
    /// Fills the `gaps` in the `json` that was written for a window, and cuts the rest of it into new
    /// sections at its `boundaries`. Returns `None` if a gap is not at a boundary.
    pub(super) fn assemble(
        window: &Window,
        request: Option<&Request<'_>>,
        json: Vec<u8>,
        boundaries: &[Boundary],
        gaps: Vec<Gap>,
    ) -> Option<WindowResponse> {
        let reused_bytes: usize = gaps.iter().map(|gap| gap.section.json.len()).sum();
        let section_bytes = section_bytes(reused_bytes + json.len());
        let expected = gaps.len() + boundaries.len().min(json.len() / section_bytes + 1);
        let mut sections = Vec::with_capacity(expected);
        let mut buffers = Vec::with_capacity(expected + 2);
        // `json[..done]` is in `buffers`. Each buffer is a copy, so that a section keeps no other memory
        // alive.
        let mut done = 0;
        let mut add = |section: Arc<Section>, from: Boundary, to: Boundary| {
            if done < from.offset {
                buffers.push(Bytes::copy_from_slice(&json[done..from.offset]));
            }
            buffers.push(section.json.clone());
            sections.push(section);
            done = to.offset;
        };
        let mut gaps = gaps.into_iter().peekable();
        let mut start = None;
        for &boundary in boundaries {
            let is_here = |gap: &Gap| gap.before == boundary.before;
            let from: Boundary = *start.get_or_insert(boundary);
            // A new section ends once it is large enough, or where a reused one begins.
            if boundary.offset - from.offset >= section_bytes || gaps.peek().is_some_and(is_here) {
                if let Some(section) = new_section(window, request, &json, from, boundary) {
                    add(Arc::new(section), from, boundary);
                }
                start = Some(boundary);
            }
            while let Some(gap) = gaps.next_if(is_here) {
                add(gap.section, boundary, boundary);
            }
        }
        if gaps.next().is_some() {
            return None;
        }
        buffers.push(if done == 0 { json.into() } else { Bytes::copy_from_slice(&json[done..]) });
        let Window { version, used_tokens, truncation, .. } = *window;
        Some(WindowResponse {
            version,
            used_tokens,
            truncation,
            asked: Asked::default(),
            buffers: buffers.into(),
            sections: sections.into(),
        })
    }

    /// Roughly the memory that the response takes.
    pub(super) fn heap_bytes(&self) -> usize {
        let lists = |section: &Arc<Section>| {
            size_of_val(&*section.ids)
                + size_of_val(&*section.losses)
                + section.message_count * size_of::<(Range<usize>, u64)>()
        };
        let lists: usize = self.sections.iter().map(lists).sum();
        self.len() + self.buffers.len() * (size_of::<Section>() + 2 * size_of::<Bytes>()) + lists
    }

    /// The JSON with one `placeholder` instead of the entries of each section.
    pub(super) fn with_sections_as(&self, placeholder: &str) -> Vec<u8> {
        let mut json = Vec::new();
        let mut sections = self.sections.iter().peekable();
        for buffer in self.buffers.iter() {
            if sections.next_if(|section| section.json.as_ptr() == buffer.as_ptr()).is_some() {
                json.push(b',');
                json.extend_from_slice(placeholder.as_bytes());
            } else {
                json.extend_from_slice(buffer);
            }
        }
        json
    }

    /// Replaces a range of the JSON that lies outside all sections. `edit` gets the JSON with a number in
    /// place of each section's entries, so an edit costs the same however long the window is.
    pub(crate) fn edited(self, edit: impl FnOnce(&str) -> (Range<usize>, String)) -> WindowResponse {
        const PLACEHOLDER: &str = "0";
        let json = self.with_sections_as(PLACEHOLDER);
        let (mut range, with) = edit(simdutf8::basic::from_utf8(&json).expect("a response is JSON"));
        let mut buffers = self.buffers.to_vec();
        let mut sections = self.sections.iter().peekable();
        for buffer in &mut buffers {
            let is_section = sections.next_if(|section| section.json.as_ptr() == buffer.as_ptr()).is_some();
            if !is_section && range.end <= buffer.len() {
                *buffer = [&buffer[..range.start], with.as_bytes(), &buffer[range.end..]].concat().into();
                break;
            }
            let passed = if is_section { ",".len() + PLACEHOLDER.len() } else { buffer.len() };
            range = range.start - passed..range.end - passed;
        }
        WindowResponse { buffers: buffers.into(), ..self }
    }

    /// Adds the fields of a JSON object, which must have some.
    pub(crate) fn with_fields_of(self, object: &str) -> WindowResponse {
        self.edited(|_| (0.."{".len(), format!("{},", &object[..object.len() - "}".len()])))
    }

    fn len(&self) -> usize {
        self.buffers.iter().map(Bytes::len).sum()
    }

    pub(crate) fn into_body(self) -> Body {
        Body::new(BufferBody { left: self.len(), buffers: self.buffers, next: 0 })
    }
}

/// The section between two boundaries of `json`. `None` if a later response could not reuse it.
fn new_section(
    window: &Window,
    request: Option<&Request<'_>>,
    json: &[u8],
    from: Boundary,
    to: Boundary,
) -> Option<Section> {
    let mut section = window.section(from.before..to.before)?;
    if let Some(request) = request {
        section = request.check_section(section, from.before..to.before)?;
    }
    section.json = Bytes::copy_from_slice(&json[from.offset..to.offset]);
    Some(section)
}

/// The size of sections in a response of this size. A turn rewrites about one section and does a little work
/// for each of the others, so it is cheapest if their size and number both grow with the square root.
fn section_bytes(response_bytes: usize) -> usize {
    16 * response_bytes.isqrt()
}

/// A body that sends its buffers without copying them.
struct BufferBody {
    buffers: Arc<[Bytes]>,
    next: usize,
    left: usize,
}

impl http_body::Body for BufferBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let Some(buffer) = self.buffers.get(self.next).cloned() else { return Poll::Ready(None) };
        self.next += 1;
        self.left -= buffer.len();
        Poll::Ready(Some(Ok(Frame::data(buffer))))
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
    use super::super::cache::Budget;
    use super::*;
    use crate::conversation::ConversationId;
    use crate::metrics::Metrics;

    #[test]
    fn one_window_may_take_most_of_the_cache() {
        let cache = WindowCache::new(16 << 20, &Metrics::new());
        let key = (ConversationId::parse("a").unwrap(), Budget::OfWindow(None), None);
        let buffers = [Bytes::from(vec![b' '; 12 << 20])].into();
        cache.put(key.clone(), WindowResponse { buffers, ..WindowResponse::default() });
        assert!(cache.get(&key).is_some());
    }
}
