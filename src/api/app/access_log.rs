//! The access log: one line for each request, or for each rejected credential, as `FASTPACA_ACCESS_LOG` says.
//!
//! A line never has a query, a header or a body, since those can hold secrets, search terms and messages. The
//! log outlives an erasure, so a line names a conversation only if the response shows that it exists.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use http::{Method, StatusCode};

use crate::api::access::{Principal, RateLimit};
use crate::api::log_detail::Detail;
use crate::api::routes::Found;
use crate::config::{AccessLogLevel, Config};
use crate::logging::ACCESS_TARGET;

/// The rate limit for log lines that no other limit bounds: those about requests that have no valid
/// credential or exceed a rate limit.
const UNBOUNDED_LINES_PER_SECOND: u64 = 10;
const UNBOUNDED_LINES_BURST: u64 = 100;
/// The logged HTTP method is truncated to this length, because a client can send a method of any length.
const METHOD_BYTES_MAX: usize = 16;

pub(super) struct AccessLog {
    level: AccessLogLevel,
    /// The name under which `FASTPACA_API_KEY` is logged. `None` if the node requires no key.
    root_name: Option<&'static str>,
    unbounded_lines: RateLimit,
    /// How many lines `unbounded_lines` has dropped since the last line was written.
    dropped: AtomicU64,
}

/// A request whose response is ready to be sent.
pub(super) struct Served<'a> {
    pub caller: &'a Principal,
    pub peer: Option<SocketAddr>,
    pub method: &'a Method,
    pub path: &'a str,
    pub found: Found<'a>,
    pub status: StatusCode,
    pub error_code: Option<&'static str>,
    pub detail: Option<&'a Detail>,
    pub request_id: &'a str,
    pub started: Instant,
}

impl AccessLog {
    /// `None` if the access log is off.
    pub(super) fn of(config: &Config) -> Option<AccessLog> {
        (config.access_log != AccessLogLevel::Off).then(|| AccessLog {
            level: config.access_log,
            root_name: (!config.api_keys.is_empty()).then_some("FASTPACA_API_KEY"),
            unbounded_lines: RateLimit::new(UNBOUNDED_LINES_PER_SECOND, UNBOUNDED_LINES_BURST),
            dropped: AtomicU64::new(0),
        })
    }

    pub(super) fn write(&self, served: &Served<'_>) {
        let Served { caller, status, .. } = *served;
        let is_stranger = matches!(caller, Principal::Nobody);
        let is_rejected = matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN);
        // Public routes, such as the health checks, give access to no data.
        if !is_rejected && (self.level != AccessLogLevel::All || is_stranger) {
            return;
        }
        let is_unbounded = is_stranger || status == StatusCode::TOO_MANY_REQUESTS;
        if is_unbounded && !self.unbounded_lines.admits() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
            return;
        }
        let may_name = served.error_code.is_none() && !served.detail.is_some_and(Detail::hides_id);
        let (erasure, fork_of) = match served.detail {
            Some(Detail::Erasure(number)) => (Some(*number), None),
            Some(Detail::ForkOf(source)) => (None, Some(source.as_str())),
            Some(Detail::Unchecked) | None => (None, None),
        };
        let route = served.found.nearest();
        let conversation_id =
            route.filter(|_| may_name).and_then(|route| route.template.param(served.path, "id"));
        let method = served.method.as_str();
        tracing::info!(
            target: ACCESS_TARGET,
            event = "request",
            method = method.get(..METHOD_BYTES_MAX).unwrap_or(method),
            path = route.map(|route| if may_name { served.path } else { route.path() }),
            conversation_id = conversation_id.as_deref(),
            fork_of,
            erasure,
            status = status.as_u16(),
            error_code = served.error_code,
            key = if matches!(caller, Principal::Root) { self.root_name } else { caller.key_name() },
            sub = caller.subject(),
            peer = served.peer.map(tracing::field::display),
            ms = served.started.elapsed().as_secs_f64() * 1_000.0,
            request_id = served.request_id,
            dropped = Some(self.dropped.swap(0, Ordering::Relaxed)).filter(|dropped| *dropped > 0),
        );
    }
}
