//! A sync of a long history with one new message. It costs little more than reading that history.

use super::Bench;
use crate::Error;
use crate::load::Request;

const KNOWN: usize = 1_000;
/// What a sync may cost, × a page of the same messages.
const SYNC_MAX: f64 = 3.0;

impl Bench {
    pub(super) fn sync(&mut self) -> Result<(), Error> {
        let chats = self.common.size(40, 4);
        let rounds = self.common.size(20, 2) as usize;
        let (_server, at) = self.server(chats)?;
        let cpu_us = |request| Ok::<_, Error>(at.load(request, 0..chats, 1).measure()?.cpu_us());
        cpu_us(Request::Sync { messages: KNOWN })?;
        // Fills the cache of messages.
        cpu_us(Request::Page { in_format: false })?;
        let mut mean = [0.0; 3];
        for messages in KNOWN + 1..=KNOWN + rounds {
            let pages = [false, true].map(|in_format| Request::Page { in_format });
            for (mean, request) in mean.iter_mut().zip([pages[0], pages[1], Request::Sync { messages }]) {
                *mean += cpu_us(request)? / rounds as f64;
            }
        }
        self.report.title(&format!("A history of {KNOWN} messages, 1 connection"));
        for (label, cpu_us) in
            ["page", "page in the history's format", "sync with a new message"].iter().zip(mean)
        {
            self.report.value(&format!("CPU of a {label}"), format_args!("{cpu_us:.0} µs"));
        }
        self.report.at_most("CPU of a sync, × a page in its format", mean[2] / mean[1], SYNC_MAX);
        self.report.at_most("CPU of a sync, × a page", mean[2] / mean[0], SYNC_MAX);
        Ok(())
    }
}
