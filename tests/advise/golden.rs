//! Tests the printed plans of the presets, and the generated parts of the documentation: examples and the
//! table of thresholds.

use std::fs;
use std::path::PathBuf;
use std::sync::Mutex;

use fastpaca::advise::workload::PRESETS;
use fastpaca::advise::{SCHEMA_VERSION, thresholds};
use serde_json::Value;

use super::printed;

pub(super) const GUIDE: &str = "docs/advise.md";
pub(super) const REFERENCE: &str = "docs/advise-reference.md";

#[test]
fn the_presets_give_these_plans() {
    for preset in PRESETS {
        let text = printed(&["plan", "--preset", preset]);
        assert!(text.lines().all(|line| line.chars().count() <= 100), "{text}");
        assert!(!text.contains('\x1b'), "no colours but on a terminal");
        check(&format!("tests/advise/golden/{preset}.txt"), |_| text);
    }
    check("tests/advise/golden/1k-users.md", |_| {
        printed(&["plan", "--preset", "1k-users", "--format", "markdown"])
    });
    check("tests/advise/golden/1k-users.json", |_| {
        printed(&["plan", "--preset", "1k-users", "--format", "json"])
    });
}

/// The documentation's table has every field of the JSON output, at any depth, except for those inside
/// lists.
#[test]
fn the_json_form_is_documented() {
    let plan: Value = serde_json::from_str(&printed(&["plan", "--format", "json"])).unwrap();
    assert_eq!(plan["schema_version"], SCHEMA_VERSION);
    let page = fs::read_to_string(root(REFERENCE)).unwrap();
    for field in plan.as_object().unwrap().keys() {
        assert!(page.contains(&format!("| `{field}` |")), "{REFERENCE} does not tell of {field}");
    }
}

#[test]
fn a_workload_may_come_from_a_file() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("workload.toml");
    fs::write(&file, "preset = \"1k-users\"\nusers = 2_000\n").unwrap();
    let from_file = printed(&["plan", "--from", file.to_str().unwrap()]);
    assert_eq!(from_file, printed(&["plan", "--preset", "1k-users", "--users", "2000"]));
}

/// However an archive is requested, the plan has the settings for it.
#[test]
fn an_archive_is_part_of_the_settings() {
    let plan = |archive: &[&str]| {
        printed(&[&["plan"], archive, &["--tail-keep", "200", "--format", "json"]].concat())
    };
    let text = plan(&["--postgres", "true"]);
    assert_eq!(text, plan(&["--postgres"]));
    assert_eq!(text, plan(&["--postgres=true"]));
    let plan: Value = serde_json::from_str(&text).unwrap();
    let settings = plan["settings"].as_array().unwrap();
    let value = |name: &str| &settings.iter().find(|setting| setting["name"] == name).unwrap()["value"];
    assert_eq!(value("FASTPACA_TAIL_KEEP"), "200");
    assert_eq!(value("FASTPACA_POSTGRES_URL"), "(your own)");
}

#[test]
fn every_rule_explains_itself() {
    let all: Value = serde_json::from_str(&printed(&["explain", "--format", "json"])).unwrap();
    for rule in all.as_array().unwrap() {
        let id = rule["id"].as_str().unwrap();
        let text = printed(&["explain", id]);
        assert!(text.contains(rule["title"].as_str().unwrap()) && text.contains("Why: "), "{text}");
        assert!(text.lines().all(|line| line.chars().count() <= 100), "{text}");
        assert!(printed(&["explain"]).contains(id));
    }
    assert!(printed(&["explain", "memory"]).matches("Why: ").count() >= 5);
    assert!(printed(&["explain", "compliance"]).contains("FASTPACA_ERASE_WITHIN_MS"));
}

/// It takes the options of a plan, and gives the same value as the plan.
#[test]
fn a_rule_is_worked_out_for_ones_own_workload() {
    let options = ["--users", "2000", "--message-bytes", "1200", "--format", "json"];
    let plan: Value = serde_json::from_str(&printed(&[&["plan"], &options[..]].concat())).unwrap();
    let rule: Value =
        serde_json::from_str(&printed(&[&["explain", "disk.reclaiming"], &options[..]].concat())).unwrap();
    let values = rule[0]["figures"].as_array().unwrap();
    let live = values.iter().find(|step| step["name"] == "disk.live_bytes").unwrap();
    let worked = live["value"].as_f64().unwrap();
    let planned = plan["node"]["disk"]["live_bytes"].as_f64().unwrap();
    assert!((worked / planned - 1.0).abs() < 1e-9, "{worked} {planned}");
}

#[test]
fn all_workloads_are_shown_side_by_side() {
    let text = printed(&["plan", "--all", "--message-bytes", "900"]);
    assert!(PRESETS.iter().all(|preset| text.lines().any(|line| line.starts_with(preset))), "{text}");
    assert!(text.lines().all(|line| line.chars().count() <= 100), "{text}");
    let large = text.lines().find(|line| line.starts_with("large ")).unwrap();
    assert!(
        text.contains("  days  ") && large.contains("    30  "),
        "disks are not all for the same time: {text}"
    );
    let all: Value = serde_json::from_str(&printed(&["plan", "--all", "--format", "json"])).unwrap();
    let alone: Value =
        serde_json::from_str(&printed(&["plan", "--preset", "medium", "--format", "json"])).unwrap();
    assert!(all["plans"].as_array().unwrap().contains(&alone));
}

#[test]
fn the_documentation_of_thresholds_is_made_from_the_table() {
    part_of_the_page(
        REFERENCE,
        "thresholds: generated, see tests/advise/golden.rs",
        "thresholds",
        &thresholds::markdown_table(),
    );
}

/// The examples of the documentation are commands with their real output.
#[test]
fn the_examples_of_the_documentation_are_the_real_output() {
    example(GUIDE, "founder", &["plan", "--users", "300", "--messages-per-day", "40"], SUMMARY_LINES);
    let expiring = ["plan", "--users", "1,000,000", "--messages-per-day", "20", "--expires-in", "30d"];
    example(GUIDE, "engineer", &expiring, SUMMARY_LINES);
    example(REFERENCE, "all", &["plan", "--all"], usize::MAX);
    example(REFERENCE, "explain", &["explain", "load.day", "--users", "300"], usize::MAX);
}

/// A title, an empty line, and the six lines of the summary.
const SUMMARY_LINES: usize = 8;

/// Checks a command and the first lines of its output on the page.
fn example(page: &str, name: &str, arguments: &[&str], lines_max: usize) {
    let printed = printed(arguments);
    let shown: Vec<&str> = printed.trim_matches('\n').lines().take(lines_max).collect();
    let text = format!("```\n$ fastpaca advise {}\n{}\n```\n", arguments.join(" "), shown.join("\n"));
    part_of_the_page(page, &format!("example: {name}"), "example", &text);
}

/// Checks the text between two markers on a page.
#[track_caller]
pub(super) fn part_of_the_page(page: &str, begin: &str, end: &str, part: &str) {
    let begin = format!("<!-- {begin} -->\n");
    let end = format!("\n<!-- end of {end} -->");
    check(page, |text| {
        let (before, rest) = text.split_once(&begin).unwrap_or_else(|| panic!("the page has no {begin}"));
        let (_, after) = rest.split_once(&end).expect("the page marks where it ends");
        format!("{before}{begin}\n{part}{end}{after}")
    });
}

pub(super) fn root(file: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join(file)
}

/// Checks that a file equals what `generate` makes of it, or writes it if `BLESS` is set.
#[track_caller]
pub(super) fn check(file: &str, generate: impl FnOnce(&str) -> String) {
    /// Several tests write parts of the same page.
    static WRITING: Mutex<()> = Mutex::new(());
    let _turn = WRITING.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    let text = fs::read_to_string(root(file)).unwrap_or_default();
    let expected = generate(&text);
    if std::env::var_os("BLESS").is_some() {
        fs::write(root(file), &expected).expect("the file is written");
    } else {
        assert!(
            text == expected,
            "{file} is out of date: run `BLESS=1 cargo test --test advise`\n{expected}"
        );
    }
}
