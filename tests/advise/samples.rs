//! Tests the files in `docker/` that `fastpaca advise` writes for a sample plan. `BLESS=1 cargo test --test
//! advise` writes them again. Also checks that the links of the alerts lead somewhere.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use super::files::compose;
use super::golden::{check, root};
use super::{has, passes, printed};

/// Replaces a secret.
const PLACEHOLDER: &str = "replace-by-the-output-of-openssl-rand-hex-32";

fn written(name: &str) -> String {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().to_str().unwrap();
    let plan = ["plan", "--preset", "small-team", "--nodes", "3", "--image", "fastpaca", "--write", path];
    let backups: &[&str] = if name.contains("backups") { &["--backups", "s3://BUCKET/PREFIX"] } else { &[] };
    printed(&[&plan[..], backups].concat());
    let text = fs::read_to_string(dir.path().join(name)).unwrap();
    text.lines().map(without_secret).collect::<Vec<_>>().join("\n") + "\n"
}

fn without_secret(line: &str) -> String {
    match line.split_once(": ") {
        Some((name, _)) if ["FASTPACA_API_KEY", "FASTPACA_CLUSTER_SECRET"].contains(&name.trim()) => {
            format!("{name}: \"{PLACEHOLDER}\"")
        }
        _ => line.to_owned(),
    }
}

#[test]
fn the_manifests_are_those_of_a_plan() {
    check("docker/kubernetes/fastpaca.yaml", |_| written("kubernetes.yaml"));
    check("docker/kubernetes/backups.yaml", |_| written("kubernetes-backups.yaml"));
}

#[test]
fn the_units_are_those_of_a_plan() {
    check("docker/systemd/fastpaca.service", |_| written("fastpaca.service"));
    check("docker/systemd/fastpaca-backups.service", |_| written("fastpaca-backups.service"));
}

#[test]
fn the_alert_rules_are_the_thresholds() {
    check("docker/prometheus/alerts.yml", |_| printed(&["alerts"]));
    if has("promtool") {
        passes(
            Command::new("promtool").args(["check", "config"]).arg(root("docker/prometheus/prometheus.yml")),
        );
    }
}

/// Checks the files with every profile, and what their nodes must have in common with those of a plan.
#[test]
fn compose_takes_the_files() {
    for (file, nodes) in [("docker/compose.yaml", 1), ("docker/compose.cluster.yaml", 3)] {
        let Some(mut command) = compose() else { return };
        command.arg("-f").arg(root(file)).args([
            "--profile",
            "postgres",
            "--profile",
            "monitoring",
            "--profile",
            "backups",
            "config",
        ]);
        let shown = passes(command.env("FASTPACA_CLUSTER_SECRET", "secret"));
        // Compose 2 also prints the extensions at the end, and `read_only` among the fields of a mount.
        let services = shown.lines().take_while(|line| !line.starts_with("x-"));
        let services: String = services.filter(|line| !line.starts_with("        ")).collect();
        let planned = written("compose.yaml");
        for line in
            ["user: \"10001:10001\"", "read_only: true", "stop_grace_period: 30s", "- no-new-privileges:true"]
        {
            // Compose prints other quotes.
            let count = |text: &str| text.replace('"', "").matches(&line.replace('"', "")).count();
            // The backup runner is as restricted as a node, but stops immediately.
            let runner = usize::from(!line.starts_with("stop_grace_period"));
            assert_eq!(count(&services), nodes + runner, "{line} in {file}: {shown}");
            let planned = planned.replace("[\"no", "- no");
            assert_eq!(count(&planned), 3, "{line} in a plan's: {planned}");
        }
        assert_eq!(services.matches("    build:").count(), 1, "Docker cannot build a tag twice: {shown}");
        assert_eq!(shown.contains("fastpaca.internal:4000"), nodes == 3, "{shown}");
        assert_eq!(shown.contains("/etc/grafana/dashboards"), nodes == 3, "{shown}");
    }
}

/// The link of every alert leads to a section that says what to do, and every section belongs to an alert.
#[test]
fn every_alert_has_its_runbook() {
    let linked: BTreeSet<String> = printed(&["alerts"])
        .lines()
        .filter_map(|line| line.trim().strip_prefix("runbook_url: \"docs/operations.md#"))
        .map(|anchor| anchor.trim_end_matches('"').to_owned())
        .collect();
    let page = fs::read_to_string(root("docs/operations.md")).unwrap();
    let (_, runbooks) = page.split_once("\n## When an alert fires\n").expect("the page has them together");
    let (runbooks, _) = runbooks.split_once("\n## ").unwrap_or((runbooks, ""));
    let written: BTreeSet<String> =
        runbooks.lines().filter_map(|line| line.strip_prefix("### ")).map(str::to_owned).collect();
    assert!(linked.len() > 10, "{linked:?}");
    assert_eq!(linked, written);
    let elsewhere = printed(&["alerts", "--runbooks", "https://example.org/ops"]);
    assert!(elsewhere.contains("runbook_url: \"https://example.org/ops#memory\""), "{elsewhere}");
}

/// A higher number means less protection. systemd calls 5 and more exposed.
#[test]
fn systemd_finds_the_unit_well_protected() {
    if !has("systemd-analyze") {
        return;
    }
    for unit in ["docker/systemd/fastpaca.service", "docker/systemd/fastpaca-backups.service"] {
        let mut command = Command::new("systemd-analyze");
        command.args(["security", "--offline=true", "--no-pager", "--threshold=20"]);
        passes(command.arg(root(unit)));
    }
}
