//! The price catalogue: providers' machines, with the source and date of each price. [`super::cost`]
//! calculates costs from it.

use serde::{Deserialize, Serialize};

use super::workload::{BadInput, toml_fault};

/// The catalogue that is used when none is given.
const BUILT_IN: &str = include_str!("catalogue.toml");
/// Version of the file format.
const VERSION: u64 = 1;

/// Providers and their plans.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Catalogue {
    version: u64,
    #[serde(rename = "provider")]
    pub providers: Vec<Provider>,
}

#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Provider {
    pub name: String,
    pub title: String,
    pub currency: String,
    pub source: String,
    pub date: String,
    /// Monthly price of a GB on a separate volume.
    #[serde(default)]
    pub disk_gb_month: Option<f64>,
    #[serde(rename = "plan")]
    pub plans: Vec<MachinePlan>,
    /// A managed Postgres, if the provider has one.
    #[serde(default)]
    pub database: Option<MachinePlan>,
    /// Further sizes of managed Postgres.
    #[serde(default)]
    pub databases: Vec<MachinePlan>,
    #[serde(default)]
    pub database_disk_gb_month: Option<f64>,
}

#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct MachinePlan {
    pub name: String,
    pub vcpu: u64,
    pub memory_gib: u64,
    #[serde(default)]
    pub disk_gb: Option<u64>,
    pub price_low: f64,
    pub price_high: f64,
}

impl Catalogue {
    /// The catalogue that is compiled in.
    pub fn built_in() -> Catalogue {
        Catalogue::parse("the built-in catalogue", BUILT_IN).expect("a test reads it")
    }

    /// Parses a catalogue. `file` names it in errors.
    pub fn parse(file: &str, text: &str) -> Result<Catalogue, BadInput> {
        let reject = |why: String| BadInput::File { file: file.to_owned(), why };
        let catalogue: Catalogue = toml::from_str(text).map_err(|error| reject(toml_fault(text, &error)))?;
        if catalogue.version != VERSION {
            return Err(reject(format!("version {}: expected {VERSION}", catalogue.version)));
        }
        for provider in &catalogue.providers {
            let of_disks = [provider.disk_gb_month, provider.database_disk_gb_month];
            if of_disks.into_iter().flatten().any(|price| !(price >= 0.0 && price.is_finite())) {
                return Err(reject(format!("{}: the price of a GB is no amount", provider.name)));
            }
            for plan in provider.plans.iter().chain(&provider.databases()) {
                let fits = plan.vcpu > 0 && plan.memory_gib > 0 && plan.price_low >= 0.0;
                if !fits || plan.price_high < plan.price_low || !plan.price_high.is_finite() {
                    return Err(reject(format!(
                        "{}, {}: sizes above 0 and prices from low to high",
                        provider.name, plan.name
                    )));
                }
            }
        }
        Ok(catalogue)
    }

    /// Keeps only this provider, if one is named.
    pub fn only(mut self, provider: Option<&str>) -> Result<Catalogue, BadInput> {
        let Some(name) = provider else { return Ok(self) };
        let known: Vec<String> = self.providers.iter().map(|provider| provider.name.clone()).collect();
        self.providers.retain(|provider| provider.name.eq_ignore_ascii_case(name));
        if self.providers.is_empty() {
            return Err(BadInput::value("provider", name, format!("one of {}", known.join(", "))));
        }
        Ok(self)
    }
}

impl Provider {
    /// Every managed Postgres.
    pub fn databases(&self) -> Vec<MachinePlan> {
        self.database.iter().chain(&self.databases).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::advise::cost::{Cost, Need};

    fn cost(
        provider: &str,
        nodes: u64,
        node: (u64, u64, u64),
        database: Option<(u64, u64, u64)>,
    ) -> Option<Cost> {
        let need = |(vcpu, memory_gib, disk_gb)| Need { vcpu, memory_gib, disk_gb };
        let catalogue = Catalogue::built_in().only(Some(provider)).unwrap();
        catalogue.providers[0].cost(nodes, need(node), database.map(need))
    }

    /// The cheapest sufficient machine is chosen, and it is not oversized.
    #[test]
    fn each_provider_has_a_machine_near_to_what_is_needed() {
        for (provider, machine) in [
            ("hetzner", "CAX11"),
            ("aws", "c7g.large with 40 GB"),
            ("digitalocean", "s-2vcpu-4gb"),
            ("vps", "dedicated"),
        ] {
            assert_eq!(cost(provider, 1, (2, 4, 40), None).unwrap().of, machine);
        }
        assert_eq!(cost("hetzner", 1, (2, 5, 40), None).unwrap().of, "CAX21");
        assert!(cost("hetzner", 1, (17, 4, 40), None).is_none());
        assert!(cost("vps", 1, (2, 4, 1_000), None).is_none(), "there is no larger disk for it");
    }

    #[test]
    fn the_disk_and_the_database_are_in_the_price() {
        // 3 × (4.50 + 1,000 × 0.044).
        let hetzner = cost("hetzner", 3, (2, 4, 1_000), None).unwrap();
        assert_eq!((hetzner.amount().as_str(), hetzner.of.as_str()), ("EUR 146", "3 × CAX11 with 1,000 GB"));
        // 52.93 + 40 × 0.08, and 232.14 + 100 × 0.115 for one that has 8 GiB or more for 4 vCPU.
        let aws = cost("aws", 1, (2, 4, 40), Some((4, 8, 100))).unwrap();
        assert_eq!(
            (aws.amount().as_str(), aws.of.as_str()),
            ("USD 300", "c7g.large with 40 GB, db.m6g.xlarge with 100 GB")
        );
        // Without a managed database, Postgres gets its own machine.
        let own = cost("hetzner", 3, (2, 4, 40), Some((4, 8, 80))).unwrap();
        assert_eq!((own.amount().as_str(), own.of.as_str()), ("EUR 21", "3 × CAX11, CAX21 for Postgres"));
        // 8 vCPU are not priced as 4.
        let four = Some((4, 8, 40));
        let eight = Some((8, 16, 40));
        for provider in ["hetzner", "aws", "digitalocean"] {
            let price = |database| cost(provider, 3, (2, 4, 40), database).unwrap().high;
            assert!(price(eight) > price(four), "{provider}");
        }
        for provider in ["hetzner", "aws", "digitalocean", "vps"] {
            assert!(cost(provider, 3, (4, 8, 400), four).unwrap().without.is_empty(), "{provider}");
        }
    }

    const OWN: &str = "version = 1\n[[provider]]\nname = \"x\"\ntitle = \"X\"\ncurrency = \"EUR\"\nsource = \"me\"\ndate = \"today\"\n\
                       disk_gb_month = 0.1\n[[provider.plan]]\nname = \"p\"\nvcpu = 4\nmemory_gib = 8\ndisk_gb = 10\nprice_low = 5\nprice_high = 6\n\
                       [provider.database]\nname = \"d\"\nvcpu = 4\nmemory_gib = 8\nprice_low = 7\nprice_high = 7\n";

    #[test]
    fn a_catalogue_of_ones_own_replaces_it() {
        let cost = |text: &str, database| {
            let catalogue = Catalogue::parse("c.toml", text).unwrap();
            let need = Need { vcpu: 1, memory_gib: 1, disk_gb: 30 };
            catalogue.providers[0].cost(2, need, database).unwrap()
        };
        let plain = cost(OWN, None);
        assert_eq!((plain.low, plain.high, plain.without.len()), (16.0, 18.0, 0));
        // Parts without a price are named.
        let with_database = cost(OWN, Some(Need { vcpu: 4, memory_gib: 8, disk_gb: 50 }));
        assert_eq!(
            (with_database.low, with_database.without),
            (23.0, vec!["50 GB of disk of the database".to_owned()])
        );
        let unknown_disk = OWN.replace("disk_gb_month = 0.1\n", "").replace("disk_gb = 10\n", "");
        assert_eq!(cost(&unknown_disk, None).without, ["30 GB of disk a node"]);
        let catalogue = Catalogue::parse("c.toml", OWN).unwrap();
        let rejection = catalogue.only(Some("X")).unwrap().only(Some("y")).unwrap_err().to_string();
        assert!(rejection.contains("--provider y: expected one of x"), "{rejection}");
    }

    #[test]
    fn what_is_no_catalogue_is_rejected() {
        for bad in [
            "version = 2\nprovider = []",
            "version = 1",
            "nonsense",
            &OWN.replace("price_high = 6", "price_high = 4"),
            &OWN.replace("disk_gb_month = 0.1", "disk_gb_month = nan"),
        ] {
            assert!(
                Catalogue::parse("c.toml", bad).unwrap_err().to_string().starts_with("c.toml: "),
                "{bad}"
            );
        }
    }
}
