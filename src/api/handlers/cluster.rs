//! For operators: the status of the cluster, and draining, demoting and removing nodes.

use std::net::SocketAddr;

use axum::extract::{FromRequest, Request, State};
use axum::response::Response;
use http::uri::Authority;
use http::{HeaderMap, StatusCode, header};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::cluster_status::Cluster;
use crate::api::error::ApiError;
use crate::api::extract::{AcceptsJson, JsonBody, NodeName, VersionInBody};
use crate::api::openapi::{Kind, Operation, body, describe, schema};
use crate::api::scope::Scope;
use crate::api::wire::query::Query;
use crate::api::wire::response;
use crate::api::wire::shape::{Object, must_be, string};
use crate::formats::json::check::check_json;
use crate::shards::{ClusterControl, LinkStatus};

pub(crate) async fn status(
    State(scope): State<Scope>,
    _: AcceptsJson,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let mut status = control(&scope)?.status().await;
    for node in status.nodes.iter_mut().filter(|node| node.link == LinkStatus::Here) {
        if let Some(address) = reached_at(&node.address, &headers) {
            node.address = address;
        }
    }
    Ok(response::json(StatusCode::OK, &Cluster::new(&scope.app.config.node_name, status)))
}

pub(crate) fn status_doc() -> Operation {
    describe("cluster", "Nodes, groups and leaders")
        .responds(200, "The cluster as this node sees it.", body::<Cluster>())
        .fails(&[])
}

/// A node that listens on all interfaces learns its address from other nodes. Until then, the only address
/// known to work is the one that this request was sent to.
fn reached_at(known: &str, headers: &HeaderMap) -> Option<String> {
    let listen = known.parse::<SocketAddr>().ok().filter(|address| address.ip().is_unspecified())?;
    let host: Authority = headers.get(header::HOST)?.to_str().ok()?.parse().ok()?;
    Some(format!("{}:{}", host.host(), host.port_u16().unwrap_or(listen.port())))
}

/// Moves a node's replicas to other nodes. A node that is alone stops accepting writes instead. Either way
/// the node reports that it is not ready, so that a load balancer sends clients elsewhere.
pub(crate) async fn drain(
    State(scope): State<Scope>,
    _: AcceptsJson,
    MeantNode(name): MeantNode,
) -> Result<Response, ApiError> {
    let control = control(&scope)?;
    control.drain(&name).await?;
    tracing::info!(event = "drained", name);
    status_response(&scope, control).await
}

pub(crate) fn drain_doc() -> Operation {
    describe("drain", "Move a node's replicas to other nodes. It becomes unready, but goes on serving")
        .query("name", Kind::Text, "The name of the node. By default, the one that receives the request.")
        .takes(body::<schema::NodeName>(), false)
        .responds(200, "Draining. The only node of a cluster rejects writes instead.", body::<Cluster>())
        .fails(&[400, 404, 408, 409, 413, 415])
}

pub(crate) async fn undrain(
    State(scope): State<Scope>,
    _: AcceptsJson,
    MeantNode(name): MeantNode,
) -> Result<Response, ApiError> {
    let control = control(&scope)?;
    control.undrain(&name).await?;
    tracing::info!(event = "undrained", name);
    status_response(&scope, control).await
}

pub(crate) fn undrain_doc() -> Operation {
    describe("undrain", "Cancel a drain")
        .query("name", Kind::Text, "The name of the node. By default, the one that receives the request.")
        .takes(body::<schema::NodeName>(), false)
        .responds(200, "Not draining.", body::<Cluster>())
        .fails(&[400, 404, 408, 409, 413, 415])
}

pub(crate) async fn demote(
    State(scope): State<Scope>,
    _: AcceptsJson,
    MeantNode(name): MeantNode,
) -> Result<Response, ApiError> {
    let control = control(&scope)?;
    control.demote(&name).await?;
    status_response(&scope, control).await
}

pub(crate) fn demote_doc() -> Operation {
    describe("demote", "Move a node's leaderships to other nodes. It keeps its replicas, and stays ready")
        .query("name", Kind::Text, "The name of the node. By default, the one that receives the request.")
        .takes(body::<schema::NodeName>(), false)
        .responds(200, "Demoted. Its leaderships move within seconds.", body::<Cluster>())
        .fails(&[400, 404, 408, 409, 413, 415])
}

pub(crate) async fn undemote(
    State(scope): State<Scope>,
    _: AcceptsJson,
    MeantNode(name): MeantNode,
) -> Result<Response, ApiError> {
    let control = control(&scope)?;
    control.undemote(&name).await?;
    status_response(&scope, control).await
}

pub(crate) fn undemote_doc() -> Operation {
    describe("undemote", "End a node's demotion")
        .query("name", Kind::Text, "The name of the node. By default, the one that receives the request.")
        .takes(body::<schema::NodeName>(), false)
        .responds(200, "Not demoted.", body::<Cluster>())
        .fails(&[400, 404, 408, 409, 413, 415])
}

pub(crate) async fn remove_node(
    State(scope): State<Scope>,
    NodeName(name): NodeName,
    _: VersionInBody,
) -> Result<StatusCode, ApiError> {
    control(&scope)?.remove(&name).await?;
    tracing::info!(event = "removed", name);
    Ok(StatusCode::NO_CONTENT)
}

pub(crate) fn remove_node_doc() -> Operation {
    describe("remove_node", "Remove a node for good, after it was drained or lost")
        .path("name", Kind::Text, "The name of the node.")
        .empty(204, "Removed.")
        .fails(&[400, 404, 409])
}

pub(super) fn control(scope: &Scope) -> Result<&dyn ClusterControl, ApiError> {
    let control = scope.app.control.get();
    control.map(AsRef::as_ref).ok_or_else(|| ApiError::Unavailable("the node is recovering its files".into()))
}

async fn status_response(scope: &Scope, control: &dyn ClusterControl) -> Result<Response, ApiError> {
    Ok(response::json(StatusCode::OK, &Cluster::new(&scope.app.config.node_name, control.status().await)))
}

/// The node that a request is about: named by the parameter, else by the body, else the node that received
/// the request.
pub(crate) struct MeantNode(String);

impl FromRequest<Scope> for MeantNode {
    type Rejection = ApiError;

    async fn from_request(request: Request, scope: &Scope) -> Result<MeantNode, ApiError> {
        let given = Query::new(request.uri().query()).text("name")?.map(str::to_owned);
        let JsonBody(body) = JsonBody::from_request(request, scope).await?;
        let from_body = name_in(&body.bytes)?;
        Ok(MeantNode(given.or(from_body).unwrap_or_else(|| scope.app.config.node_name.clone())))
    }
}

/// Reads `name` from a request body. The body may be empty.
fn name_in(bytes: &[u8]) -> Result<Option<String>, ApiError> {
    #[derive(Deserialize)]
    struct Named<'a> {
        #[serde(borrow)]
        name: Option<&'a RawValue>,
    }
    if bytes.trim_ascii().is_empty() {
        return Ok(None);
    }
    let (text, _) = check_json(bytes, 0).map_err(|fault| ApiError::InvalidJson(fault.to_string()))?;
    let body: Object<Named<'_>> = serde_json::from_str(text).map_err(|error| {
        if error.is_data() {
            ApiError::InvalidRequest(format!("The body is not accepted: {error}"))
        } else {
            ApiError::InvalidJson(format!("The body is not valid JSON: {error}"))
        }
    })?;
    let Some(name) = body.expect("The body")?.name else { return Ok(None) };
    string(name).map(|name| Some(name.into_owned())).ok_or_else(|| must_be("name", "a string"))
}
