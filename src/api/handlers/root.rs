//! `GET /`: links to the server's parts. The route needs no key, so it reveals nothing about the cluster.

use axum::extract::State;
use axum::response::{IntoResponse, Redirect, Response};
use http::{HeaderMap, StatusCode, header};
use serde::Serialize;
use utoipa::ToSchema;

use crate::api::openapi::{Operation, body, describe};
use crate::api::scope::Scope;
use crate::api::wire::{media_type, response};

/// The server's name and version, and where its parts are.
#[derive(Serialize, ToSchema)]
pub(crate) struct Root {
    name: &'static str,
    version: &'static str,
    links: RootLinks,
}

#[derive(Serialize, ToSchema)]
pub(crate) struct RootLinks {
    conversations: &'static str,
    openapi: &'static str,
    health: &'static str,
    /// The path of the web console. Absent if the console is switched off.
    #[serde(skip_serializing_if = "Option::is_none")]
    console: Option<&'static str>,
}

pub(crate) async fn read(State(scope): State<Scope>, headers: HeaderMap) -> Response {
    let has_console = scope.app.config.console;
    let response = if has_console && media_type::prefers(&headers, "text/html") {
        // Relative, so that it also works behind a proxy's prefix.
        Redirect::to("console").into_response()
    } else {
        let links = RootLinks {
            conversations: "/v1/conversations",
            openapi: "/openapi.json",
            health: "/health/ready",
            console: has_console.then_some("/console"),
        };
        let root = Root { name: "fastpaca", version: env!("CARGO_PKG_VERSION"), links };
        response::respond(StatusCode::OK, serde_json::json!(root).to_string())
    };
    ([(header::VARY, "accept")], response).into_response()
}

pub(crate) fn read_doc() -> Operation {
    describe("get_root", "The server's version, and links to its parts")
        .responds(200, "The version and the links.", body::<Root>())
        .empty(303, "A browser is sent to the console.")
        .done()
}
