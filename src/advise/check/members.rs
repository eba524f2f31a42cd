//! The cluster, as its nodes see it in `/v1/cluster`: groups, leaders, links, and who is down.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{Down, Observed, Seen, Unseen};
use crate::advise::thresholds::Signal;

/// The result of querying one node.
#[derive(Debug, Clone, PartialEq)]
pub struct Asked {
    /// The `host:port` that was queried.
    pub address: String,
    /// Why the node gave no response at all.
    pub unreached: Option<String>,
    /// Its response to `/v1/cluster`, or why there is none.
    pub view: Result<Value, String>,
}

/// A member, combined from the views of all nodes that responded.
#[derive(Debug, Default)]
struct Member<'a> {
    name: &'a str,
    address: &'a str,
    /// How many nodes have a link to this member, including the member itself.
    seen_by: usize,
    seconds: Option<u64>,
    why: Option<&'a str>,
}

/// The values of the cluster, and the nodes that do not respond.
pub fn cluster_values(asked: &[Asked]) -> Observed {
    let views: Vec<&Value> = asked.iter().filter_map(|node| node.view.as_ref().ok()).collect();
    let members = members(&views);
    let mut observed = Observed::default();
    for member in members.values().filter(|member| member.seen_by == 0) {
        observed.down.push(Down {
            name: Some(member.name.to_owned()),
            address: member.address.to_owned(),
            seconds: member.seconds,
            why: member.why.unwrap_or("no link to it").to_owned(),
            members: members.len(),
        });
    }
    add_unreached(&mut observed, asked, members.len());
    let somebody_responds = asked.iter().any(|node| node.unreached.is_none());
    if somebody_responds {
        observed.values = of_views(&views, &members, asked, observed.down.len());
    }
    // The status omits `zones` unless a node has one.
    if let Some(zones) = views.iter().find_map(|view| view.get("zones")) {
        let at_risk = zones["groups_at_risk"].as_f64();
        observed.values.extend(at_risk.map(|groups| Seen::new(Signal::ZoneRisk, "cluster", Ok(groups))));
        observed.zone_advice = zones["advice"].as_str().map(|advice| advice.trim_end_matches('.').to_owned());
    }
    for node in views.first().into_iter().flat_map(|view| nodes(view)) {
        if let (Some(name), Some(detail)) = (node["name"].as_str(), node["demotion"]["detail"].as_str()) {
            observed.values.push(Seen::new(Signal::NodeDemoted, name, Ok(1.0)));
            observed.demotions.insert(name.to_owned(), detail.to_owned());
        }
    }
    observed
}

/// Members by their ids.
fn members<'a>(views: &[&'a Value]) -> BTreeMap<&'a str, Member<'a>> {
    let mut members: BTreeMap<&str, Member> = BTreeMap::new();
    for node in views.iter().flat_map(|view| nodes(view)) {
        let text = |name: &str| node[name].as_str();
        let id = text("id").or(text("name")).unwrap_or_default();
        let member = members.entry(id).or_default();
        member.name = text("name").unwrap_or(id);
        member.address = text("address").unwrap_or_default();
        member.seen_by += usize::from(node["link"] != "down");
        member.seconds = member.seconds.max(node["link_seconds"].as_u64());
        member.why = member.why.or(text("link_error"));
    }
    members
}

fn nodes(view: &Value) -> impl Iterator<Item = &Value> {
    view["nodes"].as_array().into_iter().flatten()
}

/// Adds the nodes that did not respond. They are usually members that the cluster reports as down, perhaps
/// under another address.
fn add_unreached(observed: &mut Observed, asked: &[Asked], members: usize) {
    let is_known = |node: &&Asked| observed.down.iter().any(|down| down.address == node.address);
    let unreached: Vec<&Asked> =
        asked.iter().filter(|node| node.unreached.is_some()).filter(|node| !is_known(node)).collect();
    let of_other_addresses =
        observed.down.iter().filter(|down| !asked.iter().any(|node| node.address == down.address)).count();
    if unreached.len() <= of_other_addresses {
        return;
    }
    let somebody_responds = unreached.len() < asked.len();
    // The cluster reaches all its members, so the fault must be on the path from this machine.
    let is_up_for_others = members >= asked.len();
    for node in unreached {
        let down = Down {
            name: None,
            address: node.address.clone(),
            seconds: None,
            why: node.unreached.clone().unwrap_or_default(),
            members: asked.len(),
        };
        let list =
            if somebody_responds && !is_up_for_others { &mut observed.down } else { &mut observed.silent };
        list.push(down);
    }
}

fn of_views(views: &[&Value], members: &BTreeMap<&str, Member>, asked: &[Asked], down: usize) -> Vec<Seen> {
    let cluster = |signal, value| Seen::new(signal, "cluster", value);
    let Some(view) = views.first() else {
        let rejected =
            asked.iter().filter(|node| node.unreached.is_none()).find_map(|node| node.view.as_ref().err());
        let why = Unseen::Missing(rejected.cloned().unwrap_or_default());
        let signals =
            [Signal::GroupsWithoutLeader, Signal::LinksMissing, Signal::RoundTrip, Signal::LeaderImbalance];
        let missing = signals.map(|signal| cluster(signal, Err(why.clone())));
        return [cluster(Signal::NodeDown, Ok(down as f64))].into_iter().chain(missing).collect();
    };
    // A node that nobody reaches is reported as down, and not also as a missing link.
    let is_down = |node: &Value| {
        let id = node["id"].as_str().or(node["name"].as_str()).unwrap_or_default();
        members.get(id).is_some_and(|member| member.seen_by == 0)
    };
    let missing = |view: &Value| nodes(view).filter(|node| node["link"] == "down" && !is_down(node)).count();
    let links = views.iter().map(|view| missing(view)).max().unwrap_or(0);
    // A single node has no round trips.
    let round_trips = views.iter().flat_map(|view| nodes(view)).filter_map(|node| node["rtt_us"].as_f64());
    vec![
        cluster(Signal::NodeDown, Ok(down as f64)),
        cluster(Signal::GroupsWithoutLeader, groups_without_leader(view)),
        cluster(Signal::LinksMissing, Ok(links as f64)),
        cluster(Signal::RoundTrip, Ok(round_trips.fold(0.0, f64::max) / 1e3)),
        cluster(Signal::LeaderImbalance, Ok(leader_imbalance(view))),
    ]
}

/// The number of groups without a leader. Includes the meta group, as the alert does. The meta group's number
/// follows those of the conversation groups.
fn groups_without_leader(view: &Value) -> Result<f64, Unseen> {
    let own = view["groups"].as_u64().map(|number| number.to_string());
    let own_is_led = own.is_some_and(|number| view["leaders_by_group"][number].is_string());
    let of_conversations = view["groups_without_leader"].as_f64();
    of_conversations
        .map(|groups| groups + f64::from(u8::from(!own_is_led)))
        .ok_or_else(|| Unseen::Missing("no groups_without_leader in /v1/cluster".to_owned()))
}

/// The highest number of leaders on a node, relative to the mean. As in the alert, nodes that are down or
/// draining report no leaders, and demoted nodes are left out.
fn leader_imbalance(view: &Value) -> f64 {
    let up = nodes(view).filter(|node| node["link"] != "down" && node["demotion"].is_null());
    let leaders: Vec<f64> = up.filter_map(|node| node["leaders"].as_f64()).collect();
    let mean = leaders.iter().sum::<f64>() / leaders.len().max(1) as f64;
    if mean > 0.0 { leaders.iter().copied().fold(0.0, f64::max) / mean } else { 0.0 }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn node(name: &str, state: &str, link: &str, leaders: u64) -> Value {
        let rtt_us = (link == "up").then_some(leaders * 10);
        json!({"id": name, "name": name, "address": format!("{name}:4000"), "link": link, "leaders": leaders, "state": state,
            "rtt_us": rtt_us, "link_seconds": 12})
    }

    fn view(nodes: &[Value]) -> Value {
        json!({"groups": 256, "groups_without_leader": 3, "leaders_by_group": {"256": "a"}, "nodes": nodes})
    }

    fn responds(address: &str, view: &Value) -> Asked {
        Asked { address: address.into(), unreached: None, view: Ok(view.clone()) }
    }

    fn silent(address: &str) -> Asked {
        Asked { address: address.into(), unreached: Some("refused".into()), view: Err("refused".into()) }
    }

    fn values(observed: &Observed) -> Vec<f64> {
        observed.values.iter().map(|seen| seen.value.clone().unwrap()).collect()
    }

    #[test]
    fn the_cluster_is_judged_by_its_own_response() {
        let draining = view(&[
            node("a", "active", "up", 150),
            node("b", "active", "up", 90),
            node("c", "draining", "up", 0),
        ]);
        assert_eq!(values(&cluster_values(&[responds("a:4000", &draining)])), [0.0, 3.0, 0.0, 1.5, 1.875]);
        let without_own = json!({"groups": 256, "groups_without_leader": 0, "leaders_by_group": {}});
        assert_eq!(cluster_values(&[responds("a", &without_own)]).values[1].value, Ok(1.0));
        assert!(cluster_values(&[responds("a", &json!({}))]).values[1].value.is_err());
    }

    #[test]
    fn a_demoted_node_is_named_and_is_no_imbalance() {
        let mut demoted = node("c", "active", "up", 0);
        demoted["demotion"] = json!({"reason": "slow", "detail": "It was late."});
        let view = view(&[node("a", "active", "up", 150), node("b", "active", "up", 100), demoted]);
        let observed = cluster_values(&[responds("a:4000", &view), responds("b:4000", &view)]);
        assert_eq!(values(&observed)[4..], [1.2, 1.0]);
        let findings = super::super::judge(&observed).findings;
        let finding = findings.iter().find(|finding| finding.threshold == "node_demoted").unwrap();
        assert!(finding.of == "c" && finding.action.starts_with("It was late."), "{finding:?}");
    }

    #[test]
    fn a_node_that_is_down_is_named_once() {
        let lost = view(&[
            node("a", "active", "up", 150),
            node("b", "active", "up", 100),
            node("c", "active", "down", 0),
        ]);
        let both = [responds("a:4000", &lost), responds("b:4000", &lost)];
        // The result is equal whether the node was queried, queried under another address, or not queried.
        for third in [None, Some(silent("c:4000")), Some(silent("10.0.0.3:4000"))] {
            let asked: Vec<Asked> = both.iter().cloned().chain(third).collect();
            let observed = cluster_values(&asked);
            assert_eq!(values(&observed), [1.0, 3.0, 0.0, 1.5, 1.2]);
            assert!(observed.silent.is_empty());
            let [down] = observed.down.as_slice() else { panic!("{observed:?}") };
            assert_eq!((down.name.as_deref(), down.seconds, down.members), (Some("c"), Some(12), 3));
        }
    }

    #[test]
    fn a_link_that_only_some_lack_is_no_lost_node() {
        let here = view(&[
            node("a", "active", "up", 1),
            node("b", "active", "up", 1),
            node("c", "active", "down", 1),
        ]);
        let there =
            view(&[node("a", "active", "up", 1), node("b", "active", "up", 1), node("c", "active", "up", 1)]);
        let observed = cluster_values(&[responds("a", &here), responds("b", &there)]);
        assert_eq!(values(&observed)[..3], [0.0, 3.0, 1.0]);
        assert!(observed.down.is_empty());
    }

    #[test]
    fn who_does_not_respond_is_down_unless_others_have_a_link_to_it() {
        let alone = view(&[node("a", "active", "up", 257)]);
        let observed = cluster_values(&[responds("a:4000", &alone), silent("b:4000")]);
        assert_eq!((observed.down.len(), observed.silent.len()), (1, 0), "two systems, one of them lost");
        let whole = view(&[node("a", "active", "up", 150), node("b", "active", "up", 100)]);
        let observed = cluster_values(&[responds("a:4000", &whole), silent("b:4000")]);
        assert_eq!((observed.down.len(), observed.silent.len()), (0, 1), "the way from here");
        let none = cluster_values(&[silent("a:4000"), silent("b:4000")]);
        assert_eq!((none.values.len(), none.down.len(), none.silent.len()), (0, 0, 2));
        // Without a key there is no cluster status, so a node that does not respond counts as lost.
        let keyless = Asked { view: Err("needs a key".into()), ..responds("a:4000", &whole) };
        let observed = cluster_values(&[keyless, silent("b:4000")]);
        assert_eq!(observed.down.len(), 1);
        assert_eq!(observed.values[1].value, Err(Unseen::Missing("needs a key".into())));
    }
}
