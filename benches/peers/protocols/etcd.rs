//! etcd: a `Put` of a new key for each message. It is gRPC, as etcd's own clients speak it: the JSON gateway
//! would cost the server a second request. The one message that is sent is encoded by hand.

use crate::Error;
use crate::driver::Response;
use crate::http::connect;
use crate::load::Id;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::{TokioExecutor, TokioIo};
use std::net::SocketAddr;
use tokio::io::BufReader;

/// The fields of `PutRequest`, with the wire type of bytes.
const KEY: u8 = (1 << 3) | 2;
const VALUE: u8 = (2 << 3) | 2;

pub(super) struct Client {
    requests: SendRequest<Full<Bytes>>,
    uri: String,
}

impl Client {
    pub(super) async fn open(address: SocketAddr) -> Result<Client, Error> {
        let stream = TokioIo::new(BufReader::new(connect(address).await?));
        let (requests, connection) = handshake(TokioExecutor::new(), stream).await?;
        tokio::spawn(connection);
        Ok(Client { requests, uri: format!("http://{address}/etcdserverpb.KV/Put") })
    }

    pub(super) async fn append(&mut self, number: u64, id: Id, body: &[u8]) -> Result<Response, Error> {
        let key = format!("{id}/{number}");
        let request = http::Request::post(&self.uri)
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(Full::from(put(key.as_bytes(), body)))?;
        self.requests.ready().await?;
        let (head, body) = self.requests.send_request(request).await?.into_parts();
        let body = body.collect().await?;
        // An error without a body has its status in the head.
        let ends = body.trailers().unwrap_or(&head.headers);
        if ends.get("grpc-status").is_none_or(|status| status != "0") {
            return Err(format!("etcd said {ends:?}").into());
        }
        Ok(Response::default())
    }
}

/// A `PutRequest` after its gRPC prefix: a byte for "not compressed", and the length.
fn put(key: &[u8], value: &[u8]) -> Vec<u8> {
    let mut message = vec![0; 5];
    for (field, bytes) in [(KEY, key), (VALUE, value)] {
        message.push(field);
        let mut len = bytes.len();
        while len >= 0x80 {
            message.push(len as u8 | 0x80);
            len >>= 7;
        }
        message.push(len as u8);
        message.extend_from_slice(bytes);
    }
    let len = (message.len() - 5) as u32;
    message[1..5].copy_from_slice(&len.to_be_bytes());
    message
}
