//! The file of named keys (`FASTPACA_KEYS_FILE`). Error messages never repeat a secret.

use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};

use super::{Config, ConfigError, PUBLISHED_SECRETS, Secret, source, spelling};
use crate::text;

const KEYS_MAX: usize = 10_000;
const NAME_BYTES_MAX: usize = 128;

/// One table of the file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamedKey {
    pub name: String,
    pub secret: Secret,
    pub rights: Rights,
    /// Confines the key to ids that begin with this. It ends in `/`.
    pub prefix: Option<String>,
    pub requests_per_second: Option<u64>,
    /// The most streams that the key and its tokens may have open on one node.
    pub max_streams: Option<u64>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Rights {
    /// Also set if `write` is.
    pub read: bool,
    pub write: bool,
    pub operate: bool,
    pub backup: bool,
}

/// The keys file of a node, which is read again and again.
pub struct KeysFile {
    path: PathBuf,
    /// The node's other secrets, which no named key may equal: a token lets anybody test guesses at the key
    /// that signed it.
    reserved: Vec<Secret>,
    last_read: Option<Result<String, String>>,
}

impl KeysFile {
    /// `None` if the setting is unset.
    pub fn of(config: &Config) -> Result<Option<KeysFile>, ConfigError> {
        let Some(path) = config.keys_file.clone() else { return Ok(None) };
        if config.api_keys.is_empty() {
            let why = "it requires FASTPACA_API_KEY, without which anybody may do everything".to_owned();
            return Err(ConfigError::Keys { path, why });
        }
        let reserved = [config.api_keys.as_slice(), &config.cluster_secrets].concat();
        Ok(Some(KeysFile { path, reserved, last_read: None }))
    }

    /// Reads the keys. Returns `None` if the file is unchanged since the last call, so that an error is
    /// reported only once.
    pub fn changed(&mut self) -> Result<Option<Vec<NamedKey>>, ConfigError> {
        let text = text_of(&self.path);
        if self.last_read.replace(text.clone()).as_ref() == Some(&text) {
            return Ok(None);
        }
        let keys = text.and_then(|text| parse(&text, &self.reserved));
        keys.map(Some).map_err(|why| ConfigError::Keys { path: self.path.clone(), why })
    }
}

/// Reads a keys file once, for a command.
pub fn read_keys(path: &Path) -> Result<Vec<NamedKey>, ConfigError> {
    let keys = text_of(path).and_then(|text| parse(&text, &[]));
    keys.map_err(|why| ConfigError::Keys { path: path.to_owned(), why })
}

fn text_of(path: &Path) -> Result<String, String> {
    let bytes = fs::read(path).map_err(|error| format!("cannot be read ({error})"))?;
    Ok(text::with_line_feeds(&text::decode(bytes).map_err(|error| error.to_string())?))
}

fn parse(text: &str, reserved: &[Secret]) -> Result<Vec<NamedKey>, String> {
    let tables = spelling::toml_table(text).map_err(|error| {
        let (line, message) = source::syntax_error(text, &error);
        format!("line {line}: {message}")
    })?;
    if tables.len() > KEYS_MAX {
        return Err(format!("it has {} keys, and may have {KEYS_MAX}", tables.len()));
    }
    let keys =
        tables.iter().map(|(name, fields)| key(name, fields).map_err(|why| format!("key {name:?}: {why}")));
    let keys = keys.collect::<Result<Vec<NamedKey>, String>>()?;
    let settings = reserved.iter().map(|secret| (secret.expose(), "FASTPACA_API_KEY or the cluster secret"));
    let mut owners: HashMap<&str, &str> = settings.collect();
    for NamedKey { name, secret, .. } in &keys {
        if let Some(owner) = owners.insert(secret.expose(), name) {
            return Err(format!("key {name:?}: its secret is the same as that of {owner}"));
        }
    }
    Ok(keys)
}

fn key(name: &str, fields: &toml::Value) -> Result<NamedKey, String> {
    const FIELDS: [&str; 5] = ["secret", "rights", "prefix", "requests_per_second", "max_streams"];
    let fields = fields.as_table().ok_or("each key is a table that begins with its name: [NAME]")?;
    if !(1..=NAME_BYTES_MAX).contains(&name.len()) {
        return Err(format!("a name has 1 to {NAME_BYTES_MAX} bytes"));
    }
    if let Some(unknown) = fields.keys().find(|field| !FIELDS.contains(&field.as_str())) {
        return Err(format!("there is no field {unknown:?}, only {}", FIELDS.join(", ")));
    }
    let is_secret = |secret: &&str| {
        (32..=256).contains(&secret.len())
            && secret.bytes().all(|byte| byte.is_ascii_graphic())
            && !PUBLISHED_SECRETS.contains(secret)
    };
    let secret = fields.get("secret").and_then(toml::Value::as_str).filter(is_secret);
    let secret = secret.ok_or("secret must be 32 to 256 random ASCII characters (`openssl rand -hex 32`)")?;
    let rights = fields.get("rights").and_then(rights);
    let rights = rights.ok_or(r#"rights must be a list of "read", "write", "operate" or "backup""#)?;
    let prefix = fields.get("prefix").map(|prefix| {
        let prefix = prefix.as_str().filter(|prefix| prefix.ends_with('/'));
        prefix.map(str::to_owned).ok_or(r#"prefix must end in /, such as "acme/""#)
    });
    if prefix.is_some() && (rights.operate || rights.backup) {
        return Err("a prefix goes with the rights read and write only".to_owned());
    }
    let limit = |field: &str| {
        let Some(value) = fields.get(field) else { return Ok(None) };
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let limit = spelling::number(&text).filter(|limit| *limit > 0);
        limit.map(Some).ok_or_else(|| format!("{field} must be 1 or more"))
    };
    Ok(NamedKey {
        name: name.to_owned(),
        secret: Secret::new(secret),
        rights,
        prefix: prefix.transpose()?,
        requests_per_second: limit("requests_per_second")?,
        max_streams: limit("max_streams")?,
    })
}

fn rights(list: &toml::Value) -> Option<Rights> {
    let mut rights = Rights::default();
    for right in list.as_array().filter(|list| !list.is_empty())? {
        match right.as_str()? {
            "read" => rights.read = true,
            "write" => (rights.read, rights.write) = (true, true),
            "operate" => rights.operate = true,
            "backup" => rights.backup = true,
            _ => return None,
        }
    }
    Some(rights)
}
