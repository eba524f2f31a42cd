//! Reports what a restore cannot know: whatever was erased after its backup and its lists were taken.

use jiff::Timestamp;

use super::forgotten_after;
use super::reach::Erased;

/// Maximum number of lists that a note names. A destination may have thousands.
const NAMED_LISTS_MAX: usize = 10;

/// What was restored.
pub(crate) struct Restored {
    /// `the backup` or `the archive`.
    pub(crate) name: &'static str,
    pub(crate) cluster_id: String,
    /// The restored data contains every change up to this time. `None` if that is unknown.
    pub(crate) complete_until: Option<Timestamp>,
    /// Whether the erasures in the cluster's archive were applied as well.
    pub(crate) with_archive: bool,
}

impl Erased {
    /// Returns the warnings with which a restore ends.
    pub(crate) fn undone(&self, restored: &Restored) -> Vec<String> {
        let Restored { name, cluster_id, complete_until, with_archive } = restored;
        let mut lists = Vec::from_iter(&self.lists);
        lists.sort_by_key(|(_, end)| end.taken_at());
        // Each list must reach back to where the previous one ends.
        let mut known_until = *complete_until;
        for (_, end) in
            lists.iter().filter(|(_, end)| end.cluster_id == *cluster_id && end.missing.is_empty())
        {
            if known_until.is_none_or(|until| forgotten_after(end.forgotten_ms, until).is_none()) {
                known_until = known_until.max(end.taken_at());
            }
        }
        let when = |time: Option<Timestamp>| match time {
            Some(time) => format!("after {time:.0}"),
            None => format!("that {name} lacks"),
        };
        let except = if *with_archive { ", unless the archive had received them" } else { "" };
        let mut warnings = vec![
            format!(
                "warning: erasures and redactions {} are undone{except}: repeat them before anybody reads",
                when(known_until)
            ),
            format!(
                "warning: deletions, removals and all other changes {} are undone too, so share links may show \
                 what they had hidden",
                when(*complete_until)
            ),
        ];
        lists.retain(|(_, end)| end.taken_at().is_none() || end.taken_at() > known_until);
        if !lists.is_empty() {
            let mut names = Vec::from_iter(lists.iter().take(NAMED_LISTS_MAX).map(|&(name, _)| name.clone()));
            if lists.len() > NAMED_LISTS_MAX {
                names.push(format!("and {} more", lists.len() - NAMED_LISTS_MAX));
            }
            warnings.push(format!(
                "note: these lists were applied, but may lack later erasures, because they are undated, \
                 incomplete or of another cluster: {}",
                names.join(", ")
            ));
        }
        warnings
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn day(day: i64) -> Timestamp {
        Timestamp::from_second((day - 1) * 86_400).unwrap()
    }

    fn list(cluster_id: &str, from_day: i64, to_day: i64) -> Value {
        let (forgotten_ms, taken_at) = (day(from_day).as_millisecond(), day(to_day).to_string());
        json!({"erasures": 0, "cluster_id": cluster_id, "taken_at": taken_at, "forgotten_ms": forgotten_ms})
    }

    #[test]
    fn only_lists_without_a_gap_move_the_time() {
        let mut incomplete = list("a", 1, 9);
        incomplete["missing"] = json!({"conversations": {}, "groups": {"7": "it has no quorum"}});
        for (lists, known_day, is_noted) in [
            (vec![], 3, false),
            (vec![list("a", 1, 2)], 3, false),
            (vec![list("a", 5, 8), list("a", 1, 5)], 8, false),
            (vec![list("a", 6, 8), list("a", 1, 5)], 5, true),
            (vec![list("b", 1, 9)], 3, true),
            (vec![incomplete], 3, true),
            (vec![json!({"erasures": 0})], 3, true),
        ] {
            let mut erased = Erased::default();
            let ends = lists.into_iter().map(|end| serde_json::from_value(end).unwrap());
            erased.lists = (0..).map(|number: u8| number.to_string()).zip(ends).collect();
            let complete_until = Some(day(3));
            let backup =
                Restored { name: "the backup", cluster_id: "a".into(), complete_until, with_archive: false };
            let warnings = erased.undone(&backup);
            assert!(warnings[0].contains(&format!("after {}", day(known_day))), "{warnings:?}");
            assert!(
                warnings[1].contains("after 1970-01-03") && (warnings.len() == 3) == is_noted,
                "{warnings:?}"
            );
        }
    }
}
