//! Counts a result of Google Search without its `search_suggestions`. That field has HTML and CSS for the
//! page, about 2,300 tokens, which no model reads and Google does not bill.
//!
//! The stored count includes the field, as it has in every release.

use std::borrow::Cow;

use super::{Estimator, Measured};
use crate::files::replaced;
use crate::json::{Token, tokens};
use crate::stored::{Stored, kind};

const FIELD: &str = "search_suggestions";

/// Whether a part of this type may have the widget.
pub fn may_have_search_widget(kind: &str) -> bool {
    matches!(kind, "google_search_result" | "toolResponse")
}

/// A part with an empty text in place of its widgets.
pub(super) fn without_widget(part: &str) -> Cow<'_, str> {
    if !part.contains(FIELD) || !may_have_search_widget(&kind(part)) {
        return Cow::Borrowed(part);
    }
    let widgets = tokens(part).filter_map(|(name, token)| match token {
        Token::String(at) if name == FIELD => Some((at, "\"\"")),
        _ => None,
    });
    replaced(part, widgets)
}

impl Estimator {
    /// Counts a stored message without its widgets. `None` if it has none.
    pub fn measure_without_search_widget(&self, body: &str) -> Option<Measured> {
        let stored = body.contains(FIELD).then(|| Stored::read(body))??;
        let parts: Vec<_> = stored.parts.iter().copied().map(without_widget).collect();
        let has_widget = parts.iter().any(|part| matches!(part, Cow::Owned(_)));
        has_widget
            .then(|| self.measure(&stored.role, &Vec::from_iter(parts.iter().map(|part| &**part)), None))
    }
}
