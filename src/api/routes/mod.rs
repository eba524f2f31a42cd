//! Finds the route of a request and runs its handler. The routes are in [`table`].
//!
//! The route is found before a request is admitted, because it says who may call it and which limit applies.
//! axum's router reveals the route only to the handler, so this uses the matcher below it directly.

mod document;
mod table;

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use axum::handler::Handler;
use axum::response::{IntoResponse, Response};
use futures_util::future::BoxFuture;
use http::{HeaderValue, Method, header};
use http_body::Body as _;

use super::access::{Principal, Right};
use super::error::{ApiError, BODY_SETTING};
use super::openapi::Operation;
use super::precondition;
use super::scope::{AppState, Scope};
use super::wire::names;
use super::wire::template::Template;
use crate::config::Config;

const ALIASES_REMOVED: &str = "This path was removed: use conversations in place of contexts, events in place of \
                               messages, and window in place of context";

/// One method of one path.
pub(super) struct Route {
    pub method: Method,
    pub template: Template,
    pub right: Right,
    pub class: Class,
    /// `None` if the route is not in the API document.
    pub doc: Option<fn() -> Operation>,
    /// The [narrowing names](names::NARROWING) that the handler honours in the query, apart from `since`.
    narrowed_by: &'static [&'static str],
    /// Whether the handler reads the request's body.
    reads_body: bool,
    handler: Box<dyn Fn(Request, Scope) -> BoxFuture<'static, Response> + Send + Sync>,
}

/// Which limits a request counts against.
#[derive(Clone, Copy)]
pub(super) enum Class {
    /// Health checks. Load balancers send them constantly, so they are neither limited nor counted.
    Health,
    /// Shares the operators' concurrency limit, and is served even if clients hold all ordinary connections.
    Monitoring,
    /// Has a limit of its own, so that operators can inspect and drain a node that clients overload.
    Operator,
    /// Counts against the rate limit and the limit on requests in flight.
    Work,
    /// Counts against the rate limit. The handler takes a permit for a stream.
    Lasting,
    /// `Lasting` for some requests, else `Work`.
    LastingIf(fn(&Request) -> bool),
}

fn route<H, T>(method: Method, path: &'static str, right: Right, class: Class, handler: H) -> Route
where
    H: Handler<T, Scope, Future = BoxFuture<'static, Response>>,
{
    let handler = Box::new(move |request, scope| handler.clone().call(request, scope));
    let template = Template(path);
    let reads_body = method != Method::GET;
    Route { method, template, right, class, doc: None, narrowed_by: &[], reads_body, handler }
}

impl Route {
    fn doc(self, doc: fn() -> Operation) -> Route {
        Route { doc: Some(doc), ..self }
    }

    fn honours(self, narrowed_by: &'static [&'static str]) -> Route {
        Route { narrowed_by, ..self }
    }

    fn without_body(self) -> Route {
        Route { reads_body: false, ..self }
    }

    /// The path with `{parameters}`.
    pub(super) fn path(&self) -> &'static str {
        self.template.0
    }

    /// Rejects a request with a narrowing name that the handler would not see. Public routes have nothing to
    /// narrow, and must not make the node receive a stranger's body.
    async fn check_names(&self, request: &mut Request, app: &AppState) -> Result<(), ApiError> {
        if self.right == Right::Public {
            return Ok(());
        }
        names::check_query(request.uri().query().unwrap_or_default(), |name| match name {
            "since" => self.path().starts_with("/v1/conversations/"),
            name => self.narrowed_by.contains(&name),
        })?;
        if self.reads_body || request.body().is_end_stream() {
            return Ok(());
        }
        let body = std::mem::take(request.body_mut());
        let received =
            app.bodies.receive_any(request.headers(), body, app.limits.body_bytes, Some(BODY_SETTING));
        // Boxed, so that this rarely needed future does not enlarge the future of every request.
        names::check_body(&Box::pin(received).await?.bytes, |_| false)
    }
}

/// Every route but those of the console.
pub(super) fn api() -> impl Iterator<Item = Route> {
    table::api().into_iter()
}

/// The method and path of every route, so that tests can check that they leave none out.
pub fn route_names() -> Vec<String> {
    api().chain(table::console()).map(|route| format!("{} {}", route.method, route.path())).collect()
}

/// The routes of a node, by path.
pub(super) struct Routes(matchit::Router<Vec<Route>>);

impl Routes {
    pub(super) fn new(config: &Config) -> Routes {
        let mut by_path = BTreeMap::<&str, Vec<Route>>::new();
        for mut route in api().chain(table::console().filter(|_| config.console)) {
            if route.right == Right::Metrics {
                route.right = if config.metrics_public { Right::Public } else { Right::Operate };
            }
            by_path.entry(route.path()).or_default().push(route);
        }
        let mut router = matchit::Router::new();
        for (path, routes) in by_path {
            router.insert(path, routes).expect("the paths of the table do not conflict");
        }
        Routes(router)
    }

    pub(super) fn find(&self, method: &Method, path: &str) -> Found<'_> {
        let at_path = self.0.at(path).map_or(&[][..], |found| found.value.as_slice());
        let method = if method == Method::HEAD { &Method::GET } else { method };
        Found { at_path, route: at_path.iter().find(|route| route.method == method) }
    }
}

/// Where a request leads.
#[derive(Clone, Copy)]
pub(super) struct Found<'r> {
    /// All routes with the request's path, whatever their method.
    at_path: &'r [Route],
    route: Option<&'r Route>,
}

impl<'r> Found<'r> {
    /// The route. If the path does not take the request's method, another route of the path.
    pub(super) fn nearest(self) -> Option<&'r Route> {
        self.route.or(self.at_path.first())
    }

    /// The right that the route requires. `None` if no route matches: any authenticated caller then receives
    /// the `404` or `405`.
    pub(super) fn right(self) -> Option<Right> {
        let nearest = self.nearest()?.right;
        (self.route.is_some() || nearest == Right::Public).then_some(nearest)
    }

    pub(super) fn class(self) -> Class {
        self.nearest().map_or(Class::Work, |route| route.class)
    }

    /// Runs the handler of an admitted request.
    pub(super) async fn call(
        self,
        mut request: Request,
        app: &Arc<AppState>,
        principal: Principal,
    ) -> Response {
        let Some(route) = self.route else { return self.no_route(request.uri().path()) };
        if let Err(error) = route.check_names(&mut request, app).await {
            return error.into_response();
        }
        let is_head = request.method() == Method::HEAD;
        let mut scope = Scope { app: app.clone(), template: route.template, principal, fenced: None };
        if let Err(error) = precondition::fence(&mut scope, request.uri(), route.right == Right::Write) {
            return error.into_response();
        }
        let mut response = (route.handler)(request, scope).await;
        if let Some(bytes) = response.body().size_hint().exact() {
            let length = || if bytes == 0 { HeaderValue::from_static("0") } else { bytes.into() };
            response.headers_mut().entry(header::CONTENT_LENGTH).or_insert_with(length);
        }
        if is_head {
            *response.body_mut() = Body::empty();
        }
        response
    }

    fn no_route(self, path: &str) -> Response {
        if self.at_path.is_empty() {
            // A `404` would read as a missing conversation.
            let was_alias = matches!(
                Vec::from_iter(path.split('/').take(5))[..],
                ["", "v1", "contexts", ..] | ["", "v1", "conversations", _, "messages" | "context"]
            );
            return if was_alias {
                ApiError::InvalidRequest(ALIASES_REMOVED.into())
            } else {
                ApiError::NoRoute
            }
            .into_response();
        }
        let name =
            |route: &'r Route| if route.method == Method::GET { "GET,HEAD" } else { route.method.as_str() };
        let allowed = self.at_path.iter().map(name).collect::<Vec<_>>().join(",");
        ([(header::ALLOW, allowed)], ApiError::MethodNotAllowed).into_response()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_path_decides_the_conversation() {
        let routes = Routes::new(&Config::for_test("unused"));
        for (path, id) in [
            ("/v1/conversations", None),
            ("/v1/conversations/chat%2D2/events", Some("chat-2")),
            ("/v1/conversations/Zo%C3%AB%2F1/events/7", Some("Zoë/1")),
            ("/v1/conversations/%ff", None),
            ("/v1/conversations/a/replies/current/stream", Some("a")),
            ("/internal/conversations", None),
        ] {
            let route = routes.find(&Method::HEAD, path).route.expect(path);
            assert_eq!(route.template.param(path, "id").as_deref(), id, "{path}");
        }
        for path in ["/v1/contextsx", "/v1/contexts/a/events", "/internal/contexts", "/console/../v1/cluster"]
        {
            assert!(routes.find(&Method::GET, path).nearest().is_none(), "{path}");
        }
    }
}
