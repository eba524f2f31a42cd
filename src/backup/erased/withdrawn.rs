//! Erasures that an operator has *withdrawn*, because they were made in a copy of the cluster.
//!
//! Lists are never changed, so a withdrawal is one more list. Its last line has a [`Decision`]:
//!
//! - The erasures in `withdrawn` no longer apply, whichever lists contain them.
//! - The list's ordinary erasures apply again. That undoes a withdrawal.
//!
//! The decision with the highest number counts, so lists can be read in any order. A decision has a higher
//! number than the lists that it overrules, so it is pruned after them. What a cluster or a backup remembers
//! itself cannot be withdrawn. Release 0.8.0 ignores decisions, and applies every erasure.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::list::List;
use super::{Erasure, ErasureSet};
use crate::backup::Invalid;
use crate::conversation::RestoredErasure;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Decision {
    /// The number of its list in the destination.
    pub(super) number: u64,
    pub(super) withdrawn: Vec<Erasure>,
}

/// The newest decision about each erasure that has any.
#[derive(Debug, Clone, Default)]
pub(crate) struct Withdrawals(BTreeMap<RestoredErasure, Decided>);

/// One decision about an erasure. Of two decisions with the same number, the one that applies the erasure
/// sorts higher, and so wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Decided {
    number: u64,
    applies: bool,
    group: Option<u16>,
}

impl Withdrawals {
    /// Adds the decision of a list, if the list has one.
    pub(crate) fn add(&mut self, list: &List) -> Result<(), Invalid> {
        let Some(Decision { number, withdrawn }) = &list.end.decision else { return Ok(()) };
        for (erasures, applies) in [(withdrawn, false), (&list.erasures, true)] {
            for erasure in erasures {
                let decided = Decided { number: *number, applies, group: erasure.group };
                let newest = self.0.entry(erasure.restored()?).or_insert(decided);
                *newest = decided.max(*newest);
            }
        }
        Ok(())
    }

    pub(crate) fn contains(&self, erasure: &RestoredErasure) -> bool {
        self.0.get(erasure).is_some_and(|decided| !decided.applies)
    }

    /// Returns the erasures that are withdrawn now.
    pub(crate) fn to_set(&self) -> ErasureSet {
        let withdrawn = self.0.iter().filter(|(_, decided)| !decided.applies);
        withdrawn.map(|(erasure, decided)| (*erasure, decided.group)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::Erased;
    use super::*;

    fn set(ids: &[u8]) -> ErasureSet {
        ids.iter().map(|id| (RestoredErasure { id: [*id; 16], ..Default::default() }, Some(7))).collect()
    }

    #[test]
    fn the_newest_decision_counts_in_whatever_order_the_lists_are_read() {
        let none = set(&[]);
        let mut ordinary = List::deciding(0, &none, &set(&[1, 2, 3, 4]));
        ordinary.end.decision = None;
        let lists = [
            ordinary.text(),
            List::deciding(2, &set(&[1, 2, 3]), &none).text(),
            List::deciding(3, &none, &set(&[2, 3])).text(),
            List::deciding(4, &set(&[3]), &none).text(),
        ];
        for order in [[0, 1, 2, 3], [3, 2, 1, 0], [2, 0, 3, 1], [1, 3, 0, 2]] {
            let mut erased = Erased::default();
            for at in order {
                erased.add_list(at.to_string(), List::parse(lists[at].clone().into()).unwrap()).unwrap();
            }
            assert_eq!(erased.withdrawals.to_set(), set(&[1, 3]), "{order:?}");
            erased.add_saved(&[Erasure::new(Some(7), set(&[3]).keys().next().unwrap())]).unwrap();
            assert_eq!(erased.into_set(), set(&[2, 3, 4]), "a backup's own erasure always applies");
        }
    }
}
