//! The configuration. Every setting is declared once, in [`settings`].
//!
//! A value comes from the environment (`FASTPACA_*`), or else from the TOML file given by `--config`, or else
//! from the default. Unknown keys, unknown `FASTPACA_*` variables and invalid values are errors: one line
//! that names the setting, the value and what is accepted. Only this module reads the environment. It does so
//! through [`Environment`], so that tests can supply their own.
//!
//! Settings cannot be reloaded: a node reads them when it starts. Only the file of named keys is read again.

mod caches;
mod field;
mod keys;
mod render;
mod settings;
mod source;
pub(crate) mod spelling;

use std::fmt;
use std::fs;
use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio_rustls::TlsAcceptor;

use crate::tokens::EstimatorSpec;
pub use caches::ReadCaches;
pub use field::{GIB, KIB, MIB};
pub use keys::{KeysFile, NamedKey, Rights, read_keys};
pub use render::{markdown_tables, sample};
pub use source::{ConfigError, Environment, Origin, ProcessEnvironment};

use crate::files;
use crate::tls::{self, Dialler, TlsError};

use settings::SETTINGS;

/// Maximum number of secrets of a cluster. Nodes name all of theirs in a handshake.
pub const CLUSTER_SECRETS_MAX: usize = 16;

/// Maximum number of metadata keys that can be indexed. Each costs every append a little.
pub(crate) const INDEXED_KEYS_MAX: usize = 8;

/// Open files that a node needs in addition to those for client connections: segments of the journal, the
/// index, and links to other nodes.
pub(crate) const RESERVED_FILES: u64 = 1_024;

/// The path at which a node takes connections from other nodes. It is part of their protocol.
pub const PEER_PATH: &str = "/internal/peer/v1";

/// The file in the data directory that stores a generated node name.
const NODE_NAME_FILE: &str = "node_name";

/// Keys and secrets that appear in the documentation and the sample files. A node rejects them, because they
/// are public.
const PUBLISHED_SECRETS: [&str; 6] = [
    "replace-by-the-output-of-openssl-rand-hex-32",
    "...",
    "key-in-use",
    "key-coming-next",
    "secret-in-use",
    "secret-coming-next",
];

/// Which requests the access log has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AccessLogLevel {
    Off,
    /// Requests whose credential is missing, wrong or insufficient.
    Rejected,
    All,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    /// One JSON object per line, for programs.
    Json,
    /// Plain text, for people.
    Text,
}

/// A secret. `Debug` masks it, so it never appears in logs.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    pub fn new(text: impl Into<String>) -> Secret {
        Secret(text.into())
    }

    /// Returns the secret. Use it only for digests, signatures and connections.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

/// A user id and a group id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RunAs {
    pub uid: u32,
    pub gid: u32,
}

impl fmt::Display for RunAs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.uid, self.gid)
    }
}

/// All settings of a node. The settings table has the meaning, default and range of each field.
#[derive(Debug, Clone, PartialEq)]
pub struct Config {
    /// If it is not set, it is empty until [`LoadedConfig::prepare`] has generated a name.
    pub node_name: String,
    pub data_dir: PathBuf,
    /// The user to continue as, if the process is started as root.
    pub run_as: Option<RunAs>,
    pub listen: SocketAddr,
    /// Whether `listen` is on the loopback interface only by default. It is not a setting.
    pub may_widen_listen: bool,
    /// Whether the node runs in a pod. It is not a setting.
    pub in_kubernetes: bool,
    /// 0 = one per core.
    pub worker_threads: usize,
    pub pin_workers: bool,
    pub token_estimator: EstimatorSpec,
    /// Whether an application has started the server as its child. It is not a setting.
    pub is_embedded: bool,

    /// Empty: no authentication.
    pub api_keys: Vec<Secret>,
    pub keys_file: Option<PathBuf>,
    /// How often the keys file is read. It is not a setting: only tests change it.
    pub keys_reload: Duration,
    pub trust_network: bool,
    pub metrics_public: bool,
    pub console: bool,
    /// Each is `scheme://host[:port]`, or `*`.
    pub cors_origins: Vec<String>,
    pub compress_nearby: bool,

    pub log: String,
    pub log_format: LogFormat,
    pub access_log: AccessLogLevel,
    /// `http://host:port`. `None`: no traces.
    pub otlp_endpoint: Option<String>,
    pub otlp_sample_one_in: u64,

    /// Each is `host:port`. Empty: a cluster of one, until others join through this node.
    pub cluster_seeds: Vec<String>,
    /// Empty: derived from the API keys.
    pub cluster_secrets: Vec<Secret>,
    /// `host:port`.
    pub advertise_addr: Option<String>,
    pub cluster_size: usize,
    pub zone: Option<String>,
    pub snapshot_bytes_per_second: Option<u64>,
    pub replace: bool,
    pub auto_demote: bool,
    /// Set together with `tls_key`, or not at all.
    pub tls_cert: Option<PathBuf>,
    pub tls_key: Option<PathBuf>,
    pub tls_ca: Option<PathBuf>,
    /// Replaces the protocol versions of this build, for tests of upgrades. See [`source::test_protocols`].
    pub peer_protocols: Option<(u16, u16)>,

    pub stream_max_connections: usize,
    pub reply_max_connections: usize,
    pub body_max_bytes: u64,
    pub batch_body_max_bytes: u64,
    pub upload_bytes_per_second: Option<u64>,
    pub max_connections: usize,
    pub max_connections_per_address: usize,
    pub max_inflight_requests: usize,
    /// 0: no limit.
    pub rate_limit_per_second: u64,
    /// 0: as much as one second allows.
    pub rate_limit_burst: u64,
    pub idle_timeout: Duration,
    pub ping_interval: Duration,
    pub header_timeout: Duration,
    pub body_timeout: Duration,
    pub request_timeout: Duration,
    pub shutdown_timeout: Duration,

    pub segment_bytes: u64,
    pub disk_reserve_bytes: u64,
    pub checkpoint_bytes: u64,
    pub checkpoint_interval: Duration,
    pub reclaim_interval: Duration,
    /// 100: nothing is reclaimed.
    pub reclaim_dead_percent: usize,
    pub reclaim_bytes_per_second: u64,
    pub seal_after: Duration,
    pub scrub_interval: Duration,
    pub erase_within: Duration,
    pub record_cache_bytes: u64,
    /// If this size or `window_cache_bytes` is `None`, [`Config::read_caches`] derives it from the node's
    /// memory.
    pub message_cache_bytes: Option<u64>,
    pub window_cache_bytes: Option<u64>,
    pub index_cache_bytes: u64,
    /// Metadata keys whose values are indexed for listings.
    pub indexed_metadata: Vec<String>,

    /// `None`: no archive.
    pub postgres_url: Option<Secret>,
    pub postgres_pool_size: usize,
    pub flush_interval: Duration,
    pub flush_batch_size: usize,
    /// `None`: the nodes keep all events, and nothing is trimmed.
    pub tail_keep: Option<u64>,
    pub archive_compact: bool,
    pub migrate: bool,

    /// The node that commands ask. `None`: the node at `listen`.
    pub url: Option<String>,
}

impl Config {
    /// A placeholder for every field, before [`defaults`] sets it from the settings table.
    fn unset() -> Config {
        Config {
            node_name: String::new(),
            data_dir: PathBuf::new(),
            run_as: None,
            listen: SocketAddr::from(([0, 0, 0, 0], 0)),
            may_widen_listen: false,
            in_kubernetes: false,
            worker_threads: 0,
            pin_workers: false,
            token_estimator: EstimatorSpec::chars(4),
            is_embedded: false,
            api_keys: Vec::new(),
            keys_file: None,
            keys_reload: Duration::from_secs(10),
            trust_network: false,
            metrics_public: true,
            console: true,
            cors_origins: Vec::new(),
            compress_nearby: false,
            log: String::new(),
            log_format: LogFormat::Json,
            access_log: AccessLogLevel::Off,
            otlp_endpoint: None,
            otlp_sample_one_in: 1,
            cluster_seeds: Vec::new(),
            cluster_secrets: Vec::new(),
            advertise_addr: None,
            cluster_size: 0,
            zone: None,
            snapshot_bytes_per_second: None,
            replace: false,
            auto_demote: false,
            tls_cert: None,
            tls_key: None,
            tls_ca: None,
            peer_protocols: None,
            stream_max_connections: 0,
            reply_max_connections: 0,
            body_max_bytes: 0,
            batch_body_max_bytes: 0,
            upload_bytes_per_second: None,
            max_connections: 0,
            max_connections_per_address: 0,
            max_inflight_requests: 0,
            rate_limit_per_second: 0,
            rate_limit_burst: 0,
            idle_timeout: Duration::ZERO,
            ping_interval: Duration::ZERO,
            header_timeout: Duration::ZERO,
            body_timeout: Duration::ZERO,
            request_timeout: Duration::ZERO,
            shutdown_timeout: Duration::ZERO,
            segment_bytes: 0,
            disk_reserve_bytes: 0,
            checkpoint_bytes: 0,
            checkpoint_interval: Duration::ZERO,
            reclaim_interval: Duration::ZERO,
            reclaim_dead_percent: 0,
            reclaim_bytes_per_second: 0,
            seal_after: Duration::ZERO,
            scrub_interval: Duration::ZERO,
            erase_within: Duration::ZERO,
            record_cache_bytes: 0,
            message_cache_bytes: None,
            window_cache_bytes: None,
            index_cache_bytes: 0,
            indexed_metadata: Vec::new(),
            postgres_url: None,
            postgres_pool_size: 0,
            flush_interval: Duration::ZERO,
            flush_batch_size: 0,
            tail_keep: None,
            archive_compact: false,
            migrate: true,
            url: None,
        }
    }

    /// The defaults, adapted for a node in a test: its data under `data_dir`, a free port on the loopback
    /// interface, small caches, and tokens counted by characters, which needs no vocabulary.
    pub fn for_test(data_dir: impl Into<PathBuf>) -> Config {
        let mut config = defaults();
        config.node_name = "test".to_owned();
        config.data_dir = data_dir.into();
        config.listen = SocketAddr::from(([127, 0, 0, 1], 0));
        config.worker_threads = 2;
        config.token_estimator = EstimatorSpec::chars(4);
        config.segment_bytes = 16 << 20;
        config.disk_reserve_bytes = 1 << 20;
        config.record_cache_bytes = 8 << 20;
        config.message_cache_bytes = Some(8 << 20);
        config.window_cache_bytes = Some(8 << 20);
        config.index_cache_bytes = 8 << 20;
        config
    }

    /// How many files a node may have open at the same time.
    pub(crate) fn open_files_needed(&self) -> u64 {
        self.max_connections as u64 + RESERVED_FILES
    }

    /// Lowers the limits on client connections to fit a limit of `open_files`. Otherwise clients could use up
    /// all file descriptors, and the node could neither respond to health checks nor open its own files.
    pub(crate) fn fit_into(&mut self, open_files: u64) {
        let left = open_files.saturating_sub(RESERVED_FILES).max(open_files / 2).max(1);
        let left = usize::try_from(left).unwrap_or(usize::MAX);
        self.max_connections = self.max_connections.min(left);
        self.max_connections_per_address = self.max_connections_per_address.min(left);
    }

    /// Whether a setting shows that other machines are meant to connect.
    fn expects_others(&self) -> bool {
        let has_secret = !self.api_keys.is_empty() || !self.cluster_secrets.is_empty();
        has_secret || !self.cluster_seeds.is_empty() || self.trust_network
    }

    /// Checks rules that involve several settings. The error names the one to change.
    fn check(&self) -> Result<(), ConfigError> {
        let reject = |key: &'static str, value: u64, rule: String| {
            let value = value.to_string();
            Err(ConfigError::Combination { name: settings::env_name(key), key, value, rule })
        };
        if self.batch_body_max_bytes < self.body_max_bytes {
            let rule = format!("at least body_max_bytes ({})", self.body_max_bytes);
            return reject("batch_body_max_bytes", self.batch_body_max_bytes, rule);
        }
        // A batch is one frame of the journal, and a frame does not span segments.
        if self.segment_bytes < 2 * self.batch_body_max_bytes {
            let rule = format!("at least twice batch_body_max_bytes ({})", self.batch_body_max_bytes);
            return reject("segment_bytes", self.segment_bytes, rule);
        }
        if self.max_connections_per_address > self.max_connections {
            let rule = format!("at most max_connections ({})", self.max_connections);
            return reject("max_connections_per_address", self.max_connections_per_address as u64, rule);
        }
        if self.cluster_secrets.len() > CLUSTER_SECRETS_MAX {
            let value = format!("{} secrets", self.cluster_secrets.len());
            let rule = format!("at most {CLUSTER_SECRETS_MAX}");
            let name = settings::env_name("cluster_secret");
            let key = "cluster_secret";
            return Err(ConfigError::Combination { name, key, value, rule });
        }
        if let (Some(keep), None) = (self.tail_keep, &self.postgres_url) {
            return reject(
                "tail_keep",
                keep,
                "unset, because postgres_url is: what is trimmed must be archived".into(),
            );
        }
        self.check_tls()
    }

    /// The data directory without quotes and whitespace around its name; `None` if it has none.
    pub fn data_dir_as_meant(&self) -> Option<PathBuf> {
        let given = self.data_dir.to_str()?;
        let meant = spelling::meant(given);
        (meant != given).then(|| PathBuf::from(meant))
    }

    /// Whether every user of the machine can read the messages in the data directory. This can be true only
    /// for a directory that this release did not create.
    pub fn is_open_to_others(&self) -> bool {
        let inner = ["journal", "index"].map(|name| self.data_dir.join(name));
        files::lets_others_in(&self.data_dir) && inner.iter().any(|dir| files::lets_others_in(dir))
    }

    /// The TLS acceptor of the listener; `None` without TLS.
    pub fn tls_acceptor(&self) -> Result<Option<TlsAcceptor>, TlsError> {
        let (Some(cert), Some(key)) = (&self.tls_cert, &self.tls_key) else { return Ok(None) };
        tls::acceptor(cert, key).map(Some)
    }

    /// The TLS settings for connections to other nodes; `None` without TLS.
    pub fn tls_dialler(&self) -> Result<Option<Dialler>, TlsError> {
        let Some(ca) = self.tls_ca.as_ref().or(self.tls_cert.as_ref()) else { return Ok(None) };
        Dialler::new(ca, &self.tls_names()).map(Some)
    }

    /// The host names that certificates of nodes may carry, instead of the dialled address.
    pub fn tls_names(&self) -> Vec<String> {
        let hosts = self.cluster_seeds.iter().chain(&self.advertise_addr);
        let host = |host: &String| {
            let name = host.rsplit_once(':').map_or(host.as_str(), |(name, _)| name);
            name.trim_start_matches('[').trim_end_matches(']').to_owned()
        };
        hosts.map(host).collect()
    }

    /// Loads the TLS files once, so that an invalid one is reported before anything starts.
    fn prove_tls(&self) -> Result<(), ConfigError> {
        let error = match (self.tls_acceptor(), self.tls_dialler()) {
            (Ok(_), Ok(_)) => return Ok(()),
            (Err(error), _) | (_, Err(error)) => error,
        };
        let files = [("tls_cert", &self.tls_cert), ("tls_key", &self.tls_key), ("tls_ca", &self.tls_ca)];
        let named = files.iter().find(|(_, file)| file.as_ref() == Some(&error.file));
        let key = named.map_or("tls_cert", |(key, _)| *key);
        Err(ConfigError::Tls { name: settings::env_name(key), key, path: error.file, why: error.why })
    }

    /// Rejects keys and secrets from the documentation. Only a node checks this: a command may send such a
    /// key, for example to a node of version 0.1.0 that accepts it.
    fn check_secrets(&self) -> Result<(), ConfigError> {
        for (key, secrets) in [("api_key", &self.api_keys), ("cluster_secret", &self.cluster_secrets)] {
            let published = secrets.iter().find(|secret| PUBLISHED_SECRETS.contains(&secret.expose()));
            if let Some(secret) = published {
                let value = format!("{:?}", secret.expose());
                let rule = "one of your own (`openssl rand -hex 32`), since this one is in the documentation";
                let name = settings::env_name(key);
                let rule = rule.to_owned();
                return Err(ConfigError::Combination { name, key, value, rule });
            }
        }
        Ok(())
    }

    /// `tls_ca` alone is enough for a command. A node with `tls_ca` needs a certificate too, or its own
    /// listener would not use TLS.
    fn check_listener(&self) -> Result<(), ConfigError> {
        if self.tls_ca.is_none() || self.tls_cert.is_some() {
            return Ok(());
        }
        let value = "unset".to_owned();
        let rule = "a path, because tls_ca is set".to_owned();
        Err(ConfigError::Combination { name: settings::env_name("tls_cert"), key: "tls_cert", value, rule })
    }

    fn check_tls(&self) -> Result<(), ConfigError> {
        let unset = |key: &'static str, other: &str| {
            let value = "unset".to_owned();
            let rule = format!("a path, because {other} is set");
            Err(ConfigError::Combination { name: settings::env_name(key), key, value, rule })
        };
        match (&self.tls_cert, &self.tls_key) {
            (Some(_), None) => unset("tls_key", "tls_cert"),
            (None, Some(_)) => unset("tls_cert", "tls_key"),
            _ => Ok(()),
        }
    }
}

/// All environment variables, each with its default, if it has one.
pub fn variables() -> Vec<(String, Option<&'static str>)> {
    SETTINGS.iter().map(|setting| (setting.env_name(), setting.default)).collect()
}

/// The configuration if nothing is set.
pub fn defaults() -> Config {
    let mut config = Config::unset();
    for setting in SETTINGS {
        if let Some(default) = setting.default {
            (setting.field)(&mut config)
                .parse(default)
                .expect("a test holds every default to its own parser");
        }
    }
    config
}

/// The configuration, with the origin of each value.
#[derive(Debug, Clone)]
pub struct LoadedConfig {
    config: Config,
    /// One for each entry of the settings table, in its order.
    origins: Vec<Origin>,
}

impl LoadedConfig {
    /// Reads the file, if one is given, and the environment. Writes nothing to disk.
    pub fn load(file: Option<&Path>, environment: &dyn Environment) -> Result<LoadedConfig, ConfigError> {
        let from_file = source::read_file(file)?;
        let from_environment = source::read_environment(environment)?;
        let mut config = defaults();
        let mut origins = Vec::with_capacity(SETTINGS.len());
        for setting in SETTINGS {
            let given = from_environment
                .get(setting.key)
                .map(|raw| (raw, Origin::Environment))
                .or_else(|| from_file.get(setting.key).map(|raw| (raw, Origin::File)));
            let Some((raw, origin)) = given else {
                origins.push(Origin::Default);
                continue;
            };
            let mut field = (setting.field)(&mut config);
            let parsed = match origin {
                Origin::Environment => field.parse_variable(raw),
                _ => field.parse(raw),
            };
            if parsed.is_err() {
                return Err(ConfigError::bad_value(setting, raw, origin, field.accepts()));
            }
            origins.push(origin);
        }
        if origins[settings::position("body_max_bytes")] == Origin::Default {
            config.body_max_bytes = config.body_max_bytes.min(config.batch_body_max_bytes);
        }
        // A container's loopback interface cannot be reached through a published port.
        if origins[settings::position("listen")] == Origin::Default
            && (config.expects_others() || source::is_container(environment))
        {
            config.listen.set_ip(Ipv4Addr::UNSPECIFIED.into());
        }
        config.in_kubernetes = source::is_kubernetes(environment);
        config.check()?;
        config.peer_protocols = source::test_protocols(environment);
        let mut loaded = LoadedConfig { config, origins };
        loaded.recall_node_name();
        Ok(loaded)
    }

    /// Overrides the port to listen on, if one is given.
    pub fn with_port(mut self, port: Option<u16>) -> LoadedConfig {
        self.config.listen.set_port(port.unwrap_or(self.config.listen.port()));
        self
    }

    /// The configuration as TOML: the origin of each value is a comment, and secrets are masked.
    pub fn render(&self) -> String {
        render::in_force(&self.config, &self.origins)
    }

    /// Where the value of this key comes from.
    pub fn origin(&self, key: &str) -> Origin {
        self.origins[settings::position(key)]
    }

    /// The configuration before [`LoadedConfig::prepare`].
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Prepares a node's start: rejects published secrets, checks the keys and TLS files, creates the data
    /// directory, checks that it is writable, and generates and stores a node name if there is none.
    pub fn prepare(mut self) -> Result<Config, ConfigError> {
        self.config.check_secrets()?;
        KeysFile::of(&self.config)?.map(|mut file| file.changed()).transpose()?;
        self.config.check_listener()?;
        self.config.prove_tls()?;
        self.config.may_widen_listen =
            self.origin("listen") == Origin::Default && self.config.listen.ip().is_loopback();
        let dir = self.config.data_dir.clone();
        prove_writable(&dir).map_err(|error| ConfigError::DataDir { path: dir.clone(), error })?;
        if self.config.node_name.is_empty() {
            // Under a random name the node would join as one more member, and the lost one would stay.
            if self.config.replace {
                let rule = "the lost node's name, as in `fastpaca cluster status`, because replace is set";
                let key = "node_name";
                let value = "unset".to_owned();
                let rule = rule.to_owned();
                return Err(ConfigError::Combination { name: settings::env_name(key), key, value, rule });
            }
            self.generate_node_name().map_err(|error| ConfigError::DataDir { path: dir, error })?;
        }
        Ok(self.config)
    }

    /// Generates and stores a node name. Two simultaneous first starts get the same name, since either of
    /// them may become the node.
    fn generate_node_name(&mut self) -> io::Result<()> {
        let path = self.config.data_dir.join(NODE_NAME_FILE);
        let _lock = files::lock(&path)?;
        self.recall_node_name();
        if self.config.node_name.is_empty() {
            self.config.node_name = uuid::Uuid::new_v4().to_string();
            files::note(&path, format!("{}\n", self.config.node_name).as_bytes())?;
        }
        Ok(())
    }

    /// If no name is set, uses the one that an earlier start has generated.
    fn recall_node_name(&mut self) {
        let at = settings::position("node_name");
        if self.origins[at] != Origin::Default {
            return;
        }
        let Ok(kept) = fs::read_to_string(self.config.data_dir.join(NODE_NAME_FILE)) else { return };
        if (SETTINGS[at].field)(&mut self.config).parse(kept.trim()).is_ok() {
            self.origins[at] = Origin::DataDir;
        }
    }
}

/// Writes a file to test the directory. Permissions, read-only mounts and quotas all show only then.
fn prove_writable(dir: &Path) -> io::Result<()> {
    files::create_private_dir(dir)?;
    let probe = dir.join(".writable");
    fs::File::create(&probe)?.write_all(b"fastpaca")?;
    // A process that starts at the same time may have removed it.
    files::remove(&probe)
}

#[cfg(test)]
mod tests;
