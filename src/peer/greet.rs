//! The handshake over a websocket, for both sides. It has a time limit, and every rejection is sent to the
//! other side.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message as Socketed;
use tokio_util::sync::CancellationToken;

use super::handshake::{Accepting, Dialling, Failed, Proven, welcome};
use super::hello::{HANDSHAKE_BYTES_MAX, HandshakeMessage, Hello, Rejection};
use super::peers::PeersState;
use super::{Lane, Remote};

/// Time for connecting, and again for the handshake.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for resolving an advertised name.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(1);

/// The reason that is reported when a connection ends because [`Greeted::stop`] was cancelled.
pub(crate) const DISMISSED: &str = "the node was restarted, or belongs to another cluster";

/// Why there is no connection.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum GreetError {
    #[error("rejected here: {0}")]
    RejectedHere(Rejection),
    #[error("rejected by the other side: {0}")]
    RejectedThere(Rejection),
    #[error("{0}")]
    Io(String),
}

impl From<Failed> for GreetError {
    fn from(failed: Failed) -> GreetError {
        match failed {
            Failed::Here(rejection) => GreetError::RejectedHere(rejection),
            Failed::There(rejection) => GreetError::RejectedThere(rejection),
        }
    }
}

impl GreetError {
    pub(crate) fn rejection(&self) -> Option<&Rejection> {
        match self {
            GreetError::RejectedHere(rejection) | GreetError::RejectedThere(rejection) => Some(rejection),
            GreetError::Io(_) => None,
        }
    }
}

/// A node that was admitted. It counts as connected until this is dropped.
pub(crate) struct Greeted {
    pub(crate) proven: Proven,
    /// Cancelled when the connection must end, for example because another process of the node
    /// replaced it.
    pub(crate) stop: CancellationToken,
    shared: Arc<PeersState>,
}

impl Drop for Greeted {
    fn drop(&mut self) {
        let hello = &self.proven.hello;
        self.shared.roster.lock().release(hello.node_id, hello.instance);
    }
}

impl Greeted {
    fn admit(shared: &Arc<PeersState>, proven: Proven) -> Result<Greeted, Failed> {
        let stop = shared.roster.lock().admit(&proven.hello).map_err(Failed::Here)?;
        Ok(Greeted { proven, stop, shared: shared.clone() })
    }

    /// Describes the node, which was seen at the address `seen`. Its address is the advertised one if that
    /// resolves, else `seen`.
    pub(crate) async fn remote(&self, seen: SocketAddr) -> Remote {
        let Proven { hello, protocol } = &self.proven;
        let advertised = match &hello.advertised {
            Some(name) => resolve(name).await,
            None => None,
        };
        Remote {
            node_id: hello.node_id,
            name: hello.name.clone(),
            incarnation: hello.incarnation,
            cluster: hello.cluster,
            address: advertised.unwrap_or(seen),
            protocols: (hello.protocol_min, hello.protocol_max),
            protocol: *protocol,
        }
    }
}

async fn resolve(name: &str) -> Option<SocketAddr> {
    if let Ok(address) = name.parse() {
        return Some(address);
    }
    let found = tokio::time::timeout(RESOLVE_TIMEOUT, tokio::net::lookup_host(name)).await;
    match found {
        Ok(Ok(mut addresses)) => addresses.next(),
        _ => None,
    }
}

/// Runs the handshake as the side that dialled.
pub(crate) async fn dialled<IO: AsyncRead + AsyncWrite + Unpin>(
    shared: &Arc<PeersState>,
    socket: &mut WebSocketStream<IO>,
    lane: Lane,
) -> Result<Greeted, GreetError> {
    let (dialling, first) = Dialling::start(shared.settings.secrets.clone(), own_hello(shared, lane));
    let handshake = async {
        send(socket, first).await?;
        let challenge = receive(socket).await?;
        let (greeted, proof) = match dialling.on_challenge(&challenge) {
            Ok((proven, proof)) => (Greeted::admit(shared, proven), proof),
            Err(failed) => (Err(failed), Vec::new()),
        };
        let greeted = or_tell(socket, greeted).await?;
        send(socket, proof).await?;
        let verdict = receive(socket).await?;
        or_tell(socket, Dialling::on_verdict(&verdict)).await?;
        Ok(greeted)
    };
    bounded(handshake).await
}

/// Runs the handshake as the side that was dialled.
pub(crate) async fn accepted<IO: AsyncRead + AsyncWrite + Unpin>(
    shared: &Arc<PeersState>,
    socket: &mut WebSocketStream<IO>,
) -> Result<Greeted, GreetError> {
    let handshake = async {
        let hello = receive(socket).await?;
        let own = own_hello(shared, Lane::Control);
        let result = Accepting::on_hello(shared.settings.secrets.clone(), own, &hello);
        let (accepting, challenge) = or_tell(socket, result).await?;
        send(socket, challenge).await?;
        let proof = receive(socket).await?;
        let greeted = accepting.on_proof(&proof).and_then(|proven| Greeted::admit(shared, proven));
        let greeted = or_tell(socket, greeted).await?;
        send(socket, welcome()).await?;
        Ok(greeted)
    };
    bounded(handshake).await
}

async fn bounded<T>(handshake: impl Future<Output = Result<T, GreetError>>) -> Result<T, GreetError> {
    let late = |_| GreetError::Io("no handshake in time".to_owned());
    tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await.map_err(late)?
}

fn own_hello(shared: &PeersState, lane: Lane) -> Hello {
    let settings = &shared.settings;
    let mut nonce = [0; 32];
    getrandom::fill(&mut nonce).expect("the system has random numbers");
    Hello {
        protocol_min: settings.protocols.0,
        protocol_max: settings.protocols.1,
        lane,
        node_id: settings.node_id,
        instance: shared.instance,
        incarnation: settings.incarnation,
        cluster: shared.roster.lock().cluster(),
        port: settings.listen_port,
        body_bytes_max: settings.body_bytes_max,
        nonce,
        name: settings.name.clone(),
        advertised: settings.advertise.clone(),
        keys: settings.secrets.ids(),
        markers: shared.markers.lock().clone(),
    }
}

/// Returns `result`. If this side has rejected the handshake, first sends the rejection to the other side.
async fn or_tell<IO: AsyncRead + AsyncWrite + Unpin, T>(
    socket: &mut WebSocketStream<IO>,
    result: Result<T, Failed>,
) -> Result<T, GreetError> {
    if let Err(Failed::Here(rejection)) = &result {
        // If sending fails, the other side is gone, so the connection ends anyway.
        let _ = send(socket, HandshakeMessage::Rejection(rejection.clone()).encode()).await;
        let _ = socket.close(None).await;
    }
    Ok(result?)
}

async fn send<IO: AsyncRead + AsyncWrite + Unpin>(
    socket: &mut WebSocketStream<IO>,
    message: Vec<u8>,
) -> Result<(), GreetError> {
    let sent = socket.send(Socketed::Binary(Bytes::from(message))).await;
    sent.map_err(|error| GreetError::Io(error.to_string()))
}

async fn receive<IO: AsyncRead + AsyncWrite + Unpin>(
    socket: &mut WebSocketStream<IO>,
) -> Result<Bytes, GreetError> {
    loop {
        match socket.next().await {
            Some(Ok(Socketed::Binary(bytes))) if bytes.len() <= HANDSHAKE_BYTES_MAX => return Ok(bytes),
            Some(Ok(Socketed::Ping(_) | Socketed::Pong(_))) => {}
            Some(Ok(Socketed::Close(_))) | None => {
                return Err(GreetError::Io("closed during the handshake".to_owned()));
            }
            Some(Ok(_)) => return Err(GreetError::Io("no message of a handshake".to_owned())),
            Some(Err(error)) => return Err(GreetError::Io(error.to_string())),
        }
    }
}
