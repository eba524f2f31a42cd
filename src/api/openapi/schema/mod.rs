//! The schemas of requests, and of the responses that are spliced from stored bytes. Every other response is
//! a type next to its handler.
#![allow(dead_code, reason = "only their schemas are used")]

mod conversations;
mod messages;
mod replies;
mod windows;

use utoipa::ToSchema;

pub(crate) use conversations::*;
pub(crate) use messages::*;
pub(crate) use replies::*;
pub(crate) use windows::*;

/// Names a node.
#[derive(ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NodeName {
    /// The node's name. The default is the node that receives the request.
    name: Option<String>,
}
