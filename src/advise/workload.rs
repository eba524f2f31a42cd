//! The workload that a plan is for: how many users do what, and how often. Read from options and files, and
//! checked.
//!
//! Options override the file, and the file overrides the preset. An invalid value is rejected with one line
//! that names its option. In a file, the key is the option without its leading dashes.

use serde::Serialize;

use super::rule::Rule;
use crate::config::spelling;

/// The input of a plan. Shares range from 0 to 1.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Workload {
    pub preset: String,
    pub users: u64,
    pub peak_share: f64,
    pub messages_per_user_minute: f64,
    pub peak_factor: f64,
    pub busy_hours_per_day: f64,
    pub message_bytes: u64,
    pub tokens_per_message: u64,
    pub messages_per_conversation: u64,
    pub windows_per_message: f64,
    pub window_messages: u64,
    pub streams_share: f64,
    pub chunks_per_message: f64,
    pub sidebars_share: f64,
    pub listings_per_message: f64,
    /// Days of messages that the disks are sized for. Only expiry deletes older ones.
    pub retention_days: u64,
    /// Conversations expire this long after their last write.
    pub expires_in_days: Option<u64>,
    /// `None` keeps all messages on the nodes.
    pub tail_keep: Option<u64>,
    pub nodes: Nodes,
    /// Whether the nodes are spread over three zones, and must survive the loss of one.
    pub zones: bool,
    pub postgres: bool,
    /// A provider of the catalogue; all of them when none is named.
    pub provider: Option<String>,
    pub growth_per_month: f64,
}

/// How many nodes are asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Nodes {
    One,
    Three,
    Auto,
}

/// Invalid input. Each message is one line.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadInput {
    #[error("--{option} {value}: expected {expected}")]
    Value { option: &'static str, value: String, expected: String },
    #[error("{file}: {key}: no such option of a workload{hint}")]
    UnknownKey { file: String, key: String, hint: String },
    #[error("{file}: {why}")]
    File { file: String, why: String },
    #[error("--{option}: {why}")]
    Impossible { option: &'static str, why: String },
}

impl BadInput {
    pub fn value(option: &'static str, value: &str, expected: impl Into<String>) -> BadInput {
        /// Maximum number of characters of an invalid value that an error quotes.
        const SHOWN_CHARS_MAX: usize = 40;
        let shown: String = value.chars().take(SHOWN_CHARS_MAX).flat_map(char::escape_debug).collect();
        BadInput::Value { option, value: shown, expected: expected.into() }
    }
}

/// Describes a TOML error on one line.
pub(super) fn toml_fault(text: &str, error: &toml::de::Error) -> String {
    let before = text.get(..error.span().map_or(0, |span| span.start)).unwrap_or(text);
    format!(
        "line {}: {}",
        1 + before.matches('\n').count(),
        error.message().lines().collect::<Vec<_>>().join(" ")
    )
}

/// The names of the presets.
pub const PRESETS: [&str; 5] = ["development", "small-team", "medium", "large", "1k-users"];

pub const SIZES: Rule = Rule {
    id: "workload.presets",
    title: "the values of each preset",
    words: Some(
        "users: development 5, all of them active and none added; small-team 50, 1k-users 1,000, medium 5,000 and large 50,000, of whom 30 % are active concurrently, and \
              5 % more every month; disks are sized for 90 days, of development and large for 30; machines and nodes follow from that (tier.*, topology.nodes)",
    ),
    inputs: "--preset, --from, and every other option, which wins over the preset",
    source: "round numbers to begin with, a step of five to twenty between them; `fastpaca advise plan --all` shows them side by side",
    departs: "",
};

/// The preset that applies if none is given.
pub const DEFAULT_PRESET: &str = "small-team";

/// The only option that is not a field. It sets other fields, after all options are read.
const PER_DAY: &str = "messages-per-day";

const DAYS_MAX: u64 = 36_500;

/// The workload's options, with their help texts.
pub const OPTIONS: [(&str, &str); 23] = [
    ("users", "Users in all"),
    (
        PER_DAY,
        "Messages per user and day, replies included, averaged over all users; sets --peak-share, or the rate per minute if that is given",
    ),
    ("peak-share", "Share of users who are active concurrently in busy hours"),
    ("messages-per-user-minute", "Messages appended for each active user in a minute, by both sides"),
    ("peak-factor", "Ratio of the peak rate to the mean of the busy hours"),
    ("busy-hours-per-day", "Hours of a day with that activity; the rest counts as quiet"),
    ("message-bytes", "Bytes of a message's JSON"),
    ("tokens-per-message", "Tokens of a message; 0 when clients send their own counts"),
    ("messages-per-conversation", "Messages of a conversation by the time it is over"),
    ("windows-per-message", "Reads of the window for every message appended"),
    ("window-messages", "Messages in a window"),
    ("streams-share", "Open streams for each active user"),
    (
        "chunks-per-message",
        "Chunks of streaming replies for each message appended, such as 150 if half of them are replies of 300 chunks; plans count their CPU, load tests send none",
    ),
    (
        "sidebars-share",
        "Waiting lists of chats for each active user; above 1 if idle users leave theirs open; plans count them, load tests open none",
    ),
    (
        "listings-per-message",
        "Listings that do not wait, for each message appended; plans count their CPU, load tests send none",
    ),
    (
        "retention-days",
        "Days of messages that the disks are sized for; nothing is deleted when they are over",
    ),
    (
        "expires-in",
        "Conversations expire this long after their last write, such as 30d; this bounds the disks",
    ),
    (
        "tail-keep",
        "Newest messages of a conversation that stay on the nodes' disks (FASTPACA_TAIL_KEEP); needs --postgres true",
    ),
    ("nodes", "1, 3 or auto"),
    (
        "zones",
        "Whether the nodes run in three zones, and must survive the loss of one: true or false (the default)",
    ),
    ("postgres", "Whether there is an archive in Postgres: true or false"),
    ("provider", "Cost of this provider of the catalogue only"),
    ("growth-per-month", "Growth of the number of users in a month: 0.05 is 5 %"),
];

impl Workload {
    /// The preset of this name.
    pub fn preset(name: &str) -> Option<Workload> {
        let base = Workload {
            preset: name.to_owned(),
            users: 1_000,
            peak_share: 0.3,
            messages_per_user_minute: 3.0,
            peak_factor: 10.0 / 3.0,
            busy_hours_per_day: 8.0,
            message_bytes: 600,
            tokens_per_message: 120,
            messages_per_conversation: 50,
            windows_per_message: 1.0,
            window_messages: 50,
            streams_share: 0.5,
            chunks_per_message: 0.0,
            sidebars_share: 0.0,
            listings_per_message: 0.0,
            retention_days: 90,
            expires_in_days: None,
            tail_keep: None,
            nodes: Nodes::Auto,
            zones: false,
            postgres: false,
            provider: None,
            growth_per_month: 0.05,
        };
        Some(match name {
            "development" => {
                Workload { users: 5, peak_share: 1.0, retention_days: 30, growth_per_month: 0.0, ..base }
            }
            "small-team" => Workload { users: 50, ..base },
            "medium" => Workload { users: 5_000, ..base },
            "large" => Workload { users: 50_000, retention_days: 30, ..base },
            "1k-users" => base,
            _ => return None,
        })
    }

    /// Applies one option.
    pub fn set(&mut self, option: &str, value: &str) -> Result<(), BadInput> {
        let number = |option, range| parse_number(option, value, range);
        let count = |option, low, high| parse_count(option, value, low, high);
        match option {
            "users" => self.users = count("users", 1, 1_000_000_000)?,
            "peak-share" => self.peak_share = number("peak-share", (0.0, 1.0))?,
            "messages-per-user-minute" => {
                self.messages_per_user_minute = number("messages-per-user-minute", (0.0, 10_000.0))?;
            }
            "peak-factor" => self.peak_factor = parse_from("peak-factor", value, (1.0, 1e6))?,
            "busy-hours-per-day" => self.busy_hours_per_day = number("busy-hours-per-day", (0.0, 24.0))?,
            "message-bytes" => {
                let bytes =
                    spelling::size(value.trim()).map_or_else(|| value.to_owned(), |bytes| bytes.to_string());
                self.message_bytes = parse_count("message-bytes", &bytes, 1, 64 << 20)?;
            }
            "tokens-per-message" => self.tokens_per_message = count("tokens-per-message", 0, 64 << 20)?,
            "messages-per-conversation" => {
                self.messages_per_conversation = count("messages-per-conversation", 1, 1_000_000_000)?;
            }
            "windows-per-message" => {
                self.windows_per_message = parse_from("windows-per-message", value, (0.0, 1e6))?;
            }
            "window-messages" => self.window_messages = count("window-messages", 1, 100_000)?,
            "streams-share" => self.streams_share = parse_from("streams-share", value, (0.0, 1.0))?,
            "chunks-per-message" => {
                self.chunks_per_message = parse_from("chunks-per-message", value, (0.0, 1e6))?;
            }
            "sidebars-share" => self.sidebars_share = parse_from("sidebars-share", value, (0.0, 1e6))?,
            "listings-per-message" => {
                self.listings_per_message = parse_from("listings-per-message", value, (0.0, 1e6))?;
            }
            "retention-days" => self.retention_days = parse_days("retention-days", value)?,
            "expires-in" => self.expires_in_days = parse_expiry(value)?,
            "tail-keep" => self.tail_keep = Some(count("tail-keep", 0, 1_000_000_000)?),
            "nodes" => self.nodes = parse_nodes(value)?,
            "zones" => self.zones = parse_flag("zones", value)?,
            "postgres" => self.postgres = parse_flag("postgres", value)?,
            "provider" => self.provider = Some(value.trim().to_owned()),
            "growth-per-month" => self.growth_per_month = parse_from("growth-per-month", value, (0.0, 10.0))?,
            _ => unreachable!("asked for options of the table only"),
        }
        Ok(())
    }

    /// Messages per user and day, averaged over all users, active or not.
    pub fn messages_per_user_day(&self) -> f64 {
        self.active_share() * self.messages_per_user_minute * 60.0 * self.busy_hours_per_day
    }

    /// The share of users who are active concurrently. At least one user is active.
    fn active_share(&self) -> f64 {
        self.peak_share.max(1.0 / self.users as f64)
    }

    /// Sets the messages per user and day. People chat at much the same pace, so this changes the share of
    /// concurrent users. With `keeps_share`, it changes the rate per minute instead.
    fn set_messages_per_day(&mut self, messages: f64, keeps_share: bool) {
        let per_minute = messages / (60.0 * self.busy_hours_per_day);
        if !keeps_share {
            self.peak_share =
                (per_minute / self.messages_per_user_minute).clamp(1.0 / self.users as f64, 1.0);
        }
        self.messages_per_user_minute = per_minute / self.active_share();
    }

    /// How long a message stays on disk. An expired one is physically deleted within a day.
    pub fn days_on_disk(&self) -> Option<u64> {
        self.expires_in_days.map(|days| days + 1)
    }

    /// Rules that span several options; the option named is the one to change.
    pub fn check(&self) -> Result<(), BadInput> {
        if self.tokens_per_message > self.message_bytes {
            let expected = format!("at most one for each of the --message-bytes ({})", self.message_bytes);
            return Err(BadInput::value(
                "tokens-per-message",
                &self.tokens_per_message.to_string(),
                expected,
            ));
        }
        if let (Some(keep), false) = (self.tail_keep, self.postgres) {
            let expected = "--postgres true as well: what is trimmed must be archived";
            return Err(BadInput::value("tail-keep", &keep.to_string(), expected));
        }
        if self.zones && self.nodes == Nodes::One {
            return Err(BadInput::value(
                "nodes",
                "1",
                "3 or auto, because --zones needs a node in each of three zones",
            ));
        }
        Ok(())
    }

    /// How many of `nodes` can fail together: one, or all nodes of a zone. The others must carry the peak.
    pub(super) fn nodes_lost(&self, nodes: f64) -> f64 {
        if self.zones { (nodes / 3.0).ceil() } else { 1.0 }
    }

    /// How many nodes a cluster adds at a time. Zones must be of equal size, since each stores everything.
    pub(super) fn nodes_per_step(&self) -> u64 {
        if self.zones { 3 } else { 2 }
    }

    /// Whether the load includes listings, such as those of sidebars.
    pub(super) fn has_listings(&self) -> bool {
        self.sidebars_share > 0.0 || self.listings_per_message > 0.0
    }

    /// The share of a node's stream limit that a plan may use. Sidebars use tokens, which get three quarters
    /// of it.
    pub(super) fn stream_share_max(&self) -> f64 {
        if self.sidebars_share > 0.0 { 0.75 } else { 0.8 }
    }

    pub(super) fn without_listings(&self) -> Workload {
        Workload { sidebars_share: 0.0, listings_per_message: 0.0, ..self.clone() }
    }
}

/// The user's description of a workload, before it is parsed.
#[derive(Debug, Clone, Default)]
pub struct Given {
    pub preset: Option<String>,
    /// The file's name and text.
    pub file: Option<(String, String)>,
    /// Options of the command line and their values.
    pub options: Vec<(&'static str, String)>,
}

impl Given {
    /// Combines the preset, the file and the options.
    pub fn workload(&self) -> Result<Workload, BadInput> {
        let file = self.file.as_ref().map(|(name, text)| read_file(name, text)).transpose()?;
        let in_file = file.iter().flatten();
        let preset_in_file =
            in_file.clone().find(|(key, _)| *key == "preset").map(|(_, value)| value.as_str());
        let preset = self.preset.as_deref().or(preset_in_file).unwrap_or(DEFAULT_PRESET);
        let unknown = || BadInput::value("preset", preset, format!("one of {}", PRESETS.join(", ")));
        let mut workload = Workload::preset(&preset.trim().to_ascii_lowercase()).ok_or_else(unknown)?;
        let given: Vec<_> = in_file.chain(&self.options).collect();
        for (option, value) in given.iter().filter(|(option, _)| !["preset", PER_DAY].contains(option)) {
            workload.set(option, value)?;
        }
        let last = |name: &str| given.iter().rfind(|(option, _)| *option == name).map(|(_, value)| value);
        if let Some(messages) = last(PER_DAY) {
            let has_share = last("peak-share").is_some();
            let is_option = |name: &str| self.options.iter().any(|(option, _)| *option == name);
            let overrides_rate = is_option(PER_DAY) && !is_option("messages-per-user-minute");
            if has_share && last("messages-per-user-minute").is_some() && !overrides_rate {
                let why =
                    "it follows from --peak-share and --messages-per-user-minute: give two of the three";
                return Err(BadInput::Impossible { option: PER_DAY, why: why.to_owned() });
            }
            workload.set_messages_per_day(parse_number(PER_DAY, messages, (0.0, 1e6))?, has_share);
        }
        if let Some(days) = workload.days_on_disk() {
            workload.retention_days =
                if last("retention-days").is_some() { workload.retention_days.min(days) } else { days };
        }
        workload.check()?;
        Ok(workload)
    }
}

/// The file's options and their values.
fn read_file(name: &str, text: &str) -> Result<Vec<(&'static str, String)>, BadInput> {
    let file = name.to_owned();
    let table = spelling::toml_table(text).map_err(|error| {
        let why = format!("{}: expected TOML, `users = 1000`", toml_fault(text, &error));
        BadInput::File { file: file.clone(), why }
    })?;
    let mut options = Vec::new();
    for (key, value) in &table {
        let names = OPTIONS.iter().map(|(name, _)| *name).chain(["preset"]);
        let Some(option) = names.into_iter().find(|name| name.eq_ignore_ascii_case(&key.replace('_', "-")))
        else {
            let hint = format!("; there are preset, {}", OPTIONS.map(|(name, _)| name).join(", "));
            return Err(BadInput::UnknownKey { file, key: key.clone(), hint });
        };
        let value = match value {
            toml::Value::String(text) => text.clone(),
            other => other.to_string(),
        };
        options.push((option, value));
    }
    Ok(options)
}

/// Parses `0.3`, `30%` or `1,500`.
pub fn decimal(value: &str) -> Option<f64> {
    let value = value.trim();
    if let Some(percent) = value.strip_suffix('%') {
        return percent.trim().parse().ok().map(|percent: f64| percent / 100.0);
    }
    value.replace('_', "").parse().ok().or_else(|| spelling::number(value).map(|whole| whole as f64))
}

/// Accepts a number in (`low`, `high`].
fn parse_number(option: &'static str, value: &str, (low, high): (f64, f64)) -> Result<f64, BadInput> {
    let number = decimal(value).filter(|number| *number > low && *number <= high);
    number.ok_or_else(|| BadInput::value(option, value, format!("a number above {low} and up to {high}")))
}

/// Accepts a number in [`low`, `high`].
fn parse_from(option: &'static str, value: &str, (low, high): (f64, f64)) -> Result<f64, BadInput> {
    let number = decimal(value).filter(|number| (low..=high).contains(number));
    number.ok_or_else(|| BadInput::value(option, value, format!("a number from {low} to {high}")))
}

fn parse_count(option: &'static str, value: &str, low: u64, high: u64) -> Result<u64, BadInput> {
    let count =
        spelling::number(value.trim().trim_start_matches('+')).filter(|count| (low..=high).contains(count));
    count.ok_or_else(|| BadInput::value(option, value, format!("a whole number from {low} to {high}")))
}

/// Parses `90` or `90d`.
fn parse_days(option: &'static str, value: &str) -> Result<u64, BadInput> {
    parse_count(option, value, 1, DAYS_MAX).or_else(|error| days(value).ok_or(error))
}

/// Parses `--expires-in`. A unit is required, since a bare number means seconds to `fastpaca put
/// --expires-in`.
fn parse_expiry(value: &str) -> Result<Option<u64>, BadInput> {
    if value.trim().eq_ignore_ascii_case("never") {
        return Ok(None);
    }
    days(value)
        .map(Some)
        .ok_or_else(|| BadInput::value("expires-in", value, "a duration such as 12h or 30d, or never"))
}

/// Parses hours, days or weeks, and rounds up to days.
fn days(value: &str) -> Option<u64> {
    let value = value.trim().to_ascii_lowercase();
    let seconds = value.contains(['h', 'd', 'w']).then(|| spelling::seconds(&value)).flatten()?;
    Some(seconds.div_ceil(86_400)).filter(|days| (1..=DAYS_MAX).contains(days))
}

fn parse_nodes(value: &str) -> Result<Nodes, BadInput> {
    match value.trim().trim_end_matches(".0").to_ascii_lowercase().as_str() {
        "1" => Ok(Nodes::One),
        "3" => Ok(Nodes::Three),
        "auto" => Ok(Nodes::Auto),
        "2" => Err(BadInput::value(
            "nodes",
            value,
            "1, 3 or auto (two nodes are both needed for a write: they survive less than one)",
        )),
        _ => Err(BadInput::value("nodes", value, "1, 3 or auto")),
    }
}

fn parse_flag(option: &'static str, value: &str) -> Result<bool, BadInput> {
    spelling::flag(value.trim()).ok_or_else(|| BadInput::value(option, value, "true or false"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn given(options: &[(&'static str, &str)]) -> Result<Workload, BadInput> {
        let options = options.iter().map(|(option, value)| (*option, (*value).to_owned())).collect();
        Given { options, ..Given::default() }.workload()
    }

    #[test]
    fn presets_are_there_and_pass_their_own_checks() {
        for name in PRESETS {
            Workload::preset(name).unwrap().check().unwrap();
        }
        assert_eq!(given(&[]).unwrap(), Workload::preset(DEFAULT_PRESET).unwrap());
    }

    #[test]
    fn options_win_over_the_file_and_the_file_over_the_preset() {
        let file = "preset = \"1k-users\"\nusers = 2_000\nmessage_bytes = 900\nnodes = 3\npostgres = false\n";
        let given = Given {
            preset: None,
            file: Some(("w.toml".into(), file.into())),
            options: vec![("message-bytes", "1000".into())],
        };
        let workload = given.workload().unwrap();
        assert_eq!((workload.users, workload.message_bytes, workload.nodes), (2_000, 1_000, Nodes::Three));
        assert_eq!(workload.preset, "1k-users");
    }

    #[test]
    fn values_are_read_as_people_type_them() {
        let file =
            |text: &str| Given { file: Some(("w.toml".into(), text.into())), ..Given::default() }.workload();
        let typed = "Preset = 'Medium'\nusers = '50,000'\nwindow_messages = 40.0\npeak-share = '25%'\n\
                     message-bytes = '2KB'\nretention-days = '2w'\nnodes = 'AUTO'\npostgres = 'Yes'";
        let clean = "preset = 'medium'\nusers = 50000\nwindow-messages = 40\npeak-share = 0.25\n\
                     message-bytes = 2000\nretention-days = 14\npostgres = true";
        assert_eq!(file(typed).unwrap(), file(clean).unwrap());
        assert!(
            file("users = 50.000").unwrap_err().to_string().starts_with("--users 50.000: expected a whole")
        );
    }

    #[test]
    fn messages_per_day_are_what_the_load_comes_to() {
        for (users, per_day, more) in [
            ("50000", 20.0, None),
            ("50000", 20.0, Some(("peak-share", "0.5"))),
            ("50000", 20.0, Some(("busy-hours-per-day", "24"))),
            ("50000", 5_000.0, None),
            ("3", 20.0, None),
        ] {
            let text = per_day.to_string();
            let options: Vec<_> =
                [(PER_DAY, text.as_str()), ("users", users)].into_iter().chain(more).collect();
            let workload = given(&options).unwrap();
            let load = crate::advise::load::Load::of(&workload);
            for value in [load.messages_per_day / workload.users as f64, workload.messages_per_user_day()] {
                assert!((value / per_day - 1.0).abs() < 1e-9 && workload.peak_share <= 1.0, "{workload:?}");
            }
            assert_eq!(workload.peak_share == 0.5, more == Some(("peak-share", "0.5")));
        }
        let all_three = given(&[(PER_DAY, "20"), ("peak-share", "0.5"), ("messages-per-user-minute", "1")]);
        assert!(all_three.unwrap_err().to_string().contains("give two of the three"));
    }

    #[test]
    fn what_is_absurd_is_rejected_by_name() {
        let cases = [
            ("users", "0"),
            ("users", "-1"),
            ("users", "1.5"),
            ("users", "99999999999999999999"),
            ("users", ""),
            ("users", "50.000"),
            ("messages-per-day", "0"),
            ("expires-in", "30"),
            ("expires-in", "6m"),
            ("peak-share", "1.1"),
            ("peak-share", "0"),
            ("peak-share", "NaN"),
            ("peak-share", "-0.1"),
            ("messages-per-user-minute", "inf"),
            ("messages-per-user-minute", "0"),
            ("peak-factor", "0.5"),
            ("busy-hours-per-day", "25"),
            ("message-bytes", "0"),
            ("tokens-per-message", "601"),
            ("windows-per-message", "-1"),
            ("window-messages", "0"),
            ("streams-share", "2"),
            ("sidebars-share", "-1"),
            ("listings-per-message", "many"),
            ("retention-days", "0"),
            ("tail-keep", "100"),
            ("nodes", "2"),
            ("nodes", "4"),
            ("postgres", "maybe"),
            ("growth-per-month", "-0.1"),
            ("growth-per-month", "1e9"),
            ("messages-per-conversation", "0"),
        ];
        for (option, value) in cases {
            let line = given(&[(option, value)]).unwrap_err().to_string();
            assert!(
                line.starts_with(&format!("--{option} {value}: expected")) && line.lines().count() == 1,
                "{line}"
            );
        }
    }

    #[test]
    fn files_are_held_to_the_same() {
        let file = |text: &str| {
            Given { file: Some(("w.toml".into(), text.into())), ..Given::default() }
                .workload()
                .unwrap_err()
                .to_string()
        };
        assert!(file("users = 0").starts_with("--users 0: expected"), "{}", file("users = 0"));
        assert!(file("user = 1").starts_with("w.toml: user: no such option"), "{}", file("user = 1"));
        assert!(file("\nusers = ").starts_with("w.toml: line 2: "), "{}", file("users = "));
        assert!(file("preset = \"huge\"").starts_with("--preset huge: expected one of"));
        assert!(file("peak-share = nan").starts_with("--peak-share nan"));
    }
}
