//! The types of settings: how a value is parsed, described and printed, and its range.

use std::collections::BTreeSet;
use std::net::{Ipv6Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::{AccessLogLevel, CLUSTER_SECRETS_MAX, INDEXED_KEYS_MAX, LogFormat, RunAs, Secret, spelling};
use crate::tokens::EstimatorSpec;

pub const KIB: u64 = 1 << 10;
pub const MIB: u64 = 1 << 20;
pub const GIB: u64 = 1 << 30;
pub(super) const TIB: u64 = 1 << 40;

/// Largest first: a size is printed in the largest unit that divides it.
const UNITS: [(&str, u64); 4] = [("TiB", TIB), ("GiB", GIB), ("MiB", MIB), ("KiB", KIB)];

/// Describes the hosts that are accepted.
const HOSTS: &str = "with a host name, an IPv4 address or an IPv6 address in brackets";

const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];

/// A reference to a field of the configuration, with its type and range.
pub(super) enum Field<'a> {
    Name(&'a mut String),
    /// A name, or none if the value is empty, as Kubernetes passes a label that is missing.
    OptionalName(&'a mut Option<String>),
    Path(&'a mut PathBuf),
    /// An optional file.
    File(&'a mut Option<PathBuf>),
    RunAs(&'a mut Option<RunAs>),
    Address(&'a mut SocketAddr),
    /// Optional `host:port`.
    Host(&'a mut Option<String>),
    Hosts(&'a mut Vec<String>),
    /// Origins of web pages; `*` allows all.
    WebOrigins(&'a mut Vec<String>),
    /// Top-level keys of metadata.
    MetadataKeys(&'a mut Vec<String>),
    Estimator(&'a mut EstimatorSpec),
    Secrets(&'a mut Vec<Secret>),
    /// The URL of a database. It contains a password.
    Url(&'a mut Option<Secret>),
    /// Optional `http://host:port`.
    Collector(&'a mut Option<String>),
    /// The URL of a node.
    NodeUrl(&'a mut Option<String>),
    Flag(&'a mut bool),
    Filter(&'a mut String),
    LogFormat(&'a mut LogFormat),
    AccessLog(&'a mut AccessLogLevel),
    Count(&'a mut usize, RangeInclusive<u64>),
    Rate(&'a mut u64, RangeInclusive<u64>),
    /// An optional number.
    Bound(&'a mut Option<u64>, RangeInclusive<u64>),
    Size(&'a mut u64, RangeInclusive<u64>),
    /// An optional size.
    SizeBound(&'a mut Option<u64>, RangeInclusive<u64>),
    Millis(&'a mut Duration, RangeInclusive<u64>),
}

/// The text is not valid for the field. [`Field::accepts`] describes what is.
#[derive(Debug)]
pub(super) struct Rejected;

impl Field<'_> {
    /// Parses text and sets the field. On an error the field keeps its value.
    pub(super) fn parse(&mut self, raw: &str) -> Result<(), Rejected> {
        match self {
            Field::Name(name) => **name = parse_name(raw)?,
            Field::OptionalName(name) if raw.is_empty() => **name = None,
            Field::OptionalName(name) => **name = Some(parse_name(raw)?),
            Field::Path(path) => **path = parse_path(raw)?,
            Field::File(path) => **path = Some(parse_path(raw)?),
            Field::RunAs(user) => **user = Some(parse_run_as(raw)?),
            Field::Host(host) => **host = Some(parse_peer(raw)?),
            Field::Hosts(hosts) => **hosts = raw.split(',').map(parse_peer).collect::<Result<_, _>>()?,
            Field::WebOrigins(origins) => {
                **origins = raw.split(',').map(parse_web_origin).collect::<Result<_, _>>()?;
            }
            Field::MetadataKeys(keys) => **keys = parse_metadata_keys(raw)?,
            Field::Address(address) => **address = raw.parse().map_err(|_| Rejected)?,
            Field::Estimator(spec) => **spec = raw.parse().map_err(|_| Rejected)?,
            Field::Secrets(secrets) => **secrets = parse_secrets(raw)?,
            Field::Url(url) => **url = Some(parse_url(raw)?),
            Field::Collector(url) => **url = Some(parse_collector(raw)?),
            Field::NodeUrl(url) => **url = Some(parse_node_url(raw)?),
            Field::Flag(flag) => **flag = spelling::flag(raw).ok_or(Rejected)?,
            Field::Filter(filter) => **filter = parse_filter(raw)?,
            Field::LogFormat(format) => **format = parse_log_format(raw)?,
            Field::AccessLog(level) => **level = parse_access_log(raw)?,
            Field::Count(count, range) => {
                **count = usize::try_from(parse_number(raw, range)?).map_err(|_| Rejected)?;
            }
            Field::Rate(rate, range) => **rate = parse_number(raw, range)?,
            Field::Bound(bound, range) => **bound = Some(parse_number(raw, range)?),
            Field::Size(bytes, range) => **bytes = within(spelling::size(raw), range)?,
            Field::SizeBound(bound, range) => **bound = Some(within(spelling::size(raw), range)?),
            Field::Millis(duration, range) => {
                **duration = Duration::from_millis(within(spelling::millis(raw), range)?);
            }
        }
        Ok(())
    }

    /// Like [`Field::parse`], for an environment variable: quotes and whitespace around the value are
    /// removed, as a shell would.
    pub(super) fn parse_variable(&mut self, raw: &str) -> Result<(), Rejected> {
        match self {
            // Version 0.1.0 kept quotes and whitespace as part of the path. If that path exists, it stays in
            // use.
            Field::Path(_) | Field::File(_) if spelling::is_there(raw) => self.parse(raw),
            Field::Secrets(secrets) => {
                **secrets = parse_variable_of_secrets(raw)?;
                Ok(())
            }
            Field::Hosts(_) | Field::WebOrigins(_) | Field::MetadataKeys(_) => {
                self.parse(&spelling::meant_list(raw))
            }
            _ => self.parse(spelling::meant(raw)),
        }
    }

    /// Describes the accepted values, as the end of a sentence that begins with "expected".
    pub(super) fn accepts(&self) -> String {
        match self {
            Field::Name(_) => "1 to 64 characters of A-Z a-z 0-9 . _ -".to_owned(),
            Field::OptionalName(_) => "up to 64 characters of A-Z a-z 0-9 . _ -".to_owned(),
            Field::Path(_) | Field::File(_) => {
                "a plain path: `~` and `$NAME` are not replaced, and comments not removed".to_owned()
            }
            Field::RunAs(_) => "UID:GID, two numbers from 1 to 4294967294".to_owned(),
            Field::Host(_) => format!("HOST:PORT, {HOSTS}"),
            Field::Hosts(_) => format!("comma-separated HOST:PORT, {HOSTS}"),
            Field::WebOrigins(_) => "comma-separated SCHEME://HOST or SCHEME://HOST:PORT, or *".to_owned(),
            Field::MetadataKeys(_) => format!(
                "1 to {INDEXED_KEYS_MAX} different keys, comma-separated, without brackets or a comment"
            ),
            Field::Address(_) => "an IP address and port, such as 0.0.0.0:4000 or [::]:4000".to_owned(),
            Field::Estimator(_) => EstimatorSpec::accepted(),
            Field::Secrets(_) => "comma-separated keys of 1 to 256 visible ASCII characters".to_owned(),
            Field::Url(_) => "postgres://USER:PASSWORD@HOST:PORT/DATABASE".to_owned(),
            Field::Collector(_) => format!("http://HOST:PORT, {HOSTS}"),
            Field::NodeUrl(_) => "http://HOST:PORT, https://HOST:PORT or HOST:PORT".to_owned(),
            Field::Flag(_) => "true or false".to_owned(),
            Field::Filter(_) => {
                format!("comma-separated LEVEL or MODULE=LEVEL, with LEVEL one of {}", LEVELS.join(", "))
            }
            Field::LogFormat(_) => "json or text".to_owned(),
            Field::AccessLog(_) => "off, rejected or all".to_owned(),
            Field::Count(_, range) | Field::Rate(_, range) | Field::Bound(_, range) => {
                format!("a whole number from {} to {}", range.start(), range.end())
            }
            Field::Size(_, range) | Field::SizeBound(_, range) => {
                format!(
                    "bytes, or a size such as 64MiB, from {} to {}",
                    show_size(*range.start()),
                    show_size(*range.end())
                )
            }
            Field::Millis(_, range) => {
                format!("milliseconds, or a time such as 5s, from {} to {}", range.start(), range.end())
            }
        }
    }

    /// Like [`Field::accepts`], for the page of settings, which explains the syntax of each type once.
    pub(super) fn accepts_briefly(&self) -> String {
        match self {
            Field::Path(_) | Field::File(_) => "a path".to_owned(),
            Field::Estimator(_) => "an [estimator](tokens.md#estimators)".to_owned(),
            Field::Count(_, range)
            | Field::Rate(_, range)
            | Field::Bound(_, range)
            | Field::Millis(_, range) => {
                format!("{} to {}", range.start(), range.end())
            }
            Field::Size(_, range) | Field::SizeBound(_, range) => {
                format!("{} to {}", show_size(*range.start()), show_size(*range.end()))
            }
            _ => self.accepts(),
        }
    }

    /// The value as TOML, with secrets masked.
    pub(super) fn show(&self) -> String {
        match self {
            Field::Name(text) | Field::Filter(text) => quote(text),
            Field::OptionalName(name) => quote(name.as_deref().unwrap_or_default()),
            Field::Path(path) => quote(&path.to_string_lossy()),
            Field::File(path) => quote(&path.as_deref().unwrap_or(Path::new("")).to_string_lossy()),
            Field::RunAs(user) => quote(&user.map(|user| user.to_string()).unwrap_or_default()),
            Field::Host(host) => quote(host.as_deref().unwrap_or_default()),
            Field::Hosts(texts) | Field::WebOrigins(texts) | Field::MetadataKeys(texts) => {
                quote(&texts.join(","))
            }
            Field::Address(address) => quote(&address.to_string()),
            Field::Estimator(spec) => quote(&spec.to_string()),
            Field::Secrets(secrets) => quote(&vec!["***"; secrets.len()].join(",")),
            Field::Url(url) => quote(if url.is_some() { "***" } else { "" }),
            Field::Collector(url) => quote(url.as_deref().unwrap_or_default()),
            Field::NodeUrl(url) => quote(url.as_deref().unwrap_or_default()),
            Field::Flag(flag) => flag.to_string(),
            Field::LogFormat(LogFormat::Json) => quote("json"),
            Field::LogFormat(LogFormat::Text) => quote("text"),
            Field::AccessLog(AccessLogLevel::Off) => quote("off"),
            Field::AccessLog(AccessLogLevel::Rejected) => quote("rejected"),
            Field::AccessLog(AccessLogLevel::All) => quote("all"),
            Field::Count(count, _) => count.to_string(),
            Field::Rate(rate, _) => rate.to_string(),
            Field::Bound(bound, _) => bound.map_or_else(|| quote(""), |bound| bound.to_string()),
            Field::Size(bytes, _) => size_as_toml(**bytes),
            Field::SizeBound(bound, _) => bound.map_or_else(|| quote(""), size_as_toml),
            Field::Millis(duration, _) => duration.as_millis().to_string(),
        }
    }

    /// Whether the value is secret and must not be printed, for example in an error message.
    pub(super) fn is_secret(&self) -> bool {
        matches!(self, Field::Secrets(_) | Field::Url(_))
    }
}

/// Formats `text` as a TOML string.
pub(super) fn quote(text: &str) -> String {
    toml::Value::String(text.to_owned()).to_string()
}

fn size_as_toml(bytes: u64) -> String {
    let text = show_size(bytes);
    if text.ends_with('B') { quote(&text) } else { text }
}

fn show_size(bytes: u64) -> String {
    let unit = UNITS.iter().find(|(_, unit)| bytes >= *unit && bytes.is_multiple_of(*unit));
    unit.map_or_else(|| bytes.to_string(), |(name, unit)| format!("{}{name}", bytes / unit))
}

fn within(number: Option<u64>, range: &RangeInclusive<u64>) -> Result<u64, Rejected> {
    number.filter(|number| range.contains(number)).ok_or(Rejected)
}

fn parse_number(raw: &str, range: &RangeInclusive<u64>) -> Result<u64, Rejected> {
    within(spelling::number(raw), range)
}

/// Normalises an origin to the form that browsers send: lower case, without the scheme's default port, and
/// without a path.
fn parse_web_origin(raw: &str) -> Result<String, Rejected> {
    let raw = raw.trim();
    if raw == "*" {
        return Ok(raw.to_owned());
    }
    let origin = raw.strip_suffix('/').unwrap_or(raw).to_ascii_lowercase();
    let (scheme, host) = origin.split_once("://").ok_or(Rejected)?;
    let implied = match scheme {
        "http" => ":80",
        "https" => ":443",
        _ => "",
    };
    let host = host.strip_suffix(implied).unwrap_or(host);
    let allowed = |b: u8| b.is_ascii_alphanumeric() || b"-._:[]".contains(&b);
    let is_scheme =
        !scheme.is_empty() && scheme.bytes().all(|b| b.is_ascii_alphanumeric() || b"+-.".contains(&b));
    if !is_scheme || host.is_empty() || !host.bytes().all(allowed) {
        return Err(Rejected);
    }
    Ok(format!("{scheme}://{host}"))
}

fn parse_metadata_keys(raw: &str) -> Result<Vec<String>, Rejected> {
    let keys: Vec<String> = raw.split(',').map(|key| key.trim().to_owned()).collect();
    // Reject remnants of JSON or of a comment, which would be indexed instead of the intended key.
    let is_plain = |key: &&String| !key.is_empty() && !key.contains('"') && !key.contains(" #");
    let different: BTreeSet<&String> = keys.iter().filter(is_plain).collect();
    if different.len() == keys.len() && keys.len() <= INDEXED_KEYS_MAX { Ok(keys) } else { Err(Rejected) }
}

fn parse_log_format(raw: &str) -> Result<LogFormat, Rejected> {
    match raw.to_ascii_lowercase().as_str() {
        "json" => Ok(LogFormat::Json),
        "text" => Ok(LogFormat::Text),
        _ => Err(Rejected),
    }
}

fn parse_access_log(raw: &str) -> Result<AccessLogLevel, Rejected> {
    match raw.to_ascii_lowercase().as_str() {
        // YAML turns an unquoted `off` into `false`.
        "off" | "false" => Ok(AccessLogLevel::Off),
        "rejected" => Ok(AccessLogLevel::Rejected),
        "all" => Ok(AccessLogLevel::All),
        _ => Err(Rejected),
    }
}

fn parse_name(raw: &str) -> Result<String, Rejected> {
    let allowed = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-');
    if (1..=64).contains(&raw.len()) && raw.bytes().all(allowed) { Ok(raw.to_owned()) } else { Err(Rejected) }
}

fn parse_path(raw: &str) -> Result<PathBuf, Rejected> {
    let is_plain = !spelling::is_left_to_a_shell(raw) || spelling::is_there(raw);
    if raw.is_empty() || raw.contains('\0') || !is_plain { Err(Rejected) } else { Ok(PathBuf::from(raw)) }
}

/// Rejects root, because the server must not serve as root, and 4294967295, which means "unchanged" to the
/// system.
fn parse_run_as(raw: &str) -> Result<RunAs, Rejected> {
    let (uid, gid) = raw.split_once(':').ok_or(Rejected)?;
    let id = |raw: &str| parse_number(raw, &(1..=u64::from(u32::MAX) - 1)).map(|id| id as u32);
    Ok(RunAs { uid: id(uid)?, gid: id(gid)? })
}

/// The address of another node. A URL is accepted too.
fn parse_peer(raw: &str) -> Result<String, Rejected> {
    parse_host(spelling::without_scheme(raw.trim()))
}

/// Accepts `name:4000`, `10.0.0.1:4000` or `[fd00::1]:4000`.
fn parse_host(raw: &str) -> Result<String, Rejected> {
    let raw = raw.trim();
    let (host, port) = raw.rsplit_once(':').ok_or(Rejected)?;
    within(spelling::digits(port), &(1..=65_535))?;
    let is_name = |host: &str| {
        (1..=200).contains(&host.len())
            && host.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-'))
    };
    let inner = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let is_v6 = inner.is_some_and(|inner| inner.parse::<Ipv6Addr>().is_ok());
    if is_v6 || is_name(host) { Ok(raw.to_owned()) } else { Err(Rejected) }
}

/// Rejects an empty list. Otherwise `FASTPACA_API_KEY=$KEY` with an undefined `KEY` would turn authentication
/// off.
fn parse_secrets(raw: &str) -> Result<Vec<Secret>, Rejected> {
    let key = |key: &str| {
        let key = key.trim();
        let fits = (1..=256).contains(&key.len()) && key.bytes().all(|b| b.is_ascii_graphic());
        if fits { Ok(Secret::new(key)) } else { Err(Rejected) }
    };
    raw.split(',').map(key).collect()
}

/// Returns the keys without quotes around each of them or around the whole list, followed by the same keys
/// with their quotes. Version 0.1.0 kept the quotes as part of the keys, so clients may send them, and nodes
/// of that version use them to authenticate.
fn parse_variable_of_secrets(raw: &str) -> Result<Vec<Secret>, Rejected> {
    let mut secrets = parse_secrets(&spelling::meant_list(raw))?;
    let room = CLUSTER_SECRETS_MAX.saturating_sub(secrets.len());
    let quoted: Vec<Secret> = parse_secrets(raw).unwrap_or_default();
    let quoted = quoted.into_iter().filter(|secret| !secrets.contains(secret)).take(room).collect::<Vec<_>>();
    secrets.extend(quoted);
    Ok(secrets)
}

/// Checks only the scheme and the characters. The database library reports other errors.
fn parse_url(raw: &str) -> Result<Secret, Rejected> {
    let is_url = ["postgres://", "postgresql://"].iter().any(|scheme| raw.starts_with(scheme));
    if is_url && raw.bytes().all(|b| b.is_ascii_graphic()) { Ok(Secret::new(raw)) } else { Err(Rejected) }
}

/// Accepts neither TLS nor a path: the collector is expected on the same machine.
fn parse_collector(raw: &str) -> Result<String, Rejected> {
    let host = raw.strip_prefix("http://").ok_or(Rejected)?;
    parse_host(host.strip_suffix('/').unwrap_or(host)).map(|host| format!("http://{host}"))
}

/// A URL, whose port is optional, or `host:port`. The client reports other errors.
fn parse_node_url(raw: &str) -> Result<String, Rejected> {
    let is_url = ["http://", "https://"].iter().any(|scheme| raw.starts_with(scheme));
    if is_url && raw.bytes().all(|b| b.is_ascii_graphic()) {
        Ok(raw.to_owned())
    } else {
        parse_host(raw.trim_end_matches('/'))
    }
}

/// Stricter than the logging library, which would take a misspelt level for a module's name and then log
/// nothing.
fn parse_filter(raw: &str) -> Result<String, Rejected> {
    let path = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'_' | b':');
    let directive = |directive: &str| {
        let (module, level) = match directive.trim().split_once('=') {
            Some((module, level)) => (Some(module.trim()), level.trim()),
            None => (None, directive.trim()),
        };
        let level = level.to_ascii_lowercase();
        let level = if level == "warning" { "warn" } else { &level };
        let is_known = LEVELS.contains(&level) && module.is_none_or(|m| !m.is_empty() && m.bytes().all(path));
        let written = module.map_or_else(|| level.to_owned(), |module| format!("{module}={level}"));
        is_known.then_some(written).ok_or(Rejected)
    };
    Ok(raw.split(',').map(directive).collect::<Result<Vec<_>, _>>()?.join(","))
}
