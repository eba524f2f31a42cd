//! Which build this is.

use std::sync::LazyLock;

pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The beginning of the commit's hash, or [`UNKNOWN`]. Only releases and the image set `SOURCE_COMMIT`: if
/// every build named its commit, each commit would recompile the server.
pub(crate) const COMMIT: &str = shortened(option_env!("SOURCE_COMMIT"));

const COMMIT_DIGITS: usize = 12;
const UNKNOWN: &str = "unknown";

static TEXT: LazyLock<String> = LazyLock::new(|| describe(VERSION, COMMIT));

/// For people: `0.1.0 (1a2b3c4d5e6f)`, or `0.1.0` if the commit is not known.
pub(crate) fn text() -> &'static str {
    &TEXT
}

const fn shortened(commit: Option<&str>) -> &str {
    match commit {
        Some(commit) if commit.len() > COMMIT_DIGITS => commit.split_at(COMMIT_DIGITS).0,
        Some(commit) if !commit.is_empty() => commit,
        _ => UNKNOWN,
    }
}

fn describe(version: &str, commit: &str) -> String {
    if commit == UNKNOWN { version.to_owned() } else { format!("{version} ({commit})") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_commit_is_said_if_it_is_known() {
        let described = |commit| describe("0.1.0", shortened(commit));
        assert_eq!(described(Some("1a2b3c4d5e6f7a8b9c0d")), "0.1.0 (1a2b3c4d5e6f)");
        assert_eq!(described(Some("1a2b3c4")), "0.1.0 (1a2b3c4)");
        assert_eq!([described(None), described(Some(""))], ["0.1.0"; 2]);
    }
}
