//! A manifest names the messages and summaries of its window, whatever happens to the log afterwards.

use proptest::prelude::*;

use super::super::generate::{Op, history};
use super::super::model::ModelItem;
use super::Pair;
use crate::{Fate, Manifest, ManifestBase, Segment, WindowQuery};

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, ..ProptestConfig::default() })]

    #[test]
    fn manifests_outlast_later_changes(ops in history(), for_request in any::<bool>()) {
        let mut pair = Pair::new(0);
        let mut recorded = Vec::new();
        for op in ops.into_iter().take_while(|op| !matches!(op, Op::Erase)) {
            pair.run(op);
            let chat = &pair.real;
            let Some(conversation) = &chat.conversation else { continue };
            let base = ManifestBase::at(conversation, &chat.id, &chat.store, None, true).unwrap();
            let plan = chat.window(&WindowQuery { explain: true, for_request, ..WindowQuery::default() }).unwrap();
            if let Some(base) = base.filter(|_| plan.receipt.is_some()) {
                recorded.push((Manifest::of(&plan, &base, None), plan, pair.model.items.clone()));
            }
        }
        let chat = &pair.real;
        for (manifest, plan, items) in recorded {
            let resolved = manifest.resolve(chat.current(), &chat.id, &chat.store).unwrap().unwrap();
            prop_assert!(resolved.ranges.iter().all(|(.., fate)| *fate != Fate::Unknown), "{:?}", resolved.ranges);
            let sent = resolved.ranges.iter().filter(|(.., fate)| matches!(fate, Fate::Sent(_)));
            let own = plan.messages.iter().filter(|message| message.to_seq.is_none());
            prop_assert_eq!(
                Vec::from_iter(sent.flat_map(|(from_seq, to_seq, _)| *from_seq..=*to_seq)),
                Vec::from_iter(own.map(|message| message.seq))
            );
            let found = resolved.summaries.iter().map(|it| Segment::Summary { from_seq: it.from_seq, to_seq: it.to_seq });
            let summaries = plan.segments.iter().copied().filter(|it| matches!(it, Segment::Summary { .. }));
            let found = Vec::from_iter(found);
            let was_ended = |segment: &Segment| {
                items.iter().zip(&pair.model.items).any(|change| match change {
                    (&ModelItem::Compaction { from, to, .. }, ModelItem::EndedSummary) => {
                        *segment == Segment::Summary { from_seq: from, to_seq: to }
                    }
                    _ => false,
                })
            };
            let kept = Vec::from_iter(summaries.filter(|it| found.contains(it) || !was_ended(it)));
            prop_assert_eq!(found, kept);
        }
    }
}
