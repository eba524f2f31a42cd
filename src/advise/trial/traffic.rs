//! Generates a workload's peak traffic. A seed always gives the same arrivals.

use super::text::Random;
use crate::advise::load::Load;
use crate::advise::workload::Workload;

/// Number of different bodies, which are sent in turn.
pub const BODIES: u64 = 64;

/// The mix of requests to send.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Traffic {
    pub appends_per_second: f64,
    pub windows_per_append: f64,
    pub message_bytes: usize,
    /// Whether messages include their token counts.
    pub own_token_count: bool,
    /// Conversations that are written to.
    pub conversations: u64,
    /// Open streams, one on each of the first conversations.
    pub streams: u64,
}

impl Traffic {
    pub fn of(workload: &Workload) -> Traffic {
        let load = Load::of(workload);
        Traffic {
            appends_per_second: load.appends_per_second_peak,
            windows_per_append: workload.windows_per_message,
            message_bytes: workload.message_bytes as usize,
            own_token_count: workload.tokens_per_message == 0,
            conversations: load.conversations_active.ceil() as u64,
            streams: (load.open_streams - load.open_sidebars).round() as u64,
        }
    }
}

/// An append, and what follows it.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Arrival {
    /// Time since the test began.
    pub due_seconds: f64,
    /// The index of the conversation, below [`Traffic::conversations`].
    pub conversation: u64,
    /// The index of the body, below [`BODIES`].
    pub body: u64,
    /// The number of window reads after the append, as an application makes them to call a model.
    pub windows: u64,
}

/// An endless Poisson process, as of many independent users.
#[derive(Debug, Clone)]
pub struct Arrivals {
    traffic: Traffic,
    random: Random,
    due_seconds: f64,
    number: u64,
}

impl Arrivals {
    pub fn new(traffic: Traffic, seed: u64) -> Arrivals {
        Arrivals { traffic, random: Random::new(seed), due_seconds: 0.0, number: 0 }
    }

    /// A random number in (0, 1].
    fn chance(&mut self) -> f64 {
        (self.random.below(1 << 31) + 1) as f64 / (1u64 << 31) as f64
    }
}

impl Iterator for Arrivals {
    type Item = Arrival;

    fn next(&mut self) -> Option<Arrival> {
        self.due_seconds -= self.chance().ln() / self.traffic.appends_per_second;
        self.number += 1;
        let windows = self.traffic.windows_per_append;
        let one_more = self.chance() <= windows.fract();
        Some(Arrival {
            due_seconds: self.due_seconds,
            conversation: self.random.below(self.traffic.conversations),
            body: self.number % BODIES,
            windows: windows as u64 + u64::from(one_more),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arrivals_come_at_the_rate_and_in_the_mix_asked_for() {
        let preset = Workload::preset("1k-users").unwrap();
        let traffic = Traffic::of(&Workload { windows_per_message: 1.25, ..preset });
        assert!((traffic.appends_per_second - 50.0).abs() < 1e-9);
        assert_eq!((traffic.conversations, traffic.streams, traffic.message_bytes), (300, 150, 600));
        let arrivals: Vec<Arrival> = Arrivals::new(traffic, 7).take(10_000).collect();
        let seconds = arrivals.last().unwrap().due_seconds;
        assert!((190.0..210.0).contains(&seconds), "{seconds}");
        let windows: u64 = arrivals.iter().map(|arrival| arrival.windows).sum();
        assert!((12_000..13_000).contains(&windows), "{windows}");
        assert!(arrivals.iter().all(|arrival| arrival.conversation < 300 && arrival.body < BODIES));
        assert_eq!(Arrivals::new(traffic, 7).nth(99), Some(arrivals[99]));
    }
}
