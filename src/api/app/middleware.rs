//! What happens around every handler: request id, admission, revocation, panics, errors, compression,
//! tracing, and the access log.

use std::any::Any;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::time::Instant;

use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use futures_util::FutureExt;
use http::{HeaderValue, Method, StatusCode, header};
use tower::{Layer, ServiceExt, service_fn};

use super::access_log::Served;
use super::request_ids::REQUEST_ID;
use super::{App, leader_hint, reply_status};
use crate::api::access::until_revoked;
use crate::api::error::{ApiError, render};
use crate::api::log_detail::Detail;
use crate::api::routes::Class;
use crate::api::transport::admission::{Admission, hold_until_sent};
use crate::api::transport::compress::{compress, is_nearby};
use crate::api::transport::unread_body::UnreadBody;
use crate::api::wire::names::listing_ignored;
use crate::trace::{self, Span};

impl App {
    /// Serves one request. This never fails: every error becomes a response.
    pub(crate) async fn call(&self, request: Request, peer: Option<SocketAddr>) -> Response {
        let Some(cors) = &self.0.cors else { return self.handle(request, peer).await };
        let service = service_fn(|request| async { Ok::<_, Infallible>(self.handle(request, peer).await) });
        let Ok(response) = cors.layer(service).oneshot(request).await;
        response
    }

    async fn handle(&self, request: Request, peer: Option<SocketAddr>) -> Response {
        let inner = &*self.0;
        let started = Instant::now();
        let uri = request.uri().clone();
        let method = request.method().clone();
        let request_id = inner.ids.of(request.headers());
        let accepted_encoding = request.headers().get(header::ACCEPT_ENCODING).cloned().filter(|_| {
            inner.compresses_nearby || !peer.is_some_and(|peer| is_nearby(peer.ip(), request.headers()))
        });
        let metrics = &inner.state.metrics;
        let mut span = begin_span(&request);
        let asked_reply = reply_status::asked(request.headers());
        let (request, unread) = UnreadBody::of(request);
        let found = inner.routes.find(&method, uri.path());
        let (principal, admitted) = inner.admission.admit(&request, peer.map(|peer| peer.ip()), found);
        let is_private = admitted.is_ok() && principal.is_token();
        let (mut response, mut admission) = match admitted {
            Ok(admission) => {
                let call = |request| found.call(request, &inner.state, principal.clone());
                let handler = catch_panic(until_revoked(request, &principal, call));
                let handler = listing_ignored(uri.query(), handler);
                (trace::within(span.as_ref(), handler).await, Some(admission))
            }
            Err(rejection) => {
                drop(request);
                (rejection.into_response(), None)
            }
        };
        // Reads reserve memory for their responses here. Responses to writes and to operators are small and
        // always sent. The exception is a rewind, whose handler reserves the memory itself.
        let needs_memory =
            method == Method::GET && !matches!(found.class(), Class::Monitoring | Class::Operator);
        if let Some(admission) = admission.as_mut()
            && needs_memory
        {
            match inner.state.unsent.reserve(&response) {
                Ok(memory) => admission.memory = memory,
                Err(rejection) => {
                    metrics.overloaded_total.inc();
                    response = rejection.into_response();
                }
            }
        }
        let named_id = || found.nearest()?.template.param(uri.path(), "id");
        let error = render(&mut response, &request_id);
        if let Some(error) = &error {
            log_error(error, named_id().as_deref(), &request_id);
        }
        if admission.is_some()
            && let Some(id) = named_id()
        {
            leader_hint::add(response.headers_mut(), &inner.state.shards, &id);
            if let Ok(history) = inner.state.history() {
                history.announce(response.headers_mut());
            }
            if let Some(reply) = asked_reply
                && response.status().is_success()
                && !is_private
            {
                // Boxed, so that this rarely needed future does not enlarge the future of every request.
                Box::pin(reply_status::add(response.headers_mut(), &inner.state.shards, &id, &reply)).await;
            }
        }
        if is_private && response.headers().get(header::CACHE_CONTROL).is_none_or(|it| it != "no-store") {
            // What a token sees depends on the token, so no shared cache may keep it.
            response
                .headers_mut()
                .insert(header::CACHE_CONTROL, HeaderValue::from_static("private, no-cache"));
        }
        if is_rejection(response.status()) && unread.is_left() {
            // The request is done. Its permits must not be kept while the rest of its body is read.
            drop(admission.take());
            unread.discard(response.status()).await;
        }
        if let Some(admission) = admission.filter(Admission::holds_permits) {
            response = hold_until_sent(response, admission);
        }
        if let Some(accepted) = &accepted_encoding {
            response = compress(response, accepted).await;
        }
        let status = response.status().as_u16();
        if !matches!(found.class(), Class::Health) {
            metrics.requests(status);
        }
        if let Some(span) = &mut span {
            // Traces outlive an erasure, so a span omits the id of a conversation that is erased or does not
            // exist.
            let is_nameless = response.extensions().get().is_some_and(Detail::hides_id)
                || error.as_ref().is_some_and(|error| error.has_no_conversation());
            let route = found.nearest().filter(|_| is_nameless).map(|route| route.path());
            describe(span, &method, route.unwrap_or(uri.path()), status, &request_id);
        }
        if let Some(log) = &inner.access_log {
            log.write(&Served {
                caller: &principal,
                peer,
                method: &method,
                path: uri.path(),
                found,
                status: response.status(),
                error_code: error.as_ref().map(|error| error.code()),
                detail: response.extensions().get(),
                request_id: &request_id,
                started,
            });
        }
        if let Ok(id) = HeaderValue::try_from(request_id) {
            response.headers_mut().insert(REQUEST_ID, id);
        }
        response
    }
}

fn is_rejection(status: StatusCode) -> bool {
    status.is_client_error() || status.is_server_error()
}

/// Runs a handler. A panic becomes an error.
fn catch_panic(handler: impl Future<Output = Response>) -> impl Future<Output = Response> {
    let failed = |panic: Box<dyn Any + Send>| ApiError::Internal(format!("panic: {}", panic_text(&*panic)));
    AssertUnwindSafe(handler).catch_unwind().map(move |ran| ran.map_err(failed).into_response())
}

fn panic_text(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("of unknown kind")
}

/// Only requests to the API are traced, not those about the node itself.
fn begin_span(request: &Request) -> Option<Span> {
    if !trace::is_on() || !request.uri().path().starts_with("/v1/") {
        return None;
    }
    let traceparent = request.headers().get("traceparent").and_then(|header| header.to_str().ok());
    trace::request(request.method().as_str(), traceparent)
}

/// Sets the attributes that OpenTelemetry defines for HTTP requests.
fn describe(span: &mut Span, method: &Method, path: &str, status: u16, request_id: &str) {
    span.set("http.request.method", method.as_str());
    span.set("url.path", path);
    span.set("http.response.status_code", status);
    span.set("fastpaca.request_id", request_id);
    if status >= 500 {
        span.fail();
    }
}

/// Logs errors that an operator should know about. Errors that the client caused are only in the access log.
fn log_error(error: &ApiError, conversation_id: Option<&str>, request_id: &str) {
    let error_code = error.code();
    match error {
        ApiError::Lost(detail) | ApiError::Internal(detail) => {
            tracing::error!(event = "request_failed", conversation_id, request_id, error_code, detail);
        }
        ApiError::UnknownOutcome(detail) | ApiError::Unavailable(detail) => {
            tracing::warn!(event = "request_failed", conversation_id, request_id, error_code, detail);
        }
        _ => {}
    }
}
