//! The formulas of rules. Each is written once, as Rust inside [`formula!`]. A plan runs that code, and
//! `explain` prints it in the notation of arithmetic, with the values that it produced.

use std::cell::RefCell;
use std::collections::BTreeMap;

use super::Plan;
use super::facts::Facts;
use super::rule::Rule;

/// Runs steps of a rule: `formula! { RULE, CONSTANT, ...: step; ... }`.
///
/// - `rate = ...` declares a variable, and `disk.live_bytes = ...` sets a field. The value is an `f64`.
/// - A string before the name, as in `"memory." streams = ...`, is a prefix for `explain`.
/// - `explain` prints the listed constants as numbers. Every other name must be an earlier step, one of the
///   [`FUNCTIONS`], or a value that [`Facts`] finds in the plan. A test checks this.
macro_rules! formula {
    ($rule:ident $(, $constant:ident)*: $($($prefix:literal)? $($name:ident).+ = $value:expr;)+) => {
        let constants = [$((stringify!($constant), $constant as f64)),*];
        let is_recording = super::formula::is_recording();
        $(
            let value: f64 = $value;
            if is_recording {
                let name = concat!($($prefix,)? stringify!($($name).+));
                super::formula::record($rule.id, name, stringify!($value), &constants, value);
            }
            formula!(@set $($name).+ = value);
        )+
    };
    (@set $variable:ident = $value:ident) => { let $variable = $value; };
    (@set $($field:ident).+ = $value:ident) => { $($field).+ = $value as _; };
}
pub(super) use formula;

/// The functions that a formula may call, as `explain` prints them, and the meaning of the uncommon ones.
pub const FUNCTIONS: [(&str, Option<&str>); 9] = [
    ("if(", Some("if(a, b, c) is b where a holds, else c")),
    ("size(", Some("size(x) is the next size that machines come in: 1, 2, 3, 4, 6, 8, 12, 16, ...")),
    ("disk(", Some("disk(x) is the next size of a disk: two digits that count, in steps of 10 GB at least")),
    ("doubling(", Some("doubling(x, y) is the first of y, 2 y, 4 y, ... that is not below x")),
    ("min(", None),
    ("max(", None),
    ("floor(", None),
    ("ceil(", None),
    ("exp(", None),
];

/// Pieces of Rust, and what `explain` prints for them. They are replaced in this order.
const NOTATION: [(&str, &str); 14] = [
    (" as f64", ""),
    ("f64::", ""),
    ("workload.", ""),
    ("load.", ""),
    ("factors.", ""),
    ("limits.", ""),
    ("recommended.", "tiers.recommended."),
    ("machine_size(", "size("),
    ("disk_size(", "disk("),
    (" * ", " × "),
    ("if ", "if("),
    (" } else { ", ", "),
    (" { ", ", "),
    (" }", ")"),
];

/// One line of a formula, with its result.
#[derive(Debug)]
pub struct Step {
    rule: &'static str,
    pub name: &'static str,
    pub expression: String,
    pub value: f64,
}

thread_local! {
    /// The recorded steps, which are `Some` only during [`Formulas::of`]. Recording changes no result, so a
    /// thread-local saves passing an argument through every function of a plan.
    static RECORDED: RefCell<Option<Vec<Step>>> = const { RefCell::new(None) };
}

pub(super) fn is_recording() -> bool {
    RECORDED.with_borrow(Option::is_some)
}

/// Records a step the first time that it runs. Later runs are for other loads, such as twice the users.
pub(super) fn record(
    rule: &'static str,
    name: &'static str,
    code: &str,
    constants: &[(&str, f64)],
    value: f64,
) {
    RECORDED.with_borrow_mut(|steps| {
        let steps = steps.get_or_insert_default();
        if !steps.iter().any(|step| (step.rule, step.name) == (rule, name)) {
            steps.push(Step { rule, name, expression: notation(code, constants), value });
        }
    });
}

fn notation(code: &str, constants: &[(&str, f64)]) -> String {
    let code = code.split_whitespace().collect::<Vec<_>>().join(" ");
    let mut text = NOTATION.iter().fold(code, |text, (rust, printed)| text.replace(rust, printed));
    while let Some((base, rest)) = text.split_once(".powf(") {
        text = format!("{base} ^ {}", rest.replacen(')', "", 1));
    }
    let printed = |(word, sign): (&str, &str)| {
        let constant = constants.iter().find(|(name, _)| *name == word).map(|(_, value)| *value);
        constant.or(word.parse().ok()).map_or(word.to_owned(), |number| number.to_string()) + sign
    };
    words(&text).map(printed).collect()
}

/// Splits an expression into names and numbers, each with the character that follows it.
fn words(text: &str) -> impl Iterator<Item = (&str, &str)> {
    let is_sign = |c: char| !(c.is_ascii_alphanumeric() || c == '_' || c == '.');
    text.split_inclusive(is_sign).map(move |piece| piece.split_at(piece.trim_end_matches(is_sign).len()))
}

/// The formulas of all rules, evaluated for one plan.
pub struct Formulas {
    steps: Vec<Step>,
    facts: Facts,
}

/// The steps of one rule, and the values of the plan that they read.
pub struct Worked<'a> {
    pub steps: Vec<&'a Step>,
    pub inputs: BTreeMap<&'a str, f64>,
}

impl Formulas {
    pub fn of(plan: &Plan) -> Formulas {
        RECORDED.set(Some(Vec::new()));
        plan.run_formulas();
        Formulas { steps: RECORDED.take().unwrap_or_default(), facts: Facts::of(plan) }
    }

    fn steps(&self, rule: &Rule) -> Vec<&Step> {
        self.steps.iter().filter(|step| step.rule == rule.id).collect()
    }

    /// The rule on one line: its steps, or else its words.
    pub fn text(&self, rule: &Rule) -> String {
        let lines = self.steps(rule).into_iter().map(|step| format!("{} = {}", step.name, step.expression));
        rule.words.map_or_else(|| lines.collect::<Vec<_>>().join("; "), str::to_owned)
    }

    /// `None` if the rule is in words, or if the plan lacks one of its inputs.
    pub fn worked(&self, rule: &Rule) -> Option<Worked<'_>> {
        let steps = self.steps(rule);
        let mut inputs = BTreeMap::new();
        for (at, step) in steps.iter().enumerate() {
            for (word, sign) in
                words(&step.expression).filter(|(word, _)| word.starts_with(char::is_alphabetic))
            {
                let is_function = FUNCTIONS.iter().any(|(call, _)| call.strip_suffix(sign) == Some(word));
                if !is_function && !steps[..at].iter().any(|earlier| earlier.name == word) {
                    inputs.insert(word, self.facts.get(word)?);
                }
            }
        }
        (!steps.is_empty()).then_some(Worked { steps, inputs })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rust_is_printed_as_arithmetic() {
        for (code, text) in [
            ("f64::max(workload.users as f64 *\n load.share, 1.0) / 1e6", "max(users × share, 1) / 1000000"),
            ("if nodes > 1.0 { disk_size(MAX) } else { MAXIMUM }", "if(nodes > 1, disk(0.8), MAXIMUM)"),
            ("((1.0 + rate).powf(months) - 1.0) * x.powf(1.4)", "((1 + rate) ^ months - 1) × x ^ 1.4"),
        ] {
            assert_eq!(notation(code, &[("MAX", 0.8)]), text);
        }
    }
}
