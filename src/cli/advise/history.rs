//! Reads the values of a check from Prometheus, and how long they have lasted.

use http::Method;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use crate::advise::check::{DAYS_MAX, Lasting, Seen, Unseen};
use crate::advise::thresholds::{Scope, Signal, THRESHOLDS, Threshold, Worse};
use crate::advise::today::History;
use crate::client::{Client, ClientError};

/// Seconds between two evaluations of an expression, within the time that its threshold asks for.
const STEP_SECONDS: u64 = 15;
/// Share of these evaluations that must have a value for a value to count as sustained.
const COVERED_MIN: f64 = 0.8;

/// Says where the growth of a disk is taken from.
const FREE_SPACE: &str = "its free space in Prometheus, of the last day at most";

/// Every value that Prometheus has of the nodes.
pub(super) async fn values(client: &Client) -> Result<Vec<Seen>, ClientError> {
    let mut seen = Vec::new();
    for threshold in THRESHOLDS {
        if let Some(expr) = threshold.expr {
            seen.extend(values_of(client, threshold, expr).await?);
        }
    }
    Ok(seen)
}

async fn values_of(client: &Client, threshold: &Threshold, expr: &str) -> Result<Vec<Seen>, ClientError> {
    let evaluations = (threshold.minutes * 60 / STEP_SECONDS) as f64;
    let (best, covered) = match threshold.minutes {
        // A threshold without a duration is compared with the current value only.
        0 => (Vec::new(), Vec::new()),
        minutes => {
            // If the best value was beyond the limit, all of them were.
            let best_of = if threshold.worse == Worse::Higher { "min_over_time" } else { "max_over_time" };
            let over_time = |of: &str| format!("{of}(({expr})[{minutes}m:{STEP_SECONDS}s])");
            (query(client, &over_time(best_of)).await?, query(client, &over_time("count_over_time")).await?)
        }
    };
    let momentary = query(client, expr).await?;
    let values = momentary.iter().map(|(of, now)| {
        let enough = covered.iter().any(|(node, count)| node == of && *count >= COVERED_MIN * evaluations);
        let lasting = if enough || threshold.minutes == 0 { Lasting::Sustained } else { Lasting::Momentary };
        let lasted = best.iter().find(|(node, _)| node == of).map(|(_, value)| *value);
        // With too few evaluations, the current value counts.
        let value = if lasting == Lasting::Sustained { lasted.unwrap_or(*now) } else { *now };
        let of = if threshold.scope == Scope::Cluster { "cluster" } else { of };
        // Without requests, a quantile is not a number.
        let value = if value.is_nan() { Err(Unseen::NoTraffic) } else { Ok(capped(threshold, value)) };
        let by = (threshold.signal == Signal::DiskDays).then(|| FREE_SPACE.to_owned());
        Seen { lasting, by, ..Seen::new(threshold.signal, of, value) }
    });
    Ok(values.collect())
}

/// Runs an instant query. Returns the value of each instance.
async fn query(client: &Client, expr: &str) -> Result<Vec<(String, f64)>, ClientError> {
    let path = format!("/api/v1/query?query={}", utf8_percent_encode(expr, NON_ALPHANUMERIC));
    let response = client.ask(Method::GET, &path).await?;
    let samples = response["data"]["result"].as_array().into_iter().flatten();
    Ok(samples.filter_map(sample).collect())
}

/// Caps the days until a disk is full, which are infinite if its usage does not grow.
fn capped(threshold: &Threshold, value: f64) -> f64 {
    if threshold.signal == Signal::DiskDays { value.min(DAYS_MAX) } else { value }
}

fn sample(sample: &Value) -> Option<(String, f64)> {
    let of = sample["metric"]["instance"].as_str().unwrap_or("cluster").to_owned();
    Some((of, sample["value"][1].as_str()?.parse().ok()?))
}

/// How many messages all nodes get in a day, how many in a second at the peak, and how much that grows in a
/// month.
pub(super) async fn messages(client: &Client) -> Result<History, ClientError> {
    const APPENDED: &str = "fastpaca_appended_events_total";
    let one = async |expr: String| {
        let values = query(client, &expr).await?;
        Ok::<_, ClientError>(values.first().map(|(_, value)| *value).filter(|value| value.is_finite()))
    };
    // Prometheus may have less than a week of data.
    let days = one(format!("max(count_over_time(sum({APPENDED})[7d:1h])) / 24"))
        .await?
        .unwrap_or(0.0)
        .max(1.0 / 24.0);
    let week = one(format!("sum(increase({APPENDED}[7d]))")).await?.unwrap_or(0.0);
    let earlier =
        one(format!("sum(increase({APPENDED}[7d] offset 28d))")).await?.filter(|earlier| *earlier > 0.0);
    let peak = one(format!("max_over_time(sum(rate({APPENDED}[5m]))[7d:5m])")).await?.unwrap_or(0.0);
    Ok(History {
        messages_per_day: week / days,
        peak_per_second: peak,
        growth_per_month: earlier.map(|earlier| week / earlier - 1.0),
    })
}
