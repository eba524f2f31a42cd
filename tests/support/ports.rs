//! Ports for servers that must know their port before they start.

use std::net::TcpListener;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU16, Ordering};

/// The range for ports. It is below the range for outgoing connections, so that no other process takes the
/// port of a server that is down.
const PORTS: std::ops::Range<u16> = 20_000..32_000;

/// The ports of one process. Suites run at the same time, and each has servers that are down for a while.
const BLOCK: u16 = 1_000;

/// A free port. Every call returns another one, also in other processes.
pub fn free_port() -> u16 {
    /// Listens on the first port of this process's block until the process ends, so that no other process
    /// takes the block.
    static RESERVED: LazyLock<(u16, TcpListener)> = LazyLock::new(|| {
        let reserve = |first| Some((first, TcpListener::bind(("127.0.0.1", first)).ok()?));
        PORTS.step_by(BLOCK.into()).find_map(reserve).expect("there are more blocks than suites")
    });
    static TAKEN: AtomicU16 = AtomicU16::new(0);
    let first = RESERVED.0 + 1;
    for _ in 1..BLOCK {
        let port = first + TAKEN.fetch_add(1, Ordering::Relaxed) % (BLOCK - 1);
        if TcpListener::bind(("127.0.0.1", port)).is_ok() {
            return port;
        }
    }
    panic!("no port from {first} on is free");
}
