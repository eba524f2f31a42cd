//! `fastpaca backups list`: shows the backups that `fastpaca restore --at` can select.

use indicatif::DecimalBytes;
use jiff::Timestamp;
use serde_json::json;

use crate::backup::continuous::catalog::Catalog;
use crate::backup::continuous::destination::Destination;
use crate::backup::continuous::name::Name;
use crate::shards::rounded;

/// Returns the text to print.
pub(super) async fn run(destination: &Destination, json: bool) -> Result<String, String> {
    let catalog = destination.list().await?;
    if json {
        return Ok(catalog.files().map(|name| json_line(&catalog, &name)).collect());
    }
    let mut text = format!("{:>7}  {:<20}  {:<10}  {:>10}  CLUSTER\n", "NUMBER", "BEGUN", "KIND", "SIZE");
    text.extend(catalog.backups().map(|name| row(&catalog, &name)));
    let summary = match catalog.newest_restorable() {
        Some(newest) => {
            let age = rounded(newest.age(Timestamp::now()));
            format!("The newest complete backup is number {}. It began {age} ago.\n", newest.number)
        }
        None => "There is no complete backup.\n".to_owned(),
    };
    Ok(text + &summary)
}

fn row(catalog: &Catalog, name: &Name) -> String {
    let Name { number, time, cluster, kind, .. } = name;
    let size = DecimalBytes(catalog.size(name)).to_string();
    let note = match catalog.chain(name) {
        None => "  (a file of its chain is missing)",
        Some(_) if *time > Timestamp::now() => "  (dated in the future, so it is not pruned)",
        Some(_) => "",
    };
    format!("{number:>7}  {time}  {:<10}  {size:>10}  {cluster:032x}{note}\n", kind.as_str())
}

fn json_line(catalog: &Catalog, name: &Name) -> String {
    let chain = catalog.chain(name).map(|chain| Vec::from_iter(chain.iter().map(Name::to_string)));
    let line = json!({
        "number": name.number, "begun_at": name.time.to_string(), "kind": name.kind.as_str(),
        "bytes": catalog.size(name), "cluster_id": format!("{:032x}", name.cluster),
        "file": name.to_string(), "chain": chain,
    });
    format!("{line}\n")
}
