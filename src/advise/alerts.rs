//! Writes the thresholds as Prometheus alert rules.

use super::thresholds::{Scope, THRESHOLDS, Threshold, Unit};
use super::units::capitalised;

/// The name of the group in the file.
const GROUP: &str = "fastpaca";
/// A sum of leaders above this value means that several clusters share the same labels. The value leaves a
/// margin for groups that are changing their leader.
const LEADERS_MAX: u64 = 300;

/// Returns a rule file with an alert for each level of each threshold that Prometheus can evaluate. It also
/// alerts on a node or a backup runner that is not scraped, and on clusters with equal labels, whose values
/// would hide each other.
///
/// `job` is the nodes' scrape job. It restricts expressions over metrics that any process has. `runbooks` is
/// the URL of a page with a heading for each threshold's ID.
pub fn rules(job: &str, runbooks: &str) -> String {
    let backups_job = format!("{job}-backups");
    let mut text = format!(
        "# Made by `fastpaca advise alerts`; what each threshold means and where it comes from is in docs/advise-reference.md,\n\
         # what to do in docs/operations.md.\n\
         # Scrape every node's /metrics as job {job:?}. severity: warning = act soon, critical = act now.\n\
         # Scrape the backup runner as job {backups_job:?}.\n\
         # Several clusters in one job need a label `cluster`, or a `namespace` each.\n\
         groups:\n  - name: {GROUP}\n    rules:\n"
    );
    for threshold in THRESHOLDS {
        for (severity, limit) in [("warning", threshold.soon), ("critical", threshold.now)] {
            if let (Some(expr), Some(limit)) = (threshold.expr, limit) {
                text.push_str(&Alert::of(threshold, expr, severity, limit).yaml(runbooks));
            }
        }
    }
    for alert in scrape_alerts(job, &backups_job) {
        text.push_str(&alert.yaml(runbooks));
    }
    text
}

/// The alerts about the scrapes themselves, which have no threshold expression.
fn scrape_alerts(job: &str, backups_job: &str) -> [Alert; 3] {
    let runner = format!("up{{job={backups_job:?}}}");
    [
        Alert {
            name: "FastpacaNodeDown".into(),
            expr: format!("up{{job={job:?}}} == 0"),
            minutes: 1,
            severity: "critical",
            summary: format!("{INSTANCE}: not scraped"),
            description: "Start it again; a cluster of three goes on with two.".into(),
            runbook: "node_down",
        },
        Alert {
            name: "FastpacaBackupsDown".into(),
            // The three terms detect a runner that keeps crashing and is scraped only sometimes, a runner
            // whose pod or container is gone, and a runner that restarts so quickly that it is nearly always
            // scraped. The last term's range is shorter than `minutes`, so that a few quick restarts by an
            // operator raise no alert.
            expr: format!(
                "avg_over_time({runner}[10m]) < 0.5 or (group by {CLUSTER_LABELS} (last_over_time({runner}[2d])) \
                 unless on {CLUSTER_LABELS} {runner}) or changes(fastpaca_backup_start_timestamp_seconds[9m]) > 1"
            ),
            minutes: 10,
            severity: "warning",
            summary: format!("{CLUSTER_NAMED}: the backup runner is not scraped, or keeps restarting"),
            description: "Read its log, and start it again.".into(),
            runbook: "backups_down",
        },
        Alert {
            name: "FastpacaClustersMixed".into(),
            expr: format!("sum by (job, cluster, namespace) (fastpaca_group_leaders) > {LEADERS_MAX}"),
            minutes: 5,
            severity: "warning",
            summary: format!("{CLUSTER_NAMED}: several clusters have the same labels"),
            description: "Give the targets of each a label cluster: alerts about groups, links and leaders \
                          are wrong until then."
                .into(),
            runbook: "clusters_mixed",
        },
    ]
}

/// One rule of the file.
struct Alert {
    name: String,
    expr: String,
    /// How long the expression must hold before the alert fires.
    minutes: u64,
    severity: &'static str,
    summary: String,
    description: String,
    /// The heading of its runbook.
    runbook: &'static str,
}

impl Alert {
    /// The alert for one level of a threshold.
    fn of(threshold: &Threshold, expr: &str, severity: &'static str, limit: f64) -> Alert {
        let name: String = threshold.id.split('_').map(capitalised).collect();
        let worse = threshold.worse;
        // A sum over a cluster has no `instance` label.
        let of = if threshold.scope == Scope::Cluster { CLUSTER_NAMED } else { INSTANCE };
        let (shown, unit) = match threshold.unit {
            Unit::Share => ("humanizePercentage", ""),
            Unit::Minutes => ("printf `%.0f`", " minutes"),
            Unit::Hours => ("printf `%.1f`", " hours"),
            Unit::Days => ("humanize", " days"),
            _ => ("humanize", ""),
        };
        Alert {
            name: format!("Fastpaca{name}{}", if severity == "critical" { "Critical" } else { "" }),
            expr: format!("({expr}) {} {limit}", worse.operator()),
            minutes: threshold.minutes,
            severity,
            summary: format!("{of}: {} {} {}", threshold.title, worse.beyond(), threshold.show(limit)),
            description: format!("Is {{{{ $value | {shown} }}}}{unit}. {}.", threshold.action),
            runbook: threshold.id,
        }
    }

    fn yaml(&self, runbooks: &str) -> String {
        let Alert { name, minutes, severity, .. } = self;
        let lasting = if *minutes == 0 { String::new() } else { format!("        for: {minutes}m\n") };
        let expr = quoted(&self.expr);
        let summary = quoted(&self.summary);
        let description = quoted(&self.description);
        let runbook = quoted(&format!("{runbooks}#{}", self.runbook));
        format!(
            "      - alert: {name}\n        expr: {expr}\n{lasting}        labels:\n          severity: {severity}\n        \
             annotations:\n          summary: {summary}\n          description: {description}\n          runbook_url: {runbook}\n"
        )
    }
}

const CLUSTER_LABELS: &str = "(job, cluster, namespace)";
const INSTANCE: &str = "{{ $labels.instance }}";
/// Names a cluster by its labels. Only `job` is always present.
const CLUSTER_NAMED: &str = "{{ $labels.job }}{{ with $labels.namespace }} {{ . }}{{ end }}{{ with $labels.cluster }} {{ . }}{{ end }}";

/// A YAML string in double quotes.
fn quoted(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
}
