//! Rejects a response that is not the listing of a bucket.
//!
//! `object_store` reads any well-formed markup as a listing without files. So a login page, or the web
//! console of the storage, would pass for an empty bucket.

use futures_util::future::BoxFuture;
use memchr::memmem;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};

/// A listing has at least one of these elements. Some S3-compatible stores name its root differently.
const ELEMENTS: [&str; 2] = ["ListBucketResult", "IsTruncated>"];

#[derive(Debug, thiserror::Error)]
#[error(
    "its response is not the listing of a bucket. Check that the endpoint is that of its API, and not a web page"
)]
struct NoListing;

/// Makes HTTP clients that check listings.
#[derive(Debug)]
pub(super) struct Connector;

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Checking(ReqwestConnector::default().connect(options)?)))
    }
}

#[derive(Debug)]
struct Checking(HttpClient);

impl HttpService for Checking {
    fn call<'a, 'future>(
        &'a self,
        request: HttpRequest,
    ) -> BoxFuture<'future, Result<HttpResponse, HttpError>>
    where
        'a: 'future,
        Self: 'future,
    {
        Box::pin(async move {
            let is_listing = request.uri().query().is_some_and(|query| query.contains("list-type="));
            let response = self.0.execute(request).await?;
            if !is_listing || !response.status().is_success() {
                return Ok(response);
            }
            let (head, body) = response.into_parts();
            let body = body.bytes().await?;
            if ELEMENTS.iter().all(|element| memmem::find(&body, element.as_bytes()).is_none()) {
                return Err(HttpError::new(HttpErrorKind::Decode, NoListing));
            }
            Ok(HttpResponse::from_parts(head, body.into()))
        })
    }
}
