//! Generates deployment files from a plan and a [`Site`].
//!
//! | file | for |
//! | --- | --- |
//! | `.env` | settings, for all of the following |
//! | `compose.yaml` | all nodes on one Docker engine: one node for good, several as a rehearsal |
//! | `fastpaca.service` | a node on a machine of its own, under systemd |
//! | `90-fastpaca.conf` | kernel limits of a node's machine |
//! | `nginx.conf` | the load balancer in front |
//! | `kubernetes.yaml` | the nodes as a StatefulSet |
//! | `backups.env`, `fastpaca-backups.service`, `kubernetes-backups.yaml` | the backup runner, if asked for |

mod backups;
mod balancer;
mod compose;
mod kubernetes;
mod machine;

use super::Plan;

/// Details of the installation that a plan does not have.
#[derive(Debug, Clone)]
pub struct Site {
    /// The container image.
    pub image: String,
    /// The binary's path on machines without containers.
    pub binary: String,
    /// The nodes, by names or addresses that they and the load balancer can resolve.
    pub hosts: Vec<String>,
    pub api_key: String,
    pub cluster_secret: String,
    /// The bucket for continuous backups. Without one, the files contain no backup runner.
    pub backups: Option<String>,
}

/// A file to be written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct File {
    pub name: &'static str,
    pub text: String,
    /// Whether only the file's owner may read it.
    pub is_secret: bool,
}

/// The port of the one listener.
pub const PORT: u16 = 4000;

/// A placeholder for the operator to replace.
const POSTGRES_URL: &str = "postgres://USER:PASSWORD@HOST:5432/DATABASE";

/// Everything that `--write` writes.
pub fn files(plan: &Plan, site: &Site) -> Vec<File> {
    let public = |name, text| File { name, text, is_secret: false };
    let secret = |name, text| File { name, text, is_secret: true };
    let mut files = vec![
        secret(".env", machine::dotenv(plan, site)),
        public("compose.yaml", compose::compose(plan, site)),
        public("fastpaca.service", machine::unit(plan, site)),
        public("90-fastpaca.conf", machine::sysctl(plan)),
        public("nginx.conf", balancer::nginx(plan, site)),
        secret("kubernetes.yaml", kubernetes::manifests(plan, site)),
    ];
    if let Some(destination) = &site.backups {
        files.extend([
            secret("backups.env", backups::environment(plan, site, destination)),
            public("fastpaca-backups.service", backups::unit(plan, site)),
            public("kubernetes-backups.yaml", backups::manifest(plan, site, destination)),
        ]);
    }
    files
}

/// The first line of each file.
fn made_for(plan: &Plan) -> String {
    format!(
        "# Made by `fastpaca advise plan --write` for {} users ({} active concurrently), {} node{}.\n",
        plan.workload.users,
        plan.load.active_users.ceil(),
        plan.nodes,
        if plan.nodes == 1 { "" } else { "s" }
    )
}

/// The settings that all nodes share, except those in `but`, which the deployment sets itself.
fn common_settings<'a>(plan: &'a Plan, but: &'a [&'a str]) -> impl Iterator<Item = (&'a str, &'a str)> {
    let settings = plan.settings.iter().filter(|setting| setting.value != super::settings::PER_SITE);
    settings.map(|setting| (setting.name, setting.value.as_str())).filter(|(name, _)| !but.contains(name))
}

/// Lists each host as `HOST:4000`.
fn seeds<'a>(hosts: impl Iterator<Item = &'a str>) -> String {
    let seeds: Vec<String> = hosts.map(|host| format!("{}:{PORT}", bracketed(host))).collect();
    seeds.join(",")
}

/// Puts an IPv6 address in brackets, which it needs before a port.
fn bracketed(host: &str) -> String {
    if host.contains(':') { format!("[{host}]") } else { host.to_owned() }
}
