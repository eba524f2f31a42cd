//! A websocket client for a conversation's stream.

use super::client::text_of;
use super::process::Process;
use futures_util::StreamExt;
use serde_json::Value;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::tungstenite::{Error, Message};
use tokio_tungstenite::{MaybeTlsStream, WebSocketStream, connect_async_with_config};

/// Longest wait for a frame that must arrive.
const FRAME_MAX: Duration = Duration::from_secs(30);

pub struct Stream(WebSocketStream<MaybeTlsStream<TcpStream>>);

/// The next thing that happens on a stream.
#[derive(Debug, PartialEq)]
pub enum Next {
    /// A frame other than `ping`.
    Frame(Value),
    /// The server closed the stream with this code.
    Closed(u16),
    /// The connection broke without a close frame.
    Lost,
}

impl Stream {
    /// Opens the stream after `cursor`, the last version that was processed.
    pub async fn open(process: &Process, id: &str, cursor: u64) -> Result<Stream, Error> {
        Stream::open_at(process.address(), id, cursor).await
    }

    /// Like [`Stream::open`], with an address.
    pub async fn open_at(address: SocketAddr, id: &str, cursor: u64) -> Result<Stream, Error> {
        let url = format!("ws://{address}/v1/conversations/{id}/stream?cursor={cursor}");
        // A message may be larger than the client takes by default.
        let config = WebSocketConfig::default().max_message_size(None).max_frame_size(None);
        connect_async_with_config(url, Some(config), false).await.map(|(stream, _)| Stream(stream))
    }

    /// Waits for the next frame or the end, up to [`FRAME_MAX`].
    pub async fn next(&mut self) -> Next {
        tokio::time::timeout(FRAME_MAX, self.next_whenever()).await.expect("a frame or an end comes in time")
    }

    /// Waits for the next frame or the end without a limit.
    pub async fn next_whenever(&mut self) -> Next {
        loop {
            match self.0.next().await {
                Some(Ok(Message::Text(text))) => {
                    let frame: Value = serde_json::from_str(&text).expect("a frame is JSON");
                    if frame["type"] != "ping" {
                        return Next::Frame(frame);
                    }
                }
                Some(Ok(Message::Close(close))) => {
                    return Next::Closed(close.map_or(1005, |close| close.code.into()));
                }
                Some(Ok(_)) => {}
                Some(Err(_)) | None => return Next::Lost,
            }
        }
    }
}

/// What a client has received of a conversation, over any number of connections.
#[derive(Debug, Default)]
pub struct Received {
    /// The last version, from which the next connection continues.
    pub cursor: u64,
    /// The texts of the events with their seqs.
    pub events: Vec<(u64, String)>,
}

impl Received {
    /// Takes the next frame. Versions must rise one by one, even across connections. Returns `false` for a
    /// frame that repeats a version that was already received.
    pub fn take(&mut self, frame: &Value) -> Result<bool, String> {
        let version = frame["version"].as_u64().unwrap_or_default();
        if frame["type"] == "window" && version <= self.cursor {
            return Ok(false);
        }
        if version != self.cursor + 1 || frame["type"] == "gap" || frame["type"] == "reset" {
            return Err(format!("after version {} came {frame}", self.cursor));
        }
        self.cursor = version;
        if frame["type"] == "event" {
            let seq = frame["seq"].as_u64().unwrap_or_default();
            self.events.push((seq, text_of(&frame["event"]).to_owned()));
        }
        Ok(true)
    }
}
