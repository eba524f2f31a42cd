//! What a request costs besides its messages: instructions, tools and the schema of the output.

use serde_json::Value;

use super::framing::Style;
use super::{Estimator, schema};
use crate::Format;

/// The fields of a request other than its messages. Each is JSON, in the shape of any provider.
#[derive(Clone, Copy, Default, Debug)]
pub struct Preamble<'a> {
    pub instructions: Option<&'a str>,
    pub tools: Option<&'a str>,
    pub tool_choice: Option<&'a str>,
    pub output_schema: Option<&'a str>,
}

impl Estimator {
    /// All that a request costs besides its messages, including what the provider adds.
    pub fn preamble(&self, preamble: &Preamble<'_>, _format: Option<Format>) -> u64 {
        let framing = &self.model.framing;
        let read = |json: &str| serde_json::from_str(json).unwrap_or_else(|_| Value::from(json));
        let tool = |tool: &Value| match (framing.style, tool.get("function").unwrap_or(tool)) {
            (Style::Gpt, tool) if tool["name"].is_string() => {
                let text = |key: &str| tool[key].as_str().unwrap_or_default();
                schema::typescript_function(text("name"), text("description"), &tool["parameters"])
            }
            (_, tool) => tool.to_string(),
        };
        let tools = match preamble.tools.map(read) {
            Some(Value::Array(tools)) => tools.iter().map(tool).collect(),
            other => other.map(|tools| tools.to_string()).unwrap_or_default(),
        };
        let texts = [preamble.instructions, preamble.output_schema, Some(&tools)].into_iter().flatten();
        let hidden = if tools.is_empty() { 0 } else { framing.tools };
        framing.request + hidden + texts.map(|text| u64::from(self.count(text))).sum::<u64>()
    }
}
