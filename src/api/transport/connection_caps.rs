//! Limits the open connections: in total, and per address, so that one address cannot take all of them.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use parking_lot::Mutex;
use prometheus::IntGauge;

/// Slots for connections beyond the limit, reserved for other nodes and for monitoring, because clients may
/// take all other slots. A connection that does not soon show that it is one of these is closed.
pub(crate) const RESERVED: usize = 64;
/// The most reserved slots that one address may have.
pub(crate) const RESERVED_PER_ADDRESS_MAX: usize = RESERVED / 4;

/// Limits the open connections, in total and per address.
pub(crate) struct ConnectionCaps {
    total_max: usize,
    per_address_max: usize,
    open: Mutex<Open>,
    gauge: Option<IntGauge>,
}

#[derive(Default)]
struct Open {
    total: usize,
    by_address: HashMap<IpAddr, usize>,
}

/// One admitted connection. Dropping it frees its slot.
pub(crate) struct ConnectionPermit {
    caps: Arc<ConnectionCaps>,
    address: IpAddr,
}

impl ConnectionPermit {
    pub(crate) fn is_of(&self, caps: &Arc<ConnectionCaps>) -> bool {
        Arc::ptr_eq(&self.caps, caps)
    }
}

impl ConnectionCaps {
    /// `gauge` shows how many connections are open.
    pub(crate) fn new(
        total_max: usize,
        per_address_max: usize,
        gauge: Option<IntGauge>,
    ) -> Arc<ConnectionCaps> {
        Arc::new(ConnectionCaps { total_max, per_address_max, open: Mutex::default(), gauge })
    }

    /// Admits a connection from `address`, unless a limit is reached.
    pub(crate) fn admit(self: &Arc<Self>, address: IpAddr) -> Option<ConnectionPermit> {
        let address = owner(address);
        let mut open = self.open.lock();
        if open.total >= self.total_max {
            return None;
        }
        let here = open.by_address.entry(address).or_default();
        if *here >= self.per_address_max {
            return None;
        }
        *here += 1;
        open.total += 1;
        self.gauge.iter().for_each(IntGauge::inc);
        Some(ConnectionPermit { caps: self.clone(), address })
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut open = self.caps.open.lock();
        open.total -= 1;
        self.caps.gauge.iter().for_each(IntGauge::dec);
        if let Entry::Occupied(mut here) = open.by_address.entry(self.address) {
            *here.get_mut() -= 1;
            if *here.get() == 0 {
                here.remove();
            }
        }
    }
}

/// What counts as one address: an IPv4 address, or the /64 network that a single IPv6 subscriber has.
fn owner(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => {
            let [a, b, c, d, ..] = address.segments();
            IpAddr::V6(Ipv6Addr::new(a, b, c, d, 0, 0, 0, 0))
        }
        v4 => v4,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::Metrics;

    #[test]
    fn connections_are_capped_in_all_and_per_address() {
        let caps = ConnectionCaps::new(3, 2, None);
        let [a, b] = [IpAddr::from([10, 0, 0, 1]), IpAddr::from([10, 0, 0, 2])];
        let first = caps.admit(a).expect("room");
        let _second = caps.admit(a).expect("room");
        assert!(caps.admit(a).is_none(), "per address");
        let _third = caps.admit(b).expect("room");
        assert!(caps.admit(b).is_none(), "in all");
        drop(first);
        assert!(caps.admit(a).is_some());
    }

    #[test]
    fn a_closed_address_leaves_nothing_behind() {
        let gauge = Metrics::new().connections.clone();
        let caps = ConnectionCaps::new(10, 10, Some(gauge.clone()));
        let permit = caps.admit(IpAddr::from([10, 0, 0, 1]));
        assert_eq!(gauge.get(), 1);
        drop(permit);
        assert!(caps.open.lock().by_address.is_empty());
        assert_eq!(gauge.get(), 0);
    }

    #[test]
    fn one_ipv6_network_counts_as_one_address() {
        let of = |text: &str| owner(text.parse().expect("an address"));
        assert_eq!(of("2001:db8::1"), of("2001:db8::ffff"));
        assert_ne!(of("2001:db8::1"), of("2001:db8:0:1::1"));
        assert_eq!(of("::ffff:10.0.0.1"), of("10.0.0.1"));
    }
}
