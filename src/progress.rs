//! Progress bars with rate and remaining time. They go to standard error, and only if it is a terminal.

use std::io::IsTerminal;

use indicatif::{ProgressBar, ProgressStyle};

/// For work whose amount is known.
const BAR: &str = "{msg} {wide_bar} {human_pos}/{human_len} {per_sec}, {eta} left";
const BYTES_BAR: &str = "{msg} {wide_bar} {bytes}/{total_bytes} {bytes_per_sec}, {eta} left";
/// For work whose amount is unknown.
const COUNTER: &str = "{msg} {human_pos} ({per_sec})";

/// Whether progress bars are visible. If not, the caller need not count the work first, which takes requests.
pub(crate) fn is_seen() -> bool {
    std::io::stderr().is_terminal()
}

/// A bar that counts items. `total` is their number, if known.
pub(crate) fn counting(doing: &'static str, total: Option<u64>) -> ProgressBar {
    bar(doing, total, if total.is_some() { BAR } else { COUNTER })
}

pub(crate) fn bytes(doing: &'static str, total: u64) -> ProgressBar {
    bar(doing, Some(total), BYTES_BAR)
}

fn bar(doing: &'static str, total: Option<u64>, template: &str) -> ProgressBar {
    if !is_seen() {
        return ProgressBar::hidden();
    }
    let bar = ProgressBar::no_length().with_message(doing);
    if let Some(total) = total {
        bar.set_length(total);
    }
    bar.set_style(ProgressStyle::with_template(template).expect("the template is a constant"));
    bar
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_templates_are_valid() {
        for template in [BAR, BYTES_BAR, COUNTER] {
            assert!(ProgressStyle::with_template(template).is_ok(), "{template}");
        }
    }
}
