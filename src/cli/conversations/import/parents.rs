//! Reads a conversation whose lines name their parents: `{"parent": ID, "event": {...}}`.
//!
//! The parent is beside the event, because an event may have any field of its own.

use std::collections::HashSet;

use serde::Deserialize;
use serde_json::value::RawValue;

use super::beginning::ConversationFields;
use super::event::{Conversion, dated, id_of};
use super::lines::next_line;
use super::tree::{Node, Tree};
use crate::cli::conversations::recognise;
use crate::cli::input::{Input, Line};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Child<'a> {
    #[serde(borrow)]
    parent: &'a RawValue,
    event: &'a RawValue,
}

impl Child<'_> {
    pub(super) fn read(line: &str) -> Option<Child<'_>> {
        serde_json::from_str(line).ok().filter(|_| line.trim_start().starts_with('{'))
    }
}

/// Reads and checks the events that follow `first`, the line with `fields`.
pub(super) fn read(
    first: &Line,
    fields: &ConversationFields<'_>,
    input: &mut Input,
) -> Result<Tree<String>, String> {
    let mut nodes = Vec::<Node<String>>::new();
    let mut numbers = Vec::new();
    while let Some(line) = next_line(input)? {
        let previous = nodes.last().map(|node| node.id.as_str());
        nodes.push(node(&line.text, previous).map_err(|error| format!("line {}: {error}", line.number))?);
        numbers.push(line.number);
    }
    let ids: HashSet<&str> = nodes.iter().map(|node| node.id.as_str()).collect();
    let parents = nodes.iter().map(|node| &node.parent).zip(numbers);
    for (id, number) in parents.chain([(&fields.leaf, first.number)]) {
        if let Some(id) = id.as_deref().filter(|id| !ids.contains(id)) {
            return Err(format!("line {number}: no event of this conversation has the id {id:?}"));
        }
    }
    let at = |error| format!("line {}: {error}", first.number);
    if fields.has_edits() || fields.is_deleted() {
        return Err(at(
            "a conversation whose lines name their parents cannot have edits or be deleted".to_owned()
        ));
    }
    let leaf = fields.leaf.clone().or_else(|| nodes.last().map(|node| node.id.clone()));
    Tree::new(nodes, leaf.as_deref(), |_| None).map_err(at)
}

/// Parses a line into a node. An event without the `parent` wrapper is a child of the `previous` event.
fn node(line: &str, previous: Option<&str>) -> Result<Node<String>, String> {
    let (parent, event) = match Child::read(recognise::json(line)?) {
        Some(Child { parent, event }) => (
            serde_json::from_str(parent.get()).map_err(|_| "`parent` must be a string or null")?,
            event.get(),
        ),
        None => (previous.map(str::to_owned), line.trim_ascii()),
    };
    recognise::check_event(event)?;
    let id = id_of(event).ok_or("if lines name their parents, each event needs an `id` that is a string")?;
    Ok(Node { id, parent, message: Some(dated(Conversion::AnyCase.apply(event)?.into_owned())) })
}
