//! Runs the examples of the manual against a real server, and compares their output with what the pages show.
//!
//! An example is a block fenced as `sh` or `sql`. A `json` or `text` block directly below it is its output.
//! The `sh` examples of a page share one shell. All pages share one server, as they do for a reader.
//! The tests of the Python package run the `python` examples.

use std::path::Path;

use serde_json::Value;
use support::postgres::Postgres;
use support::process::{self, Node, Process};
use support::{skip, until};

use crate::{pages, run};

/// The address that the pages use.
const DOCUMENTED_URL: &str = "http://localhost:4000";
/// Printed between the examples of one shell.
const SEPARATOR: &str = "--- next example ---";
/// Fields whose values depend on the time or on the token estimator. They only have to be present.
const VARYING: [&str; 6] = ["erasure", "erased_at", "due_at", "done_at", "token_estimate", "token_count"];

pub(crate) struct Example<'a> {
    pub(crate) code: &'a str,
    /// The language and content of the output block.
    pub(crate) shown: Option<(&'a str, &'a str)>,
}

pub(crate) fn examples<'a>(page: &'a str, language: &str) -> Vec<Example<'a>> {
    // Prose and code alternate.
    let pieces: Vec<&str> = page.split("```").collect();
    let block = |at: usize| pieces.get(at)?.split_once('\n');
    let example = |at: usize| {
        let (_, code) = block(at).filter(|(fenced_as, _)| *fenced_as == language)?;
        Some(Example { code, shown: block(at + 2).filter(|_| pieces[at + 1] == "\n") })
    };
    (1..pieces.len()).step_by(2).filter_map(example).collect()
}

impl Example<'_> {
    #[track_caller]
    fn check(&self, page: &Path, output: &str) {
        let (language, shown) = self.shown.unwrap_or(("text", ""));
        let matches = if language == "json" {
            let last = serde_json::Deserializer::from_str(output).into_iter::<Value>().last();
            last.is_some_and(|last| last.is_ok_and(|last| has(&last, &serde_json::from_str(shown).unwrap())))
        } else {
            let mut pieces = shown.lines().flat_map(|line| line.split("..."));
            pieces.try_fold(output, |rest, piece| Some(rest.split_once(piece)?.1)).is_some()
        };
        assert!(
            matches && !self.has_failed(output),
            "{}:\n{}\nprints\n{output}\ninstead of\n{shown}",
            page.display(),
            self.code
        );
    }

    /// curl exits with 0 after an error response.
    pub(crate) fn has_failed(&self, output: &str) -> bool {
        let is_error = |text: &str| text.contains(r#"{"error":"#);
        is_error(output) && !self.shown.is_some_and(|(_, shown)| is_error(shown))
    }
}

/// Whether a response has everything that a page shows of it.
fn has(actual: &Value, shown: &Value) -> bool {
    match (actual, shown) {
        (Value::Object(actual), Value::Object(shown)) => shown.iter().all(|(name, shown)| {
            actual.get(name).is_some_and(|actual| VARYING.contains(&name.as_str()) || has(actual, shown))
        }),
        (Value::Array(actual), Value::Array(shown)) => {
            actual.len() == shown.len() && actual.iter().zip(shown).all(|(actual, shown)| has(actual, shown))
        }
        _ => actual == shown,
    }
}

pub(crate) fn can_run_shell_examples() -> bool {
    skip::has("curl") && skip::has("jq")
}

/// Runs the `sh` examples of a page in `dir`, each followed by the commands `between`. Returns their outputs.
pub(crate) fn run_shell(server: &Process, dir: &Path, text: &str, between: &str) -> Vec<String> {
    let url = server.url("");
    let text = text.replace(DOCUMENTED_URL, &url);
    let script = |example: &Example<'_>| format!("{}{between}\necho {SEPARATOR}\n", example.code);
    let script: String = examples(&text, "sh").iter().map(script).collect();
    let output = run(process::program("bash")
        .args(["-euo", "pipefail", "-c", &format!("fastpaca() {{ \"$PROGRAM\" \"$@\"; }}\n{script}")])
        .envs([("PROGRAM", &process::server()), ("URL", &url), ("FASTPACA_URL", &url)])
        .current_dir(dir));
    output.replace(&url, DOCUMENTED_URL).split(SEPARATOR).map(str::to_owned).collect()
}

/// Checks the `sh` examples of a page, and returns how many there were.
pub(crate) fn check_shell(server: &Process, dir: &Path, page: &Path, text: &str) -> usize {
    let examples = examples(text, "sh");
    for (example, output) in examples.iter().zip(run_shell(server, dir, text, "")) {
        example.check(page, &output);
    }
    examples.len()
}

/// A server like the reader's.
pub(crate) fn start_server(dir: &Path) -> Process {
    Node::in_dir(dir).with_env("FASTPACA_ERASE_WITHIN_MS", "1000").start().unwrap()
}

#[test]
fn the_shell_examples_print_what_the_pages_show() {
    if !can_run_shell_examples() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let server = start_server(dir.path());
    let checked: usize =
        pages().iter().map(|(page, text)| check_shell(&server, dir.path(), page, text)).sum();
    assert!(checked > 30, "only {checked} examples were found");
}

#[tokio::test]
async fn the_search_guide_finds_its_message() {
    check_sql("docs/guides/search.md", 2).await;
}

#[tokio::test]
async fn the_usage_guide_counts_each_reply_once() {
    check_sql("docs/guides/usage.md", 7).await;
}

/// Checks the `sql` examples of a page, once the archive has the events that its `sh` examples make.
async fn check_sql(page: &str, events: usize) {
    if !can_run_shell_examples() {
        return;
    }
    let Some(postgres) = Postgres::start() else { return };
    let dir = tempfile::tempdir().unwrap();
    let node = Node::in_dir(dir.path()).with_env("FASTPACA_POSTGRES_URL", postgres.url());
    let server = node.with_env("FASTPACA_FLUSH_INTERVAL_MS", "100").start().unwrap();
    let page = Path::new(page);
    let text = &pages()[page];
    check_shell(&server, dir.path(), page, text);
    let is_archived = async || {
        postgres.sql("SELECT to_regclass('fastpaca.events') IS NOT NULL") == "t"
            && postgres.sql("SELECT count(*) FROM fastpaca.events") == events.to_string()
    };
    until("the messages are archived", is_archived).await;
    let examples = examples(text, "sql");
    assert!(examples.iter().any(|example| example.shown.is_some()));
    for example in examples {
        // One at a time, because an index cannot be built concurrently in a transaction.
        let output: String =
            example.code.split_inclusive(";\n").map(|statement| postgres.sql(statement)).collect();
        example.check(page, &output);
    }
}
