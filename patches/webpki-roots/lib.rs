//! Replaces the `webpki-roots` crate with an empty list.
//!
//! sqlx always trusts these roots in addition to `sslrootcert`, and no feature or option turns that off. With
//! `sslmode=verify-ca`, anyone with a public certificate for any name could then pose as the database.
//! `src/archive/url.rs` supplies the public roots itself when no authority is named.
//!
//! Remove this patch once sqlx can be built without roots. Until then, any new dependency that uses
//! `webpki-roots` trusts nothing by default.

pub const TLS_SERVER_ROOTS: &[rustls_pki_types::TrustAnchor<'static>] = &[];
