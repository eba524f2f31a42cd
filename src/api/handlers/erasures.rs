//! Reports the progress of an erasure, and accepts an operator's declaration that no archive exists. Any node
//! can serve both.

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use http::StatusCode;
use serde::Serialize;
use utoipa::ToSchema;

use crate::api::error::ApiError;
use crate::api::extract::{AcceptsJson, ErasureNumber};
use crate::api::openapi::{Kind, Operation, body, describe};
use crate::api::scope::Scope;
use crate::api::wire::response;
use crate::api::wire::time::Time;
use crate::shards::{self, DeclarationError};

/// The progress of an erasure. A key with a prefix gets only the times, since the number may be another
/// tenant's.
#[derive(Serialize, ToSchema)]
struct Erasure {
    erasure: u64,
    #[schema(nullable = false, pattern = "^(conversation|event)$")]
    #[serde(skip_serializing_if = "Option::is_none")]
    of: Option<&'static str>,
    #[schema(value_type = String, format = DateTime)]
    erased_at: Time,
    /// The deadline for the erasure.
    #[schema(value_type = String, format = DateTime)]
    due_at: Time,
    /// When the data was gone from the files of all nodes and from the archive. Null until then.
    #[schema(required, value_type = Option<String>, format = DateTime)]
    done_at: Option<Time>,
    /// What still holds some of the data.
    #[schema(nullable = false)]
    #[serde(skip_serializing_if = "Option::is_none")]
    waits_for: Option<Vec<Obstacle>>,
    /// Nodes that were removed from the cluster before they had wiped their files.
    #[schema(nullable = false)]
    #[serde(skip_serializing_if = "Option::is_none")]
    left_with: Option<Vec<String>>,
    /// True if the erasure is done because an operator declared that no archive exists. Omitted otherwise.
    #[schema(nullable = false)]
    #[serde(skip_serializing_if = "Option::is_none")]
    assumes_no_archive: Option<bool>,
}

/// What delays an erasure: a `node` and `why` it is not done, the reason why the `archive` still has rows, or
/// what `forks` still need.
#[derive(Default, Serialize, ToSchema)]
struct Obstacle {
    #[schema(nullable = false)]
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<String>,
    #[schema(nullable = false)]
    #[serde(skip_serializing_if = "Option::is_none")]
    why: Option<String>,
    #[schema(nullable = false)]
    #[serde(skip_serializing_if = "Option::is_none")]
    archive: Option<String>,
    #[schema(nullable = false)]
    #[serde(skip_serializing_if = "Option::is_none")]
    forks: Option<String>,
}

impl From<shards::Obstacle> for Obstacle {
    fn from(obstacle: shards::Obstacle) -> Obstacle {
        let none = Obstacle::default();
        match obstacle {
            shards::Obstacle::Node { name, why } => Obstacle { node: Some(name), why: Some(why), ..none },
            shards::Obstacle::Archive { why } => Obstacle { archive: Some(why), ..none },
            shards::Obstacle::Forks => Obstacle { forks: Some("one is still being copied".into()), ..none },
        }
    }
}

pub(crate) async fn read(
    State(scope): State<Scope>,
    ErasureNumber(number): ErasureNumber,
    _: AcceptsJson,
) -> Result<Response, ApiError> {
    let status = scope.app.shards.erasure(number).await?.ok_or(ApiError::NoSuchErasure)?;
    let sees_all = scope.principal.prefix().is_none();
    let erasure = Erasure {
        erasure: number,
        of: sees_all.then_some(if status.seq == 0 { "conversation" } else { "event" }),
        erased_at: Time(status.erased_at_ms),
        due_at: Time(status.due_at_ms),
        done_at: status.done_at_ms.map(Time),
        waits_for: sees_all.then(|| status.waits_for.into_iter().map(Into::into).collect()),
        left_with: sees_all.then_some(status.left_with),
        assumes_no_archive: status.assumes_no_archive.then_some(true),
    };
    Ok(response::json(StatusCode::OK, &erasure))
}

pub(crate) fn read_doc() -> Operation {
    describe("erasure", "Get the progress of an erasure")
        .path(
            "erasure",
            Kind::Number,
            "The number of the erasure, from the response to the request that began it.",
        )
        .responds(200, "Its progress.", body::<Erasure>())
        .fails(&[400, 404])
}

/// Serves `fastpaca archive declare-absent`.
pub(crate) async fn declare_archive_absent(State(scope): State<Scope>) -> Result<Response, ApiError> {
    match scope.app.shards.declare_archive_absent().await {
        Ok(()) => Ok(StatusCode::NO_CONTENT.into_response()),
        Err(DeclarationError::Rejected(why)) => Err(ApiError::ClusterRejects(why)),
        Err(DeclarationError::Write(error)) => Err(error.into()),
    }
}
