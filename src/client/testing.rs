//! A node that sends prepared responses, for unit tests.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::net::TcpListener;

use super::Client;
use crate::config::Config;

/// Makes the node close the connection instead of responding.
pub(crate) const NO_RESPONSE: (u16, &str) = (0, "");

type Responses = Arc<Mutex<VecDeque<(u16, Bytes)>>>;

/// What a node was asked, each as method, path and body.
type Asked = Arc<Mutex<Vec<String>>>;

/// Starts a node that sends these responses in turn, each a status and a body. Returns a client that asks it,
/// and what it is asked.
pub(crate) fn node_with(responses: &[(u16, &str)]) -> (Client, Asked) {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    listener.set_nonblocking(true).expect("a socket of this process");
    let url = format!("http://{}", listener.local_addr().expect("it is bound"));
    let client = Client::new(Some(&url), None, &Config::for_test("unused")).expect("a URL");
    let responses = responses.iter().map(|(status, body)| (*status, Bytes::copy_from_slice(body.as_bytes())));
    let responses: Responses = Arc::new(Mutex::new(responses.collect()));
    let asked: Asked = Arc::default();
    tokio::spawn(serve(listener, responses, asked.clone()));
    (client, asked)
}

async fn serve(listener: std::net::TcpListener, responses: Responses, asked: Asked) {
    let listener = TcpListener::from_std(listener).expect("it does not block");
    while let Ok((connection, _)) = listener.accept().await {
        let responses = responses.clone();
        let asked = asked.clone();
        let service = service_fn(move |request| respond(request, responses.clone(), asked.clone()));
        tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(connection), service));
    }
}

/// An error closes the connection.
async fn respond(
    request: Request<Incoming>,
    responses: Responses,
    asked: Asked,
) -> Result<Response<Full<Bytes>>, io::Error> {
    let (head, body) = request.into_parts();
    let body = body.collect().await.map_err(io::Error::other)?.to_bytes();
    asked.lock().push(format!("{} {} {}", head.method, head.uri, String::from_utf8_lossy(&body)));
    let next = responses.lock().pop_front();
    let (status, body) = next.ok_or_else(|| io::Error::other("no response is left"))?;
    let mut response = Response::new(Full::new(body));
    *response.status_mut() = StatusCode::from_u16(status).map_err(io::Error::other)?;
    Ok(response)
}
