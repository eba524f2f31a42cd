//! Reads a full backup and the incremental ones after it as one backup. Each file is a *link* of the chain.
//!
//! The inventory of the last link says which conversations there are. Each comes whole from the link that
//! read it last, and older copies are skipped. That copy was still current when the last link began. So only
//! the last link knows of erasures that matter, and only it can be incomplete.
//!
//! A restored cluster inherits the other erasures too. A runner's link leaves out those that an earlier link
//! has, unless the inventory has their ID. Its end block says so, and they are then read from those links.
//!
//! ```text
//!            inventory   conversations
//! monday     a1 b1 c1    a b c
//! tuesday    a1 b2 d1      b   d
//! wednesday  a1 b2 d2          d         a is read from monday, b from tuesday, d from wednesday
//! ```

use std::collections::VecDeque;
use std::path::{Path, PathBuf};

use super::erased::Erasure;
use super::file::{End, Header, Previous, Reader};
use super::inventory::Inventory;
use super::walk::{Sum, Walk};
use crate::backup::BackupError;
use crate::shards::Excerpt;

/// The excerpts of a chain, in the order of their IDs. Holds one block of each link in memory.
pub(crate) struct Chain {
    /// Oldest first.
    earlier: Vec<Link>,
    last: Link,
    /// The inventory of the last link. Empty if the chain has only one link.
    inventory: Inventory,
    /// For each entry of the inventory, the number of the link that has the conversation.
    sources: Vec<u32>,
}

/// One backup file.
pub(crate) struct Link {
    reader: Reader,
    walk: Walk,
    waiting: VecDeque<Excerpt>,
    has_ended: bool,
    /// The totals of the excerpts that the chain takes from this link.
    taken: Sum,
}

impl Chain {
    /// Takes the files in any order.
    ///
    /// # Errors
    /// Unless they are exactly one chain.
    pub(crate) fn open(paths: &[PathBuf]) -> Result<Chain, BackupError> {
        let readers = paths.iter().map(|path| Reader::open(path)).collect::<Result<_, _>>()?;
        let mut earlier: Vec<Link> = in_order(readers)?.into_iter().map(Link::new).collect();
        let mut last = earlier.pop().ok_or_else(|| BackupError::other("no backup is named"))?;
        let inventory = if earlier.is_empty() { Inventory::default() } else { last.reader.inventory()? };
        let mut sources = vec![earlier.len() as u32; inventory.0.len()];
        for (number, link) in earlier.iter_mut().enumerate().rev() {
            let number = number as u32;
            let older = link.reader.inventory()?;
            for (source, entry) in sources.iter_mut().zip(&inventory.0) {
                if *source == number + 1 && older.has(entry) {
                    *source = number;
                }
            }
        }
        Ok(Chain { earlier, last, inventory, sources })
    }

    /// The path of the last link.
    pub(crate) fn path(&self) -> &Path {
        self.last.reader.path()
    }

    /// The header of the last link.
    pub(crate) fn header(&self) -> &Header {
        self.last.reader.header()
    }

    /// Passes the erasures of the chain to `take`, in blocks. Returns the end block of the last link.
    pub(crate) fn erasures(
        &self,
        mut take: impl FnMut(Vec<Erasure>) -> Result<(), BackupError>,
    ) -> Result<End, BackupError> {
        let mut last = Reader::open(self.path())?;
        while let Some(erasures) = last.next_erased()? {
            take(erasures)?;
        }
        let end = last.end()?;
        let mut needs_earlier = end.chain_forgotten_ms.is_some();
        let mut earlier = self.earlier.iter().rev();
        while needs_earlier && let Some(link) = earlier.next() {
            let mut reader = Reader::open(link.reader.path())?;
            while let Some(mut erasures) = reader.next_erased()? {
                // The last link has all that matter for these IDs. The cluster may have forgotten another,
                // and begun the ID at version 0 again.
                erasures.retain(|erasure| !erasure.id().is_ok_and(|id| self.inventory.get(&id).is_some()));
                take(erasures)?;
            }
            needs_earlier = reader.end()?.chain_forgotten_ms.is_some();
        }
        Ok(end)
    }

    /// Number of bytes read so far.
    pub(crate) fn offset(&self) -> u64 {
        self.earlier.iter().chain([&self.last]).map(Link::offset).sum()
    }

    pub(crate) fn size(&self) -> u64 {
        self.earlier.iter().chain([&self.last]).map(Link::size).sum()
    }

    /// What the chain holds and lacks, once [`Self::next`] has returned `None`.
    pub(crate) fn walk(&self) -> Walk {
        let mut walk = self.last.walk.clone();
        self.earlier.iter().for_each(|link| walk.count(link.taken));
        walk
    }

    /// `None` once all links are read and checked to their ends.
    pub(crate) fn next(&mut self) -> Result<Option<Excerpt>, BackupError> {
        let Chain { earlier, last, inventory, sources } = self;
        for (number, link) in (0..).zip(earlier.iter_mut()) {
            link.refill(|id| inventory.position(id).is_some_and(|at| sources[at] == number))?;
        }
        last.refill(|_| true)?;
        let links = earlier.iter_mut().chain([last]).filter(|link| !link.waiting.is_empty());
        match links.min_by(|a, b| a.waiting[0].id.cmp(&b.waiting[0].id)) {
            Some(link) => Ok(link.waiting.pop_front()),
            None => self.check_all_found().map(|()| None),
        }
    }

    fn check_all_found(&self) -> Result<(), BackupError> {
        let mut expected = vec![0_u64; self.earlier.len() + 1];
        self.sources.iter().for_each(|source| expected[*source as usize] += 1);
        for (link, expected) in self.earlier.iter().zip(expected) {
            let lacking = expected.saturating_sub(link.taken.conversations);
            if lacking > 0 {
                let path = link.reader.path().display();
                let last = self.path().display();
                return Err(BackupError::Other(format!(
                    "{path}: it lacks {lacking} conversations that {last} needs"
                )));
            }
        }
        Ok(())
    }
}

impl Link {
    fn new(reader: Reader) -> Link {
        let (walk, waiting, taken) = Default::default();
        Link { reader, walk, waiting, has_ended: false, taken }
    }

    /// Opens a file by itself, whatever chain it belongs to.
    pub(crate) fn open(path: &Path) -> Result<Link, BackupError> {
        Reader::open(path).map(Link::new)
    }

    /// Number of bytes read so far.
    pub(crate) fn offset(&self) -> u64 {
        self.reader.offset()
    }

    pub(crate) fn size(&self) -> u64 {
        self.reader.size()
    }

    /// Returns each excerpt of the file in turn.
    pub(crate) fn next(&mut self) -> Result<Option<Excerpt>, BackupError> {
        self.refill(|_| true)?;
        Ok(self.waiting.pop_front())
    }

    /// Reads blocks until an excerpt is waiting whose conversation ID `counts` accepts, or until the file
    /// ends.
    fn refill(&mut self, counts: impl Fn(&str) -> bool) -> Result<(), BackupError> {
        while self.waiting.is_empty() && !self.has_ended {
            let block = self.reader.next(&mut self.walk)?;
            self.has_ended = block.is_none();
            for excerpt in block.into_iter().flatten().filter(|excerpt| counts(&excerpt.id)) {
                self.taken += Sum::of(&excerpt);
                self.waiting.push_back(excerpt);
            }
        }
        Ok(())
    }
}

/// Sorts the links, the full backup first.
fn in_order(mut left: Vec<Reader>) -> Result<Vec<Reader>, BackupError> {
    for (at, reader) in left.iter().enumerate() {
        for other in &left[..at] {
            let one = other.path().display();
            let another = reader.path().display();
            if other.header().cluster_id != reader.header().cluster_id {
                return Err(BackupError::Other(format!(
                    "{one} and {another} are backups of different clusters"
                )));
            }
            if other.header().id == reader.header().id {
                return Err(BackupError::Other(format!(
                    "{one} and {another} are the same backup: name it only once"
                )));
            }
        }
    }
    for reader in &left {
        if let Some(Previous { id, name, begun_at }) = &reader.header().previous
            && !left.iter().any(|other| other.header().id == *id)
        {
            return Err(BackupError::Other(format!(
                "{} is incremental, and the backup before it is missing: it was named {name}, and begun at \
                 {begun_at}. Name every file of the chain, back to its full backup",
                reader.path().display()
            )));
        }
    }
    let mut chain: Vec<Reader> = Vec::new();
    while !left.is_empty() {
        let before = chain.last().map(|reader| reader.header().id);
        let follows = |reader: &mut Reader| reader.header().previous.as_ref().map(|it| it.id) == before;
        let mut next: Vec<Reader> = left.extract_if(.., follows).collect();
        if let [one, other, ..] = &next[..] {
            let one = one.path().display();
            let other = other.path().display();
            let both = match chain.last() {
                Some(before) => format!("follow {}", before.path().display()),
                None => "are full backups".to_owned(),
            };
            return Err(BackupError::Other(format!("{one} and {other} both {both}: name only one of them")));
        }
        chain.push(next.pop().ok_or_else(|| BackupError::other("the chain has no full backup"))?);
    }
    Ok(chain)
}
