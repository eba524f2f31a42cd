//! Whether the node works: health checks for load balancers, and metrics.

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use http::{HeaderValue, StatusCode, header};
use serde::Serialize;
use utoipa::ToSchema;

use crate::api::openapi::{Operation, body, describe};
use crate::api::scope::Scope;
use crate::api::wire::response;
use crate::shards::Readiness;

#[derive(Serialize, ToSchema)]
struct Health {
    #[schema(pattern = "^(ok|starting|draining|degraded)$")]
    status: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
}

pub(crate) async fn live() -> Response {
    response::json(StatusCode::OK, &Health { status: "ok", reason: None })
}

pub(crate) fn live_doc() -> Operation {
    describe("live", "Check that the process is running")
        .responds(200, "The process is running.", body::<Health>())
        .done()
}

pub(crate) async fn ready(State(scope): State<Scope>) -> Response {
    let (code, status, reason) = state(&scope);
    response::json(code, &Health { status, reason: (status != "ok").then_some(reason) })
}

pub(crate) fn ready_doc() -> Operation {
    describe("ready", "Whether this node should get traffic")
        .responds(
            200,
            "The node is ready. If its status is `degraded`, it serves only reads.",
            body::<Health>(),
        )
        .responds(503, "The node is not ready, and `reason` says why.", body::<Health>())
        .done()
}

/// Returns the HTTP status of the readiness check, the node's state, and the reason if the state is not `ok`.
fn state(scope: &Scope) -> (StatusCode, &'static str, String) {
    const UNREADY: StatusCode = StatusCode::SERVICE_UNAVAILABLE;
    if scope.app.closing.is_cancelled() {
        return (UNREADY, "draining", "the node is shutting down".into());
    }
    match scope.app.shards.readiness() {
        Readiness::Ready => (StatusCode::OK, "ok", String::new()),
        Readiness::Limited(reason) => (StatusCode::OK, "degraded", reason),
        Readiness::Starting(reason) => (UNREADY, "starting", reason),
        Readiness::Draining => (UNREADY, "draining", "an operator is draining the node".into()),
        Readiness::Degraded(reason) => (UNREADY, "degraded", reason),
    }
}

pub(crate) async fn metrics(State(scope): State<Scope>) -> Response {
    let text = scope.app.metrics.render();
    let media = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
    ([(header::CONTENT_TYPE, media)], text).into_response()
}

pub(crate) fn metrics_doc() -> Operation {
    describe("metrics", "Prometheus metrics; public unless configured otherwise")
        .streams(200, "text/plain", "Text exposition format 0.0.4.")
        .done()
}
