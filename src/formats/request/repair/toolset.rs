//! Fits results to the rules of Claude's browser and computer toolsets. A redaction, a guard or another SDK's
//! shape leaves a result that breaks them.
//!
//! - A result repeats the `toolset_name` of its call. The writer adds it to the results that it makes itself.
//! - A tool that manages tabs either returns a `browser_state` block, or fails with a text.

use super::super::arrange::{Turn, TurnContent};
use super::super::block::{Block, Output};
use super::super::note::{Change, Notes};
use super::super::read::Message;
use super::super::round::CallOutcome;
use crate::json::fields::is_blank;
use crate::json::get_field;

const FIELD: &str = "toolset_name";
const BROWSER: &str = r#""browser""#;
const TAB_TOOLS: [&str; 4] = ["new_tab", "switch_tab", "close_tab", "list_tabs"];

/// The toolset that a `tool_use` block names, as a JSON string.
pub(super) fn of_call(call: &str) -> Option<String> {
    // Nearly no call has the field, and searching for it is faster than parsing.
    let toolset = call.contains(FIELD).then(|| get_field(call, FIELD))??;
    toolset.starts_with('"').then(|| toolset.to_owned())
}

pub(super) fn fit_results<'a>(turns: &mut [Turn<'a>], messages: &[Message<'a>], notes: &mut Notes<'a>) {
    for turn in turns {
        let TurnContent::Results(outcomes) = &mut turn.content else { continue };
        for outcome in outcomes {
            let CallOutcome { toolset: Some(toolset), result: Some((at, piece)), name, .. } = outcome else {
                continue;
            };
            if piece.is_native && get_field(&piece.raw, FIELD) != Some(toolset.as_str()) {
                piece.set(&[FIELD], Some(toolset.as_str()));
            }
            if let Block::ToolResult(result) = &mut piece.block
                && toolset.as_str() == BROWSER
                && TAB_TOOLS.contains(&&**name)
                && !result.failed
                && matches!(&result.output, Output::Text(text) if !is_blank(text))
            {
                result.failed = true;
                piece.set(&["is_error"], Some("true"));
                notes.about(messages[*at].seq, Change::WithoutBrowserState, name.clone());
            }
        }
    }
}
