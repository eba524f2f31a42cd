//! What this node knows about the other nodes: which are linked, which respond, which groups they claim to
//! lead, which of their replicas are halted, and which nodes are demoted.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;

/// Time between two heartbeats to a node.
pub(crate) const HEARTBEAT: Duration = Duration::from_millis(250);
/// After this long without a heartbeat from the leader, a replica suspects that it is gone. A node that has
/// not responded for this long counts as out of reach.
pub(crate) const ELECTION_TIMEOUT: Duration = Duration::from_millis(1_200);
/// A leader keeps claiming the lead until voters that it needs have been silent for this long. Responses come
/// late on an overloaded machine, and elections would add to the load.
const LOST_AFTER: Duration = Duration::from_secs(5);

/// The groups that a node claims to lead, with their terms. Also lists the node's halted and silent replicas,
/// whose group numbers have the [`HALTED`] or [`SILENT`] bit.
pub(crate) type Claims = BTreeMap<u16, u64>;
/// In the group number of a claim: the node's replica of this group is halted. Older versions ignore the
/// claim, since no group has such a number.
pub(crate) const HALTED: u16 = 1 << 15;
/// A flag in the group number of a claim: the node's replica is healing, and takes no part in its group yet.
pub(crate) const SILENT: u16 = 1 << 14;

/// What this node knows about the other nodes.
#[derive(Default)]
pub(crate) struct Liveness {
    /// A `BTreeMap`, because each append and heartbeat looks nodes up here, and searching a few costs less
    /// than hashing.
    peers: Mutex<BTreeMap<u128, Peer>>,
    news: Notify,
    /// The nodes that should lead only if no other node can. This node may be among them.
    demoted: RwLock<Vec<u128>>,
}

/// What a node says of itself in its heartbeats.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Condition {
    /// The node is about to stop or cannot lead, so it should not be asked to lead.
    pub(crate) leaving: bool,
    /// Load balancers keep clients away from the node, whether its disk has space or not.
    pub(crate) unready: bool,
}

#[derive(Default)]
struct Peer {
    linked: bool,
    /// When the latest heartbeat was sent that the node has responded to.
    responded: Option<Instant>,
    /// When the latest heartbeat from the node arrived.
    heard: Option<Instant>,
    incarnation: u64,
    condition: Condition,
    claims: Claims,
}

impl Peer {
    fn is_responsive(&self) -> bool {
        self.linked && self.responded.is_some_and(|sent| sent.elapsed() < ELECTION_TIMEOUT)
    }

    fn is_heard(&self) -> bool {
        self.linked && self.heard.is_some_and(|heard| heard.elapsed() < ELECTION_TIMEOUT)
    }

    fn may_lead(&self) -> bool {
        self.is_responsive() && self.is_heard() && !self.condition.leaving
    }

    fn is_halted(&self, group: u16) -> bool {
        self.claims.contains_key(&(group | HALTED))
    }

    fn takes_appends(&self) -> bool {
        self.may_lead() && !self.condition.unready
    }
}

impl Liveness {
    /// The link to a node was established or broke.
    pub(crate) fn set_linked(&self, node: u128, linked: bool) {
        let mut peers = self.peers.lock();
        let peer = peers.entry(node).or_default();
        // Forget the last response: it may have been recorded after the old link broke, and says nothing
        // about a new link.
        peer.responded = None;
        if peer.linked && !linked {
            peer.claims.clear();
            self.news.notify_one();
        }
        peer.linked = linked;
    }

    /// A node responded to the heartbeat that was sent at `sent`. Returns whether it is the first response
    /// since the link was established.
    pub(crate) fn responded(&self, node: u128, sent: Instant) -> bool {
        let mut peers = self.peers.lock();
        let peer = peers.entry(node).or_default();
        let is_first = peer.responded.is_none();
        peer.responded = peer.responded.max(Some(sent));
        is_first
    }

    /// A heartbeat from a node arrived. It is ignored if it comes from an earlier process of that node.
    pub(crate) fn heard(
        &self,
        node: u128,
        incarnation: u64,
        condition: Condition,
        claims: Claims,
        now: Instant,
    ) {
        let mut peers = self.peers.lock();
        let peer = peers.entry(node).or_default();
        if incarnation >= peer.incarnation {
            if peer.claims != claims {
                self.news.notify_one();
            }
            *peer = Peer { heard: Some(now), incarnation, condition, claims, ..std::mem::take(peer) };
        }
    }

    /// Returns once a link has broken, or a node claims to lead other groups than before. Only one task may
    /// wait for this.
    pub(super) async fn changed(&self) {
        self.news.notified().await;
    }

    pub(crate) fn set_demoted(&self, nodes: Vec<u128>) {
        *self.demoted.write() = nodes;
    }

    /// The demoted nodes. Allocates nothing while there are none.
    pub(crate) fn demoted(&self) -> Vec<u128> {
        self.demoted.read().clone()
    }

    pub(crate) fn is_linked(&self, node: u128) -> bool {
        self.peers.lock().get(&node).is_some_and(|peer| peer.linked)
    }

    /// Whether a node has responded recently enough to count on it.
    pub(crate) fn is_responsive(&self, node: u128) -> bool {
        self.peers.lock().get(&node).is_some_and(Peer::is_responsive)
    }

    /// Whether a node's heartbeats keep arriving, however long each one takes.
    pub(crate) fn is_heard(&self, node: u128) -> bool {
        self.peers.lock().get(&node).is_some_and(Peer::is_heard)
    }

    /// Whether a node responds, and its replica of the group is neither halted nor silent.
    pub(crate) fn serves(&self, node: u128, group: u16) -> bool {
        let takes_part = |peer: &Peer| !peer.is_halted(group) && !peer.claims.contains_key(&(group | SILENT));
        self.peers.lock().get(&node).is_some_and(|peer| peer.is_responsive() && takes_part(peer))
    }

    /// The node that claims to lead a group in the highest term.
    pub(crate) fn claimant(&self, group: u16) -> Option<u128> {
        let peers = self.peers.lock();
        let claims = peers.iter().filter_map(|(node, peer)| Some((*peer.claims.get(&group)?, *node)));
        claims.max().map(|(_, node)| node)
    }

    /// Makes a node count as alive for a whole test.
    #[cfg(test)]
    pub(crate) fn assume_alive(&self, node: u128) {
        let later = Instant::now() + Duration::from_secs(3_600);
        self.set_linked(node, true);
        self.responded(node, later);
        self.heard(node, 1, Condition::default(), Claims::new(), later);
    }

    /// Whether a linked node has reported that its replica of the group is halted.
    pub(crate) fn is_halted(&self, node: u128, group: u16) -> bool {
        self.peers.lock().get(&node).is_some_and(|peer| peer.is_halted(group))
    }

    /// Whether a node is out of reach and not just slow: its link is down, or it has been silent for
    /// [`LOST_AFTER`].
    pub(crate) fn is_lost(&self, node: u128) -> bool {
        let peers = self.peers.lock();
        !peers
            .get(&node)
            .is_some_and(|peer| peer.linked && peer.responded.is_none_or(|sent| sent.elapsed() < LOST_AFTER))
    }

    /// Whether a node may be asked to lead: it responds, its heartbeats arrive, and they do not have the flag
    /// `leaving`.
    pub(crate) fn may_lead(&self, node: u128) -> bool {
        self.peers.lock().get(&node).is_some_and(Peer::may_lead)
    }

    /// Whether there is another node that can lead, and to which load balancers send clients.
    pub(crate) fn others_take_appends(&self) -> bool {
        self.peers.lock().values().any(Peer::takes_appends)
    }

    /// When the latest heartbeat from a node arrived, and whether it claimed to lead the group in this term.
    pub(super) fn heard_claim(&self, node: u128, group: u16, term: u64) -> Option<(Instant, bool)> {
        let peers = self.peers.lock();
        let peer = peers.get(&node)?;
        Some((peer.heard?, peer.claims.get(&group) == Some(&term)))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    const NODE: u128 = 7;

    fn linked() -> Liveness {
        let liveness = Liveness::default();
        liveness.set_linked(NODE, true);
        liveness
    }

    #[test]
    fn a_node_that_responds_but_is_not_heard_cannot_lead() {
        let liveness = linked();
        let start = Instant::now();
        liveness.responded(NODE, start);
        assert!(liveness.is_responsive(NODE) && !liveness.may_lead(NODE) && !liveness.others_take_appends());
        let well = Condition::default();
        liveness.heard(NODE, 1, well, Claims::new(), start);
        assert!(liveness.may_lead(NODE) && liveness.others_take_appends());
        let leaving = Condition { leaving: true, ..well };
        liveness.heard(NODE, 1, leaving, Claims::new(), start);
        assert!(!liveness.may_lead(NODE) && !liveness.others_take_appends(), "it is full or about to stop");
        let unready = Condition { unready: true, ..well };
        liveness.heard(NODE, 1, unready, Claims::new(), start);
        assert!(liveness.may_lead(NODE) && !liveness.others_take_appends(), "it is drained, or starting");
    }

    #[test]
    fn a_node_that_responds_too_late_is_heard_until_its_link_breaks() {
        let liveness = linked();
        assert!(!liveness.is_heard(NODE));
        liveness.heard(NODE, 1, Condition::default(), Claims::new(), Instant::now());
        assert!(liveness.is_heard(NODE) && !liveness.is_responsive(NODE) && !liveness.may_lead(NODE));
        liveness.set_linked(NODE, false);
        assert!(!liveness.is_heard(NODE));
    }

    /// This ends the rest of the elections. What comes while they do not wait must not be missed.
    #[test]
    fn broken_links_and_changed_claims_are_news() {
        let liveness = linked();
        let start = Instant::now();
        let has_news = || liveness.changed().now_or_never().is_some();
        let claim = |claims: &[(u16, u64)]| {
            liveness.heard(NODE, 1, Condition::default(), claims.iter().copied().collect(), start);
        };
        assert!(!has_news());
        claim(&[(3, 1)]);
        assert!(has_news());
        claim(&[(3, 1)]);
        assert!(!has_news(), "it repeats its claim");
        claim(&[(3, 2)]);
        assert!(has_news(), "it leads in another term");
        liveness.set_linked(NODE, false);
        assert!(has_news());
    }

    #[test]
    fn the_first_response_over_each_link_is_told_apart() {
        let liveness = linked();
        let start = Instant::now();
        for _ in 0..2 {
            liveness.set_linked(NODE, true);
            let are_first = [(); 3].map(|()| liveness.responded(NODE, start));
            assert_eq!(are_first, [true, false, false]);
            liveness.set_linked(NODE, false);
        }
    }

    /// Otherwise no leader here would contact the node when it is back, and tell it what it missed.
    #[test]
    fn the_last_response_of_a_node_that_stops_is_not_the_first_after_its_restart() {
        let liveness = linked();
        let start = Instant::now();
        liveness.responded(NODE, start);
        liveness.set_linked(NODE, false);
        liveness.responded(NODE, start);
        liveness.set_linked(NODE, true);
        assert!(!liveness.is_responsive(NODE));
        assert!(liveness.responded(NODE, start));
    }
}
