//! A node without a key serves only its neighbours, unless `FASTPACA_TRUST_NETWORK` is set.
//!
//! - A client or a joining node must have a *near* address: one that the internet does not route, one of this
//!   machine or its IPv6 subnets, or that of a member or a seed. So a port that is published by mistake
//!   serves no stranger. A public IPv4 subnet is not near, because a provider's customers share it.
//! - The addresses that a proxy reports in `X-Forwarded-For` or `Forwarded` must be near too. A client can
//!   forge these headers, so they never admit anybody.
//! - A lone node also rejects a `Host` that a stranger could own. A web page can make its own name resolve to
//!   this machine (DNS rebinding), and its requests then pass the check of [origins](super::origin). Clusters
//!   are exempt, because their clients often use such names.
//!
//! This limits the harm of a missing key, and does not replace one: a proxy need not report its clients.

use std::net::IpAddr;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use axum::extract::Request;
use http::uri::Authority;
use http::{HeaderMap, Uri, header};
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
const RESERVED_DOMAINS: [&str; 9] = [
    ".localhost",
    ".localdomain",
    ".internal",
    ".local",
    ".home.arpa",
    ".test",
    ".dns.podman",
    ".consul",
    ".flycast",
];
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
        if self.checks_clients {
            self.check_addresses(from, request.headers())?;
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

    pub(crate) fn admit_node(&self, from: IpAddr, headers: &HeaderMap) -> Result<(), ApiError> {
        if self.checks_nodes { self.check_addresses(Some(from), headers) } else { Ok(()) }
    }

    fn check_addresses(&self, from: Option<IpAddr>, headers: &HeaderMap) -> Result<(), ApiError> {
        match from.into_iter().chain(forwarded_for(headers)).find(|address| !self.is_near(*address)) {
            far @ Some(_) => Err(self.rejection(FAR_ADDRESS, far)),
            None => Ok(()),
        }
    }

    fn is_near(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        !is_public(address) || self.known_nodes().contains(&address) || self.is_own_address(address)
    }

    fn known_nodes(&self) -> Vec<IpAddr> {
        self.known_nodes.get().map(|known| known()).unwrap_or_default()
    }

    /// Whether it is an address of this machine, or in one of its IPv6 subnets.
    fn is_own_address(&self, address: IpAddr) -> bool {
        let mut known = self.subnets.lock();
        known.take_if(|(read_at, _)| read_at.elapsed() > SUBNETS_KEPT);
        let (_, subnets) = known.get_or_insert_with(|| {
            let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
            (Instant::now(), interfaces.into_iter().map(|interface| interface.addr).collect())
        });
        subnets.iter().any(|subnet| match (subnet, address) {
            (IfAddr::V4(own), IpAddr::V4(other)) => own.ip == other,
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

/// The addresses that proxies report. Names such as `unknown` are skipped.
fn forwarded_for(headers: &HeaderMap) -> impl Iterator<Item = IpAddr> {
    let items = |name| {
        let values = headers.get_all(name).into_iter();
        let items = values.flat_map(|value| value.as_bytes().split(|byte| matches!(byte, b',' | b';')));
        items.filter_map(|item| str::from_utf8(item).ok())
    };
    let in_forwarded = items("forwarded").filter_map(|pair| {
        let (name, node) = pair.split_once('=')?;
        name.trim().eq_ignore_ascii_case("for").then_some(node)
    });
    items("x-forwarded-for").chain(in_forwarded).filter_map(address_of)
}

/// Parses `192.0.2.7` or `2001:db8::7`, which may have quotes, brackets and a port.
fn address_of(node: &str) -> Option<IpAddr> {
    let node = node.trim().trim_matches('"');
    let without_port = || node.strip_prefix('[').map_or(node.split_once(':'), |rest| rest.split_once(']'));
    node.parse().ok().or_else(|| without_port()?.0.parse().ok())
}

fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(it) => {
            // 100.64.0.0/10, 198.18.0.0/15 and 240.0.0.0/4, as in Tailscale and in some pod networks.
            let is_unrouted =
                matches!(it.octets(), [100, 64..128, ..] | [198, 18 | 19, ..] | [240..=255, ..]);
            !(it.is_loopback() || it.is_private() || it.is_link_local() || is_unrouted)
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
    // No top-level domain has an underscore. Compose's networks do, as in `fastpaca.shop_default`.
    let is_in_network = name.rsplit('.').next().is_some_and(|last| last.contains('_'));
    is_in_network
        || RESERVED_DOMAINS.iter().any(|domain| name.ends_with(domain))
        || named.iter().any(|own| *own == name[1..])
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

    fn may_join(neighbours: &Neighbours, from: &str) -> bool {
        neighbours.admit_node(from.parse().unwrap(), &HeaderMap::new()).is_ok()
    }

    #[test]
    fn only_near_addresses_are_served_and_may_join() {
        let open = neighbours(|_| {});
        for near in ["127.0.0.1", "::1", "::ffff:10.1.2.3", "172.17.0.1", "100.127.0.1", "fd00::1", "fe80::1"]
        {
            assert!(serves(&open, near, "localhost") && may_join(&open, near), "{near}");
        }
        for (unrouted, public) in [([100, 64], [100, 128]), ([198, 19], [198, 20]), ([240, 0], [223, 255])] {
            let is_public = |[a, b]: [u8; 2]| is_public([a, b, 0, 1].into());
            assert!(!is_public(unrouted) && is_public(public), "{unrouted:?}");
        }
        let with_secret = neighbours(|config| config.cluster_secrets = vec![Secret::new("secret")]);
        let trusting = neighbours(|config| config.trust_network = true);
        for public in PUBLIC.into_iter().filter(|_| !platform::is_linuxkit()) {
            let admitted = |it: &Neighbours| (serves(it, public, "node"), may_join(it, public));
            assert_eq!(
                [&open, &with_secret, &trusting].map(admitted),
                [(false, false), (false, true), (true, true)]
            );
        }
        open.set_known_nodes(Box::new(|| vec![PUBLIC[0].parse().unwrap()]));
        assert!(serves(&open, PUBLIC[1], "node") && may_join(&open, PUBLIC[0]));
    }

    #[test]
    fn a_client_that_a_proxy_reports_must_be_near() {
        let open = neighbours(|_| {});
        for (name, value, is_near) in [
            ("x-forwarded-for", "10.0.0.9, ::1, unknown", true),
            ("x-forwarded-for", "10.0.0.9, 192.0.2.7", false),
            ("x-forwarded-for", "192.0.2.7:50123,10.0.0.9", false),
            ("x-forwarded-for", "é, 2001:db8::7", false),
            ("x-forwarded-for", "::ffff:192.0.2.7", false),
            ("forwarded", "for=10.0.0.9;by=192.0.2.7;host=192.0.2.7, for=_hidden", true),
            ("forwarded", "for=10.0.0.9, proto=https; For=192.0.2.7", false),
            ("forwarded", r#"for="[2001:db8::7]:4711""#, false),
            ("forwarded", r#"for="192.0.2.7:_port""#, false),
        ] {
            let request = Request::builder().header(name, "").header(name, value.as_bytes());
            let request = request.body(Body::empty()).unwrap();
            let proxy = [127, 0, 0, 1].into();
            let admitted =
                [open.admit_client(&request, Some(proxy)), open.admit_node(proxy, request.headers())];
            assert_eq!(admitted.map(|it| it.is_ok()), [is_near || platform::is_linuxkit(); 2], "{value}");
        }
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
            "nas.home.arpa",
            "a.test",
            "localhost.localdomain",
            "a.dns.podman",
            "a.service.consul",
            "a.flycast",
            "a.shop_default:4000",
            "app.example",
        ] {
            assert!(serves(&lone, "127.0.0.1", host), "{host}");
        }
        for host in [
            "page.example:4000",
            "localhost.example",
            "a.notlocal",
            "a.app.example",
            "127.0.0.1.example",
            "a_b.example",
        ] {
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
