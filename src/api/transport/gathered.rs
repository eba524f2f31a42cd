//! Hands hyper many pieces of a response together, so that it sends them in one system call.
//!
//! Over HTTP/1, hyper writes as soon as its buffer is full. That buffer must be small, since it also limits
//! the head of a request. So a window of 600 kB would take 16 writes, each of which wakes the client.

use std::collections::VecDeque;
use std::io::IoSlice;
use std::iter;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::body::Body;
use bytes::{Buf, Bytes};
use http_body::{Body as _, Frame, SizeHint};

/// The maximum number of pieces that hyper passes to one system call.
const PIECES_MAX: usize = 64;

/// The body of a response, as hyper gets it.
pub(crate) struct Gathered {
    body: Body,
    pieces_max: usize,
}

impl Gathered {
    /// Gathers pieces only if the body's size is known. Such a body is completely in memory, and has no
    /// trailers.
    pub(crate) fn for_http1(body: Body) -> Gathered {
        Gathered { pieces_max: if body.size_hint().exact().is_some() { PIECES_MAX } else { 1 }, body }
    }

    pub(crate) fn piece_by_piece(body: Body) -> Gathered {
        Gathered { body, pieces_max: 1 }
    }
}

impl http_body::Body for Gathered {
    type Data = Pieces;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Pieces>, axum::Error>>> {
        let Some(frame) = ready!(Pin::new(&mut self.body).poll_frame(cx)?) else { return Poll::Ready(None) };
        let mut frame = frame.map_data(|first| Pieces { first, rest: VecDeque::new() });
        while let Some(Pieces { first, rest }) = frame.data_mut()
            && !first.is_empty()
            && 1 + rest.len() < self.pieces_max
            && !self.body.is_end_stream()
            && let Poll::Ready(Some(next)) = Pin::new(&mut self.body).poll_frame(cx)?
        {
            rest.extend(next.into_data().ok().filter(|piece| !piece.is_empty()));
        }
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Consecutive bytes of a body. `first` is empty only if all is sent. It is apart from the others so that a
/// body of one piece allocates nothing.
pub(crate) struct Pieces {
    first: Bytes,
    rest: VecDeque<Bytes>,
}

impl Buf for Pieces {
    fn remaining(&self) -> usize {
        self.first.len() + self.rest.iter().map(Bytes::len).sum::<usize>()
    }

    fn chunk(&self) -> &[u8] {
        &self.first
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let pieces = iter::once(&self.first).chain(&self.rest).filter(|piece| !piece.is_empty());
        slices.iter_mut().zip(pieces).map(|(slice, piece)| *slice = IoSlice::new(piece)).count()
    }

    fn advance(&mut self, mut bytes: usize) {
        while bytes >= self.first.len()
            && let Some(next) = self.rest.pop_front()
        {
            bytes -= std::mem::replace(&mut self.first, next).len();
        }
        self.first.advance(bytes);
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;

    use super::*;
    use crate::api::transport::guarded_body::guarded;

    #[tokio::test]
    async fn pieces_arrive_in_order_however_much_each_write_takes() {
        let text: Vec<u8> = (0..=255).cycle().take(1_000).collect();
        for written in [1, 9, 10, 11, 640] {
            let mut body = Gathered::for_http1(guarded(Body::from(text.clone()), 10, || ()));
            let mut sizes = Vec::new();
            let mut sent = Vec::new();
            while let Some(frame) = body.frame().await {
                let mut pieces = frame.unwrap().into_data().ok().unwrap();
                sizes.push(pieces.remaining());
                while pieces.has_remaining() {
                    let mut slices = [IoSlice::new(&[]); PIECES_MAX];
                    let count = pieces.chunks_vectored(&mut slices);
                    let before = sent.len();
                    sent.extend(slices[..count].iter().flat_map(|slice| slice.iter().copied()).take(written));
                    pieces.advance(sent.len() - before);
                }
            }
            assert_eq!((sizes, &sent), (vec![640, 360], &text));
        }
    }
}
