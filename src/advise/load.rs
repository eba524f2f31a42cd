//! From users to load: what arrives in a second, what stays open, what a day adds.
//!
//! Rates are of the whole system; what one node gets of them is for [`super::cpu`] and [`super::network`].

use serde::Serialize;

use super::rule::Rule;
use super::units::SECONDS_PER_HOUR;
use super::workload::Workload;

/// What a workload amounts to.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct Load {
    pub active_users: f64,
    pub appends_per_second_mean: f64,
    pub appends_per_second_peak: f64,
    pub windows_per_second_mean: f64,
    pub windows_per_second_peak: f64,
    pub open_streams: f64,
    pub stream_frames_per_second_peak: f64,
    pub tokens_counted_per_second_peak: f64,
    pub messages_per_day: f64,
    pub message_bytes_per_day: f64,
    /// Conversations begun within the days that the disks are sized for.
    pub conversations_kept: f64,
    pub messages_kept: f64,
    /// Conversations that the active users are in.
    pub conversations_active: f64,
}

pub const ACTIVE_USERS: Rule = Rule {
    id: "load.active_users",
    title: "users active at once in the busy hours",
    formula: "load.active_users = max(users × peak_share, 1)",
    inputs: "--users, --peak-share",
    source: "of those who have an account, few are at it at the same moment. 30 % is much for a company's tool in its busy hours; a consumer's service has less",
    departs: "",
};

pub const APPENDS: Rule = Rule {
    id: "load.appends",
    title: "messages appended in a second",
    formula: "load.appends_per_second_mean = active_users × messages_per_user_minute / 60; \
              load.appends_per_second_peak = appends_per_second_mean × peak_factor",
    inputs: "load.active_users, --messages-per-user-minute, --peak-factor",
    source: "somebody who talks with a model sends a message or two a minute, and each is answered: 3 a minute, both sides. The busiest minute has some three times the mean of its hours",
    departs: "each message is a request of its own here; a client that sends the user's message and the answer in one batch halves the requests.",
};

pub const WINDOWS: Rule = Rule {
    id: "load.windows",
    title: "windows read in a second",
    formula: "load.windows_per_second_mean = appends_per_second_mean × windows_per_message; \
              load.windows_per_second_peak = appends_per_second_peak × windows_per_message",
    inputs: "load.appends, --windows-per-message",
    source: "an application reads the window before it calls a model",
    departs: "",
};

pub const STREAMS: Rule = Rule {
    id: "load.streams",
    title: "open streams, and frames sent on them",
    formula: "load.open_streams = active_users × streams_share; \
              load.stream_frames_per_second_peak = appends_per_second_peak × streams_share",
    inputs: "load.active_users, --streams-share, load.appends",
    source: "who has a conversation open follows it; half of the active users do",
    departs: "",
};

pub const DAY: Rule = Rule {
    id: "load.day",
    title: "messages and bytes of a day",
    formula: "load.messages_per_day = appends_per_second_mean × 3600 × busy_hours_per_day; \
              load.message_bytes_per_day = messages_per_day × message_bytes",
    inputs: "load.appends, --messages-per-day, --busy-hours-per-day, --message-bytes",
    source: "8 busy hours are a working day",
    departs: "quiet hours count as nothing: raise --busy-hours-per-day for a service that is used round the clock.",
};

pub const KEPT: Rule = Rule {
    id: "load.kept",
    title: "messages and conversations that the disks are sized for",
    formula: "load.messages_kept = messages_per_day × retention_days; \
              load.conversations_kept = max(messages_kept / messages_per_conversation, active_users)",
    inputs: "load.day, --retention-days, --expires-in, --messages-per-conversation",
    source: "unless conversations expire, the disks hold all messages since they were empty. With --expires-in they hold that many days, and one more until physical deletion",
    departs: "without expiry the disks fill further when these days are over: growth.timeline says when they are full. A conversation that is written to does not expire.",
};

/// Nodes that share the load while one of several is lost.
pub fn nodes_left(nodes: u64) -> f64 {
    nodes.saturating_sub(1).max(1) as f64
}

impl Load {
    pub fn of(workload: &Workload) -> Load {
        let active_users = (workload.users as f64 * workload.peak_share).max(1.0);
        let mean = active_users * workload.messages_per_user_minute / 60.0;
        let peak = mean * workload.peak_factor;
        let messages_per_day = mean * SECONDS_PER_HOUR * workload.busy_hours_per_day;
        let messages_kept = messages_per_day * workload.retention_days as f64;
        let conversations = messages_kept / workload.messages_per_conversation as f64;
        Load {
            active_users,
            appends_per_second_mean: mean,
            appends_per_second_peak: peak,
            windows_per_second_mean: mean * workload.windows_per_message,
            windows_per_second_peak: peak * workload.windows_per_message,
            open_streams: active_users * workload.streams_share,
            stream_frames_per_second_peak: peak * workload.streams_share,
            tokens_counted_per_second_peak: peak * workload.tokens_per_message as f64,
            messages_per_day,
            message_bytes_per_day: messages_per_day * workload.message_bytes as f64,
            conversations_kept: conversations.max(active_users),
            messages_kept,
            conversations_active: active_users,
        }
    }
}
