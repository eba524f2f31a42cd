//! Describes the rules from which every value of a plan follows. `fastpaca advise explain` prints them.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::Plan;
use super::document::{Document, Section};
use super::formula::{FUNCTIONS, Formulas, Worked};
use super::found::found;
use super::scaling;
use super::units::{bytes, count, memory, number};

/// The derivation of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rule {
    /// The ID, in the form `area.name`.
    pub id: &'static str,
    pub title: &'static str,
    /// The rule in words. `None` if it is computed by a [`formula`](super::formula).
    pub words: Option<&'static str>,
    /// Its inputs: workload options, factors, and results of other rules.
    pub inputs: &'static str,
    /// Its rationale: a measurement, or the server's behaviour.
    pub source: &'static str,
    /// Caveats. Empty if there are none.
    pub departs: &'static str,
}

impl Rule {
    /// Whether `id` is this rule's, or that of its area.
    fn is_named(&self, id: &str) -> bool {
        self.id == id || self.id.split_once('.').is_some_and(|(area, _)| area == id)
    }
}

/// Explains one rule or an area's rules with the plan's values. Without `id`, lists all rules in a table.
pub fn explain(rules: &[&Rule], id: Option<&str>, plan: &Plan) -> Option<Document> {
    let mut document = Document::new("");
    let Some(id) = id else {
        let rows = rules.iter().map(|rule| [rule.id.to_owned(), rule.title.to_owned()]).collect();
        let all = Section::new("Rules").paragraph(
            "`fastpaca advise explain RULE` works one out, or all of an area such as `memory`. It takes the options of `plan`, for your workload.",
        );
        document.push(all.table(["rule", "title"], rows));
        return Some(document);
    };
    let named: Vec<&&Rule> = rules.iter().filter(|rule| rule.is_named(id)).collect();
    let formulas = Formulas::of(plan);
    let worked: Vec<Worked<'_>> = named.iter().filter_map(|rule| formulas.worked(rule)).collect();
    for rule in &named {
        document.push(section(rule, &formulas, plan));
    }
    if !worked.is_empty() {
        document.push(legend(plan, &worked));
    }
    (!named.is_empty()).then_some(document)
}

/// Like [`explain`], as JSON: each rule's description and results.
pub fn json(rules: &[&Rule], id: Option<&str>, plan: &Plan) -> Value {
    let formulas = Formulas::of(plan);
    let wanted = rules.iter().filter(|rule| id.is_none_or(|id| rule.is_named(id)));
    let rules = wanted.map(|rule| {
        let worked = formulas.worked(rule).map(|worked| worked.steps).unwrap_or_default();
        let values = worked.iter().map(|step| json!({"name": step.name, "value": step.value, "formula": step.expression}));
        let steps = scaling::steps(rule.id).map(|steps| {
            Value::Object(steps.ways().into_iter().map(|(way, steps)| (way.to_lowercase(), json!(steps))).collect())
        });
        json!({"id": rule.id, "title": rule.title, "formula": formulas.text(rule), "inputs": rule.inputs,
            "source": rule.source, "departs": rule.departs, "figures": values.collect::<Vec<Value>>(), "steps": steps})
    });
    Value::Array(rules.collect())
}

fn section(rule: &Rule, formulas: &Formulas, plan: &Plan) -> Section {
    let mut section = Section::new(format!("{}: {}", rule.id, rule.title));
    let mut items = Vec::new();
    if let Some(worked) = formulas.worked(rule) {
        let rows = worked
            .steps
            .iter()
            .map(|step| [step.name.to_owned(), shown(step.name, step.value), step.expression.clone()]);
        section = section.table(["name", "is", "formula"], rows.collect());
        items.extend(put_in(&worked.inputs));
    } else {
        items.push(format!("Rule: {}", formulas.text(rule)));
        items.push(format!("Inputs: {}", rule.inputs));
        items.extend(found(rule, plan).into_iter().map(|line| format!("Found: {line}")));
    }
    items.push(format!("Why: {}", rule.source));
    if !rule.departs.is_empty() {
        items.push(format!("Caveat: {}", rule.departs));
    }
    let section = section.list(items);
    match scaling::steps(rule.id) {
        Some(steps) => steps.add_to(section),
        None => section,
    }
}

fn put_in(inputs: &BTreeMap<&str, f64>) -> Option<String> {
    let inputs: Vec<String> =
        inputs.iter().map(|(name, value)| format!("{name} = {}", shown(name, *value))).collect();
    (!inputs.is_empty()).then(|| format!("Inputs: {}", inputs.join(", ")))
}

/// Formats a value as the plan does: disk sizes in powers of ten, and memory in powers of two.
fn shown(name: &str, value: f64) -> String {
    if value.is_infinite() {
        return "none".to_owned();
    }
    let is_size = name.ends_with("_bytes") || name.ends_with("bytes_per_day") || name.starts_with("memory.");
    if is_size && value >= 1e6 {
        return if name.contains("disk") { bytes(value) } else { memory(value) };
    }
    match value.fract() == 0.0 && (0.0..1e15).contains(&value) {
        true => count(value as u64),
        false if value < 0.0 => format!("-{}", number(-value)),
        false => number(value),
    }
}

/// Names the workload, and explains the functions that the formulas use.
fn legend(plan: &Plan, worked: &[Worked<'_>]) -> Section {
    let nodes = if plan.nodes == 1 { "1 node".to_owned() } else { format!("{} nodes", plan.nodes) };
    let steps = worked.iter().flat_map(|worked| &worked.steps);
    let used = FUNCTIONS.iter().filter(|(call, _)| steps.clone().any(|step| step.expression.contains(call)));
    let functions: String = used.filter_map(|(_, meaning)| Some(format!(" {}.", (*meaning)?))).collect();
    Section::new("").paragraph(format!(
        "For {} users ({}), {nodes}; the options of `plan` change that.{functions}",
        count(plan.workload.users),
        plan.workload.preset,
    ))
}
