//! Checks the values of options that several commands have.

use std::collections::BTreeMap;

use clap::Args;
use jiff::Timestamp;
use serde::Serialize;
use serde_json::json;
use serde_json::value::RawValue;

use crate::config::spelling;

/// Metadata to write.
#[derive(Debug, Args)]
pub(super) struct MetadataArgs {
    /// A JSON object, or KEY=VALUE for a string. May be repeated. With `put`, an object replaces all
    /// metadata, and KEY=VALUE keeps the other keys.
    #[arg(long, value_name = "JSON|KEY=VALUE", value_parser = object_or_pair)]
    metadata: Vec<Metadata>,
}

/// The value of one `--metadata`.
#[derive(Debug, Clone)]
struct Metadata {
    object: String,
    is_pair: bool,
}

impl MetadataArgs {
    /// Whether metadata was given, and only as KEY=VALUE.
    pub(super) fn is_pairs(&self) -> bool {
        !self.metadata.is_empty() && self.metadata.iter().all(|given| given.is_pair)
    }

    /// The text of one JSON object. If a key is repeated, its last value wins.
    pub(super) fn object(&self) -> Option<String> {
        if self.metadata.len() <= 1 {
            return self.metadata.first().map(|given| given.object.clone());
        }
        let fields = |object| serde_json::from_str::<BTreeMap<String, &RawValue>>(object).unwrap_or_default();
        let merged: BTreeMap<_, _> = self.metadata.iter().flat_map(|given| fields(&given.object)).collect();
        serde_json::to_string(&merged).ok()
    }
}

/// An option as a further field of a JSON object, with its leading comma. Empty if it was not given.
pub(super) fn field(name: &str, value: Option<impl Serialize>) -> String {
    value.map(|value| format!(r#","{name}":{}"#, json!(value))).unwrap_or_default()
}

fn object_or_pair(given: &str) -> Result<Metadata, String> {
    if given.trim_start().starts_with(['{', '[']) {
        return Ok(Metadata { object: object(given)?, is_pair: false });
    }
    let (key, value) = pair(given).map_err(|_| "it must be a JSON object or KEY=VALUE")?;
    Ok(Metadata { object: json!({key: value}).to_string(), is_pair: true })
}

/// Accepts the text of a JSON object and returns it unchanged.
pub(super) fn object(given: &str) -> Result<String, String> {
    let value: &RawValue = serde_json::from_str(given).map_err(|error| error.to_string())?;
    if value.get().starts_with('{') {
        Ok(given.to_owned())
    } else {
        Err("it must be a JSON object".to_owned())
    }
}

/// Accepts KEY=VALUE.
pub(super) fn pair(given: &str) -> Result<(String, String), String> {
    let (key, value) = given.split_once('=').ok_or("it must be KEY=VALUE")?;
    Ok((key.to_owned(), value.to_owned()))
}

/// Accepts a whole number, also with separators.
pub(super) fn number(given: &str) -> Result<u64, String> {
    let number = spelling::number(given.trim().trim_start_matches('+'));
    number.ok_or_else(|| "it must be a whole number, such as 4000 or 4,000".to_owned())
}

/// Accepts a number of seconds, or a duration with a unit.
pub(super) fn seconds(given: &str) -> Result<u64, String> {
    let given = given.trim().trim_start_matches('+').to_ascii_lowercase();
    // A bare `m` is ambiguous: somebody who means six months must not lose a conversation after six minutes.
    if given.ends_with('m') {
        return Err("m could be minutes or months: write min, or d for days".to_owned());
    }
    spelling::seconds(&given)
        .ok_or_else(|| "it must be seconds, or a duration such as 15min, 12h or 30d".to_owned())
}

/// Accepts a time, or a day, which begins at midnight UTC.
pub(super) fn time(given: &str) -> Result<Timestamp, String> {
    let time = given.parse::<Timestamp>().or_else(|_| format!("{given}T00:00:00Z").parse::<Timestamp>());
    time.map_err(|_| "it must be a day, or a time such as 2026-11-21T08:00:00Z".to_owned())
}

/// Accepts how long to measure.
pub(super) fn measuring_seconds<const LEAST: u64>(given: &str) -> Result<u64, String> {
    let seconds = Some(seconds(given)?).filter(|seconds| (LEAST..=3_600).contains(seconds));
    seconds.ok_or_else(|| format!("it must be from {LEAST} to 3600 seconds"))
}

/// Warns if `--prefix` is empty, which an unset shell variable can cause by accident.
pub(super) fn warn_if_empty(prefix: Option<&str>) {
    if prefix == Some("") {
        super::remark("--prefix is empty, so it selects every conversation");
    }
}
