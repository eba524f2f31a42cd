//! The URL of a node. It has a path if a gateway serves the node under one.

use http::Uri;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct NodeUrl {
    pub(crate) is_https: bool,
    pub(crate) host: String,
    pub(crate) port: u16,
    /// Goes before the path of each request. It does not end with a slash.
    pub(crate) path: String,
}

impl NodeUrl {
    /// `None` for other schemes, and for a URL with a query. `HOST:PORT` without a scheme means https if TLS
    /// is configured.
    pub(crate) fn parse(url: &str, has_tls: bool) -> Option<NodeUrl> {
        let url = url.trim();
        let has_scheme = url.contains("://");
        let uri: Uri = if has_scheme { url.parse() } else { format!("http://{url}").parse() }.ok()?;
        let (is_https, default_port) = match uri.scheme_str()? {
            _ if !has_scheme => (has_tls, uri.port_u16()?),
            "http" => (false, 80),
            "https" => (true, 443),
            _ => return None,
        };
        let host = uri.host()?.trim_start_matches('[').trim_end_matches(']').to_owned();
        let port = uri.port_u16().unwrap_or(default_port);
        let path = uri.path().trim_end_matches('/').to_owned();
        uri.query().is_none().then_some(NodeUrl { is_https, host, port, path })
    }

    /// The URL of a request, without its query, for an error message.
    pub(crate) fn with(&self, path: &str) -> String {
        let scheme = if self.is_https { "https" } else { "http" };
        let path = path.split_once('?').map_or(path, |(path, _)| path);
        format!("{scheme}://{}{}{path}", authority(&self.host, self.port), self.path)
    }
}

pub(crate) fn authority(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Removes the credentials from a URL, for an error message. The URL may be invalid.
pub(crate) fn without_password(url: &str) -> String {
    let start = url.find("://").map_or(0, |at| at + "://".len());
    url[start..]
        .rsplit_once('@')
        .map_or_else(|| url.to_owned(), |(_, rest)| format!("{}{rest}", &url[..start]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_name_a_scheme_a_host_and_a_path() {
        let whole = |url, has_tls| NodeUrl::parse(url, has_tls).map(|node| node.with("/v1?a=b"));
        assert_eq!(whole("a.example:4000", true).as_deref(), Some("https://a.example:4000/v1"));
        for (given, meant) in [
            ("http://a.example:4000", "http://a.example:4000/v1"),
            ("http://a.example/", "http://a.example:80/v1"),
            ("http://[::1]:4000", "http://[::1]:4000/v1"),
            ("https://10.0.0.1", "https://10.0.0.1:443/v1"),
            ("localhost:4000", "http://localhost:4000/v1"),
            ("localhost:4000/", "http://localhost:4000/v1"),
            (" HTTP://localhost:4000\r", "http://localhost:4000/v1"),
            ("https://me:secret@a/tools/chats/", "https://a:443/tools/chats/v1"),
            ("a:4000/chats", "http://a:4000/chats/v1"),
        ] {
            assert_eq!(whole(given, false).as_deref(), Some(meant), "{given:?}");
        }
        for bad in ["", "localhost", "ftp://a", "http://", "http://a?b"] {
            assert_eq!(whole(bad, false), None, "{bad}");
        }
        assert_eq!(without_password("ftp://me:se@cret@a/b"), "ftp://a/b");
    }
}
