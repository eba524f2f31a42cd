//! Counts the newest messages of a request as its provider frames them.

use super::Estimator;
use crate::Format;
use crate::stored::{Stored, kind};

impl Estimator {
    /// What these consecutive stored messages add to the input of a request that ends with them. With
    /// `follows_bill`, they begin with a billed reply, and the result is what is added to its bill.
    pub fn recount(&self, messages: &[&str], _follows_bill: bool, _format: Option<Format>) -> u64 {
        let framing = &self.model.framing;
        let frame = |part: &&str| match &*kind(part) {
            "function" | "tool_use" => framing.call,
            "tool_result" => framing.result,
            _ => 0,
        };
        let count = |Stored { parts, .. }: Stored<'_>| {
            let content: u64 = self.measure("", &parts, None).parts.into_iter().map(u64::from).sum();
            framing.message + content + parts.iter().map(frame).sum::<u64>()
        };
        messages.iter().filter_map(|body| Stored::read(body)).map(count).sum()
    }
}
