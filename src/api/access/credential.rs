//! Finds the key or token in a request. Cookies never count, because browsers add them automatically.

use axum::extract::Request;
use http::header;

/// A key or a token, as it was sent.
pub(super) struct Credential<'r> {
    pub text: &'r [u8],
    pub carrier: Carrier,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Carrier {
    /// `Authorization: Bearer TEXT`, the only carrier in which a key is accepted.
    Header,
    /// The subprotocol `bearer.TEXT`, because a `WebSocket` can send no other header.
    Subprotocol,
    /// `?token=TEXT`, because an `EventSource` can send no header at all.
    Url,
}

impl<'r> Credential<'r> {
    /// The credential in `Authorization`. The scheme's case does not matter (RFC 9110, 11.1).
    pub(super) fn in_header(request: &'r Request) -> Option<Credential<'r>> {
        let value = single(request.headers().get_all(header::AUTHORIZATION).iter())?;
        let (scheme, text) = value.as_bytes().split_at_checked("Bearer ".len())?;
        let credential = Credential { text: text.trim_ascii(), carrier: Carrier::Header };
        scheme.eq_ignore_ascii_case(b"Bearer ").then_some(credential)
    }

    /// The credential in any carrier. `None` if there is none, or more than one.
    pub(super) fn only(request: &'r Request) -> Option<Credential<'r>> {
        let offers = request.headers().get_all(header::SEC_WEBSOCKET_PROTOCOL).into_iter();
        let offers = offers.flat_map(|list| list.as_bytes().split(|byte| *byte == b','));
        let offered = offers.filter_map(|offer| offer.trim_ascii().strip_prefix(b"bearer."));
        let offered = offered.map(|text| Credential { text, carrier: Carrier::Subprotocol });
        // No character of a token is percent-encoded.
        let pairs = request.uri().query().unwrap_or_default().split('&');
        let in_url = pairs.filter_map(|pair| pair.strip_prefix("token="));
        let in_url = in_url.map(|text| Credential { text: text.as_bytes(), carrier: Carrier::Url });
        single(Credential::in_header(request).into_iter().chain(offered).chain(in_url))
    }
}

fn single<T>(mut items: impl Iterator<Item = T>) -> Option<T> {
    items.next().filter(|_| items.next().is_none())
}
