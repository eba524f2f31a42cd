//! The documentation: its links lead to existing targets, the index lists every page, generated tables are up
//! to date, and its examples work. `BLESS=1 cargo test --test docs` updates the tables.
#![allow(clippy::unwrap_used, clippy::print_stderr)] // Tests panic on failure and print what they did.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::path::{Component, Path, PathBuf};
use std::process::{Command, Output};

use fastpaca::config;
use fastpaca::metrics::Metrics;

#[path = "docs/examples.rs"]
mod examples;
#[path = "docs/released.rs"]
mod released;

use support::golden;

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

/// All pages of the project, by their path from the root. The tests run their examples, so installed
/// packages must stay out, wherever they are: only `docs` is searched in depth.
fn pages() -> BTreeMap<PathBuf, String> {
    fn collect(dir: &Path, pages: &mut BTreeMap<PathBuf, String>) {
        for entry in fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            let page = path.strip_prefix(root()).unwrap();
            let is_package =
                page.iter().count() <= 2 && (page.starts_with("clients") || page.starts_with("examples"));
            if path.is_dir() && (page.starts_with("docs") || is_package) {
                collect(&path, pages);
            } else if page.extension().is_some_and(|extension| extension == "md") {
                pages.insert(page.to_owned(), fs::read_to_string(&path).unwrap());
            }
        }
    }
    let mut pages = BTreeMap::new();
    collect(&root(), &mut pages);
    pages
}

/// The lines outside of code blocks.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    let mut fenced = false;
    text.lines().filter(move |line| {
        let is_fence = line.trim_start().starts_with("```");
        fenced ^= is_fence;
        !fenced && !is_fence && !line.starts_with("    ")
    })
}

/// The targets of `[text](target)` outside of code.
fn links(text: &str) -> Vec<String> {
    let prose: Vec<&str> = prose(text).collect();
    let prose = prose.join("\n");
    // Text between backticks is code.
    let prose: String = prose.split('`').step_by(2).collect::<Vec<_>>().join("code");
    let ends = prose.match_indices("](").map(|(at, _)| &prose[at + 2..]);
    ends.filter_map(|rest| rest.split_once(')').map(|(target, _)| target.to_owned())).collect()
}

/// The anchors of a page's headings, as GitHub generates them.
fn anchors(text: &str) -> BTreeSet<String> {
    let headings = prose(text).filter(|line| line.starts_with('#'));
    let explicit = text.match_indices("<a id=\"").map(|(at, found)| &text[at + found.len()..]);
    let explicit = explicit.filter_map(|rest| rest.split_once('"').map(|(id, _)| id.to_owned()));
    let mut found: BTreeSet<String> = explicit.collect();
    for heading in headings {
        let kept = heading.trim_start_matches('#').trim().chars().filter_map(|c| match c {
            ' ' => Some('-'),
            c if c.is_alphanumeric() || c == '-' || c == '_' => Some(c.to_ascii_lowercase()),
            _ => None,
        });
        let slug: String = kept.collect();
        let numbered = (1..).map(|number| format!("{slug}-{number}"));
        let free = std::iter::once(slug.clone()).chain(numbered).find(|name| !found.contains(name));
        found.extend(free);
    }
    found
}

/// Resolves a link to a path from the root.
fn resolve(page: &Path, target: &str) -> PathBuf {
    let joined = page.parent().unwrap().join(target);
    joined.components().fold(PathBuf::new(), |mut path, component| {
        match component {
            Component::ParentDir => drop(path.pop()),
            other => path.push(other),
        }
        path
    })
}

#[test]
fn links_lead_somewhere() {
    let pages = pages();
    let mut broken = String::new();
    let mut seen = 0;
    for (page, text) in &pages {
        for link in
            links(text).into_iter().filter(|link| !link.contains("://") && !link.starts_with("mailto:"))
        {
            seen += 1;
            let (target, anchor) = link.split_once('#').unwrap_or((&link, ""));
            let path = if target.is_empty() { page.clone() } else { resolve(page, target) };
            let exists = root().join(&path).exists();
            let has_anchor =
                anchor.is_empty() || pages.get(&path).is_some_and(|text| anchors(text).contains(anchor));
            if !exists || !has_anchor {
                writeln!(broken, "{}: {link}", page.display()).unwrap();
            }
        }
    }
    assert!(seen > 50, "links were looked for in the wrong directory");
    assert!(broken.is_empty(), "these lead nowhere:\n{broken}");
}

#[test]
fn the_index_has_every_page_once() {
    let pages = pages();
    let index = Path::new("docs/README.md");
    let mut listed: Vec<PathBuf> = links(&pages[index]).iter().map(|link| resolve(index, link)).collect();
    listed.sort();
    let mut expected: Vec<PathBuf> = pages
        .into_keys()
        .filter(|page| page.starts_with("docs") && page != index && !page.starts_with("docs/decisions"))
        .collect();
    expected.push("docs/decisions".into());
    expected.sort();
    assert_eq!(listed, expected);
}

#[test]
fn every_limit_that_can_be_set_is_on_the_page_of_limits() {
    let tables = config::markdown_tables();
    let (_, limits) = tables.split_once("### Limits").expect("the section of limits");
    let (limits, _) = limits.split_once("\n### ").expect("a section after it");
    let page = &pages()[Path::new("docs/limits.md")];
    let names: Vec<&str> = limits.split('`').filter(|word| word.starts_with("FASTPACA_")).collect();
    assert!(names.len() > 5);
    for name in names {
        assert!(page.contains(name), "docs/limits.md lacks {name}");
    }
}

#[test]
fn the_reference_of_metrics_is_made_from_the_code() {
    hold("docs/metrics.md", "metrics", &metrics_table());
}

/// Checks that the table between the markers of `what` equals `table`, or writes it if `BLESS` is set.
#[track_caller]
fn hold(file: &str, what: &str, table: &str) {
    let begin = format!("<!-- {what}: generated, see tests/docs.rs -->\n");
    let end = format!("<!-- end of {what} -->");
    golden::check(file, |page| {
        let (before, rest) = page.split_once(&begin).expect("the page marks where the table begins");
        let (_, after) = rest.split_once(&end).expect("the page marks where the table ends");
        format!("{before}{begin}\n{table}\n{end}{after}")
    });
}

/// A row for each metric.
fn metrics_table() -> String {
    let dir = tempfile::tempdir().unwrap();
    let metrics = Metrics::new();
    metrics.register_machine(dir.path());
    let text = metrics.render();
    let mut table = "| Metric | Type | Labels | Meaning |\n| --- | --- | --- | --- |\n".to_owned();
    for family in text.split("# HELP ").skip(1) {
        let (name, rest) = family.split_once(' ').unwrap();
        let (help, rest) = rest.split_once('\n').unwrap();
        let kind = rest.lines().next().and_then(|line| line.rsplit(' ').next()).unwrap();
        let labels: BTreeSet<&str> = rest
            .lines()
            .skip(1)
            .filter_map(|line| Some(line.split_once('{')?.1.split_once('}')?.0))
            .flat_map(|labels| labels.split(','))
            .filter_map(|label| Some(label.split_once('=')?.0))
            .filter(|label| *label != "le")
            .collect();
        let labels: Vec<String> = labels.iter().map(|label| format!("`{label}`")).collect();
        writeln!(table, "| `{name}` | {kind} | {} | {help} |", labels.join(", ")).unwrap();
    }
    table
}

/// Runs a command that must succeed, and returns its output.
#[track_caller]
fn run(command: &mut Command) -> String {
    let Output { status, stdout, stderr } =
        command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let out = String::from_utf8_lossy(&stdout);
    let err = String::from_utf8_lossy(&stderr);
    assert!(status.success(), "{command:?} ends with {status}:\n{out}\n{err}");
    out.into_owned()
}
