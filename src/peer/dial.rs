//! Maintains the link to one address: dials it, identifies the node there, runs the three connections, and
//! redials when the link breaks.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_tungstenite::tungstenite::Error;
use tokio_tungstenite::tungstenite::error::ProtocolError;
use tokio_tungstenite::{WebSocketStream, client_async_with_config};
use tokio_util::sync::CancellationToken;

use super::Lane;
use super::caller::{Caller, ResponseReader};
use super::connection::{run, websocket_config};
use super::greet::{DISMISSED, GreetError, Greeted, HANDSHAKE_TIMEOUT, dialled};
use super::hello::Reason;
use super::links::{Link, LinkState};
use super::peers::PeersState;
use crate::config::PEER_PATH;
use crate::tls;

/// The pause between attempts. It doubles each time, and is shortened by a random part of up to a half.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// The pause before an address is tried again that leads to this node itself, or to a node that already has a
/// link.
const RECHECK: Duration = Duration::from_secs(5);
/// An address is not reported as unreachable for this long, since its node may be starting together with this
/// one.
const START_GRACE: Duration = Duration::from_secs(3);
/// A connection that lasted this long does not count as a failed attempt.
const STABLE_AFTER: Duration = Duration::from_secs(1);

/// Why there is no link if only one of two nodes has TLS.
const HAS_TLS: &str =
    "the node seems to speak TLS, and this one does not: set FASTPACA_TLS_CERT on all nodes or on none";
const HAS_NO_TLS: &str =
    "the node seems to speak no TLS, and this one does: set FASTPACA_TLS_CERT on all nodes or on none";

/// The network and the randomness that dialling uses. Simulations supply their own implementation.
pub(crate) trait Network: Send + Sync + 'static {
    fn connect(&self, to: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Io>>>;

    /// A random number, so that nodes do not all pause for the same time.
    fn random(&self) -> u32;
}

/// The network of the system.
pub(crate) struct Tcp;

impl Network for Tcp {
    fn connect(&self, to: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Io>>> {
        Box::pin(async move {
            let stream = TcpStream::connect(to).await?;
            // Frames are written whole and responses are awaited, so waiting for more data would only delay
            // them.
            stream.set_nodelay(true)?;
            Ok(Box::new(stream) as Box<dyn Io>)
        })
    }

    fn random(&self) -> u32 {
        getrandom::u32().unwrap_or(u32::MAX)
    }
}

/// A connection, with or without TLS.
pub(crate) trait Io: AsyncRead + AsyncWrite + Unpin + Send {}

impl<IO: AsyncRead + AsyncWrite + Unpin + Send> Io for IO {}

type Socket = WebSocketStream<Box<dyn Io>>;

/// Dials until `stop` is cancelled.
pub(crate) async fn keep(shared: Arc<PeersState>, address: SocketAddr, stop: CancellationToken) {
    let mut backoff = Backoff::default();
    let first_dial = Instant::now();
    let mut is_unlogged = false;
    loop {
        let began = Instant::now();
        let state = tokio::select! {
            biased;
            () = stop.cancelled() => return,
            state = attempt(&shared, address) => state,
        };
        if began.elapsed() > STABLE_AFTER {
            backoff = Backoff::default();
        }
        let pause = match state {
            LinkState::Myself | LinkState::Duplicate => RECHECK,
            _ => backoff.next(shared.network.random()),
        };
        let is_duplicate = state == LinkState::Duplicate;
        // Subscribe before publishing the state, so that a link that goes down in between is not missed.
        let freed = shared.link_freed.notified();
        is_unlogged |= shared.links.set_state(address, state.clone());
        let may_be_starting = matches!(state, LinkState::Down(_)) && first_dial.elapsed() < START_GRACE;
        if !may_be_starting && std::mem::take(&mut is_unlogged) {
            log_state(address, state);
        }
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = tokio::time::sleep(pause) => {}
            () = freed, if is_duplicate => {}
        }
    }
}

fn log_state(address: SocketAddr, state: LinkState) {
    match state {
        LinkState::Down(reason) => tracing::warn!(event = "peer_unreachable", peer = %address, reason),
        LinkState::Myself => tracing::info!(event = "peer_is_this_node", peer = %address),
        LinkState::Duplicate => tracing::info!(event = "peer_known_by_another_address", peer = %address),
        LinkState::Dialling | LinkState::Up => {}
    }
}

/// Runs one link from dialling to its end. Returns the state of the address then.
async fn attempt(shared: &Arc<PeersState>, address: SocketAddr) -> LinkState {
    let (socket, greeted) = match connect(shared, address, Lane::Control).await {
        Ok(connected) => connected,
        Err(error) => {
            if error.rejection().is_some_and(|rejection| rejection.reason == Reason::Yourself) {
                return LinkState::Myself;
            }
            shared.count_rejection(&error);
            return LinkState::Down(error.to_string());
        }
    };
    let remote = greeted.remote(address).await;
    let link = Arc::new(Link::new(remote, &greeted.proven.hello, greeted.stop.child_token()));
    if !shared.links.claim(address, &link) {
        return LinkState::Duplicate;
    }
    let held = ClaimedLink::new(shared, link.clone());
    let remote = &link.remote;
    let node = &remote.name;
    let incarnation = remote.incarnation;
    tracing::info!(event = "peer_link_up", node, incarnation, peer = %address, protocol = remote.protocol);
    for lane in [Lane::Log, Lane::Bulk] {
        shared.runtime_of(lane).spawn(keep_lane(shared.clone(), link.clone(), address, lane));
    }
    let why = drive(shared, &link, Lane::Control, socket, greeted).await;
    shared.metrics.peer_reconnects_total.inc();
    tracing::warn!(event = "peer_link_down", node, incarnation, peer = %address, reason = why);
    drop(held);
    LinkState::Down(why)
}

/// A link that was claimed. Dropping this ends and releases it.
struct ClaimedLink<'a> {
    shared: &'a Arc<PeersState>,
    link: Arc<Link>,
}

impl<'a> ClaimedLink<'a> {
    fn new(shared: &'a Arc<PeersState>, link: Arc<Link>) -> ClaimedLink<'a> {
        shared.metrics.peer_links_up.inc();
        ClaimedLink { shared, link }
    }
}

impl Drop for ClaimedLink<'_> {
    fn drop(&mut self) {
        self.shared.metrics.peer_links_up.dec();
        self.link.down.cancel();
        self.shared.links.release(&self.link);
        self.shared.link_freed.notify_waiters();
    }
}

/// Keeps the log or bulk connection of a link open while the link is up.
async fn keep_lane(shared: Arc<PeersState>, link: Arc<Link>, address: SocketAddr, lane: Lane) {
    let mut backoff = Backoff::default();
    let keeping = async {
        loop {
            let began = Instant::now();
            let why = match connect(&shared, address, lane).await {
                Ok((_, greeted)) if greeted.proven.hello.instance != link.instance => {
                    "another node responds there".to_owned()
                }
                Ok((socket, greeted)) => drive(&shared, &link, lane, socket, greeted).await,
                Err(error) => error.to_string(),
            };
            shared.metrics.peer_reconnects_total.inc();
            let node = &link.remote.name;
            let lane = lane.label();
            tracing::info!(event = "peer_connection_lost", node, lane, peer = %address, reason = why);
            if began.elapsed() > STABLE_AFTER {
                backoff = Backoff::default();
            }
            tokio::time::sleep(backoff.next(shared.network.random())).await;
        }
    };
    tokio::select! {
        biased;
        () = link.down.cancelled() => {}
        () = keeping => {}
    }
}

/// Runs one connection of a link to its end, and returns why it ended.
async fn drive(
    shared: &Arc<PeersState>,
    link: &Link,
    lane: Lane,
    socket: Socket,
    greeted: Greeted,
) -> String {
    let settings = &shared.settings;
    let caller = Arc::new(Caller::new(lane, greeted.proven.hello.body_bytes_max as usize));
    let _lane = OpenLane { link, lane, caller: caller.clone() };
    link.set_lane(lane, Some(caller.clone()));
    let rtt_us = if lane == Lane::Control { link.rtt_us.clone() } else { Arc::default() };
    let mut responses = ResponseReader::new(caller.clone(), lane, settings.body_bytes_max as usize, rtt_us);
    tokio::select! {
        biased;
        why = run(socket, &caller.outbox, lane, shared.beats, &shared.metrics, &mut responses) => why,
        () = link.down.cancelled() => DISMISSED.to_owned(),
    }
}

/// A connection that accepts calls until this is dropped.
struct OpenLane<'a> {
    link: &'a Link,
    lane: Lane,
    caller: Arc<Caller>,
}

impl Drop for OpenLane<'_> {
    fn drop(&mut self) {
        self.link.set_lane(self.lane, None);
        self.caller.close();
    }
}

async fn connect(
    shared: &Arc<PeersState>,
    address: SocketAddr,
    lane: Lane,
) -> Result<(Socket, Greeted), GreetError> {
    let connecting = async {
        let stream = shared.network.connect(address).await.map_err(|error| error.to_string())?;
        let stream = match &shared.settings.tls {
            None => stream,
            Some(tls) => match tls.connect(address.ip(), stream).await {
                Ok(stream) => Box::new(stream) as Box<dyn Io>,
                Err(error) if tls::is_plaintext_response(&error) => return Err(HAS_NO_TLS.to_owned()),
                Err(error) => return Err(format!("no TLS with the node: {error}")),
            },
        };
        let url = format!("ws://{address}{PEER_PATH}?lane={}", lane.label());
        let upgraded = client_async_with_config(url, stream, Some(websocket_config())).await;
        upgraded.map(|(socket, _)| socket).map_err(|error| match error {
            // A node with TLS responds to plain HTTP with an alert.
            Error::Protocol(ProtocolError::HttparseError(_)) if shared.settings.tls.is_none() => {
                HAS_TLS.to_owned()
            }
            error => format!("no link: {error}"),
        })
    };
    let connected = tokio::time::timeout(HANDSHAKE_TIMEOUT, connecting).await;
    let mut socket =
        connected.unwrap_or_else(|_| Err("no connection in time".to_owned())).map_err(GreetError::Io)?;
    let greeted = dialled(shared, &mut socket, lane).await?;
    Ok((socket, greeted))
}

/// Pauses that grow, with a random part so that nodes do not dial in step.
#[derive(Default)]
struct Backoff {
    attempts: u32,
}

impl Backoff {
    fn next(&mut self, random: u32) -> Duration {
        let whole = (BACKOFF_MIN * 2u32.saturating_pow(self.attempts.min(16))).min(BACKOFF_MAX);
        self.attempts += 1;
        whole.mul_f64(0.5 + 0.5 * f64::from(random) / f64::from(u32::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_to_their_bound() {
        let mut backoff = Backoff::default();
        let pauses: Vec<Duration> = (0..40u32).map(|n| backoff.next(n << 26)).collect();
        assert!(pauses[0] <= BACKOFF_MIN && pauses[0] >= BACKOFF_MIN / 2);
        assert!(pauses[39] <= BACKOFF_MAX && pauses[39] >= BACKOFF_MAX / 2);
    }
}
