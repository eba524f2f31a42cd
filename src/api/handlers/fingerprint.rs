//! The [fingerprint](crate::conversation::Fingerprint) of a version, which a share token names.

use axum::extract::State;
use axum::response::Response;
use http::{StatusCode, Uri};
use serde::Serialize;
use utoipa::ToSchema;

use crate::api::error::ApiError;
use crate::api::extract::{AcceptsJson, Id};
use crate::api::openapi::{Kind, Operation, body, describe};
use crate::api::scope::Scope;
use crate::api::wire::query::Query;
use crate::api::wire::response;
use crate::shards::ReadOptions;

/// The claims with which a share token names one transcript.
#[derive(Serialize, ToSchema)]
struct SharedVersion {
    at_version: u64,
    /// Identifies the messages at `at_version`. It changes if a restore or an import reuses that version for
    /// other messages.
    fingerprint: String,
}

pub(crate) async fn read(
    State(scope): State<Scope>,
    Id(id): Id,
    _: AcceptsJson,
    uri: Uri,
) -> Result<Response, ApiError> {
    let shards = scope.shards();
    let options = ReadOptions::default();
    let at_version = Query::new(uri.query()).number("at_version", 0..=u64::MAX)?;
    let at_version = match at_version {
        Some(version) => version,
        None => shards.version(&id, options).await?.ok_or(ApiError::NotFound)?,
    };
    let fingerprint = shards.fingerprint(&id, at_version, options).await?.ok_or(ApiError::NotFound)?;
    Ok(response::json(StatusCode::OK, &SharedVersion { at_version, fingerprint: fingerprint.to_string() }))
}

pub(crate) fn read_doc() -> Operation {
    describe("fingerprint_of_conversation", "Get the claims for a share token")
        .id()
        .query("at_version", Kind::Number, "The version to share. The default is the current version.")
        .responds(200, "Claims for the token.", body::<SharedVersion>())
        .fails(&[400, 404])
}
