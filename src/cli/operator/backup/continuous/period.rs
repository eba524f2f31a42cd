//! The options that select erasures by their time.

use std::ops::Range;

use clap::Args;
use jiff::Timestamp;

use crate::backup::erased::milliseconds;
use crate::cli::arguments::time;

#[derive(Debug, Args)]
pub(super) struct PeriodArgs {
    /// Select what was erased, or has expired, at this time or later.
    #[arg(long, value_name = "TIME", value_parser = time)]
    erased_after: Option<Timestamp>,
    /// The end of that period [default: none].
    #[arg(long, value_name = "TIME", value_parser = time, requires = "erased_after")]
    erased_before: Option<Timestamp>,
}

impl PeriodArgs {
    /// Returns the period in milliseconds since 1970, if one was given.
    pub(super) fn range_ms(&self) -> Option<Range<u64>> {
        Some(milliseconds(self.erased_after?)..self.erased_before.map_or(u64::MAX, milliseconds))
    }
}
