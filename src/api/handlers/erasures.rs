//! Tells how far an erasure is. Every node can answer.

use axum::extract::State;
use axum::response::Response;

use crate::api::dialect::Dialect;
use crate::api::error::ApiError;
use crate::api::extract::{AcceptsJson, ErasureNumber};
use crate::api::openapi::{Kind, Operation, describe};
use crate::api::scope::Scope;
use crate::api::wire::answer;

pub(crate) async fn read(
    State(scope): State<Scope>,
    ErasureNumber(number): ErasureNumber,
    _: AcceptsJson,
) -> Result<Response, ApiError> {
    let status = scope.app.shards.erasure(number).await?.ok_or(ApiError::NoSuchErasure)?;
    Ok(answer::erasure(number, &status, scope.principal.prefix().is_some()))
}

pub(crate) fn read_doc(_: Dialect) -> Operation {
    describe("erasure", "How far an erasure is")
        .path("erasure", Kind::Number, "The number of the erasure, from the answer that began it.")
        .answers(200, "How far it is.", "Erasure")
        .fails(&[400, 404])
}
