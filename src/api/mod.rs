//! The HTTP and websocket API: translates requests into calls of `shards`. Only this module knows JSON
//! members and status codes.
//!
//! Reading order: the routes below, a handler (`handlers::append`), `extract` for what handlers take from a
//! request, `wire` for the bytes, `error` for the table of errors, `app::middleware` for what happens around
//! every handler, `serve` for connections. Both dialects have the same handlers.
//!
//! There are no quotas per client and no sessions, which are a proxy's job, and no state that would have to
//! survive a restart.

mod app;
mod body_parser;
mod console;
mod dialect;
mod error;
mod extract;
mod handlers;
mod mixed_cluster;
mod openapi;
mod origin;
mod precondition;
mod scope;
mod serve;
mod stream;
mod transport;
mod window_cache;
mod wire;

use std::sync::{Arc, OnceLock};

use axum::Router;
use axum::handler::Handler;
use axum::response::Response;
use axum::routing::{MethodFilter, MethodRouter, get, on, post};
use bytes::Bytes;
use http::StatusCode;
use utoipa::openapi::path::{HttpMethod, Operation};

pub use self::app::App;
use self::dialect::Dialect;
use self::extract::AcceptsJson;
use self::scope::{AppState, Scope};
pub use self::serve::serve;
pub use self::transport::peer_upgrades::{PeerAcceptor, PeerIo, Unproven};
use self::wire::answer;
pub(crate) use self::wire::cursor;

/// One method of one path, with its entry in the API document.
struct Route {
    method: Method,
    path: String,
    handler: MethodRouter<Scope>,
    document: Operation,
}

#[derive(Debug, Clone, Copy)]
enum Method {
    Get,
    Put,
    Post,
    Patch,
    Delete,
}

/// Every route of one dialect.
fn dialect_routes(dialect: Dialect) -> Vec<Route> {
    use Method::{Delete, Get, Patch, Post, Put};
    let doc = openapi::DialectOperations(dialect);
    let all = format!("/v1/{}", dialect.resources());
    let one = format!("{all}/{{id}}");
    let log = format!("{one}/{}", dialect.events());
    vec![
        route(Get, &all, handlers::conversations::list, doc.list()),
        route(Put, &one, handlers::conversations::put, doc.put()),
        route(Get, &one, handlers::conversations::get, doc.get()),
        route(Delete, &one, handlers::conversations::delete, doc.delete()),
        route(
            Patch,
            &format!("{one}/metadata"),
            handlers::conversations::patch_metadata,
            doc.patch_metadata(),
        ),
        route(Post, &log, handlers::append::append, doc.append()),
        route(Get, &log, handlers::events::read, doc.events()),
        route(Get, &format!("{one}/tail"), handlers::events::tail, doc.tail()),
        route(Get, &format!("{one}/{}", dialect.window()), handlers::window::read, doc.window()),
        route(Post, &format!("{one}/compact"), handlers::compact::compact, doc.compact()),
        route(Post, &format!("{one}/rewind"), handlers::rewind::rewind, doc.rewind()),
        route(Get, &format!("{one}/stream"), stream::open, doc.stream()),
        route(Get, &format!("{log}/{{seq}}"), handlers::event::read, doc.event()),
        route(Delete, &format!("{log}/{{seq}}"), handlers::event::erase, doc.erase_event()),
    ]
}

/// The routes without a dialect.
fn common_routes() -> Vec<Route> {
    use Method::{Delete, Get, Post};
    use openapi::node_operations as doc;
    vec![
        route(Get, "/health/live", handlers::health::live, doc::live()),
        route(Get, "/health/ready", handlers::health::ready, doc::ready()),
        route(Get, "/metrics", handlers::health::metrics, doc::metrics()),
        route(Get, "/openapi.json", document, doc::document()),
        route(Get, "/v1/cluster", handlers::cluster::status, doc::cluster()),
        route(Post, "/v1/cluster/drain", handlers::cluster::drain, doc::drain()),
        route(Post, "/v1/cluster/undrain", handlers::cluster::undrain, doc::undrain()),
        route(Delete, "/v1/cluster/nodes/{name}", handlers::cluster::remove_node, doc::remove_node()),
        route(Get, "/v1/erasures/{erasure}", handlers::erasures::read, doc::erasure()),
    ]
}

/// Every route in the API document.
fn routes() -> impl Iterator<Item = (Dialect, Route)> {
    let common = common_routes().into_iter().map(|route| (Dialect::Conversations, route));
    let spoken = Dialect::ALL
        .into_iter()
        .flat_map(|dialect| dialect_routes(dialect).into_iter().map(move |route| (dialect, route)));
    common.chain(spoken)
}

/// Answers with the API document.
async fn document(_: AcceptsJson) -> Response {
    answer::respond(StatusCode::OK, document_json())
}

fn document_json() -> Bytes {
    static JSON: OnceLock<Bytes> = OnceLock::new();
    let render = || {
        let operations =
            routes().map(|(_, route)| (HttpMethod::from(route.method), route.path, route.document));
        openapi::document_json(operations)
    };
    JSON.get_or_init(render).clone()
}

/// Paths that the first clients use, and that mix the words of both dialects. They are not in the API
/// document, which already has each route twice.
fn mixed_routes() -> Router<Scope> {
    Router::new()
        .route("/v1/conversations/{id}/messages", get(handlers::events::read).post(handlers::append::append))
        .route(
            "/v1/conversations/{id}/messages/{seq}",
            get(handlers::event::read).delete(handlers::event::erase),
        )
        .route("/v1/conversations/{id}/context", get(handlers::window::read))
}

fn router(app: &Arc<AppState>) -> Router {
    let scope = Scope { app: app.clone(), dialect: Dialect::Conversations };
    let undocumented = Router::new()
        .route("/internal/digests", get(handlers::internal::replica_digests).with_state(scope.clone()))
        .route("/internal/versions", get(handlers::internal::version_digests).with_state(scope.clone()))
        .route("/internal/history", get(handlers::internal::history).with_state(scope.clone()))
        .route("/internal/conversations", get(handlers::internal::conversations).with_state(scope.clone()))
        .route("/internal/erasures", get(handlers::internal::erasures).with_state(scope.clone()))
        .route("/internal/restore", post(handlers::internal::restore).with_state(scope));
    let undocumented =
        undocumented.merge(mixed_routes().with_state(Scope { app: app.clone(), dialect: Dialect::Mixed }));
    let undocumented = if app.config.console { undocumented.merge(console::routes()) } else { undocumented };
    routes().fold(undocumented, |router, (dialect, Route { path, handler, .. })| {
        router.route(&path, handler.with_state(Scope { app: app.clone(), dialect }))
    })
}

fn route<H, T>(method: Method, path: &str, handler: H, document: Operation) -> Route
where
    H: Handler<T, Scope>,
    T: 'static,
{
    let filter = match method {
        Method::Get => MethodFilter::GET,
        Method::Put => MethodFilter::PUT,
        Method::Post => MethodFilter::POST,
        Method::Patch => MethodFilter::PATCH,
        Method::Delete => MethodFilter::DELETE,
    };
    Route { method, path: path.to_owned(), handler: on(filter, handler), document }
}

impl From<Method> for HttpMethod {
    fn from(method: Method) -> HttpMethod {
        match method {
            Method::Get => HttpMethod::Get,
            Method::Put => HttpMethod::Put,
            Method::Post => HttpMethod::Post,
            Method::Patch => HttpMethod::Patch,
            Method::Delete => HttpMethod::Delete,
        }
    }
}
