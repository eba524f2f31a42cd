//! Formats a verdict as a report.

use super::verdict::{Finding, Headroom, Unknown, Verdict};
use crate::advise::document::{Document, Section};
use crate::advise::thresholds::{Level, Signal, of};
use crate::advise::units::{capitalised, percent};

/// The title of the section with the findings.
pub const WHAT_TO_DO: &str = "What to do";

pub fn report(verdict: &Verdict) -> Document {
    let title = match verdict.level {
        Some(Level::Fine) => "No scaling needed",
        Some(Level::Soon) => "Act soon",
        Some(Level::Now) => "Act now",
        None => "Could not tell",
    };
    let mut document = Document::new(title);
    if !verdict.findings.is_empty() {
        let rows = verdict.findings.iter().map(finding).collect();
        document.push(Section::new(WHAT_TO_DO).table(["when", "threshold", "node", "why, and what"], rows));
    }
    if !verdict.headroom.is_empty() {
        let head = ["threshold", "worst node", "is", "act soon beyond", "left"];
        let rows = verdict.headroom.iter().map(headroom).collect();
        let mut section = Section::new("Headroom").table(head, rows);
        if let Some(full) = verdict.headroom.iter().find_map(full_disk) {
            section = section.paragraph(full);
        }
        document.push(section);
    }
    if !verdict.unknown.is_empty() {
        document.push(Section::new("Not seen").list(not_seen(&verdict.unknown)));
    }
    document
}

fn finding(finding: &Finding) -> [String; 4] {
    let level = if finding.level == Level::Now { "now" } else { "soon" };
    let by = finding.by.as_ref().map_or(String::new(), |by| format!(", by {by}"));
    let lasting =
        if finding.sustained { "" } else { " (between two samples: --prometheus knows whether it lasts)" };
    let what = format!("{}{by}{lasting}. {}.", finding.what, capitalised(&finding.action));
    [level.to_owned(), finding.threshold.to_owned(), finding.of.clone(), what]
}

fn headroom(room: &Headroom) -> [String; 5] {
    let left = match (room.value, room.limit) {
        (_, 0.0) => "all".to_owned(),
        // Higher is better here, so the headroom is how far the value may fall.
        (value, limit) if value > limit => percent(1.0 - limit / value),
        (value, limit) => percent(1.0 - value / limit),
    };
    [room.threshold.to_owned(), room.of.clone(), room.shown.clone(), room.shown_limit.clone(), left]
}

/// Says when the first disk will be full, and the source of that prediction.
fn full_disk(room: &Headroom) -> Option<String> {
    if room.threshold != of(Signal::DiskDays).id {
        return None;
    }
    let by = room.by.as_ref()?;
    Some(format!("The disk of {} is full in {}, by {by}.", room.of, room.shown))
}

/// Lists the missing values, with one line for each reason.
fn not_seen(unknown: &[Unknown]) -> Vec<String> {
    let mut reasons: Vec<(&Unknown, Vec<&str>, Vec<&str>)> = Vec::new();
    for one in unknown {
        let same = |other: &Unknown| (&other.why, other.essential) == (&one.why, one.essential);
        let at = reasons.iter().position(|(other, ..)| same(other)).unwrap_or_else(|| {
            reasons.push((one, Vec::new(), Vec::new()));
            reasons.len() - 1
        });
        let (_, thresholds, nodes) = &mut reasons[at];
        for (list, name) in [(thresholds, one.threshold), (nodes, one.of.as_str())] {
            if !list.contains(&name) {
                list.push(name);
            }
        }
    }
    let line = |(Unknown { why, essential, .. }, thresholds, nodes): (&Unknown, Vec<&str>, Vec<&str>)| {
        let weight = if *essential { "; essential" } else { "" };
        format!("{} ({}{weight}): {why}", thresholds.join(", "), nodes.join(", "))
    };
    reasons.into_iter().map(line).collect()
}
