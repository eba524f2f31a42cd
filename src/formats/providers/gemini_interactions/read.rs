//! Reads the steps that the shared reader does not know: those of Google's own tools, and unknown ones.

use crate::json::fields::Object;
use crate::request::block::{Block, Served};
use crate::request::read::Reader;
use crate::stored::step::{BuiltIn, built_in};

impl<'a> Reader<'a> {
    /// Reads a step with this `type`. `None` for a thought, a function's call or result, and the text with
    /// which a policy has replaced a step.
    pub(crate) fn step(&mut self, kind: &str, step: &Object<'a>) -> Option<Block<'a>> {
        Some(match built_in(kind) {
            Some(BuiltIn::Call) => self.served_call(step.text(&["id"])),
            Some(BuiltIn::Result) => {
                Block::Served(step.text(&["call_id"]).map_or(Served::Whole, Served::ToolResult))
            }
            None if matches!(kind, "thought" | "function_call" | "function_result" | "text") => return None,
            None => Block::Opaque,
        })
    }
}
