//! The files that run `fastpaca backups run` beside the nodes, for Compose, systemd and Kubernetes.
//!
//! The runner has its own environment, so that the nodes never receive the bucket's credentials.

use super::compose::ALL_NODES;
use super::machine::HARDENING;
use super::{PORT, Site, bracketed, made_for};
use crate::advise::Plan;

/// The port of the runner's metrics and health checks.
const METRICS_PORT: u16 = 4002;
/// The memory limit. It leaves room for a restore beside the runner.
const MEMORY_MIB: u64 = 1024;
const SCRATCH_GB_MIN: u64 = 10;

pub(super) fn environment(plan: &Plan, site: &Site, destination: &str) -> String {
    let credentials = if destination.starts_with("gs://") {
        "#GOOGLE_SERVICE_ACCOUNT_KEY="
    } else {
        "#AWS_REGION=\n#AWS_ACCESS_KEY_ID=\n#AWS_SECRET_ACCESS_KEY=\n#AWS_ENDPOINT_URL="
    };
    format!(
        "{made}\
# Settings of the backup runner, for compose.yaml and fastpaca-backups.service. It holds secrets: mode 0600.
FASTPACA_API_KEY={api_key}
# Fill in the bucket's credentials, unless the machine has a role that may use the bucket.
{credentials}
# Only for systemd. In a cluster, use the load balancer's URL, so that backups continue without this node.
FASTPACA_URL=http://{host}:{PORT}
BACKUP_DESTINATION={destination}
",
        made = made_for(plan),
        api_key = site.api_key,
        host = bracketed(&site.hosts[0]),
    )
}

pub(super) fn compose_service(site: &Site, destination: &str) -> String {
    format!(
        r#"
  backups:
    image: {image}
    command: [backups, run, "--listen=[::]:{METRICS_PORT}", "{destination}"]
    restart: unless-stopped
    user: "10001:10001"
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    env_file: backups.env
    environment:
      FASTPACA_URL: http://{ALL_NODES}:{PORT}
      TMPDIR: /data
    healthcheck:
      test: [CMD, fastpaca, health, --url, "http://127.0.0.1:{METRICS_PORT}"]
    volumes:
      - backups-scratch:/data
    deploy:
      resources:
        limits:
          memory: {MEMORY_MIB}M
"#,
        image = site.image,
    )
}

pub(super) fn unit(plan: &Plan, site: &Site) -> String {
    format!(
        "{made}\
# Copy to /etc/systemd/system/ on one machine, and backups.env to /etc/fastpaca/ (mode 0600).
[Unit]
Description=Fastpaca backups
After=network-online.target
Wants=network-online.target
StartLimitIntervalSec=0

[Service]
Type=exec
ExecStart={binary} backups run --listen=[::]:{METRICS_PORT} ${{BACKUP_DESTINATION}} $BACKUP_OPTIONS
EnvironmentFile=/etc/fastpaca/backups.env
# The scratch space, which must hold two full backups.
Environment=TMPDIR=/var/cache/fastpaca-backups
DynamicUser=yes
CacheDirectory=fastpaca-backups
CacheDirectoryMode=0700
Restart=always
RestartSec=10
MemoryMax={MEMORY_MIB}M
{HARDENING}
[Install]
WantedBy=multi-user.target
",
        made = made_for(plan),
        binary = site.binary,
    )
}

pub(super) fn manifest(plan: &Plan, site: &Site, destination: &str) -> String {
    let deployment = format!(
        include_str!("backups.yaml"),
        image = site.image,
        destination = destination,
        port = PORT,
        metrics_port = METRICS_PORT,
        memory = MEMORY_MIB,
        scratch = scratch_gb(plan),
    );
    made_for(plan) + &deployment
}

/// The scratch space, which is the uncompressed size of all messages of the cluster. Two backups fit into it,
/// since each is compressed to about a third.
fn scratch_gb(plan: &Plan) -> u64 {
    let bytes = plan.node.disk.body_bytes * f64::max(plan.nodes as f64 / 3.0, 1.0);
    SCRATCH_GB_MIN.max((bytes / 1e9).ceil() as u64)
}
