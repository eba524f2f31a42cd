//! Recall across chats: lets a model search and read its user's other chats.
//!
//! A search returns only a [`Reference`] to its hits, which the calling chat stores. Before each model call,
//! the reference is expanded from the sources as they are then. Decision 033 has the reasons.
//!
//! - [`scope`] compares a chat's metadata with what the application has stated.
//! - [`said`] extracts what user and assistant said in a message, and quotes parts of that.
//! - [`page`] chooses the hits of a search, and writes the tool's result.
//! - [`reference`] encodes those hits, and finds a reference in a stored message.
//! - [`excerpts`] writes the text that replaces a reference.

mod excerpts;
mod page;
mod reference;
mod said;
mod scope;
#[cfg(test)]
mod tests;

pub use self::excerpts::{Source, excerpts};
pub use self::page::{Chat, Coverage, Page, PageWriter, Place};
pub use self::reference::{ChatKey, Hit, Reference, has_reference, mark_references};
pub use self::said::{Quote, Said};
pub use self::scope::Stated;

/// The name of the tool.
const TOOL: &str = "recall_other_chats";
/// Maximum number of tokens that a reference may stand for.
pub const TOKENS_MAX: u32 = 20_000;
