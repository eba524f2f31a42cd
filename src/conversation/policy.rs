//! The settings of a conversation, and the policies by which its windows are planned.

use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use serde_json::{Map, Value, json};

use crate::codec::{CodecError, Reader, Writer};

/// Maximum number of tokens in a window, unless the client sets another budget.
pub const DEFAULT_TOKEN_BUDGET: u64 = 8_000;
/// Share of the budget above which a window needs compaction.
pub const DEFAULT_TRIGGER_RATIO: f64 = 0.7;
/// Default limit of newest messages in a window. The `manual` policy has no limit.
pub const DEFAULT_LIMIT: u64 = 400;
/// Longest policy in bytes of JSON. Every change of settings is kept, so that past windows can be planned.
pub const MAX_POLICY_BYTES: usize = 4 * 1024;

/// The default `cut_to` of the `auto` policy. `docs/benchmarks.md` has the costs by which it was chosen.
const AUTO_CUT_TO: f64 = 0.3;

const DEFAULT_SKIP_KINDS: [&str; 2] = ["tool", "reasoning"];
const DEFAULT_POLICY: &str = r#"{"strategy":"last_n","config":{"limit":400}}"#;

/// The settings that a client changes with `PUT`.
#[derive(Clone, PartialEq, Debug)]
pub struct Settings {
    pub token_budget: u64,
    pub trigger_ratio: f64,
    pub policy: Policy,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            token_budget: DEFAULT_TOKEN_BUDGET,
            trigger_ratio: DEFAULT_TRIGGER_RATIO,
            policy: Policy::default(),
        }
    }
}

impl Settings {
    /// The default settings. All conversations that never changed them share one copy.
    pub(super) fn shared_default() -> Arc<Settings> {
        static DEFAULT: LazyLock<Arc<Settings>> = LazyLock::new(Arc::default);
        DEFAULT.clone()
    }

    /// A window needs compaction if it has more tokens than this share of a budget.
    pub(super) fn trigger_tokens(&self, budget: u64) -> u64 {
        // In floating point, 0.7 × 90 is a little less than 63. The small addition corrects that.
        (self.trigger_ratio * budget as f64 + 1e-6).floor() as u64
    }

    pub(super) fn heap_bytes(&self) -> usize {
        size_of::<Settings>() + self.policy.json.len()
    }
}

/// Which messages a window keeps.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Strategy {
    /// The summaries and the newest messages.
    LastN(Bounds),
    /// The summaries and the newest messages, without parts of the given kinds.
    SkipParts { kinds: Vec<String>, bounds: Bounds },
    /// The summaries and the newest messages, without tool results. Calls become text markers.
    StripToolResults(Bounds),
    /// Everything since the last compaction. If that exceeds the budget, the newest part that fits.
    Manual,
    /// A stable prefix that begins with the task, and learns from the provider's usage.
    Auto(Auto),
}

/// The options of [`Strategy::Auto`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Auto {
    /// Maximum number of tokens in the whole window. `None`: only the budget counts.
    pub max_tokens: Option<u64>,
    /// Whether the user messages that begin the conversation are pinned.
    pub pins_task: bool,
    /// Whether requests get cache breakpoints.
    pub adds_breakpoints: bool,
}

/// What a policy asks of the window planner, other than its bounds and the parts that it leaves out.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct Behaviour {
    pub(crate) cuts: Cuts,
    /// Whether an older turn that a cut divides keeps its user message and its later rounds.
    pub(crate) divides_turns: bool,
    /// Whether a marker shows the model where a cut has left out messages.
    pub(crate) marks_gaps: bool,
    /// Whether parts are only skipped or stripped when the cut moves, and not when the next round begins.
    pub(crate) edits_at_cuts: bool,
    /// Whether tool results and arguments that cannot fit the budget are shortened.
    pub(crate) shortens_results: bool,
    /// Whether texts are shortened too. If so, results that the model has already read are shortened first.
    pub(crate) shortens_texts: bool,
    pub(crate) pins_task: bool,
    pub(crate) adds_breakpoints: bool,
}

/// Where a full window is cut.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Cuts {
    /// Each window leaves out only what does not fit.
    AsNeeded,
    /// At fixed points of the log, down to this share of the bounds.
    AtFixedPoints(f64),
    /// Where a replay of the window's growth and usage finds it full, down to this share of the room.
    ByReplay(f64),
}

/// Bounds of a window by policy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Bounds {
    /// Maximum number of live messages, that is, messages outside of summaries.
    pub limit: u64,
    /// Maximum number of tokens in the whole window. `None`: only the budget counts.
    pub max_tokens: Option<u64>,
}

/// A window policy: the JSON object as the client sent it, and its meaning.
#[derive(Clone, Debug)]
pub struct Policy {
    json: Bytes,
    strategy: Strategy,
    pairing: bool,
    trigger_ratio: Option<f64>,
    cut_to: Option<f64>,
    shortens_results: bool,
}

/// Why a JSON value is not a policy. The client reads this text, which names the field.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidPolicy {
    #[error("policy must be valid JSON")]
    NotJson,
    #[error("policy must not be longer than {MAX_POLICY_BYTES} bytes")]
    TooLong,
    #[error("{field} must be {expected}")]
    Field { field: &'static str, expected: &'static str },
}

impl Default for Policy {
    fn default() -> Policy {
        Policy {
            json: Bytes::from_static(DEFAULT_POLICY.as_bytes()),
            strategy: Strategy::LastN(Bounds { limit: DEFAULT_LIMIT, max_tokens: None }),
            pairing: true,
            trigger_ratio: None,
            cut_to: None,
            shortens_results: true,
        }
    }
}

impl PartialEq for Policy {
    /// Whether two policies mean the same and have the same extra fields. Spelling does not matter.
    fn eq(&self, other: &Policy) -> bool {
        self.json == other.json
            || (self.strategy == other.strategy && self.spelled_out() == other.spelled_out())
    }
}

impl Policy {
    /// Reads a policy. Policies are stored as received, so later versions must accept whatever this one
    /// accepts.
    pub fn parse(json: Bytes) -> Result<Policy, InvalidPolicy> {
        if json.len() > MAX_POLICY_BYTES {
            return Err(InvalidPolicy::TooLong);
        }
        let value: Value = serde_json::from_slice(&json).map_err(|_| InvalidPolicy::NotJson)?;
        let policy = value.as_object().ok_or(invalid("policy", "an object"))?;
        let empty = Map::new();
        let config = match policy.get("config") {
            None | Some(Value::Null) => &empty,
            Some(config) => config.as_object().ok_or(invalid("policy.config", "an object"))?,
        };
        let strategy = strategy(policy, config)?;
        let is_auto = matches!(strategy, Strategy::Auto(_));
        let pairing = is_on(config, "pairing", "policy.config.pairing")?;
        if is_auto && !pairing {
            return Err(invalid("policy.config.pairing", "\"on\" with the strategy \"auto\""));
        }
        let within_config = trigger_ratio(config, "policy.config.trigger_ratio")?;
        let outside_config = trigger_ratio(policy, "policy.trigger_ratio")?;
        // Stored policies may contain anything here, so an invalid value is ignored.
        let cut_to = cut_to(config).unwrap_or(None).or(is_auto.then_some(AUTO_CUT_TO));
        let shortens_results = shortens_results(policy).unwrap_or(true);
        let trigger_ratio = within_config.or(outside_config);
        Ok(Policy { json, strategy, pairing, trigger_ratio, cut_to, shortens_results })
    }

    /// Reads a policy from a client's request. Unlike [`Policy::parse`], checks also the fields that the
    /// strategy does not use. So the client learns of a mistake before it switches strategies. Stored
    /// policies may contain such mistakes.
    pub fn parse_new(json: Bytes) -> Result<Policy, InvalidPolicy> {
        let policy = Policy::parse(json)?;
        let value: Value = serde_json::from_slice(&policy.json).map_err(|_| InvalidPolicy::NotJson)?;
        if let Some(config) = value.get("config").and_then(Value::as_object) {
            skip_kinds(config)?;
            cut_to(config)?;
        }
        value.as_object().map(shortens_results).transpose()?;
        Ok(policy)
    }

    /// The JSON object as received.
    pub fn json(&self) -> &Bytes {
        &self.json
    }

    pub fn strategy(&self) -> &Strategy {
        &self.strategy
    }

    pub fn auto(&self) -> Option<Auto> {
        if let Strategy::Auto(auto) = self.strategy { Some(auto) } else { None }
    }

    /// Whether windows keep tool calls and their results together.
    pub fn pairing(&self) -> bool {
        self.pairing
    }

    /// Some clients write the trigger ratio into the policy: in `config.trigger_ratio`, or else in
    /// `trigger_ratio`. A ratio outside the policy takes precedence.
    pub fn trigger_ratio(&self) -> Option<f64> {
        self.trigger_ratio
    }

    /// When the window is full, it is cut down to this share of its bounds. It then keeps its
    /// beginning until it is full again. `None`: each window leaves out only what does not fit.
    pub fn cut_to(&self) -> Option<f64> {
        self.cut_to
    }

    pub(crate) fn behaviour(&self) -> Behaviour {
        let plain = Behaviour {
            cuts: self.cut_to.map_or(Cuts::AsNeeded, Cuts::AtFixedPoints),
            divides_turns: false,
            marks_gaps: false,
            edits_at_cuts: self.cut_to.is_some(),
            shortens_results: self.shortens_results,
            shortens_texts: false,
            pins_task: false,
            adds_breakpoints: false,
        };
        let Some(Auto { pins_task, adds_breakpoints, .. }) = self.auto() else { return plain };
        Behaviour {
            cuts: Cuts::ByReplay(self.cut_to.unwrap_or(AUTO_CUT_TO)),
            divides_turns: true,
            marks_gaps: true,
            edits_at_cuts: false,
            shortens_texts: true,
            pins_task,
            adds_breakpoints,
            ..plain
        }
    }

    /// The policy with its defaults written out. Never `None` for a parsed policy.
    fn spelled_out(&self) -> Option<Value> {
        let mut value: Value = serde_json::from_slice(&self.json).ok()?;
        let policy = value.as_object_mut()?;
        policy.insert("strategy".into(), json!(self.strategy.name()));
        let config = policy.entry("config").or_insert(Value::Null);
        if config.is_null() {
            *config = json!({});
        }
        let config = config.as_object_mut()?;
        config.insert("pairing".into(), json!(self.pairing));
        let bounds = match &self.strategy {
            Strategy::LastN(bounds) | Strategy::StripToolResults(bounds) => bounds,
            Strategy::SkipParts { kinds, bounds } => {
                config.insert("skip_kinds".into(), json!(kinds));
                bounds
            }
            Strategy::Manual | Strategy::Auto(_) => return Some(value),
        };
        config.insert("limit".into(), json!(bounds.limit));
        config.insert("max_tokens".into(), json!(bounds.max_tokens));
        Some(value)
    }
}

impl Strategy {
    pub fn name(&self) -> &'static str {
        match self {
            Strategy::LastN(_) => "last_n",
            Strategy::SkipParts { .. } => "skip_parts",
            Strategy::StripToolResults(_) => "strip_tool_results",
            Strategy::Manual => "manual",
            Strategy::Auto(_) => "auto",
        }
    }

    pub(super) fn bounds(&self) -> Bounds {
        match self {
            Strategy::LastN(bounds)
            | Strategy::SkipParts { bounds, .. }
            | Strategy::StripToolResults(bounds) => *bounds,
            Strategy::Manual => Bounds { limit: u64::MAX, max_tokens: None },
            Strategy::Auto(auto) => Bounds { limit: u64::MAX, max_tokens: auto.max_tokens },
        }
    }

    /// Parts of these kinds are left out.
    pub(super) fn skip_kinds(&self) -> &[String] {
        match self {
            Strategy::SkipParts { kinds, .. } => kinds,
            _ => &[],
        }
    }

    /// Whether tool results are left out, and calls become text markers.
    pub(super) fn strips_tool_results(&self) -> bool {
        matches!(self, Strategy::StripToolResults(_))
    }
}

/// Whether a trigger ratio is above 0 and at most 1.
pub fn valid_trigger_ratio(ratio: f64) -> bool {
    ratio > 0.0 && ratio <= 1.0
}

const fn invalid(field: &'static str, expected: &'static str) -> InvalidPolicy {
    InvalidPolicy::Field { field, expected }
}

fn strategy(policy: &Map<String, Value>, config: &Map<String, Value>) -> Result<Strategy, InvalidPolicy> {
    const EXPECTED: InvalidPolicy = invalid(
        "policy.strategy",
        "one of \"auto\", \"last_n\", \"skip_parts\", \"strip_tool_results\", \"manual\"",
    );
    let name = match policy.get("strategy") {
        None | Some(Value::Null) => "last_n",
        Some(name) => name.as_str().ok_or(EXPECTED)?,
    };
    // Checked for every strategy, also for those that do not use them.
    let bounds = Bounds {
        limit: at_least_one(config, "limit", "policy.config.limit")?.unwrap_or(DEFAULT_LIMIT),
        max_tokens: at_least_one(config, "max_tokens", "policy.config.max_tokens")?,
    };
    match name {
        "last_n" => Ok(Strategy::LastN(bounds)),
        "skip_parts" => Ok(Strategy::SkipParts { kinds: skip_kinds(config)?, bounds }),
        "strip_tool_results" => Ok(Strategy::StripToolResults(bounds)),
        "manual" | "budget" => Ok(Strategy::Manual),
        "auto" => Ok(Strategy::Auto(Auto {
            max_tokens: bounds.max_tokens,
            pins_task: is_on(config, "pin_task", "policy.config.pin_task")?,
            adds_breakpoints: is_on(config, "cache_breakpoints", "policy.config.cache_breakpoints")?,
        })),
        _ => Err(EXPECTED),
    }
}

/// Reads a switch that is on by default.
fn is_on(config: &Map<String, Value>, key: &str, field: &'static str) -> Result<bool, InvalidPolicy> {
    match config.get(key) {
        None | Some(Value::Null) => Ok(true),
        Some(value) if value == "on" => Ok(true),
        Some(value) if value == "off" => Ok(false),
        Some(_) => Err(invalid(field, "\"on\" or \"off\"")),
    }
}

fn at_least_one(
    config: &Map<String, Value>,
    key: &str,
    field: &'static str,
) -> Result<Option<u64>, InvalidPolicy> {
    match config.get(key) {
        None | Some(Value::Null) => Ok(None),
        Some(value) => match value.as_u64() {
            Some(number) if number > 0 => Ok(Some(number)),
            _ => Err(invalid(field, "a whole number of at least 1")),
        },
    }
}

fn skip_kinds(config: &Map<String, Value>) -> Result<Vec<String>, InvalidPolicy> {
    const EXPECTED: InvalidPolicy = invalid("policy.config.skip_kinds", "an array of non-empty strings");
    let kinds = match config.get("skip_kinds") {
        None | Some(Value::Null) => return Ok(DEFAULT_SKIP_KINDS.map(String::from).to_vec()),
        Some(kinds) => kinds.as_array().ok_or(EXPECTED)?,
    };
    let kind = |kind: &Value| kind.as_str().filter(|kind| !kind.is_empty()).map(String::from);
    kinds.iter().map(|value| kind(value).ok_or(EXPECTED)).collect()
}

fn cut_to(config: &Map<String, Value>) -> Result<Option<f64>, InvalidPolicy> {
    match config.get("cut_to") {
        None | Some(Value::Null) => Ok(None),
        Some(value) => match value.as_f64() {
            Some(share) if share > 0.0 && share < 1.0 => Ok(Some(share)),
            _ => Err(invalid("policy.config.cut_to", "a number above 0 and below 1")),
        },
    }
}

/// Reads `oversized_results`, which may be in `config` or next to it, as the trigger ratio may.
fn shortens_results(policy: &Map<String, Value>) -> Result<bool, InvalidPolicy> {
    let within_config = policy.get("config").and_then(|config| config.get("oversized_results"));
    match within_config.or(policy.get("oversized_results")) {
        None | Some(Value::Null) => Ok(true),
        Some(value) if value == "shorten" => Ok(true),
        Some(value) if value == "reject" => Ok(false),
        Some(_) => Err(invalid("policy.config.oversized_results", "\"shorten\" or \"reject\"")),
    }
}

fn trigger_ratio(object: &Map<String, Value>, field: &'static str) -> Result<Option<f64>, InvalidPolicy> {
    match object.get("trigger_ratio") {
        None | Some(Value::Null) => Ok(None),
        Some(value) => match value.as_f64() {
            Some(ratio) if valid_trigger_ratio(ratio) => Ok(Some(ratio)),
            _ => Err(invalid(field, "a number above 0 and at most 1")),
        },
    }
}

const SETTINGS_DEFAULT: u8 = 0;
const SETTINGS_INLINE: u8 = 1;

pub(super) fn write_settings(out: &mut Writer, settings: &Settings) {
    // Compared byte for byte. A policy that only means the same as the default is kept as the client wrote
    // it.
    let plain = settings.policy.json == DEFAULT_POLICY.as_bytes()
        && settings.token_budget == DEFAULT_TOKEN_BUDGET
        && settings.trigger_ratio == DEFAULT_TRIGGER_RATIO;
    if plain {
        return out.u8(SETTINGS_DEFAULT);
    }
    out.u8(SETTINGS_INLINE);
    out.varint(settings.token_budget);
    out.fixed_u64(settings.trigger_ratio.to_bits());
    write_policy(out, &settings.policy);
}

pub(super) fn read_settings(input: &mut Reader) -> Result<Arc<Settings>, CodecError> {
    match input.u8()? {
        SETTINGS_DEFAULT => Ok(Settings::shared_default()),
        SETTINGS_INLINE => Ok(Arc::new(Settings {
            token_budget: input.varint()?,
            trigger_ratio: read_ratio(input)?,
            policy: read_policy(input)?,
        })),
        other => Err(CodecError::UnknownOrdinal { what: "settings", value: other.into() }),
    }
}

pub(super) fn write_policy(out: &mut Writer, policy: &Policy) {
    out.bytes(&policy.json);
}

pub(super) fn read_policy(input: &mut Reader) -> Result<Policy, CodecError> {
    let json = input.bytes()?;
    if json == DEFAULT_POLICY.as_bytes() {
        return Ok(Policy::default());
    }
    // Copied, because a slice would keep the whole encoded command or record in memory.
    Policy::parse(Bytes::copy_from_slice(&json)).map_err(|_| CodecError::Invalid("policy"))
}

pub(super) fn read_ratio(input: &mut Reader) -> Result<f64, CodecError> {
    let ratio = f64::from_bits(input.fixed_u64()?);
    if valid_trigger_ratio(ratio) { Ok(ratio) } else { Err(CodecError::Invalid("trigger ratio")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(json: &str) -> Result<Policy, InvalidPolicy> {
        Policy::parse(Bytes::copy_from_slice(json.as_bytes()))
    }

    #[test]
    fn the_default_is_what_its_json_says() {
        let parsed = parse(DEFAULT_POLICY).unwrap();
        assert_eq!(parsed, Policy::default());
        assert_eq!(parsed.strategy(), Policy::default().strategy());
        assert_eq!(parse("{}").unwrap(), Policy::default());
    }

    #[test]
    fn a_new_policy_is_checked_whole_and_a_stored_one_is_not() {
        let bad = br#"{"strategy":"last_n","config":{"skip_kinds":[3]}}"#;
        assert!(Policy::parse(Bytes::from_static(bad)).is_ok());
        let rejected = Policy::parse_new(Bytes::from_static(bad)).unwrap_err();
        assert!(rejected.to_string().starts_with("policy.config.skip_kinds"), "{rejected}");
        for good in [DEFAULT_POLICY, "{}", r#"{"config":{"skip_kinds":["tool"]}}"#, r#"{"config":null}"#] {
            assert!(Policy::parse_new(Bytes::copy_from_slice(good.as_bytes())).is_ok(), "{good}");
        }
    }

    #[test]
    fn oversized_results_are_shortened_unless_the_policy_rejects_them() {
        let shortens = |json| parse(json).unwrap().behaviour().shortens_results;
        assert!(shortens("{}") && shortens(r#"{"config":{"oversized_results":"shorten"}}"#));
        assert!(!shortens(r#"{"config":{"oversized_results":"reject"}}"#));
        assert!(!shortens(r#"{"oversized_results":"reject"}"#));
        let misspelt = r#"{"config":{"oversized_results":"refuse"}}"#;
        assert!(shortens(misspelt), "an earlier release may have stored it");
        assert!(Policy::parse_new(Bytes::from_static(misspelt.as_bytes())).is_err());
    }

    #[test]
    fn errors_name_the_field() {
        for (json, field) in [
            ("3", "policy"),
            (r#"{"strategy":3}"#, "policy.strategy"),
            (r#"{"strategy":"newest"}"#, "policy.strategy"),
            (r#"{"config":[]}"#, "policy.config"),
            (r#"{"config":{"limit":"5"}}"#, "policy.config.limit"),
            (r#"{"config":{"limit":0}}"#, "policy.config.limit"),
            (r#"{"config":{"limit":1.5}}"#, "policy.config.limit"),
            (r#"{"strategy":"manual","config":{"max_tokens":-1}}"#, "policy.config.max_tokens"),
            (r#"{"strategy":"skip_parts","config":{"skip_kinds":"tool"}}"#, "policy.config.skip_kinds"),
            (r#"{"strategy":"skip_parts","config":{"skip_kinds":[1]}}"#, "policy.config.skip_kinds"),
            (r#"{"strategy":"skip_parts","config":{"skip_kinds":[""]}}"#, "policy.config.skip_kinds"),
            (r#"{"config":{"pairing":false}}"#, "policy.config.pairing"),
            (r#"{"config":{"trigger_ratio":1.1}}"#, "policy.config.trigger_ratio"),
            (r#"{"trigger_ratio":"0.5"}"#, "policy.trigger_ratio"),
        ] {
            match parse(json) {
                Err(InvalidPolicy::Field { field: found, .. }) => assert_eq!(found, field, "{json}"),
                other => panic!("{json}: {other:?}"),
            }
        }
        assert_eq!(parse("{").unwrap_err(), InvalidPolicy::NotJson);
        let long = format!(r#"{{"x":"{}"}}"#, "y".repeat(MAX_POLICY_BYTES));
        assert_eq!(parse(&long).unwrap_err(), InvalidPolicy::TooLong);
    }

    #[test]
    fn the_trigger_ratio_may_be_inside_or_outside_config() {
        let ratio = |json| parse(json).unwrap().trigger_ratio();
        assert_eq!(ratio(r#"{"trigger_ratio":0.5}"#), Some(0.5));
        assert_eq!(ratio(r#"{"trigger_ratio":0.5,"config":{"trigger_ratio":1}}"#), Some(1.0));
        assert_eq!(ratio("{}"), None);
    }

    #[test]
    fn policies_are_equal_when_they_mean_the_same() {
        let equal = |a, b| parse(a).unwrap() == parse(b).unwrap();
        assert!(equal(r#"{"strategy":"skip_parts"}"#, r#"{"strategy":"skip_parts","config":{"limit":400}}"#));
        assert!(equal(r#"{"strategy":"manual"}"#, r#"{ "strategy" : "budget" }"#));
        assert!(!equal("{}", r#"{"config":{"limit":401}}"#));
        assert!(!equal("{}", r#"{"config":{"note":"kept for the client"}}"#));
        assert!(!equal("{}", r#"{"config":{"pairing":"off"}}"#));
    }

    #[test]
    fn the_trigger_is_exceeded_by_the_first_token_above() {
        let trigger =
            |budget, trigger_ratio| Settings { trigger_ratio, ..Settings::default() }.trigger_tokens(budget);
        assert_eq!(trigger(8_000, 0.7), 5_600);
        assert_eq!(trigger(90, 0.7), 63);
        assert_eq!(trigger(10, 0.75), 7);
        assert_eq!(trigger(u64::MAX, 1.0), u64::MAX);
    }
}
