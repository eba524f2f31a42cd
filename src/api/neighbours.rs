//! A node without a key serves only its neighbours, unless `FASTPACA_TRUST_NETWORK` is set.
//!
//! - A client or a joining node must have a *near* address: a private, link-local or shared one, one in a
//!   subnet of this machine, or that of a member or a seed. So a port that is published by mistake serves no
//!   stranger.
//! - A lone node also rejects a `Host` that a stranger could own. A web page can make its own name resolve to
//!   this machine (DNS rebinding), and its requests then pass the check of [origins](super::origin). Clusters
//!   are exempt, because their clients often use such names.
//!
//! This limits the harm of a missing key, and does not replace one: behind a proxy, every client is near.

use std::net::IpAddr;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use axum::extract::Request;
use http::uri::Authority;
use http::{Uri, header};
use if_addrs::IfAddr;
use parking_lot::Mutex;

use super::access::RateLimit;
use super::error::ApiError;
use crate::config::Config;
use crate::platform;

const FAR_ADDRESS: &str = "This node has no API key, so it serves no public address. Set FASTPACA_API_KEY, \
    or FASTPACA_TRUST_NETWORK=true if everybody who reaches it may read and change all data";
const FOREIGN_HOST: &str = "This node has no API key, so it does not serve this host name. Set \
    FASTPACA_API_KEY, or FASTPACA_TRUST_NETWORK=true if everybody who reaches it may read and change all data";
/// Nobody can register a name below these.
const RESERVED_DOMAINS: [&str; 3] = [".localhost", ".internal", ".local"];
/// How long the machine's subnets are remembered. Reading them takes several system calls.
const SUBNETS_KEPT: Duration = Duration::from_secs(10);
/// Anybody can cause a rejection, so their log lines are limited.
const LINES_PER_SECOND: u64 = 1;
const LINES_BURST: u64 = 10;

/// Returns the addresses of the cluster's other members and of the seeds.
pub(crate) type KnownNodes = Box<dyn Fn() -> Vec<IpAddr> + Send + Sync>;

pub(crate) struct Neighbours {
    checks_clients: bool,
    checks_nodes: bool,
    /// The names of the CORS origins. `None` if any `Host` is served.
    own_hosts: Option<Vec<String>>,
    known_nodes: OnceLock<KnownNodes>,
    subnets: Mutex<Option<(Instant, Vec<IfAddr>)>>,
    lines: RateLimit,
}

impl Neighbours {
    pub(crate) fn new(config: &Config) -> Neighbours {
        let is_open = config.api_keys.is_empty() && !config.trust_network;
        let has_secret = !config.cluster_secrets.is_empty();
        // Docker Desktop shows clients on its own machine under public addresses
        // (docker/desktop-feedback#255).
        let checks_clients = is_open && !platform::is_linuxkit();
        let is_lone = config.cluster_seeds.is_empty() && !has_secret && !config.in_kubernetes;
        // With TLS, a browser connects only under a name that the certificate has.
        let checks_hosts = is_open
            && is_lone
            && config.tls_cert.is_none()
            && !config.cors_origins.iter().any(|it| it == "*");
        let host_of = |origin: &String| Some(origin.parse::<Uri>().ok()?.host()?.to_owned());
        Neighbours {
            checks_clients,
            checks_nodes: checks_clients && !has_secret,
            own_hosts: checks_hosts.then(|| config.cors_origins.iter().filter_map(host_of).collect()),
            known_nodes: OnceLock::new(),
            subnets: Mutex::default(),
            lines: RateLimit::new(LINES_PER_SECOND, LINES_BURST),
        }
    }

    /// Only the first call counts.
    pub(crate) fn set_known_nodes(&self, known: KnownNodes) {
        let _ = self.known_nodes.set(known);
    }

    pub(crate) fn admit_client(&self, request: &Request, from: Option<IpAddr>) -> Result<(), ApiError> {
        if from.is_some_and(|from| self.checks_clients && !self.is_near(from)) {
            return Err(self.rejection(FAR_ADDRESS, from));
        }
        let Some(own_hosts) = &self.own_hosts else { return Ok(()) };
        // `X-Forwarded-Host` does not count, since a page can send it to its own origin.
        let host = request.headers().get(header::HOST).map(|host| Authority::try_from(host.as_bytes()));
        let host = host.or_else(|| request.uri().authority().cloned().map(Ok));
        let is_own = host.is_none_or(|host| host.is_ok_and(|host| is_own_host(host.host(), own_hosts)));
        if is_own || !self.known_nodes().is_empty() {
            Ok(())
        } else {
            Err(self.rejection(FOREIGN_HOST, from))
        }
    }

    pub(crate) fn admit_node(&self, from: IpAddr) -> Result<(), ApiError> {
        if self.checks_nodes && !self.is_near(from) {
            Err(self.rejection(FAR_ADDRESS, Some(from)))
        } else {
            Ok(())
        }
    }

    fn is_near(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        !is_public(address) || self.known_nodes().contains(&address) || self.is_in_own_subnet(address)
    }

    fn known_nodes(&self) -> Vec<IpAddr> {
        self.known_nodes.get().map(|known| known()).unwrap_or_default()
    }

    fn is_in_own_subnet(&self, address: IpAddr) -> bool {
        let mut known = self.subnets.lock();
        known.take_if(|(read_at, _)| read_at.elapsed() > SUBNETS_KEPT);
        let (_, subnets) = known.get_or_insert_with(|| {
            let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
            (Instant::now(), interfaces.into_iter().map(|interface| interface.addr).collect())
        });
        subnets.iter().any(|subnet| match (subnet, address) {
            (IfAddr::V4(own), IpAddr::V4(other)) => own.ip & own.netmask == other & own.netmask,
            (IfAddr::V6(own), IpAddr::V6(other)) => own.ip & own.netmask == other & own.netmask,
            _ => false,
        })
    }

    fn rejection(&self, reason: &'static str, from: Option<IpAddr>) -> ApiError {
        if self.lines.admits() {
            tracing::warn!(event = "stranger_rejected", peer = from.map(tracing::field::display), reason);
        }
        ApiError::Forbidden(reason)
    }
}

fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(it) => {
            // 100.64.0.0/10, as in Tailscale and in the pod networks of some clouds.
            let is_shared = matches!(it.octets(), [100, 64..128, ..]);
            !(it.is_loopback() || it.is_private() || it.is_link_local() || is_shared)
        }
        IpAddr::V6(it) => !(it.is_loopback() || it.is_unique_local() || it.is_unicast_link_local()),
    }
}

/// Whether no stranger can make this host resolve to an address of their choice.
fn is_own_host(host: &str, named: &[String]) -> bool {
    if host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok() || !host.contains('.') {
        return true;
    }
    let name = format!(".{}", host.trim_end_matches('.').to_ascii_lowercase());
    RESERVED_DOMAINS.iter().any(|domain| name.ends_with(domain)) || named.iter().any(|own| *own == name[1..])
}

#[cfg(test)]
mod tests {
    use axum::body::Body;

    use super::*;
    use crate::config::Secret;

    const PUBLIC: [&str; 3] = ["192.0.2.7", "::ffff:192.0.2.7", "2001:db8::7"];

    fn neighbours(change: impl FnOnce(&mut Config)) -> Neighbours {
        let mut config = Config::for_test("unused");
        change(&mut config);
        // The subnets of the machine that runs the test must not count.
        let subnets = Mutex::new(Some((Instant::now() + Duration::from_secs(3_600), Vec::new())));
        Neighbours { subnets, ..Neighbours::new(&config) }
    }

    fn serves(neighbours: &Neighbours, from: &str, host: &str) -> bool {
        let request = Request::builder().header("host", host).header("x-forwarded-host", "localhost");
        neighbours.admit_client(&request.body(Body::empty()).unwrap(), from.parse().ok()).is_ok()
    }

    #[test]
    fn only_near_addresses_are_served_and_may_join() {
        let open = neighbours(|_| {});
        for near in ["127.0.0.1", "::1", "::ffff:10.1.2.3", "172.17.0.1", "100.127.0.1", "fd00::1", "fe80::1"]
        {
            assert!(
                serves(&open, near, "localhost") && open.admit_node(near.parse().unwrap()).is_ok(),
                "{near}"
            );
        }
        assert!(is_public([100, 128, 0, 1].into()));
        let with_secret = neighbours(|config| config.cluster_secrets = vec![Secret::new("secret")]);
        let trusting = neighbours(|config| config.trust_network = true);
        for public in PUBLIC.into_iter().filter(|_| !platform::is_linuxkit()) {
            let admitted = |it: &Neighbours| {
                (serves(it, public, "node"), it.admit_node(public.parse().unwrap()).is_ok())
            };
            assert_eq!(
                [&open, &with_secret, &trusting].map(admitted),
                [(false, false), (false, true), (true, true)]
            );
        }
        open.set_known_nodes(Box::new(|| vec![PUBLIC[0].parse().unwrap()]));
        assert!(serves(&open, PUBLIC[1], "node") && open.admit_node(PUBLIC[0].parse().unwrap()).is_ok());
    }

    #[test]
    fn only_a_lone_node_rejects_a_name_that_a_stranger_could_own() {
        let lone = neighbours(|config| config.cors_origins = vec!["https://app.example:8443".into()]);
        for host in [
            "localhost.:1",
            "10.0.0.7:1",
            "[::ffff:10.0.0.7]:1",
            "node",
            "A.Local",
            "a.internal",
            "app.example",
        ] {
            assert!(serves(&lone, "127.0.0.1", host), "{host}");
        }
        for host in
            ["page.example:4000", "localhost.example", "a.notlocal", "a.app.example", "127.0.0.1.example"]
        {
            assert!(!serves(&lone, "127.0.0.1", host), "{host}");
        }
        let exemptions: [fn(&mut Config); 6] = [
            |config| config.cluster_seeds = vec!["node:4000".into()],
            |config| config.cluster_secrets = vec![Secret::new("secret")],
            |config| config.in_kubernetes = true,
            |config| config.tls_cert = Some("cert.pem".into()),
            |config| config.cors_origins = vec!["*".into()],
            |config| config.trust_network = true,
        ];
        assert!(exemptions.map(neighbours).iter().all(|exempt| serves(exempt, "127.0.0.1", "page.example")));
        lone.set_known_nodes(Box::new(|| vec![[10, 0, 0, 2].into()]));
        assert!(serves(&lone, "127.0.0.1", "page.example"), "another node has joined");
    }
}
