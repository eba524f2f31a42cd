//! Filters chunks for a reader: to what its token may see and, with `as=text`, to the text of the visible
//! part.

use std::borrow::Cow;

use crate::api::error::ApiError;
use crate::api::wire::query::Query;
use crate::api::wire::writer::format_named;
use crate::conversation::ReplyInfo;
use crate::formats::reply::{Attempts, ReplyFormat};
use crate::formats::view::View;

/// How one reader sees chunks.
#[derive(Clone, Copy)]
pub(crate) struct Lens {
    view: View,
    as_text: bool,
}

/// How one reader sees the chunks of one reply.
#[derive(Clone, Copy)]
pub(crate) struct Focus {
    lens: Lens,
    written: ReplyFormat,
}

impl Lens {
    pub(crate) fn new(view: View, query: &Query<'_>) -> Result<Lens, ApiError> {
        Ok(Lens { view, as_text: query.choice("as", &[("text", ())])?.is_some() })
    }

    pub(crate) fn on(self, reply: &ReplyInfo) -> Focus {
        Focus { lens: self, written: format_named(&reply.format) }
    }
}

impl Focus {
    /// The format of what [`Focus::chunk`] returns.
    pub(crate) fn format(self) -> ReplyFormat {
        if self.lens.as_text { ReplyFormat::Text } else { self.lens.view.format(self.written) }
    }

    pub(crate) fn attempts(self) -> Attempts {
        Attempts::new(self.written)
    }

    /// `None` if the reader gets nothing of this chunk.
    pub(crate) fn chunk(self, chunk: &[u8]) -> Option<Cow<'_, str>> {
        let Lens { view, as_text } = self.lens;
        // A preliminary result that was not stored is empty.
        let chunk = str::from_utf8(chunk).ok().filter(|chunk| !chunk.is_empty())?;
        let visible = view.chunk(self.written, chunk)?;
        if !as_text {
            return Some(visible);
        }
        view.format(self.written).text_delta(&visible).map(|delta| delta.into_owned().into())
    }
}
