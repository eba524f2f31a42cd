//! Hides the tool outputs that an application withholds from its model.
//!
//! A tool of the AI SDK may return a whole record for the page, and convert it for the model with
//! `toModelOutput`. Only the application can run that function, and it does so for each request. Text that
//! the server writes for a model must use the stored result of the conversion, or go without the output.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

use crate::json::fields::{content, literal, with_field};
use crate::json::get_field;
use crate::reduce::ends;
use crate::stored::{Stored, kind};

pub(crate) const WITHHELD: &str = "\"(The output is not available.)\"";

/// The names of the tools whose outputs the application converts.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ConvertedTools(Vec<String>);

impl ConvertedTools {
    /// Reads names that are separated by commas.
    pub fn parse(names: &str) -> ConvertedTools {
        ConvertedTools(
            names.split(',').map(str::trim).filter(|name| !name.is_empty()).map(Into::into).collect(),
        )
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// A stored message with only those outputs that its model may read.
    pub(crate) fn hide_outputs<'b>(&self, body: &'b [u8]) -> Cow<'b, [u8]> {
        let may_hide = |text: &&str| !self.is_empty() || text.contains("\"modelOutput\"");
        let Some(text) = str::from_utf8(body).ok().filter(may_hide) else { return body.into() };
        let Some(stored) = Stored::read(text) else { return body.into() };
        let parts: Vec<Cow<'_, str>> = stored
            .parts
            .iter()
            .map(|part| self.with_model_output(part).map_or((*part).into(), Cow::Owned))
            .collect();
        if parts.iter().all(|part| matches!(part, Cow::Borrowed(_))) {
            return body.into();
        }
        let message = with_field(text, &["parts"], Some(&format!("[{}]", parts.join(","))));
        message.as_bytes()[1..message.len() - 1].to_vec().into()
    }

    /// `None` unless this is a part of a `UIMessage` with a converted output.
    fn with_model_output(&self, part: &str) -> Option<String> {
        get_field(part, "state")?;
        let output = get_field(part, "output")?;
        let stored = get_field(part, "toolMetadata").and_then(|metadata| get_field(metadata, "modelOutput"));
        let shown = match stored.and_then(content) {
            // The window has shortened the output but not its conversion, so shorten the conversion to the
            // same size.
            Some(text) if text.len() > output.len() && output.contains(" characters omitted") => {
                literal(&ends(&text, output.len(), None))
            }
            Some(text) => literal(&text),
            None if self.converts(part) => WITHHELD.to_owned(),
            None => return None,
        };
        Some(with_field(part, &["output"], Some(&shown)))
    }

    fn converts(&self, part: &str) -> bool {
        let kind = kind(part);
        let named = get_field(part, "toolName").and_then(content);
        let name = named.as_deref().or(kind.strip_prefix("tool-"));
        self.0.iter().any(|converted| Some(converted.as_str()) == name)
    }
}
