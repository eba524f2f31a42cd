//! Accepts connections from other nodes: checks the request for an upgrade, responds to it, and hands the
//! connection on.
//!
//! This module does not know what runs the connections, nor which protocol they speak; it only limits their
//! number. Nodes prove who they are by a handshake of their own, so no API key is needed. Until then the
//! other side may be anybody, so the connection also counts as a client's. Not part of the API document.

use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};

use axum::response::Response;
use http::Request;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::connection_caps::{ConnectionCaps, ConnectionPermit};
use super::websocket_handshake::{accept_key, switching};
use crate::api::error::ApiError;

/// Maximum number of connections from other nodes: three for each node, and room for those that have not
/// proven to be nodes yet.
const CONNECTIONS_MAX: usize = 512;
/// The maximum number of connections that have not proven to be nodes yet. The remaining slots are kept for
/// nodes.
const UNPROVEN_MAX: usize = 256;
/// The maximum number of unproven connections from one address, so that one address cannot lock out others.
const UNPROVEN_PER_ADDRESS_MAX: usize = UNPROVEN_MAX / 8;

/// An upgraded connection, inside TLS if the listener speaks it.
pub type PeerIo = TokioIo<Upgraded>;

/// Runs connections from other nodes.
pub trait PeerAcceptor: Send + Sync + 'static {
    /// Runs one connection to its end. Dropping the future ends the connection. `unproven` must be dropped
    /// once the other side has proven to be a node.
    fn accept(
        &self,
        io: PeerIo,
        from: SocketAddr,
        unproven: Unproven,
    ) -> Pin<Box<dyn Future<Output = ()> + Send>>;
}

/// The slots that a connection takes until the other side has proven to be a node.
pub struct Unproven {
    _here: ConnectionPermit,
    /// The connection's slot among all connections of the listener.
    _connection: Arc<ConnectionPermit>,
}

pub(crate) struct PeerUpgrades {
    acceptor: OnceLock<Arc<dyn PeerAcceptor>>,
    slots: Arc<Semaphore>,
    unproven: Arc<ConnectionCaps>,
    open: TaskTracker,
    closing: CancellationToken,
}

impl PeerUpgrades {
    pub(crate) fn new() -> PeerUpgrades {
        PeerUpgrades {
            acceptor: OnceLock::new(),
            slots: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
            unproven: ConnectionCaps::new(UNPROVEN_MAX, UNPROVEN_PER_ADDRESS_MAX, None),
            open: TaskTracker::new(),
            closing: CancellationToken::new(),
        }
    }

    /// Sets what runs the connections. Only the first call counts.
    pub(crate) fn set_acceptor(&self, acceptor: Arc<dyn PeerAcceptor>) {
        let _ = self.acceptor.set(acceptor);
    }

    /// Responds to a request for [`crate::config::PEER_PATH`].
    pub(crate) fn respond<B: Send + 'static>(
        &self,
        request: Request<B>,
        from: SocketAddr,
        connection: Arc<ConnectionPermit>,
    ) -> Result<Response, ApiError> {
        let accept = accept_key(&request)
            .ok_or_else(|| ApiError::InvalidRequest("Not a websocket handshake over HTTP/1.1".into()))?;
        let closed = || ApiError::Unavailable("this node takes no connections of other nodes now".into());
        let acceptor =
            self.acceptor.get().filter(|_| !self.closing.is_cancelled()).ok_or_else(closed)?.clone();
        let here = self.unproven.admit(from.ip()).ok_or_else(closed)?;
        let slot = self.slots.clone().try_acquire_owned().map_err(|_| closed())?;
        let unproven = Unproven { _here: here, _connection: connection };
        let upgrade = hyper::upgrade::on(request);
        let closing = self.closing.clone();
        self.open.spawn(async move {
            let _slot = slot;
            let running = async {
                if let Ok(upgraded) = upgrade.await {
                    acceptor.accept(TokioIo::new(upgraded), from, unproven).await;
                }
            };
            tokio::select! {
                () = running => {}
                () = closing.cancelled() => {}
            }
        });
        Ok(switching(accept))
    }

    /// Ends all connections.
    pub(crate) async fn close(&self) {
        self.closing.cancel();
        self.open.close();
        self.open.wait().await;
    }
}

#[cfg(test)]
mod tests {
    use super::super::websocket_handshake::tests::request;
    use super::*;
    use crate::config::PEER_PATH;

    /// Passes every connection to a channel.
    struct Forward(tokio::sync::mpsc::UnboundedSender<(PeerIo, SocketAddr, Unproven)>);

    impl PeerAcceptor for Forward {
        fn accept(
            &self,
            io: PeerIo,
            from: SocketAddr,
            unproven: Unproven,
        ) -> Pin<Box<dyn Future<Output = ()> + Send>> {
            self.0.send((io, from, unproven)).expect("somebody waits for it");
            Box::pin(std::future::pending())
        }
    }

    /// One slot for a connection, and the limit that it counts against.
    fn connection() -> (Arc<ConnectionCaps>, Arc<ConnectionPermit>) {
        let caps = ConnectionCaps::new(1, 1, None);
        let permit = caps.admit([127, 0, 0, 1].into()).expect("room");
        (caps, Arc::new(permit))
    }

    /// One connection that is served by `upgrades` alone. Returns the client's end and the listener's
    /// address.
    async fn served(upgrades: &Arc<PeerUpgrades>) -> (tokio::net::TcpStream, SocketAddr) {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("bound");
        let (client, accepted) = tokio::join!(tokio::net::TcpStream::connect(address), listener.accept());
        let (stream, from) = accepted.expect("accepted");
        let upgrades = upgrades.clone();
        let service = hyper::service::service_fn(move |request| {
            let accepted = upgrades.respond(request, from, connection().1);
            let response = accepted.unwrap_or_else(axum::response::IntoResponse::into_response);
            std::future::ready(Ok::<_, std::convert::Infallible>(response))
        });
        tokio::spawn(async move {
            let http = hyper::server::conn::http1::Builder::new();
            let _ = http.serve_connection(TokioIo::new(stream), service).with_upgrades().await;
        });
        (client.expect("connected"), address)
    }

    #[tokio::test]
    async fn an_upgraded_connection_is_handed_on_and_ends_on_close() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        let upgrades = Arc::new(PeerUpgrades::new());
        let (stream, address) = served(&upgrades).await;
        let url = format!("ws://{address}{PEER_PATH}");
        let early = tokio_tungstenite::client_async(&url, stream).await;
        assert!(early.expect_err("it has no acceptor yet").to_string().contains("503"));

        let (sender, mut accepted) = tokio::sync::mpsc::unbounded_channel();
        upgrades.set_acceptor(Arc::new(Forward(sender)));
        let (stream, address) = served(&upgrades).await;
        let client_address = stream.local_addr().expect("connected");
        let url = format!("ws://{address}{PEER_PATH}");
        let (client, _) = tokio_tungstenite::client_async(&url, stream).await.expect("upgraded");
        let (mut io, from, _unproven) = accepted.recv().await.expect("entered");
        assert_eq!(from, client_address);
        let mut stream = client.into_inner();
        stream.write_all(b"hi").await.expect("connected");
        let mut bytes = [0; 2];
        io.read_exact(&mut bytes).await.expect("connected");
        assert_eq!(&bytes, b"hi");

        upgrades.close().await;
        let (stream, address) = served(&upgrades).await;
        let url = format!("ws://{address}{PEER_PATH}");
        assert!(tokio_tungstenite::client_async(&url, stream).await.is_err(), "closed");
    }

    #[tokio::test]
    async fn one_address_cannot_keep_others_out() {
        let upgrades = PeerUpgrades::new();
        upgrades.set_acceptor(Arc::new(Forward(tokio::sync::mpsc::unbounded_channel().0)));
        let connects =
            |from: [u8; 4]| upgrades.respond(request(|_| {}), (from, 1).into(), connection().1).is_ok();
        let entered = (0..CONNECTIONS_MAX).filter(|_| connects([10, 0, 0, 1])).count();
        assert_eq!(entered, UNPROVEN_PER_ADDRESS_MAX);
        assert!(connects([10, 0, 0, 2]), "another address");
    }

    #[tokio::test]
    async fn a_connection_counts_among_all_until_it_has_proven_itself() {
        let upgrades = Arc::new(PeerUpgrades::new());
        let (sender, mut accepted) = tokio::sync::mpsc::unbounded_channel();
        upgrades.set_acceptor(Arc::new(Forward(sender)));
        let (caps, permit) = connection();
        let permit = std::sync::Mutex::new(Some(permit));
        let (client, server) = tokio::io::duplex(4 << 10);
        let serving = upgrades.clone();
        let service = hyper::service::service_fn(move |request| {
            let permit = permit.lock().expect("one thread").take().expect("one request");
            let accepted = serving.respond(request, ([127, 0, 0, 1], 1).into(), permit);
            let response = accepted.unwrap_or_else(axum::response::IntoResponse::into_response);
            std::future::ready(Ok::<_, std::convert::Infallible>(response))
        });
        let http = hyper::server::conn::http1::Builder::new();
        let serving = http.serve_connection(TokioIo::new(server), service).with_upgrades();
        let url = format!("ws://x{PEER_PATH}");
        let (served, upgraded) = tokio::join!(serving, tokio_tungstenite::client_async(&url, client));
        served.expect("upgraded");
        let _client = upgraded.expect("upgraded");
        let (_io, _, unproven) = accepted.recv().await.expect("entered");
        assert!(caps.admit([127, 0, 0, 1].into()).is_none(), "it still has its slot");
        drop(unproven);
        assert!(caps.admit([127, 0, 0, 1].into()).is_some());
        assert_eq!(upgrades.slots.available_permits(), CONNECTIONS_MAX - 1);
    }
}
