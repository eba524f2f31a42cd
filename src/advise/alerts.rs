//! Writes the thresholds as Prometheus alert rules.

use super::thresholds::{Scope, THRESHOLDS, Threshold, Unit};
use super::units::capitalised;

/// The name of the group in the file.
const GROUP: &str = "fastpaca";
/// Runbook headings of the two alerts that have no threshold expression: a node that is not scraped, and
/// clusters that share their labels.
const NODE_DOWN: &str = "node_down";
const CLUSTERS_MIXED: &str = "clusters_mixed";
/// More leaders than this must belong to several clusters. It allows for groups that are handing over.
const LEADERS_MAX: u64 = 300;

/// Returns a rule file with an alert for each level of each threshold that Prometheus can evaluate. It also
/// alerts on a node that is not scraped, and on clusters with equal labels, whose values would hide each
/// other.
///
/// `job` is the nodes' scrape job. It restricts expressions over metrics that any process has. `runbooks` is
/// the URL of a page with a heading for each threshold's ID.
pub fn rules(job: &str, runbooks: &str) -> String {
    let mut text = format!(
        "# Made by `fastpaca advise alerts`; what each threshold means and where it comes from is in docs/advise-reference.md,\n\
         # what to do in docs/operations.md.\n\
         # Scrape every node's /metrics as job {job:?}. severity: warning = act soon, critical = act now.\n\
         # Several clusters in one job need a label `cluster`, or a `namespace` each.\n\
         groups:\n  - name: {GROUP}\n    rules:\n"
    );
    for threshold in THRESHOLDS {
        for (severity, limit) in [("warning", threshold.soon), ("critical", threshold.now)] {
            if let (Some(expr), Some(limit)) = (threshold.expr, limit) {
                text.push_str(&alert(threshold, expr, severity, limit, runbooks));
            }
        }
    }
    text.push_str(&format!(
        "      - alert: FastpacaNodeDown\n        expr: {}\n        for: 1m\n        labels:\n          severity: critical\n        \
         annotations:\n          summary: \"{{{{ $labels.instance }}}}: not scraped\"\n          \
         description: \"Start it again; a cluster of three goes on with two.\"\n          runbook_url: {}\n",
        quoted(&format!("up{{job={job:?}}} == 0")),
        quoted(&format!("{runbooks}#{NODE_DOWN}")),
    ));
    text.push_str(&format!(
        "      - alert: FastpacaClustersMixed\n        \
         expr: \"sum by (job, cluster, namespace) (fastpaca_group_leaders) > {LEADERS_MAX}\"\n        for: 5m\n        \
         labels:\n          severity: warning\n        \
         annotations:\n          summary: \"{CLUSTER_NAMED}: several clusters have the same labels\"\n          \
         description: \"Give the targets of each a label cluster: alerts about groups, links and leaders are wrong until then.\"\n          \
         runbook_url: {}\n",
        quoted(&format!("{runbooks}#{CLUSTERS_MIXED}")),
    ));
    text
}

fn alert(threshold: &Threshold, expr: &str, severity: &str, limit: f64, runbooks: &str) -> String {
    let name: String = threshold.id.split('_').map(capitalised).collect();
    let name = format!("Fastpaca{name}{}", if severity == "critical" { "Critical" } else { "" });
    let lasting =
        if threshold.minutes == 0 { String::new() } else { format!("        for: {}m\n", threshold.minutes) };
    let worse = threshold.worse;
    let expr = quoted(&format!("({expr}) {} {limit}", worse.operator()));
    // A sum over a cluster has no `instance` label.
    let of = if threshold.scope == Scope::Cluster { CLUSTER_NAMED } else { "{{ $labels.instance }}" };
    let summary = quoted(&format!("{of}: {} {} {}", threshold.title, worse.beyond(), threshold.show(limit)));
    let (shown, unit) = match threshold.unit {
        Unit::Share => ("humanizePercentage", ""),
        Unit::Days => ("humanize", " days"),
        _ => ("humanize", ""),
    };
    let description = quoted(&format!("Is {{{{ $value | {shown} }}}}{unit}. {}.", threshold.action));
    let runbook = quoted(&format!("{runbooks}#{}", threshold.id));
    format!(
        "      - alert: {name}\n        expr: {expr}\n{lasting}        labels:\n          severity: {severity}\n        \
         annotations:\n          summary: {summary}\n          description: {description}\n          runbook_url: {runbook}\n"
    )
}

/// Names a cluster by its labels. Only `job` is always present.
const CLUSTER_NAMED: &str = "{{ $labels.job }}{{ with $labels.namespace }} {{ . }}{{ end }}{{ with $labels.cluster }} {{ . }}{{ end }}";

/// A YAML string in double quotes.
fn quoted(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
}
