//! Decides which web pages may use the node: its own, and those of the origins in `FASTPACA_CORS_ORIGINS`.
//!
//! A browser sends whatever a page tells it to, to any address that it reaches, and names the page's origin
//! in `Origin`. If no API key is required, nothing else distinguishes such a request from the user's own.
//! Programs that are not browsers send no `Origin`. Browsers enforce what CORS responses allow
//! (<https://fetch.spec.whatwg.org/#http-cors-protocol>).

use std::time::Duration;

use axum::extract::Request;
use http::{HeaderMap, HeaderName, HeaderValue, Method, header};
use tower_http::cors::{AllowHeaders, AllowOrigin, Any, CorsLayer};

use super::error::ApiError;

/// How long a browser may remember a preflight response. No browser remembers it for longer.
const REMEMBERED: Duration = Duration::from_secs(86_400);
const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
/// Stands for every origin.
const ANY: &str = "*";

/// The origins whose pages may use the node, besides its own.
pub(crate) struct Origins(Vec<String>);

impl Origins {
    pub(crate) fn new(named: &[String]) -> Origins {
        Origins(named.to_vec())
    }

    /// Rejects requests from foreign pages.
    pub(crate) fn admit(&self, request: &Request) -> Result<(), ApiError> {
        let origin = request.headers().get(header::ORIGIN).map(|origin| origin.to_str().unwrap_or_default());
        let is_admitted = match origin {
            Some(origin) => self.names(origin) || is_own(origin, request),
            // Browsers omit `Origin` if the request cannot change anything. Old browsers also omit it if a
            // form is sent.
            None => request.method().is_safe() || site(request.headers()) != Some(Site::Foreign),
        };
        if is_admitted { Ok(()) } else { Err(ApiError::ForeignOrigin(origin.unwrap_or("null").into())) }
    }

    fn names(&self, origin: &str) -> bool {
        self.0.iter().any(|named| named == ANY || named == origin)
    }

    /// Responds to preflight requests, and tells browsers that pages of the named origins may read responses
    /// with all headers. `None` if no origin is named.
    pub(crate) fn cors(&self) -> Option<CorsLayer> {
        if self.0.is_empty() {
            return None;
        }
        let named = self.0.iter().filter_map(|origin| HeaderValue::from_str(origin).ok());
        let origins =
            if self.0.iter().any(|origin| origin == ANY) { Any.into() } else { AllowOrigin::list(named) };
        let layer = CorsLayer::new()
            .allow_origin(origins)
            .allow_methods([Method::GET, Method::PUT, Method::POST, Method::PATCH, Method::DELETE])
            .allow_headers(AllowHeaders::mirror_request())
            .allow_private_network(true)
            .expose_headers(Any)
            .max_age(REMEMBERED);
        Some(layer)
    }
}

/// Whether a request is same-origin, according to the browser's `Sec-Fetch-Site`. No page can forge that
/// header.
#[derive(PartialEq, Eq)]
enum Site {
    Own,
    Foreign,
}

/// Reads `Sec-Fetch-Site`. `None` for clients that are not browsers, and for browsers over plain HTTP.
fn site(headers: &HeaderMap) -> Option<Site> {
    match headers.get(SEC_FETCH_SITE)?.as_bytes() {
        b"same-origin" => Some(Site::Own),
        b"same-site" | b"cross-site" => Some(Site::Foreign),
        _ => None,
    }
}

/// Whether a page comes from the address that the browser sent the request to: this node, or a proxy before
/// it.
fn is_own(origin: &str, request: &Request) -> bool {
    if let Some(site) = site(request.headers()) {
        return site == Site::Own;
    }
    let Some((_, own)) = origin.split_once("://") else { return false };
    // No page can set any of these headers.
    let host_headers = [header::HOST.as_str(), "x-forwarded-host"].into_iter();
    let host_headers =
        host_headers.flat_map(|name| request.headers().get_all(name)).filter_map(|value| value.to_str().ok());
    let over_http2 = request.uri().authority().map(|authority| authority.as_str());
    host_headers
        .flat_map(|hosts| hosts.split(','))
        .chain(over_http2)
        .any(|host| is_same_host(own, host.trim()))
}

/// Whether the host of an origin is the requested one. Proxies often leave out the port.
fn is_same_host(own: &str, requested: &str) -> bool {
    let name = |host: &str| match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name.to_owned(),
        _ => host.to_owned(),
    };
    own.eq_ignore_ascii_case(requested)
        || (name(requested) == requested && name(own).eq_ignore_ascii_case(requested))
}

#[cfg(test)]
mod tests {
    use axum::body::Body;

    use super::*;

    fn admits(method: Method, headers: &[(&str, &str)]) -> bool {
        let request = headers
            .iter()
            .fold(Request::builder().method(method), |request, (name, value)| request.header(*name, *value));
        let request = request.uri("/v1/conversations/a").body(Body::empty()).expect("a request");
        Origins::new(&["https://app.example".into()]).admit(&request).is_ok()
    }

    #[test]
    fn programs_and_own_pages_are_admitted() {
        for headers in [
            &[("host", "node:4000")][..],
            &[("host", "node:4000"), ("origin", "http://node:4000")],
            &[("host", "NODE"), ("origin", "https://node")],
            &[("host", "[::1]:4000"), ("origin", "http://[::1]:4000")],
            &[("host", "[::1]"), ("origin", "http://[::1]:8080")],
            &[("host", "console.example"), ("origin", "http://console.example:8080")],
            &[
                ("host", "10.0.0.7:4000"),
                ("x-forwarded-host", "console.example"),
                ("origin", "https://console.example"),
            ],
            &[
                ("host", "10.0.0.7:4000"),
                ("sec-fetch-site", "same-origin"),
                ("origin", "https://console.example"),
            ],
            &[("host", "node:4000"), ("sec-fetch-site", "cross-site"), ("origin", "https://app.example")],
        ] {
            assert!(admits(Method::POST, headers), "{headers:?}");
        }
        let followed_link = [("host", "node:4000"), ("sec-fetch-site", "cross-site")];
        assert!(admits(Method::GET, &followed_link));
    }

    #[test]
    fn foreign_pages_are_rejected() {
        for headers in [
            &[("host", "localhost:4000"), ("origin", "https://elsewhere.example")][..],
            &[("host", "localhost:4000"), ("origin", "http://localhost:3000")],
            &[("host", "localhost:4000"), ("origin", "http://localhost")],
            &[("host", "localhost:4000"), ("origin", "null")],
            &[("host", "localhost:4000"), ("origin", "http://localhost:4000.elsewhere.example")],
            &[
                ("host", "console.example"),
                ("sec-fetch-site", "same-site"),
                ("origin", "https://console.example:3000"),
            ],
            &[("host", "localhost:4000"), ("sec-fetch-site", "cross-site")],
        ] {
            assert!(!admits(Method::POST, headers), "{headers:?}");
        }
    }
}
