//! The values of a plan by name, which `explain` prints as the inputs of formulas: the fields of its JSON
//! form.
//!
//! A name may leave out its prefix (`users` for `workload.users`); [`PREFIXES`] lists the prefixes in the
//! order in which they are tried.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::Value;

use super::Plan;

const PREFIXES: [&str; 7] = ["", "workload.", "load.", "figures.", "limits.", "node.", "tiers."];

/// Every number of a plan.
pub struct Facts(BTreeMap<String, f64>);

impl Facts {
    pub fn of(plan: &Plan) -> Facts {
        let mut facts = Facts(BTreeMap::new());
        facts.add("", &json(plan));
        for component in &plan.node.memory.components {
            facts.0.insert(format!("memory.{}", name_of(component.name)), component.bytes);
        }
        if let Some(chosen) = plan.chosen() {
            facts.add("chosen", &json(chosen));
            if let Some(cost) = plan.cost() {
                facts.add("cost", &json(cost));
            }
        }
        facts
    }

    /// The value of this name.
    pub fn get(&self, name: &str) -> Option<f64> {
        PREFIXES.iter().find_map(|prefix| self.0.get(&format!("{prefix}{name}")).copied())
    }

    fn add(&mut self, path: &str, value: &Value) {
        let number = match value {
            Value::Object(fields) => {
                return fields.iter().for_each(|(name, value)| self.add(&joined(path, name), value));
            }
            Value::Array(items) => {
                return items.iter().for_each(|item| {
                    let name = ["name", "key", "provider"].iter().find_map(|key| item[key].as_str());
                    if let Some(name) = name {
                        self.add(&joined(path, &name_of(name)), item);
                    }
                });
            }
            Value::Number(number) => number.as_f64(),
            Value::Bool(flag) => Some(f64::from(u8::from(*flag))),
            // In a numeric field, `null` means no limit.
            Value::Null => Some(f64::INFINITY),
            Value::String(text) => text.parse().ok().filter(|number: &f64| number.is_finite()),
        };
        if let Some(number) = number {
            self.0.insert(path.to_owned(), number);
        }
    }
}

fn json(of: &impl Serialize) -> Value {
    serde_json::to_value(of).expect("a plan is numbers and words")
}

fn joined(path: &str, name: &str) -> String {
    if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") }
}

/// Converts a label to an identifier: `Raft's rings` becomes `rafts_rings`.
fn name_of(words: &str) -> String {
    let kept = words.chars().filter(|c| *c != '\'');
    kept.map(|c| if c.is_ascii_alphanumeric() || c == '.' { c.to_ascii_lowercase() } else { '_' }).collect()
}
