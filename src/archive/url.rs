//! Parses the database URL. Follows `psql` where sqlx does not.

use std::str::FromStr;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use form_urlencoded::Serializer;
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use tracing::warn;

use crate::config::{Environment, ProcessEnvironment};

/// The parameters that sqlx knows. Others are not passed on, because sqlx logs them with their values, which
/// may be secret.
const KNOWN: [&str; 18] = [
    "sslmode",
    "ssl-mode",
    "sslrootcert",
    "ssl-root-cert",
    "ssl-ca",
    "sslcert",
    "ssl-cert",
    "sslkey",
    "ssl-key",
    "statement-cache-capacity",
    "host",
    "hostaddr",
    "port",
    "dbname",
    "user",
    "password",
    "application_name",
    "options",
];

/// The parameters that name the certificate authority of the server.
const AUTHORITY: [&str; 3] = ["sslrootcert", "ssl-root-cert", "ssl-ca"];

/// The environment variable that names the certificate authority if the URL does not. sqlx reads it, too.
const AUTHORITY_VARIABLE: &str = "PGSSLROOTCERT";

const ENCODE_PASSWORD: &str = "the URL is invalid, probably because of its password: there, write `/` as %2F, `?` as %3F and `#` as %23";

/// Parses the URL. The text of an error does not contain the URL.
pub(super) fn options(url: &str) -> Result<PgConnectOptions, sqlx::Error> {
    let (server, parameters) = url.split_once('?').unwrap_or((url, ""));
    let mut known = Serializer::new(String::new());
    let mut names_authority =
        ProcessEnvironment.variables().iter().any(|(name, _)| name == AUTHORITY_VARIABLE);
    // With a `?` in a password that is not encoded, the rest of the password looks like parameters.
    let may_be_password = parameters.contains('@');
    for (name, value) in form_urlencoded::parse(parameters.as_bytes()) {
        if KNOWN.contains(&&*name) || name.starts_with("options[") {
            known.append_pair(&name, &value);
            names_authority |= AUTHORITY.contains(&&*name);
        } else {
            let name = if may_be_password { "(not shown)" } else { &name };
            warn!(event = "postgres_parameter_ignored", name);
        }
    }
    let options = PgConnectOptions::from_str(&format!("{server}?{}", known.finish()));
    let options = options.map_err(|error| {
        // These characters end the host, so the parser takes a part of the password for the port.
        let after_scheme = url.split_once("://").map_or(url, |(_, rest)| rest);
        let is_cut = after_scheme.split_once('@').is_some_and(|(user, _)| user.contains(['/', '?', '#']));
        if is_cut { sqlx::Error::Configuration(ENCODE_PASSWORD.into()) } else { error }
    })?;
    Ok(match options.get_ssl_mode() {
        // If an authority is named, the certificate is meant to be checked.
        PgSslMode::Require if names_authority => options.ssl_mode(PgSslMode::VerifyCa),
        PgSslMode::VerifyCa | PgSslMode::VerifyFull if !names_authority => {
            options.ssl_root_cert_from_pem(public_authorities())
        }
        _ => options,
    })
}

/// Mozilla's root certificates as PEM. sqlx is built with none of its own: see `patches/webpki-roots`.
fn public_authorities() -> Vec<u8> {
    let mut pem = String::new();
    for certificate in webpki_root_certs::TLS_SERVER_ROOT_CERTS {
        pem.push_str("-----BEGIN CERTIFICATE-----\n");
        BASE64_STANDARD.encode_string(certificate, &mut pem);
        pem.push_str("\n-----END CERTIFICATE-----\n");
    }
    pem.into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_named_authority_is_verified() {
        let mode = |parameters: &str| {
            format!("{:?}", options(&format!("postgres://fastpaca@db{parameters}")).unwrap().get_ssl_mode())
        };
        assert_eq!(mode("?sslmode=require"), "Require");
        assert_eq!(mode("?sslmode=require&sslrootcert=/etc/ca.pem"), "VerifyCa");
        assert_eq!(mode("?sslrootcert=/etc/ca.pem&sslmode=verify-full"), "VerifyFull");
        assert_eq!(mode("?connect_timeout=10&channel_binding=require"), "Prefer");
    }

    #[test]
    fn a_password_that_breaks_the_url_gets_a_remedy() {
        for (plain, encoded) in [("/", "%2F"), ("?", "%3F"), ("#", "%23")] {
            let url = |character| format!("postgres://me:secret{character}word@db/chats");
            let said = options(&url(plain)).unwrap_err().to_string();
            assert!(said.contains(&format!("`{plain}` as {encoded}")) && !said.contains("secret"), "{said}");
            assert_eq!(options(&url(encoded)).unwrap().get_host(), "db");
        }
    }

    #[test]
    fn known_parameters_are_passed_on() {
        let url = "postgres://me%40a:b@db:5433/chats?application_name=a%26b&options=-c%20a%3Db";
        let options = options(url).unwrap();
        let target = (options.get_username(), options.get_host(), options.get_port(), options.get_database());
        assert_eq!(target, ("me@a", "db", 5433, Some("chats")));
        assert_eq!(options.get_application_name(), Some("a&b"));
        assert_eq!(options.get_options(), Some("-c a=b"));
    }
}
