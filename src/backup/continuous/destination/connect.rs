//! Configures the client of a bucket from its URL and from the provider's usual environment variables.
//!
//! An error never quotes a URL or a key, since people put credentials into the wrong places.

use std::io;
use std::str::FromStr;
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{Certificate, ClientOptions};
use tokio_rustls::rustls::crypto::ring;

use super::bucket::{Bucket, root_cause};
use super::listings::Connector;
use crate::backup::BackupError;
use crate::config::{Environment, ProcessEnvironment};

/// Longest duration of a request. It suffices for one part at 1 Mbit/s.
const REQUEST_MAX: Duration = Duration::from_secs(90);
const FORMS: &str = "the destination must be a directory, s3://BUCKET/PREFIX or gs://BUCKET/PREFIX. Credentials \
    and endpoints belong in variables such as AWS_ACCESS_KEY_ID and AWS_ENDPOINT_URL";

/// Opens the destination `scheme://rest`.
pub(super) fn bucket(scheme: &str, rest: &str) -> Result<Bucket, BackupError> {
    let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    let is_name = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
    if !is_name || prefix.contains('?') {
        return Err(BackupError::other(FORMS));
    }
    let prefix = Path::parse(prefix)
        .map_err(|_| BackupError::other("the destination's prefix has an empty or invalid segment"))?;
    match scheme.to_ascii_lowercase().as_str() {
        "s3" => s3(name, prefix),
        "gs" => google(name, prefix),
        _ => Err(BackupError::other(FORMS)),
    }
}

fn s3(name: &str, prefix: Path) -> Result<Bucket, BackupError> {
    use AmazonS3ConfigKey::{AccessKeyId, Endpoint, S3Endpoint, SecretAccessKey, Token};

    // Every S3-compatible store deletes single objects, but not all of them delete in bulk.
    let mut builder =
        AmazonS3Builder::new().with_client_options(client_options()).with_disable_bulk_delete(true);
    let mut secrets = Vec::new();
    for (key, mut value) in settings("AWS_") {
        if matches!(key, AccessKeyId | SecretAccessKey | Token) {
            secrets.push(value.clone());
        }
        if matches!(key, Endpoint | S3Endpoint) {
            check_endpoint(&value)?;
            // If the host names the bucket, a final slash would become a part of every file's name.
            value.truncate(value.trim_end_matches('/').len());
        }
        builder = builder.with_config(key, value);
    }
    let has_credentials = builder.get_config_value(&AccessKeyId).is_some();
    let store = builder.with_http_connector(Connector).with_bucket_name(name).build();
    let store = store.map_err(|error| {
        BackupError::Other(format!("the AWS_* variables are invalid: {}", root_cause(&error)))
    })?;
    let credential_variables = "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";
    Ok(Bucket {
        store: Box::new(PrefixStore::new(store, prefix)),
        credential_variables,
        has_credentials,
        secrets,
    })
}

fn google(name: &str, prefix: Path) -> Result<Bucket, BackupError> {
    use GoogleConfigKey::{ApplicationCredentials, BearerToken, ServiceAccount, ServiceAccountKey};

    let mut builder =
        GoogleCloudStorageBuilder::new().with_client_options(client_options()).with_disable_bulk_delete(true);
    let mut has_credentials = false;
    let mut secrets = Vec::new();
    for (key, value) in settings("GOOGLE_") {
        has_credentials |= matches!(key, ApplicationCredentials | ServiceAccount | ServiceAccountKey);
        if matches!(key, BearerToken) {
            secrets.push(value.clone());
        }
        builder = builder.with_config(key, value);
    }
    let store = builder.with_http_connector(Connector).with_bucket_name(name).build().map_err(|error| {
        BackupError::Other(match root_cause(&error).downcast_ref::<io::Error>() {
            Some(error) => format!("the file in GOOGLE_APPLICATION_CREDENTIALS cannot be read: {error}"),
            None => "the GOOGLE_* variables are invalid: credentials must be a service account's key in JSON"
                .to_owned(),
        })
    })?;
    let credential_variables = "GOOGLE_APPLICATION_CREDENTIALS or GOOGLE_SERVICE_ACCOUNT_KEY";
    Ok(Bucket {
        store: Box::new(PrefixStore::new(store, prefix)),
        credential_variables,
        has_credentials,
        secrets,
    })
}

/// Returns the provider's settings from the environment. Unlike the library's own reader, it ignores empty
/// variables, which templates produce, and the line break that often ends a secret.
fn settings<Key: FromStr>(prefix: &str) -> impl Iterator<Item = (Key, String)> {
    ProcessEnvironment.variables().into_iter().filter_map(move |(name, value)| {
        let name = name.to_str().filter(|name| name.starts_with(prefix))?;
        let value = value.to_str().map(str::trim).filter(|value| !value.is_empty())?;
        Some((name.to_ascii_lowercase().parse().ok()?, value.to_owned()))
    })
}

fn check_endpoint(endpoint: &str) -> Result<(), BackupError> {
    let is_url =
        endpoint.parse::<http::Uri>().is_ok_and(|url| matches!(url.scheme_str(), Some("http" | "https")));
    if !is_url || endpoint.contains(['@', '?']) {
        return Err(BackupError::other(
            "AWS_ENDPOINT_URL must be a URL such as https://HOST:PORT, without credentials",
        ));
    }
    Ok(())
}

fn client_options() -> ClientOptions {
    // This fails only if the provider is installed already.
    let _ = ring::default_provider().install_default();
    // Plain HTTP is used only for an endpoint that asks for it.
    let options = ClientOptions::new().with_timeout(REQUEST_MAX).with_allow_http(true);
    // The image has no root certificates. The machine's own, or those in SSL_CERT_FILE, are trusted as well.
    let roots =
        webpki_root_certs::TLS_SERVER_ROOT_CERTS.iter().filter_map(|root| Certificate::from_der(root).ok());
    roots.fold(options, ClientOptions::with_root_certificate)
}
