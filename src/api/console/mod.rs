//! The web console at `/console`. Its files are part of the binary.
//!
//! The files are the same for everybody and say nothing about the cluster, so they need no key. The page asks
//! for one and sends it with every request. It loads nothing from elsewhere, and its policy makes the browser
//! enforce that: scripts and styles only from this server, no inline code, no markup made from text (trusted
//! types). Paths inside the page are relative, so that it also works behind a proxy's prefix.

use axum::body::Body;
use axum::response::{IntoResponse, Redirect, Response};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri, header};
use xxhash_rust::xxh3::xxh3_64;

use super::error::ApiError;

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; \
                      connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
                      require-trusted-types-for 'script'; trusted-types 'none'";
const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const JS: &str = "text/javascript; charset=utf-8";
const SVG: &str = "image/svg+xml";
/// People type this too, but the page's relative paths would not work from there.
const WITH_SLASH: &str = "/console/";

/// One file of the page.
struct Asset {
    path: &'static str,
    media: &'static str,
    text: &'static str,
}

macro_rules! assets {
    ($( $path:literal $media:ident $file:literal, )+) => {
        &[$( Asset { path: $path, media: $media, text: include_str!($file) }, )+]
    };
}

static ASSETS: &[Asset] = assets![
    "/console" HTML "index.html",
    "/console/style.css" CSS "style.css",
    "/console/icon.svg" SVG "icon.svg",
    "/console/main.js" JS "main.js",
    "/console/access.js" JS "access.js",
    "/console/address.js" JS "address.js",
    "/console/browser.js" JS "browser.js",
    "/console/calls.js" JS "calls.js",
    "/console/chart.js" JS "chart.js",
    "/console/client.js" JS "client.js",
    "/console/cluster.js" JS "cluster.js",
    "/console/conversation.js" JS "conversation.js",
    "/console/current.js" JS "current.js",
    "/console/dom.js" JS "dom.js",
    "/console/erase.js" JS "erase.js",
    "/console/fork.js" JS "fork.js",
    "/console/format.js" JS "format.js",
    "/console/live.js" JS "live.js",
    "/console/log.js" JS "log.js",
    "/console/map.js" JS "map.js",
    "/console/message.js" JS "message.js",
    "/console/metrics.js" JS "metrics.js",
    "/console/parts.js" JS "parts.js",
    "/console/queue.js" JS "queue.js",
    "/console/rates.js" JS "rates.js",
    "/console/replies.js" JS "replies.js",
    "/console/search.js" JS "search.js",
    "/console/sent.js" JS "sent.js",
    "/console/steps.js" JS "steps.js",
    "/console/stream.js" JS "stream.js",
    "/console/terms.js" JS "terms.js",
    "/console/theme.js" JS "theme.js",
    "/console/usage.js" JS "usage.js",
    "/console/verdict.js" JS "verdict.js",
    "/console/versions.js" JS "versions.js",
    "/console/waiting.js" JS "waiting.js",
    "/console/window.js" JS "window.js",
];

pub(super) fn paths() -> impl Iterator<Item = &'static str> {
    ASSETS.iter().map(|asset| asset.path).chain([WITH_SLASH])
}

/// Serves a file of the console, or `304` if the browser has it cached. The ETag is a hash of the content, so
/// browsers see a new release immediately.
pub(super) async fn file(uri: Uri, headers: HeaderMap) -> Result<Response, ApiError> {
    if uri.path() == WITH_SLASH {
        return Ok(Redirect::to("../console").into_response());
    }
    let asset = ASSETS.iter().find(|asset| asset.path == uri.path()).ok_or(ApiError::NoRoute)?;
    let etag = format!("W/\"{:016x}\"", xxh3_64(asset.text.as_bytes()));
    let known = headers.get(header::IF_NONE_MATCH).is_some_and(|given| given.as_bytes() == etag.as_bytes());
    let mut response =
        if known { StatusCode::NOT_MODIFIED.into_response() } else { Response::new(Body::from(asset.text)) };
    let mut set = |name: HeaderName, value: &str| {
        let value = HeaderValue::from_str(value).expect("headers of assets are ASCII");
        response.headers_mut().insert(name, value);
    };
    set(header::CONTENT_TYPE, asset.media);
    set(header::ETAG, &etag);
    set(header::CACHE_CONTROL, "no-cache");
    set(header::CONTENT_SECURITY_POLICY, POLICY);
    set(header::X_CONTENT_TYPE_OPTIONS, "nosniff");
    set(header::REFERRER_POLICY, "no-referrer");
    set(HeaderName::from_static("cross-origin-opener-policy"), "same-origin");
    Ok(response)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::conversation::Reason;

    /// Every file in the directory is served, and every imported module exists.
    #[test]
    fn every_file_is_served_and_nothing_is_loaded_from_elsewhere() {
        let dir = concat!(env!("CARGO_MANIFEST_DIR"), "/src/api/console");
        let files = std::fs::read_dir(dir).expect("the directory of the page");
        let mut files: BTreeSet<String> =
            files.map(|file| file.expect("an entry").file_name().into_string().expect("UTF-8")).collect();
        assert!(files.remove("mod.rs"), "this file");
        let served = |asset: &Asset| match asset.path.strip_prefix("/console/") {
            Some(file) => file.to_owned(),
            None => "index.html".to_owned(),
        };
        assert_eq!(ASSETS.iter().map(served).collect::<BTreeSet<_>>(), files);
        for asset in ASSETS {
            for line in asset.text.lines().filter(|line| line.starts_with("import ")) {
                let module = line.split('"').nth(1).and_then(|path| path.strip_prefix("./"));
                assert!(module.is_some_and(|module| files.contains(module)), "{}: {line}", asset.path);
            }
            for foreign in ["https://", "innerHTML", "insertAdjacentHTML", "document.write", "eval("] {
                assert!(!asset.text.contains(foreign), "{} has {foreign}", asset.path);
            }
        }
    }

    /// The page and the documentation of windows explain each reason that a response can have, and no other.
    #[test]
    fn all_reasons_of_windows_are_explained() {
        let reasons = BTreeSet::from(Reason::ALL.map(Reason::as_str));
        let (_, on_page) = include_str!("window.js").split_once("const REASONS = {\n").expect("a table");
        let on_page = on_page.lines().take_while(|line| *line != "};");
        let on_page = on_page.filter_map(|line| Some(line.trim().split_once(": ")?.0));
        assert_eq!(on_page.collect::<BTreeSet<_>>(), reasons);
        let page = include_str!("../../../docs/api/windows.md");
        let documented = page.lines().skip_while(|line| !line.starts_with("| `reason` |")).skip(2);
        let documented = documented.map_while(|line| line.strip_prefix("| `")?.split('`').next());
        assert_eq!(documented.collect::<BTreeSet<_>>(), reasons);
    }
}
