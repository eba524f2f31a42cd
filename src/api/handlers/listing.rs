//! Lists conversations. A caller with a prefix gets only its own.

use axum::extract::State;
use axum::response::Response;
use http::Uri;

use crate::api::dialect::Dialect;
use crate::api::error::ApiError;
use crate::api::extract::AcceptsJson;
use crate::api::openapi::{Kind, Operation, body, describe, schema};
use crate::api::scope::Scope;
use crate::api::wire::query::{FromQuery, Query};
use crate::api::wire::{cursor, response};
use crate::conversation::Status;
use crate::shards::{ListOrder, ListPage, ListQuery, ReadOptions};

/// Conversations per page of a listing: by default, and at most.
const PAGE_DEFAULT: usize = 100;
const PAGE_MAX: usize = 1_000;

pub(crate) async fn list(State(scope): State<Scope>, _: AcceptsJson, uri: Uri) -> Result<Response, ApiError> {
    let mut query = query(&scope, &uri)?;
    if let Some(visible) = scope.principal.visible_metadata()
        && !query.metadata.iter().all(|(key, _)| visible.contains(key))
    {
        return Err(ApiError::Forbidden("The token may filter only by the metadata keys that it sees"));
    }
    if let Some(own) = scope.principal.prefix() {
        let requested = query.prefix.get_or_insert_default();
        if own.starts_with(requested.as_str()) {
            own.clone_into(requested);
        } else if !requested.starts_with(own) {
            return respond(&scope, &ListPage::default());
        }
    }
    let page = scope.app.shards.list(query).await?;
    respond(&scope, &page)
}

pub(super) fn respond(scope: &Scope, page: &ListPage) -> Result<Response, ApiError> {
    response::listing(scope.dialect, &scope.principal, scope.cursor_seal(page.order), page)
}

pub(crate) fn list_doc(dialect: Dialect) -> Operation {
    let plural = dialect.resources();
    describe(&format!("list_{plural}"), &format!("List {plural} by id, or the newest first"))
        .query(
            "order",
            Kind::OneOf(&["id", "updated"]),
            "`id`: in the order of ids (the default). `updated`: the newest change first.",
        )
        .query("prefix", Kind::Text, "Only conversations whose id begins with this.")
        .query("status", Kind::OneOf(&["active", "tombstoned"]), "Only conversations with this status.")
        .query(
            "metadata.KEY",
            Kind::Text,
            "Only conversations whose metadata has this value under KEY. May be repeated.",
        )
        .limit()
        .query("cursor", Kind::Text, "The `next_cursor` of the page before, in the same order.")
        .consistency()
        .responds(
            200,
            "A page. An empty page may have a `next_cursor`.",
            dialect.pick(body::<schema::ConversationList>(), body::<schema::ContextList>()),
        )
        .fails(&[400])
}

/// The parameters of a listing.
pub(super) fn query(scope: &Scope, uri: &Uri) -> Result<ListQuery, ApiError> {
    let params = Query::new(uri.query());
    let consistency = ReadOptions::from_query(&params)?.consistency;
    let statuses = [Status::Active, Status::Tombstoned].map(|status| (status.as_str(), status));
    let orders = [("id", ListOrder::Id), ("updated", ListOrder::Updated)];
    let order = params.choice("order", &orders)?.unwrap_or_default();
    let parse_cursor = |text: &str| {
        let opened = scope.cursor_seal(order).map_or(Some(text.into()), |seal| seal.open(text));
        let wrong = "cursor must be a next_cursor of an earlier page in the same order";
        opened
            .and_then(|text| cursor::parse(order, &text))
            .ok_or_else(|| ApiError::InvalidRequest(wrong.into()))
    };
    Ok(ListQuery {
        order,
        prefix: params.text("prefix")?.map(String::from),
        status: params.choice("status", &statuses)?,
        metadata: params.prefixed("metadata").map(|(key, value)| (key.into(), value.into())).collect(),
        limit: params.number("limit", 1..=PAGE_MAX)?.unwrap_or(PAGE_DEFAULT),
        cursor: params.text("cursor")?.map(parse_cursor).transpose()?,
        consistency,
    })
}
