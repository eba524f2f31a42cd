//! The messages of one chat as a tree, in the order in which a log can take them.
//!
//! That order is depth first, with the versions of a message from the oldest to the newest. So the parent of
//! each message is in the transcript when its turn comes, and a rewind is enough to get there.

use std::collections::{HashMap, HashSet};

use jiff::Timestamp;

/// A message as a file lists it.
pub(super) struct Node<M> {
    pub(super) id: String,
    /// The parent's ID. An unknown ID is treated as no parent.
    pub(super) parent: Option<String>,
    /// `None` if the message is left out. Its children then take its place.
    pub(super) message: Option<M>,
}

pub(super) struct Tree<M> {
    pub(super) messages: Vec<Placed<M>>,
    /// The position of the transcript's last message. `None` if there are no messages.
    pub(super) leaf: Option<usize>,
    /// The parents that the file names but does not contain, for example if it has only the end of a chat.
    pub(super) absent_parents: HashSet<String>,
}

pub(super) struct Placed<M> {
    pub(super) id: String,
    /// The position of the parent, which comes earlier.
    pub(super) parent: Option<usize>,
    pub(super) message: M,
}

impl<M> Tree<M> {
    /// Without a known `leaf`, the transcript has the newest version of each message. Versions are ordered by
    /// `date` if all have one, and otherwise as they are listed.
    pub(super) fn new(
        mut nodes: Vec<Node<M>>,
        leaf: Option<&str>,
        date: impl Fn(&M) -> Option<Timestamp>,
    ) -> Result<Tree<M>, String> {
        let mut by_id = HashMap::new();
        if let Some((_, twice)) =
            nodes.iter().enumerate().find(|(at, it)| by_id.insert(&*it.id, *at).is_some())
        {
            return Err(format!("two messages have the id {:?}", twice.id));
        }
        let root = nodes.len();
        let mut children = vec![Vec::new(); root + 1];
        for (at, node) in nodes.iter().enumerate() {
            children[node.parent.as_deref().and_then(|id| by_id.get(id).copied()).unwrap_or(root)].push(at);
        }
        let reached = depth_first(&children);
        if reached.len() < nodes.len() {
            return Err("the parents of its messages form a circle".to_owned());
        }

        // Each node is represented by itself, or else by its nearest ancestor that has a message.
        let mut nearest = vec![root; root + 1];
        let mut kept = vec![Vec::new(); root + 1];
        for (at, parent) in reached {
            nearest[at] = nearest[parent];
            if nodes[at].message.is_some() {
                kept[nearest[parent]].push(at);
                nearest[at] = at;
            }
        }
        let date_of = |at: &usize| nodes[*at].message.as_ref().and_then(&date);
        for versions in kept.iter_mut().filter(|versions| versions.iter().all(|at| date_of(at).is_some())) {
            versions.sort_by_key(date_of);
        }
        let leaf = leaf.and_then(|id| by_id.get(id)).map(|at| nearest[*at]);

        let parents = nodes.iter().filter_map(|node| node.parent.as_deref());
        let absent_parents = parents.filter(|id| !by_id.contains_key(id)).map(str::to_owned).collect();

        let mut messages = Vec::new();
        let mut positions = vec![None; root + 1];
        for (at, parent) in depth_first(&kept) {
            positions[at] = Some(messages.len());
            let id = std::mem::take(&mut nodes[at].id);
            let parent = positions[parent];
            messages.extend(nodes[at].message.take().map(|message| Placed { id, parent, message }));
        }
        let leaf = leaf.and_then(|at| positions[at]).or(messages.len().checked_sub(1));
        Ok(Tree { messages, leaf, absent_parents })
    }

    /// The positions of the transcript's messages, from the last to the first.
    pub(super) fn open_branch(&self) -> impl Iterator<Item = usize> {
        std::iter::successors(self.leaf, |at| self.messages[*at].parent)
    }
}

/// Returns the root's descendants in depth-first order, each with its parent. The last entry of `children` is
/// the root's.
fn depth_first(children: &[Vec<usize>]) -> Vec<(usize, usize)> {
    let below = |parent: usize| children[parent].iter().rev().map(move |child| (*child, parent));
    let mut order = Vec::new();
    let mut pending = Vec::from_iter(below(children.len() - 1));
    while let Some((at, parent)) = pending.pop() {
        order.push((at, parent));
        pending.extend(below(at));
    }
    order
}
