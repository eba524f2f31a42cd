//! Derives a plan's options from a running system's metrics, and records the source of each.
//!
//! Nodes know messages and streams, not users. Unless the number of users is given, it follows from today's
//! messages, at the preset's rate for a user, or from the open streams if these need more users.

use serde::Serialize;

use super::check::{NodeSamples, span};
use super::topology::SINGLE_NODE_USERS_MAX;
use super::units::{SECONDS_PER_DAY, SECONDS_PER_HOUR, count, number};
use super::workload::{BadInput, Workload};

/// The uptime from which a node's counters include the quiet hours of a day.
const WHOLE_DAY_SECONDS: f64 = SECONDS_PER_DAY;
/// Bytes of English for each token, as in the presets.
const BYTES_PER_TOKEN: f64 = 5.0;
/// Share by which the planned load may differ from today's, because users are whole numbers.
const ROUNDING_MAX: f64 = 0.01;

/// Observations of the running system.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Today {
    /// Samples of every node that was named.
    pub sampled: Vec<NodeSamples>,
    /// Nodes that the cluster has.
    pub members: u64,
    pub sizes: Option<ConversationSizes>,
    pub history: Option<History>,
}

/// The mean size of some conversations.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ConversationSizes {
    pub conversations: u64,
    /// Mean number of messages.
    pub messages: f64,
    pub window_messages: f64,
}

/// Message rates of all nodes, from Prometheus.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct History {
    pub messages_per_day: f64,
    pub peak_per_second: f64,
    /// `None` if Prometheus has less than a month of data.
    pub growth_per_month: Option<f64>,
}

/// An option of the plan that was read.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Input {
    pub option: &'static str,
    pub value: String,
    pub from: String,
}

/// Mean tokens of the messages since the nodes started. If there were none, uses the value of `base`.
pub fn message_tokens(sampled: &[NodeSamples], base: &Workload) -> f64 {
    let messages = total(sampled, "fastpaca_appended_events_total");
    let bytes = match messages > 0.0 {
        true => total(sampled, "fastpaca_appended_bytes_total") / messages,
        false => base.message_bytes as f64,
    };
    (bytes / BYTES_PER_TOKEN).max(1.0)
}

/// The sum over all nodes.
fn total(sampled: &[NodeSamples], series: &str) -> f64 {
    sampled.iter().filter_map(|samples| samples.after.get(series).ok()).sum()
}

/// The options that a file sets. They take precedence over observed values.
pub fn options_in(file: &str) -> Vec<String> {
    // `Workload` reports parse errors.
    let table: toml::Table = file.parse().unwrap_or_default();
    table.keys().map(|key| key.replace('_', "-")).collect()
}

impl Today {
    /// A warning if the plan is based on less than an hour of traffic.
    pub fn doubt(&self) -> Option<String> {
        let up_seconds = self.up_seconds();
        (self.history.is_none() && up_seconds < SECONDS_PER_HOUR).then(|| {
            format!(
                "this plan rests on only {} of traffic, and a load test counts as users: ask again after a day",
                span(up_seconds)
            )
        })
    }

    fn up_seconds(&self) -> f64 {
        self.sampled.iter().filter_map(|samples| samples.up_seconds().ok()).fold(1.0, f64::max)
    }

    /// Options for a plan. `base` is the preset with the user's options, which `given` names.
    pub fn inputs(&self, base: &Workload, given: &[String]) -> Result<Vec<Input>, BadInput> {
        let is_given = |option: &str| given.iter().any(|name| name == option);
        let total = |series: &str| total(&self.sampled, series);
        let messages = total("fastpaca_appended_events_total");
        let rates = self.rates(base)?;
        let mut inputs = Vec::new();
        let mut read = |option, value: String, from: String| {
            if !is_given(option) {
                inputs.push(Input { option, value, from });
            }
        };

        // The metric includes waiting sidebars.
        let streams = total("fastpaca_streams");
        let following = streams / (1.0 + base.sidebars_share);
        let writing = rates.mean * 60.0 / base.messages_per_user_minute;
        let from = if following > writing {
            let besides = if base.sidebars_share > 0.0 { " besides the sidebars" } else { "" };
            format!("{} open streams, one for each active user{besides}", count(streams as u64))
        } else {
            let each = number(base.messages_per_user_minute);
            format!("{}: as many as send that, at {each} a minute each", rates.from)
        };
        let users = if is_given("users") {
            base.users
        } else {
            (writing.max(following) / base.peak_share).ceil().max(1.0) as u64
        };
        read("users", users.to_string(), from);
        // A plan is for at least one active user (see `Load::of`).
        let active = (users as f64 * base.peak_share).max(1.0);
        let each = rates.mean * 60.0 / active;
        if (each / base.messages_per_user_minute - 1.0).abs() > ROUNDING_MAX {
            read("messages-per-user-minute", plain(each), format!("{}, from these users", rates.from));
        }
        if let Some((peak, from)) = rates.peak {
            read("peak-factor", plain(peak / rates.mean), from);
        }

        // Prometheus may know of messages that came before the nodes' last start.
        if messages > 0.0 {
            let since = "all messages since the nodes' start".to_owned();
            let message_bytes = (total("fastpaca_appended_bytes_total") / messages).round().max(1.0);
            read("message-bytes", plain(message_bytes), since.clone());
            if base.tokens_per_message > 0 {
                let tokens = (message_bytes / BYTES_PER_TOKEN).floor();
                read("tokens-per-message", plain(tokens), "a fifth of the bytes, as in English".to_owned());
            }
            read("windows-per-message", plain(total("fastpaca_window_latency_ms_count") / messages), since);
        }
        if streams > 0.0 {
            read(
                "streams-share",
                plain((streams / active - base.sidebars_share).clamp(0.0, 1.0)),
                format!("{} open streams", count(streams as u64)),
            );
        }
        if let Some(sizes) = self.sizes {
            let from = format!("{} of the conversations", count(sizes.conversations));
            read("messages-per-conversation", plain(sizes.messages.round().max(1.0)), from.clone());
            read("window-messages", plain(sizes.window_messages.round().max(1.0)), from);
        }
        if total("fastpaca_archive_rows_attempted_total") > 0.0 {
            read("postgres", "true".to_owned(), "it writes to an archive".to_owned());
        }
        // Set `nodes` only for few users. For more users, the plan chooses at least three nodes anyway.
        if self.members >= 3 && users <= SINGLE_NODE_USERS_MAX {
            read("nodes", "3".to_owned(), format!("the cluster has {}", self.members));
        }
        if let Some(growth) = self.history.and_then(|history| history.growth_per_month) {
            let from =
                "messages of a week in Prometheus, compared with those of four weeks before".to_owned();
            read("growth-per-month", plain(growth.clamp(0.0, 10.0)), from);
        }
        Ok(inputs)
    }

    /// Messages a second in the busy hours, on average and at most.
    fn rates(&self, base: &Workload) -> Result<Rates, BadInput> {
        let busy_seconds = base.busy_hours_per_day * SECONDS_PER_HOUR;
        if let Some(history) = self.history.filter(|history| history.messages_per_day > 0.0) {
            let mean = history.messages_per_day / busy_seconds;
            let from = format!("{} messages a day in Prometheus", number(history.messages_per_day));
            let peak_from = format!("{} messages/s at most in Prometheus", number(history.peak_per_second));
            return Ok(Rates { mean, peak: Some((history.peak_per_second.max(mean), peak_from)), from });
        }
        let appended = "fastpaca_appended_events_total";
        let messages = total(&self.sampled, appended);
        if messages == 0.0 {
            let why = "no messages have come since its start, so that there is no load to plan for: give --users instead";
            return Err(BadInput::Impossible { option: "node", why: why.to_owned() });
        }
        let now: f64 = self.sampled.iter().filter_map(|samples| samples.rate(appended).ok()).sum();
        let up_seconds = self.up_seconds();
        let overall = messages / up_seconds;
        let (mean, from) = if up_seconds >= WHOLE_DAY_SECONDS {
            let per_day = overall * SECONDS_PER_DAY;
            (
                per_day / busy_seconds,
                format!("{} messages a day since its start {} ago", number(per_day), span(up_seconds)),
            )
        } else {
            // The higher rate is nearer to that of the busy hours.
            let mean = overall.max(now);
            (mean, format!("{} messages/s since its start, less than a day ago", number(mean)))
        };
        // The current rate exceeds the peak that the preset expects.
        let peak = (now > mean * base.peak_factor).then(|| (now, format!("{} messages/s now", number(now))));
        Ok(Rates { mean, peak, from })
    }
}

struct Rates {
    mean: f64,
    /// `None` if the preset's peak factor applies.
    peak: Option<(f64, String)>,
    from: String,
}

/// Formats a number for an option. It keeps four significant digits, so that small values do not become 0.
fn plain(value: f64) -> String {
    let zeros = if value > 0.0 { -value.log10().floor() } else { 0.0 };
    let digits = 3 + zeros.clamp(1.0, 20.0) as usize;
    let text = format!("{value:.digits$}");
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::advise::check::Sample;
    use crate::advise::load::Load;
    use crate::advise::workload::{Given, Nodes};

    /// A node that has run for ten days and taken 432,000 messages of 1,000 bytes a day.
    fn today() -> Today {
        let text = "process_start_time_seconds 136000\nfastpaca_appended_events_total 4320000\nfastpaca_appended_bytes_total 4320000000\n\
                    fastpaca_window_latency_ms_count 2160000\nfastpaca_streams 75\n";
        let after = Sample::parse(text);
        let samples =
            NodeSamples { name: "n".into(), before: after.clone(), after, seconds: 10.0, at: 1_000_000.0 };
        Today { sampled: vec![samples], members: 1, ..Today::default() }
    }

    fn planned(today: &Today, options: &[(&'static str, &str)]) -> Workload {
        let mut given = Given { preset: Some("1k-users".into()), ..Given::default() };
        let own: Vec<_> = options.iter().map(|(name, value)| (*name, (*value).to_owned())).collect();
        given.options = own.clone();
        let names: Vec<String> = own.iter().map(|(name, _)| (*name).to_owned()).collect();
        let inputs = today.inputs(&given.workload().unwrap(), &names).unwrap();
        assert!(inputs.iter().all(|input| !names.iter().any(|name| name == input.option)), "{inputs:?}");
        given.options = inputs.into_iter().map(|input| (input.option, input.value)).chain(own).collect();
        given.workload().unwrap()
    }

    #[test]
    fn a_plan_for_today_has_the_messages_of_today() {
        for options in [
            &[][..],
            &[("users", "2000")],
            &[("busy-hours-per-day", "12")],
            &[("messages-per-user-minute", "1")],
            &[("sidebars-share", "0.2")],
        ] {
            let workload = planned(&today(), options);
            let load = Load::of(&workload);
            assert!(
                (load.messages_per_day / 432_000.0 - 1.0).abs() < 0.01,
                "{options:?}: {}",
                load.messages_per_day
            );
            assert_eq!((workload.message_bytes, workload.windows_per_message), (1_000, 0.5));
            assert!((load.open_streams - 75.0).abs() < 1.0, "{}", load.open_streams);
        }
        assert_eq!(planned(&today(), &[("message-bytes", "500")]).message_bytes, 500);
    }

    #[test]
    fn prometheus_knows_the_peak_and_the_growth() {
        let history =
            History { messages_per_day: 864_000.0, peak_per_second: 90.0, growth_per_month: Some(0.12) };
        let workload = planned(&Today { history: Some(history), members: 3, ..today() }, &[]);
        let load = Load::of(&workload);
        assert!((load.appends_per_second_peak - 90.0).abs() < 1.0, "{}", load.appends_per_second_peak);
        assert!((load.messages_per_day / 864_000.0 - 1.0).abs() < 0.01);
        assert_eq!(workload.growth_per_month, 0.12);
    }

    /// Nodes that were just started have counted no message, but Prometheus knows the earlier ones.
    #[test]
    fn a_restart_leaves_what_prometheus_knows() {
        let history = History { messages_per_day: 432_000.0, peak_per_second: 50.0, growth_per_month: None };
        let sampled = Vec::new();
        let workload = planned(&Today { history: Some(history), sampled, ..today() }, &[]);
        assert!((Load::of(&workload).messages_per_day / 432_000.0 - 1.0).abs() < 0.01);
        let preset = Workload::preset("1k-users").unwrap();
        assert_eq!(
            (workload.message_bytes, workload.tokens_per_message, workload.windows_per_message),
            (preset.message_bytes, preset.tokens_per_message, preset.windows_per_message)
        );
        assert_eq!(message_tokens(&[], &preset), preset.tokens_per_message as f64);
        assert_eq!(message_tokens(&today().sampled, &preset), 200.0);
    }

    /// People who try Fastpaca out have few messages, plan for one user or for many, and read far more than
    /// they write.
    #[test]
    fn what_is_far_from_the_usual_is_planned_for_too() {
        let of = |appended: u64, windows: u64| {
            let text = format!(
                "process_start_time_seconds 136000\nfastpaca_appended_events_total {appended}\n\
                 fastpaca_appended_bytes_total {}\nfastpaca_window_latency_ms_count {windows}\n",
                appended * 300
            );
            let after = Sample::parse(&text);
            let before = Sample::default();
            let samples = NodeSamples { name: "n".into(), before, after, seconds: 10.0, at: 1_000_000.0 };
            Today { sampled: vec![samples], members: 1, ..Today::default() }
        };
        // All traffic came within the last ten seconds of ten days.
        assert_eq!(planned(&of(500, 1_000_000), &[]).windows_per_message, 2_000.0);
        for options in [&[][..], &[("users", "1")], &[("users", "1000000")]] {
            let load = Load::of(&planned(&of(500, 0), options));
            let peak = load.appends_per_second_peak;
            let day = load.messages_per_day;
            assert!((peak / 50.0 - 1.0).abs() < 0.01, "{options:?}: {peak}");
            assert!((day / 50.0 - 1.0).abs() < 0.01, "{options:?}: {day}");
        }
    }

    #[test]
    fn open_sidebars_are_not_counted_twice() {
        let mut quiet = today();
        quiet.sampled[0].after = Sample::parse("fastpaca_streams 900\n").or(quiet.sampled[0].after.clone());
        let load = Load::of(&planned(&quiet, &[("sidebars-share", "1")]));
        assert_eq!((load.open_streams.round(), load.open_sidebars.round()), (900.0, 450.0));
    }

    /// Users who read more than they write are users, too.
    #[test]
    fn the_streams_of_today_have_room() {
        let mut quiet = today();
        quiet.sampled[0].after = Sample::parse("fastpaca_streams 900\n").or(quiet.sampled[0].after.clone());
        let load = Load::of(&planned(&quiet, &[]));
        assert!((load.open_streams / 900.0 - 1.0).abs() < 0.01, "{}", load.open_streams);
        assert!((load.messages_per_day / 432_000.0 - 1.0).abs() < 0.01, "{}", load.messages_per_day);
    }

    #[test]
    fn a_cluster_stays_one_and_gets_the_nodes_that_it_needs() {
        let cluster = Today { members: 3, ..today() };
        let nodes = |users| planned(&cluster, &[("users", users)]).nodes;
        assert_eq!((nodes("300"), nodes("50000")), (Nodes::Three, Nodes::Auto));
    }

    #[test]
    fn an_unused_system_gives_no_plan() {
        let idle = Today { sampled: Vec::new(), ..today() };
        let line = idle.inputs(&Workload::preset("medium").unwrap(), &[]).unwrap_err().to_string();
        assert!(line.starts_with("--node: no messages"), "{line}");
        assert_eq!(options_in("message_bytes = 5\nusers = 3"), ["message-bytes", "users"]);
    }
}
