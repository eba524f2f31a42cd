//! Checks the excerpts of a backup.
//!
//! - Conversations come in the order of their ids, each id once.
//! - The excerpts of a conversation follow each other, and its versions have no gap, from creation to the
//!   last one.
//! - No idempotency key comes twice in a conversation.
//! - A conversation may break off if it was erased or became unreadable while it was read. Then the backup
//!   says so.

use std::collections::{HashMap, HashSet};
use std::ops::{AddAssign, RangeInclusive};

use serde::{Deserialize, Serialize};

use super::erased::{Erased, Erasure};
use crate::backup::Invalid;
use crate::client::missing::Missing;
use crate::conversation::{Action, Command, ConversationId, FrameLocation, IdDigest};
use crate::shards::{Cursor, Excerpt, RestoringCommand};

/// Totals of a backup.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sum {
    pub(crate) conversations: u64,
    /// Includes the creation of each conversation.
    pub(crate) versions: u64,
    pub(crate) keys: u64,
    /// The erasures that the cluster remembered when the backup ended.
    #[serde(default)]
    pub(crate) erasures: u64,
}

impl Sum {
    /// What an excerpt adds.
    pub(crate) fn of(excerpt: &Excerpt) -> Sum {
        let mut sum = Sum { conversations: u64::from(excerpt.next.is_none()), ..Sum::default() };
        excerpt.commands.iter().for_each(|command| sum += Sum::of_command(command));
        sum
    }

    pub(crate) fn of_command(command: &RestoringCommand) -> Sum {
        Sum { versions: command.upto + 1 - command.first(), keys: command.keys, ..Sum::default() }
    }
}

impl AddAssign for Sum {
    fn add_assign(&mut self, other: Sum) {
        self.conversations += other.conversations;
        self.versions += other.versions;
        self.keys += other.keys;
        self.erasures += other.erasures;
    }
}

/// The state of reading excerpts in order.
#[derive(Debug, Default, Clone)]
pub(crate) struct Walk {
    id: Option<String>,
    /// The last version so far of the current conversation.
    upto: Option<u64>,
    next: Option<Cursor>,
    /// The idempotency keys so far of the current conversation.
    keys: HashSet<[u8; 16]>,
    /// The version of the current conversation's creation.
    first_version: u64,
    /// Conversations that broke off, each with the version of its creation.
    broken_off: Vec<(String, u64)>,
    /// The versions of each conversation that has several excerpts.
    long: HashMap<IdDigest, RangeInclusive<u64>>,
    erased: Erased,
    missing: Missing,
    sum: Sum,
}

impl Walk {
    /// Checks the next excerpt and adds it to the totals. An error says why it cannot follow the previous
    /// one.
    pub(crate) fn take(&mut self, excerpt: &Excerpt) -> Result<(), Invalid> {
        let id = &excerpt.id;
        match (&self.id, self.next) {
            (Some(current), Some(_)) if current != id => {
                return Err(Invalid(format!("{id} follows before {current} has ended")));
            }
            (Some(current), None) if current >= id => return Err(Invalid(format!("{id} follows {current}"))),
            (_, Some(_)) => {}
            (_, None) => {
                self.upto = None;
                self.first_version = 0;
                self.keys.clear();
            }
        }
        if excerpt.commands.is_empty() {
            self.broken_off.push((id.clone(), self.first_version));
        }
        for restoring in &excerpt.commands {
            let (command, _) = Command::decode(restoring.command.clone(), FrameLocation::default())
                .map_err(|error| Invalid(format!("{id}: {error}")))?;
            let Command { id: of, action: Action::Restore(restore), .. } = &command else {
                return Err(Invalid(format!("{id}: a command does something else than restoring it")));
            };
            if of.as_str() != id
                || restore.after != restoring.after
                || restore.first_version != restoring.first_version
            {
                return Err(Invalid(format!("{id}: a command does something else than restoring it")));
            }
            if restoring.after.is_none() {
                self.first_version = restoring.first_version;
            }
            // A restore would reject a repeated key, and it is unknown which of the two requests the key
            // stands for.
            let mut keys = restore.keys.iter().flat_map(|keys| &keys.keys);
            if !keys.all(|(key, _)| self.keys.insert(*key)) {
                return Err(Invalid(format!(
                    "{id}: an idempotency key was forgotten and used again between two excerpts"
                )));
            }
            if restoring.after != self.upto {
                return Err(Invalid(format!(
                    "{id}: versions after {:?} follow version {:?}",
                    restoring.after, self.upto
                )));
            }
            if restoring.upto + 1 < restoring.first() {
                return Err(Invalid(format!(
                    "{id}: version {} follows version {:?}",
                    restoring.upto, self.upto
                )));
            }
            self.upto = Some(restoring.upto);
        }
        if let (Some(_), Some(upto), Ok(id)) = (self.next, self.upto, ConversationId::parse(id)) {
            self.long.insert(id.digest(), self.first_version..=upto);
        }
        self.sum += Sum::of(excerpt);
        self.next = excerpt.next;
        self.id = Some(id.clone());
        Ok(())
    }

    /// The last conversation, and the position where its next excerpt begins; `None` if the conversation is
    /// complete.
    pub(crate) fn position(&self) -> (Option<&str>, Option<Cursor>) {
        (self.id.as_deref(), self.next)
    }

    /// Whether some keys of the current conversation have been read, but not all. The others must be fetched
    /// soon: if the server forgets a key and a client uses it again, the key would appear twice.
    pub(crate) fn is_amid_keys(&self) -> bool {
        self.next.is_some_and(|next| next.keys > 0)
    }

    /// The versions of a conversation, if they were not all read at the same moment.
    pub(crate) fn versions_of_long(&self, id: &IdDigest) -> Option<&RangeInclusive<u64>> {
        self.long.get(id)
    }

    /// Checks and counts erasures, which follow all excerpts. Keeps only those that may explain why a
    /// conversation broke off, because there may be millions.
    pub(crate) fn take_erased(&mut self, erasures: &[Erasure]) -> Result<(), Invalid> {
        self.sum.erasures += erasures.len() as u64;
        let ids = self.broken_off.iter().filter_map(|(id, _)| ConversationId::parse(id).ok());
        let broken_off: HashSet<IdDigest> = ids.map(|id| id.digest()).collect();
        for erasure in erasures {
            if broken_off.contains(&erasure.restored()?.id) {
                self.erased.add_saved(std::slice::from_ref(erasure))?;
            }
        }
        Ok(())
    }

    /// Adds to the totals what another backup holds.
    pub(crate) fn count(&mut self, more: Sum) {
        self.sum += more;
    }

    /// The totals so far.
    pub(crate) fn sum(&self) -> Sum {
        self.sum
    }

    /// The totals, in which a missing conversation that broke off does not count as one.
    pub(crate) fn saved(&self) -> Sum {
        let in_part = self.broken_off.iter().filter(|(id, _)| self.missing.conversations.contains_key(id));
        Sum { conversations: self.sum.conversations.saturating_sub(in_part.count() as u64), ..self.sum }
    }

    pub(crate) fn take_missing(&mut self, missing: Missing) {
        self.missing.extend(missing);
    }

    pub(crate) fn missing(&self) -> &Missing {
        &self.missing
    }

    /// The conversations that broke off, although they are neither erased nor missing.
    pub(crate) fn unexplained(&self) -> impl Iterator<Item = &String> {
        let is_explained = |(id, first_version): &&(String, u64)| {
            self.missing.conversations.contains_key(id)
                || ConversationId::parse(id).is_ok_and(|id| self.erased.has(&id, *first_version))
        };
        self.broken_off.iter().filter(move |broken_off| !is_explained(broken_off)).map(|(id, _)| id)
    }

    /// Checks that all conversations are complete, but for erased and missing ones, and that the totals are
    /// as promised in the end block.
    pub(crate) fn check_end(&self, promised: Sum) -> Result<(), Invalid> {
        if let Some(id) = self.unexplained().next() {
            return Err(Invalid(format!("{id} is not whole")));
        }
        match &self.id {
            Some(id) if self.next.is_some() => Err(Invalid(format!("{id} is not whole"))),
            _ if promised != self.sum => {
                Err(Invalid(format!("it holds {}, but should hold {promised}", self.sum)))
            }
            _ => Ok(()),
        }
    }
}
