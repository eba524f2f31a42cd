//! Programs written from the manual of the last release keep working.
//!
//! `tests/released/manual.txt` has the examples of each page, after a line `=== PAGE`. The `sh` examples run
//! here, and the packages' tests run the others. A release replaces the file:
//!
//!     cargo test --test docs keep_this_manual -- --ignored

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use support::process::Process;

use crate::examples::{can_run_shell_examples, check_shell, examples, run_shell, start_server};
use crate::{pages, root};

const MANUAL: &str = "tests/released/manual.txt";

/// Edits the first user message of the conversation that has changed last, so that all later ones get new
/// seqs. It is rejected while a reply is open.
const EDIT: &str = r#"
changed=$URL/v1/conversations/$(curl -s "$URL/v1/conversations?order=updated&limit=1" | jq -r '.conversations[0].id // "none" | @uri')
first=$(curl -s "$changed/events?include_taken_back=false" | jq '[.events[]? | select(.role == "user")][0].seq // 0')
curl -s -o /dev/null -X PUT "$changed/events/$first" --json "{\"event\": {\"role\": \"user\", \"content\": \"Edit $first\"}}"
"#;
const SWITCH_BACK: &str = r#"curl -s -o /dev/null "$changed/switch" --json "{\"to_seq\": $first}""#;

/// Pages whose examples depend on one state of a chat: its version, its exact seqs, or a list of its texts.
const NAME_A_STATE: [&str; 6] = [
    "api/queue.md",
    "api/recovery.md",
    "api/sync.md",
    "api/versions.md",
    "guides/http-agent.md",
    "quickstart.md",
];

/// The pages of the last release's manual, each with its name.
fn released_pages() -> Vec<(PathBuf, String)> {
    let text = format!("\n{}", fs::read_to_string(root().join(MANUAL)).unwrap());
    let pages = text.split("\n=== ").skip(1).map(|page| page.split_once('\n').unwrap());
    pages.map(|(page, text)| (Path::new(MANUAL).join(page), text.to_owned())).collect()
}

/// Runs the `sh` examples of a page, each followed by `change`. Describes those that get an error response.
fn failures(server: &Process, dir: &Path, page: &Path, text: &str, change: &str) -> Vec<String> {
    let outputs = examples(text, "sh").into_iter().zip(run_shell(server, dir, text, change));
    let failed = outputs.filter(|(example, output)| example.has_failed(output));
    failed.map(|(example, output)| format!("{}:\n{}{output}", page.display(), example.code)).collect()
}

#[test]
fn the_shell_examples_of_the_last_release_print_what_its_pages_showed() {
    if !can_run_shell_examples() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let server = start_server(dir.path());
    let mut checked = 0;
    for (page, text) in released_pages() {
        checked += check_shell(&server, dir.path(), &page, &text);
    }
    assert!(checked > 60, "only {checked} examples were found");
}

/// Their output has other seqs then, so they only have to succeed.
#[test]
fn the_shell_examples_of_the_last_release_succeed_after_an_edit_or_a_switch() {
    if !can_run_shell_examples() {
        return;
    }
    let mut failed = Vec::new();
    for change in [EDIT.to_owned(), format!("{EDIT}{SWITCH_BACK}")] {
        let dir = tempfile::tempdir().unwrap();
        let server = start_server(dir.path());
        for (page, text) in released_pages() {
            if examples(&text, "sh").len() > 1 && !NAME_A_STATE.iter().any(|name| page.ends_with(name)) {
                failed.extend(failures(&server, dir.path(), &page, &text, &change));
            }
        }
    }
    assert!(failed.is_empty(), "{}", failed.join("\n\n"));
}

#[test]
#[ignore = "writes the examples of this version into the repository"]
fn keep_this_manual() {
    let mut manual = String::new();
    for (page, text) in pages() {
        let mut kept = String::new();
        for language in ["sh", "python", "ts", "tsx"] {
            for example in examples(&text, language) {
                let shown = example.shown.map(|(language, shown)| format!("```{language}\n{shown}```\n"));
                writeln!(kept, "```{language}\n{}```\n{}", example.code, shown.unwrap_or_default()).unwrap();
            }
        }
        // What the `ts` examples leave to the reader.
        let name = page.with_extension("ts").to_string_lossy().replace('/', "-");
        if let Ok(frame) = fs::read_to_string(root().join("clients/typescript/tests/manual").join(name)) {
            writeln!(kept, "```frame\n{frame}```\n").unwrap();
        }
        if !kept.is_empty() {
            write!(manual, "=== {}\n\n{kept}", page.display()).unwrap();
        }
    }
    fs::write(root().join(MANUAL), manual).unwrap();
}
