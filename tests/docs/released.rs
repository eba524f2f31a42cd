//! Programs written from the manual of a release keep working.
//!
//! `tests/released/manual-VERSION.txt` has the examples of each page, after a line `=== PAGE`. Never edit
//! these files. The `sh` examples run here, and the packages' tests run the others. To add a release:
//!
//!     cargo test --test docs keep_this_manual -- --ignored

use std::collections::HashSet;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use support::process::Process;

use crate::examples::{can_run_shell_examples, check_shell, examples, run_shell, start_server};
use crate::{pages, root};

/// Edits the first user message of the conversation that has changed last, so that all later ones get new
/// seqs. It is rejected while a reply is open.
const EDIT: &str = r#"
changed=$URL/v1/conversations/$(curl -s "$URL/v1/conversations?order=updated&limit=1" | jq -r '.conversations[0].id // "none" | @uri')
first=$(curl -s "$changed/events?include_taken_back=false" | jq '[.events[]? | select(.role == "user")][0].seq // 0')
curl -s -o /dev/null -X PUT "$changed/events/$first" --json "{\"event\": {\"role\": \"user\", \"content\": \"Edit $first\"}}"
"#;
const SWITCH_BACK: &str = r#"curl -s -o /dev/null "$changed/switch" --json "{\"to_seq\": $first}""#;

/// Pages whose examples depend on one state of a chat: its version, its exact seqs, or a list of its texts.
const NAME_A_STATE: [&str; 5] =
    ["api/queue.md", "api/recovery.md", "api/sync.md", "api/versions.md", "quickstart.md"];
/// Pages that show a text for models, which a later release has reworded. They only have to succeed.
const REWORDED: [&str; 3] = [
    "manual-0.3.0.txt/docs/api/recall.md",
    "manual-0.4.0.txt/docs/api/recall.md",
    "manual-0.5.0.txt/docs/api/recall.md",
];

/// The pages of each release. A page is left out if another release has the same `sh` examples and output.
fn manuals() -> Vec<Vec<(PathBuf, String)>> {
    let files = fs::read_dir(root().join("tests/released")).unwrap().map(|entry| entry.unwrap().path());
    let is_manual = |path: &PathBuf| path.file_name().unwrap().to_string_lossy().starts_with("manual-");
    let pages_of = |path: PathBuf| {
        let text = format!("\n{}", fs::read_to_string(&path).unwrap());
        let pages = text.split("\n=== ").skip(1).map(|page| page.split_once('\n').unwrap());
        pages.map(|(page, text)| (Path::new(path.file_name().unwrap()).join(page), text.to_owned())).collect()
    };
    let mut paths: Vec<PathBuf> = files.filter(is_manual).collect();
    paths.sort();
    let mut manuals: Vec<Vec<(PathBuf, String)>> = paths.into_iter().map(pages_of).collect();
    assert!(manuals.len() >= 2);
    let mut seen = HashSet::new();
    for pages in manuals.iter_mut().rev() {
        pages.retain(|(_, text)| {
            let examples = examples(text, "sh");
            seen.insert(String::from_iter(examples.iter().map(|it| format!("{}{:?}", it.code, it.shown))))
        });
    }
    manuals
}

/// Runs the `sh` examples of a page, each followed by `change`. Describes those that get an error response.
fn failures(server: &Process, dir: &Path, page: &Path, text: &str, change: &str) -> Vec<String> {
    let outputs = examples(text, "sh").into_iter().zip(run_shell(server, dir, text, change));
    let failed = outputs.filter(|(example, output)| example.has_failed(output));
    failed.map(|(example, output)| format!("{}:\n{}{output}", page.display(), example.code)).collect()
}

#[test]
fn the_shell_examples_of_every_release_print_what_its_pages_showed() {
    if !can_run_shell_examples() {
        return;
    }
    let mut checked = 0;
    for pages in &manuals() {
        let dir = tempfile::tempdir().unwrap();
        let server = start_server(dir.path());
        for (page, text) in pages {
            if REWORDED.iter().any(|name| page.ends_with(name)) {
                assert_eq!(failures(&server, dir.path(), page, text, ""), [""; 0]);
            } else {
                checked += check_shell(&server, dir.path(), page, text);
            }
        }
    }
    assert!(checked > 150, "only {checked} examples were found");
}

/// Their output has other seqs then, so they only have to succeed.
#[test]
fn the_shell_examples_of_every_release_succeed_after_an_edit_or_a_switch() {
    let mut failed = Vec::new();
    for pages in manuals().iter().filter(|_| can_run_shell_examples()) {
        for change in [EDIT.to_owned(), format!("{EDIT}{SWITCH_BACK}")] {
            let dir = tempfile::tempdir().unwrap();
            let server = start_server(dir.path());
            for (page, text) in pages {
                if examples(text, "sh").len() > 1 && !NAME_A_STATE.iter().any(|name| page.ends_with(name)) {
                    failed.extend(failures(&server, dir.path(), page, text, &change));
                }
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
    fs::write(root().join(format!("tests/released/manual-{}.txt", env!("CARGO_PKG_VERSION"))), manual)
        .unwrap();
}
