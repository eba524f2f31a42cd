//! Runs one established connection: sends the frames of its outbox, passes received frames to its handler,
//! and sends pings.

use std::future::Future;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{SplitSink, SplitStream};
use futures_util::{SinkExt, StreamExt};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;

use super::Lane;
use super::beats::Beats;
use super::frame::{FRAME_BYTES_MAX, Frame, Violation};
use super::outbox::Outbox;
use crate::metrics::Metrics;

/// Time between two heartbeats: `HEARTBEAT` on the control connection, and `QUIET_HEARTBEAT` on the others. A
/// heartbeat sends a ping if nothing was received since the previous heartbeat.
const HEARTBEAT: Duration = Duration::from_millis(250);
const QUIET_HEARTBEAT: Duration = Duration::from_secs(2);
/// Every n-th heartbeat sends a ping regardless of traffic, to measure the round-trip time.
const PING_EVERY: u32 = 16;
/// A connection is given up after this many heartbeats without a frame from the other side.
const MISSED_HEARTBEATS_MAX: u32 = 12;
/// A connection is given up if the other side accepts no data for this long.
const WRITE_STALL_MAX: Duration = Duration::from_secs(10);
/// Buffers of the websocket, per connection. Written frames are flushed once the outbox is empty.
const READ_BUFFER_BYTES: usize = 8 << 10;
const WRITE_BUFFER_BYTES: usize = 128 << 10;

/// How often the writer yields to other tasks, in total, before it flushes written frames. A few yields save
/// CPU, and further ones bring no gain (`docs/decisions/007-fewer-calls-and-flushes-for-a-quorum-append.md`).
/// The control connection never yields: its frames are few and urgent, so a yield would only waste a system
/// call.
fn turns_before_flush(lane: Lane) -> usize {
    if lane == Lane::Control { 0 } else { 6 }
}

/// What a connection does with the frames that carry calls.
pub(crate) trait Handler {
    /// Handles a frame. No further frame is read until this returns, which makes the other side wait.
    fn on_frame(&mut self, frame: Frame) -> impl Future<Output = Result<(), Violation>> + Send;

    /// Called with the round-trip time of each ping.
    fn on_rtt(&mut self, _rtt: Duration) {}
}

/// The settings of every websocket between nodes.
pub(crate) fn websocket_config() -> WebSocketConfig {
    WebSocketConfig::default()
        .max_message_size(Some(FRAME_BYTES_MAX))
        .max_frame_size(Some(FRAME_BYTES_MAX))
        .read_buffer_size(READ_BUFFER_BYTES)
        .write_buffer_size(WRITE_BUFFER_BYTES)
        .max_write_buffer_size(WRITE_BUFFER_BYTES + 2 * FRAME_BYTES_MAX)
}

/// Runs a connection until it breaks, and returns why it did. The outbox is closed then. All connections of a
/// node have the same `beats`.
pub(crate) async fn run<IO, H>(
    socket: WebSocketStream<IO>,
    outbox: &Outbox,
    lane: Lane,
    beats: Beats,
    metrics: &Metrics,
    handler: &mut H,
) -> String
where
    IO: AsyncRead + AsyncWrite + Unpin,
    H: Handler,
{
    let (sink, stream) = socket.split();
    let pulse = Pulse::new();
    let _closing = CloseOnDrop(outbox);
    tokio::select! {
        biased;
        why = write(sink, outbox, lane, metrics, &pulse) => why,
        why = read(stream, outbox, handler, &pulse) => why,
        why = beat(outbox, lane, beats, &pulse) => why,
    }
}

/// Closes the outbox, also if the connection's task is dropped, so that waiting callers learn of it.
struct CloseOnDrop<'a>(&'a Outbox);

impl Drop for CloseOnDrop<'_> {
    fn drop(&mut self) {
        self.0.close();
    }
}

async fn write<IO: AsyncRead + AsyncWrite + Unpin>(
    mut sink: SplitSink<WebSocketStream<IO>, Message>,
    outbox: &Outbox,
    lane: Lane,
    metrics: &Metrics,
    pulse: &Pulse,
) -> String {
    let frames = metrics.peer_frames_sent.of(lane as usize);
    let bytes = metrics.peer_bytes_sent.of(lane as usize);
    while let Ok(first) = outbox.next().await {
        pulse.writing();
        let mut frame = Some(first);
        let mut turns = turns_before_flush(lane);
        while let Some(next) = frame {
            let encoded = next.encode();
            frames.inc();
            bytes.inc_by(encoded.len() as u64);
            if let Err(error) = sink.feed(Message::Binary(encoded)).await {
                return error.to_string();
            }
            pulse.writing();
            frame = next_to_flush(outbox, &mut turns).await;
        }
        if let Err(error) = sink.flush().await {
            return error.to_string();
        }
        pulse.written();
    }
    "closed here".to_owned()
}

/// The next frame, if one arrives before the buffer should be flushed. Yields to other tasks first, since
/// they may be about to queue a frame. A flush costs a system call on this node and a wake-up on the other,
/// which is more than many frames cost.
async fn next_to_flush(outbox: &Outbox, turns: &mut usize) -> Option<Frame> {
    loop {
        match outbox.try_next().unwrap_or(None) {
            None if *turns > 0 => *turns -= 1,
            frame => return frame,
        }
        tokio::task::yield_now().await;
    }
}

async fn read<IO: AsyncRead + AsyncWrite + Unpin, H: Handler>(
    mut stream: SplitStream<WebSocketStream<IO>>,
    outbox: &Outbox,
    handler: &mut H,
    pulse: &Pulse,
) -> String {
    loop {
        let frame = match stream.next().await {
            Some(Ok(Message::Binary(bytes))) => Frame::decode(bytes),
            Some(Ok(Message::Ping(_) | Message::Pong(_))) => continue,
            Some(Ok(Message::Close(_))) | None => return "closed by the other side".to_owned(),
            Some(Ok(Message::Text(_) | Message::Frame(_))) => Err(Violation::UnknownKind),
            Some(Err(error)) => return error.to_string(),
        };
        pulse.busy(true);
        let taken = match frame {
            Ok(Frame::Ping { stamp }) => {
                outbox.pong(stamp);
                Ok(())
            }
            Ok(Frame::Pong { stamp }) => {
                handler.on_rtt(Duration::from_micros(pulse.now_us().saturating_sub(stamp)));
                Ok(())
            }
            Ok(frame) => handler.on_frame(frame).await,
            Err(violation) => Err(violation),
        };
        pulse.busy(false);
        if let Err(violation) = taken {
            return format!("the other side sent {violation}");
        }
    }
}

/// Sends pings. Ends when the other side is silent, or accepts no data, for too long.
async fn beat(outbox: &Outbox, lane: Lane, beats: Beats, pulse: &Pulse) -> String {
    let every = if lane == Lane::Control { HEARTBEAT } else { QUIET_HEARTBEAT };
    loop {
        let beat = pulse.beat();
        if pulse.silence() > MISSED_HEARTBEATS_MAX {
            return "the other side is silent".to_owned();
        }
        if every * pulse.stall() > WRITE_STALL_MAX {
            return "the other side takes nothing".to_owned();
        }
        // While this side handles a frame, it answers no pings. So it sends its own pings to show that it is
        // alive.
        if pulse.is_busy() || pulse.silence() > 1 || beat % PING_EVERY == 1 {
            outbox.ping(pulse.now_us());
        }
        beats.wait(every).await;
    }
}

/// Signs of life. Each is recorded as the heartbeat in which it was seen, so that the clock is not read for
/// each frame.
struct Pulse {
    start: Instant,
    /// Heartbeats so far.
    beats: AtomicU32,
    /// The heartbeat in which the last frame was received.
    heard: AtomicU32,
    /// The heartbeat in which the other side last accepted data, while there is more to write. Otherwise 0.
    writing: AtomicU32,
    /// Whether a frame is being handled.
    is_busy: AtomicBool,
}

impl Pulse {
    fn new() -> Pulse {
        Pulse {
            start: Instant::now(),
            beats: AtomicU32::new(1),
            heard: AtomicU32::new(1),
            writing: AtomicU32::new(0),
            is_busy: AtomicBool::new(false),
        }
    }

    fn now_us(&self) -> u64 {
        self.start.elapsed().as_micros() as u64
    }

    /// Returns the number of this heartbeat, from 1.
    fn beat(&self) -> u32 {
        self.beats.fetch_add(1, Ordering::Relaxed)
    }

    fn writing(&self) {
        self.writing.store(self.beats.load(Ordering::Relaxed), Ordering::Relaxed);
    }

    fn written(&self) {
        self.writing.store(0, Ordering::Relaxed);
    }

    /// Called before and after a frame is handled. While this side is busy, the silence of the other does not
    /// count.
    fn busy(&self, is_busy: bool) {
        self.is_busy.store(is_busy, Ordering::Relaxed);
        self.heard.store(self.beats.load(Ordering::Relaxed), Ordering::Relaxed);
    }

    fn is_busy(&self) -> bool {
        self.is_busy.load(Ordering::Relaxed)
    }

    /// Heartbeats since the last frame from the other side.
    fn silence(&self) -> u32 {
        if self.is_busy() {
            return 0;
        }
        self.beats.load(Ordering::Relaxed) - self.heard.load(Ordering::Relaxed)
    }

    /// Heartbeats since the other side last accepted data, while there is more to write.
    fn stall(&self) -> u32 {
        match self.writing.load(Ordering::Relaxed) {
            0 => 0,
            since => self.beats.load(Ordering::Relaxed) - since,
        }
    }
}

/// The total length of a body's parts. A body has few parts, and none if it is empty.
pub(crate) fn length(body: &[Bytes]) -> usize {
    body.iter().map(Bytes::len).sum()
}
