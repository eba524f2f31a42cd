//! Reads the TOML file and the environment. Both give their values as text, by key.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::settings::{self, PREFIX, SETTINGS, Setting};
use super::spelling;
use crate::{platform, text};

/// Longest part of an invalid value that an error message repeats.
const SHOWN_CHARS_MAX: usize = 80;

/// See [`test_protocols`]. It has no `FASTPACA_` prefix, because it is not a setting.
const TEST_PROTOCOLS: &str = "TEST_FASTPACA_PROTOCOLS";

/// Names that other programs use for some settings, each with a hint. `{key}` in a hint stands for a setting.
const ELSEWHERE: [(&str, &str); 14] = [
    ("port", "the port is part of {listen}, such as 0.0.0.0:4000"),
    ("host", "the address is part of {listen}, such as 0.0.0.0:4000"),
    ("addr", "the address is {listen}, such as 0.0.0.0:4000"),
    ("address", "the address is {listen}, such as 0.0.0.0:4000"),
    ("bind", "the address is {listen}, such as 0.0.0.0:4000"),
    ("data", "it is {data_dir}"),
    ("data_path", "it is {data_dir}"),
    ("log_level", "it is {log}"),
    ("key", "it is {api_key}"),
    ("token", "it is {api_key}"),
    ("seeds", "it is {cluster_seed}"),
    ("database_url", "it is {postgres_url}"),
    ("postgres", "it is {postgres_url}"),
    ("server", "it is {url}"),
];

/// Where a value comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    Environment,
    File,
    /// Generated at an earlier start and stored in the data directory.
    DataDir,
    Default,
}

/// The environment variables of a process.
pub trait Environment {
    fn variables(&self) -> Vec<(OsString, OsString)>;

    fn has_container_root(&self) -> bool {
        false
    }
}

/// The environment of this process.
#[derive(Debug, Clone, Copy)]
pub struct ProcessEnvironment;

impl Environment for ProcessEnvironment {
    fn variables(&self) -> Vec<(OsString, OsString)> {
        std::env::vars_os().collect()
    }

    fn has_container_root(&self) -> bool {
        platform::has_container_root()
    }
}

/// A fixed environment, for tests and tools.
impl<const N: usize> Environment for [(&str, &str); N] {
    fn variables(&self) -> Vec<(OsString, OsString)> {
        self.iter().map(|(name, value)| (name.into(), value.into())).collect()
    }
}

/// Why the configuration is invalid, as one line that says what to change.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("{location} = {value}: expected {expected}")]
    BadValue { location: String, value: String, expected: String },
    #[error("{name} (or {key} in the file) = {value}: expected {rule}")]
    Combination { name: String, key: &'static str, value: String, rule: String },
    #[error("{name} = {value:?}: no such setting{hint}; `fastpaca config --sample` lists all")]
    UnknownVariable { name: String, value: String, hint: String },
    #[error("{key} in {}: no such setting{hint}; `fastpaca config --sample` lists all", .path.display())]
    UnknownKey { key: String, path: PathBuf, hint: String },
    #[error("--config {}: cannot be read ({error}): expected a TOML file", .path.display())]
    FileUnreadable { path: PathBuf, error: io::Error },
    #[error("--config {}: line {line}: {message}: expected TOML, `key = value`", .path.display())]
    FileSyntax { path: PathBuf, line: usize, message: String },
    #[error("{name} (or {key} in the file) = {:?}: cannot be used ({why})", .path.display().to_string())]
    Tls { name: String, key: &'static str, path: PathBuf, why: String },
    #[error("FASTPACA_KEYS_FILE (or keys_file in the file) = {:?}: {why}", .path.display().to_string())]
    Keys { path: PathBuf, why: String },
    #[error("FASTPACA_DATA_DIR (or data_dir in the file) = {:?}: not writable ({error}): expected a directory this process may create and write", .path.display().to_string())]
    DataDir { path: PathBuf, error: io::Error },
}

impl ConfigError {
    pub(super) fn bad_value(setting: &Setting, raw: &str, origin: Origin, expected: String) -> ConfigError {
        let location = match origin {
            Origin::Environment => setting.env_name(),
            _ => format!("{} in the file (or {})", setting.key, setting.env_name()),
        };
        let value = if setting.is_secret() { "***".to_owned() } else { shown(raw) };
        ConfigError::BadValue { location, value, expected }
    }
}

/// A value on one line: control characters are escaped, and a long value is cut off.
fn shown(raw: &str) -> String {
    match raw.char_indices().nth(SHOWN_CHARS_MAX) {
        Some((end, _)) => format!("{:?}...", &raw[..end]),
        None => format!("{raw:?}"),
    }
}

/// Returns the values in the file as text, by key. An unknown key is an error.
pub(super) fn read_file(path: Option<&Path>) -> Result<BTreeMap<&'static str, String>, ConfigError> {
    let Some(path) = path else { return Ok(BTreeMap::new()) };
    let unreadable = |error| ConfigError::FileUnreadable { path: path.to_owned(), error };
    let text = fs::read(path).and_then(|bytes| text::decode(bytes).map_err(io::Error::other));
    let text = text::with_line_feeds(&text.map_err(unreadable)?);
    let table = spelling::toml_table(&text).map_err(|error| {
        let (line, message) = syntax_error(&text, &error);
        ConfigError::FileSyntax { path: path.to_owned(), line, message }
    })?;
    let mut values = BTreeMap::new();
    for (key, value) in &table {
        let Some(setting) = settings::find(key) else {
            let hint = hint(key, |key| key.to_owned());
            let key = shown(key).trim_matches('"').to_owned();
            return Err(ConfigError::UnknownKey { key, path: path.to_owned(), hint });
        };
        let Some(raw) = as_text(value) else {
            let expected = setting.accepts();
            return Err(ConfigError::bad_value(setting, &value.to_string(), Origin::File, expected));
        };
        values.insert(setting.key, raw);
    }
    Ok(values)
}

/// Converts scalars, and arrays of strings, which become comma-separated lists. No setting takes other types.
fn as_text(value: &toml::Value) -> Option<String> {
    match value {
        toml::Value::String(text) => Some(text.clone()),
        toml::Value::Integer(number) => Some(number.to_string()),
        toml::Value::Boolean(flag) => Some(flag.to_string()),
        toml::Value::Array(items) => {
            let texts: Option<Vec<&str>> = items.iter().map(toml::Value::as_str).collect();
            texts.map(|texts| texts.join(","))
        }
        toml::Value::Float(_) | toml::Value::Datetime(_) | toml::Value::Table(_) => None,
    }
}

/// The line of an error, and its message without the text of that line, which may be a secret.
pub(super) fn syntax_error(text: &str, error: &toml::de::Error) -> (usize, String) {
    let start = error.span().map_or(0, |span| span.start.min(text.len()));
    let line = 1 + text.as_bytes()[..start].iter().filter(|b| **b == b'\n').count();
    (line, error.message().lines().collect::<Vec<_>>().join(" "))
}

/// Returns the values of the `FASTPACA_*` variables as text, by key. An unknown variable is an error.
pub(super) fn read_environment(
    environment: &dyn Environment,
) -> Result<BTreeMap<&'static str, String>, ConfigError> {
    let mut values = BTreeMap::new();
    for (name, value) in environment.variables() {
        let name = name.to_string_lossy().into_owned();
        let Some(rest) = name.strip_prefix(PREFIX) else { continue };
        let value = value.to_string_lossy().into_owned();
        if let Some(setting) = settings::find(&rest.to_lowercase()).filter(|s| s.env_name() == name) {
            values.insert(setting.key, value);
        } else if !is_kubernetes_service_link(rest, &value) {
            let hint = hint(&rest.to_lowercase(), settings::env_name);
            // The variable's name may be a misspelling of a secret's, so its value is not shown.
            let value = if value.is_empty() { value } else { "***".to_owned() };
            return Err(ConfigError::UnknownVariable { name, value, hint });
        }
    }
    Ok(values)
}

/// The range of protocol versions that the server pretends to speak, such as `1-2`. Tests use it to run two
/// adjacent versions with one build. It is not a setting: only builds with debug assertions read it.
pub(super) fn test_protocols(environment: &dyn Environment) -> Option<(u16, u16)> {
    if !cfg!(debug_assertions) {
        return None;
    }
    let given = environment.variables().into_iter().find(|(name, _)| name == TEST_PROTOCOLS)?.1;
    let (min, max) = given.to_str()?.split_once('-')?;
    Some((min.parse().ok()?, max.parse().ok()?))
}

pub(super) fn is_kubernetes(environment: &dyn Environment) -> bool {
    environment.variables().iter().any(|(name, _)| name == "KUBERNETES_SERVICE_HOST")
}

/// Podman, LXC and our own image set the variable `container`.
pub(super) fn is_container(environment: &dyn Environment) -> bool {
    environment.variables().iter().any(|(name, _)| name == "container")
        || is_kubernetes(environment)
        || environment.has_container_root()
}

/// Kubernetes gives every pod variables for the services in its namespace. For a service named `fastpaca`
/// they begin with our prefix (`FASTPACA_SERVICE_HOST`, `FASTPACA_PORT=tcp://...`) but are not settings.
fn is_kubernetes_service_link(rest: &str, value: &str) -> bool {
    let transport = ["tcp://", "udp://", "sctp://"].iter().any(|scheme| value.starts_with(scheme));
    let is_link = |part: &str| {
        let mut words = part.split('_');
        let numbered = words.next().is_some_and(|port| port.bytes().all(|b| b.is_ascii_digit()));
        numbered && words.next().is_some_and(|protocol| matches!(protocol, "TCP" | "UDP" | "SCTP"))
    };
    rest.ends_with("SERVICE_HOST")
        || rest.contains("SERVICE_PORT")
        || (rest.ends_with("PORT") && transport)
        || rest.split_once("PORT_").is_some_and(|(_, port)| is_link(port))
}

/// A hint about an unknown key: from [`ELSEWHERE`], or `did you mean X?` if a setting has a similar name.
/// `named` converts a key to its name in the file or in the environment.
fn hint(given: &str, named: impl Fn(&str) -> String) -> String {
    if let Some((_, said)) = ELSEWHERE.iter().find(|(key, _)| *key == given) {
        let (before, rest) = said.split_once('{').expect("it names a setting");
        let (key, after) = rest.split_once('}').expect("it names a setting");
        return format!(", {before}{}{after}", named(key));
    }
    let near = SETTINGS.iter().map(|setting| (distance(setting.key, given), setting.key)).min();
    near.filter(|(distance, _)| *distance <= 3)
        .map_or_else(String::new, |(_, key)| format!(", did you mean {}?", named(key)))
}

/// Levenshtein distance in bytes. Only the first 64 bytes of `given` count, which bounds the time.
fn distance(known: &str, given: &str) -> usize {
    let given = &given.as_bytes()[..given.len().min(64)];
    let mut row: Vec<usize> = (0..=given.len()).collect();
    for (i, a) in known.bytes().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, b) in given.iter().enumerate() {
            let substituted = diagonal + usize::from(a != *b);
            diagonal = row[j + 1];
            row[j + 1] = substituted.min(row[j] + 1).min(diagonal + 1);
        }
    }
    row[given.len()]
}
