//! Converts users into load: request rates, open streams and daily growth.
//!
//! Rates are for the whole system. [`super::cpu`] and [`super::network`] divide them among nodes.

use serde::Serialize;

use super::formula::formula;
use super::rule::Rule;
use super::workload::Workload;

/// The load that a workload causes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize)]
pub struct Load {
    pub active_users: f64,
    pub appends_per_second_mean: f64,
    pub appends_per_second_peak: f64,
    pub windows_per_second_mean: f64,
    pub windows_per_second_peak: f64,
    pub open_sidebars: f64,
    pub listings_per_second_mean: f64,
    pub listings_per_second_peak: f64,
    /// Includes the sidebars, which count towards the same limit.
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
    title: "concurrent users in the busy hours",
    words: None,
    inputs: "--users, --peak-share",
    source: "of those who have an account, few are at it at the same moment. 30 % is much for a company's tool in its busy hours; a consumer's service has less",
    departs: "",
};

pub const APPENDS: Rule = Rule {
    id: "load.appends",
    title: "messages appended in a second",
    words: None,
    inputs: "load.active_users, --messages-per-user-minute, --peak-factor",
    source: "somebody who talks with a model sends a message or two a minute, and each gets a reply: 3 a minute, both sides. The busiest minute has some three times the mean of its hours",
    departs: "each message is a request of its own here; a client that sends the user's message and the reply in one batch halves the requests.",
};

pub const WINDOWS: Rule = Rule {
    id: "load.windows",
    title: "windows read in a second",
    words: None,
    inputs: "load.appends, --windows-per-message",
    source: "an application reads the window before it calls a model",
    departs: "",
};

pub const LISTINGS: Rule = Rule {
    id: "load.listings",
    title: "open sidebars, and listings in a second",
    words: None,
    inputs: "load.active_users, load.appends, --sidebars-share, --listings-per-message",
    source: "a sidebar is a waiting list of one user's chats. It costs a listing every 55 s, and two for each of that user's messages: one finds the change, and one begins the next wait",
    departs: "a user with several tabs has a sidebar in each. Add 2 to --listings-per-message for each further tab.",
};

pub const STREAMS: Rule = Rule {
    id: "load.streams",
    title: "open streams, and frames sent on them",
    words: None,
    inputs: "load.active_users, --streams-share, load.appends, load.listings",
    source: "who has a conversation open follows it; half of the active users do",
    departs: "",
};

pub const DAY: Rule = Rule {
    id: "load.day",
    title: "messages and bytes of a day",
    words: None,
    inputs: "load.appends, --messages-per-day, --busy-hours-per-day, --message-bytes",
    source: "8 busy hours are a working day",
    departs: "quiet hours count as nothing: raise --busy-hours-per-day for a service that is used round the clock.",
};

pub const KEPT: Rule = Rule {
    id: "load.kept",
    title: "messages and conversations that the disks are sized for",
    words: None,
    inputs: "load.day, --retention-days, --expires-in, --messages-per-conversation",
    source: "unless conversations expire, the disks hold all messages since they were empty. With --expires-in they hold that many days, and one more until physical deletion",
    departs: "without expiry the disks fill further when these days are over: growth.timeline says when they are full. A conversation that is written to does not expire.",
};

impl Load {
    pub fn of(workload: &Workload) -> Load {
        let mut load = Load::default();
        formula! { ACTIVE_USERS:
            load.active_users = f64::max(workload.users as f64 * workload.peak_share, 1.0);
        }
        formula! { APPENDS:
            load.appends_per_second_mean = load.active_users * workload.messages_per_user_minute / 60.0;
            load.appends_per_second_peak = load.appends_per_second_mean * workload.peak_factor;
        }
        formula! { WINDOWS:
            load.windows_per_second_mean = load.appends_per_second_mean * workload.windows_per_message;
            load.windows_per_second_peak = load.appends_per_second_peak * workload.windows_per_message;
        }
        formula! { LISTINGS:
            load.open_sidebars = load.active_users * workload.sidebars_share;
            per_message = workload.listings_per_message + 2.0 * f64::min(workload.sidebars_share, 1.0);
            renewed = load.open_sidebars / 55.0;
            load.listings_per_second_mean = load.appends_per_second_mean * per_message + renewed;
            load.listings_per_second_peak = load.appends_per_second_peak * per_message + renewed;
        }
        formula! { STREAMS:
            load.open_streams = load.active_users * workload.streams_share + load.open_sidebars;
            load.stream_frames_per_second_peak = load.appends_per_second_peak * workload.streams_share;
        }
        formula! { DAY:
            load.messages_per_day = load.appends_per_second_mean * 3600.0 * workload.busy_hours_per_day;
            load.message_bytes_per_day = load.messages_per_day * workload.message_bytes as f64;
        }
        formula! { KEPT:
            load.messages_kept = load.messages_per_day * workload.retention_days as f64;
            load.conversations_kept =
                f64::max(load.messages_kept / workload.messages_per_conversation as f64, load.active_users);
        }
        load.tokens_counted_per_second_peak =
            load.appends_per_second_peak * workload.tokens_per_message as f64;
        load.conversations_active = load.active_users;
        load
    }
}
