//! The HTTP and websocket API: translates requests into calls of `shards`. Only this module knows JSON
//! fields and status codes.
//!
//! Reading order: `routes::table`, a handler (`handlers::append`), `extract` for what handlers take from a
//! request, `wire` for the bytes, `error` for the table of errors, `access` for who may do what,
//! `app::middleware` for what happens around every handler, `serve` for connections.
//!
//! There are no accounts and no sessions, and no state that would have to survive a restart.

mod access;
mod app;
mod body_parser;
mod console;
mod error;
mod extract;
mod frames;
mod handlers;
mod history;
mod log_detail;
mod neighbours;
mod openapi;
mod origin;
mod precondition;
mod replies;
mod returned;
mod routes;
mod scope;
mod serve;
mod stream;
mod transport;
mod windows;
mod wire;

pub(crate) use self::access::{check_claims, sign_token};
pub use self::app::App;
pub(crate) use self::error::{LOST_MESSAGE, SAFE_TO_RETRY};
pub use self::routes::route_names;
pub use self::serve::serve;
pub use self::transport::peer_upgrades::{PeerAcceptor, PeerIo, Unproven};
pub(crate) use self::wire::cursor;
pub use self::wire::names::NARROWING;

/// The `Content-Type` of responses. Without a charset, text is decoded as Latin-1 by Python's `requests`, and
/// by older versions of Dart's `http`.
const JSON_UTF8: &str = "application/json; charset=utf-8";
const EVENT_STREAM_UTF8: &str = "text/event-stream; charset=utf-8";
