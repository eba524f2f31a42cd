//! A fake node that shows the metrics that a test gives it, such as those of an old node or of another
//! version.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};

/// Serves until the test's process ends.
pub(crate) struct Mock(SocketAddr);

impl Mock {
    /// `metrics` is called for each request for metrics. The cluster has only this node, and no
    /// conversations.
    pub(crate) fn serving(metrics: impl Fn() -> String + Send + 'static) -> Mock {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        std::thread::spawn(move || {
            // It does not matter if a client disconnects.
            listener.incoming().flatten().for_each(|stream| drop(respond(stream, &metrics)));
        });
        Mock(address)
    }

    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.0)
    }
}

fn respond(mut stream: TcpStream, metrics: &dyn Fn() -> String) -> std::io::Result<()> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte)?;
        head.push(byte[0]);
    }
    let head = String::from_utf8_lossy(&head);
    let body = match head.split(' ').nth(1).unwrap_or_default() {
        "/metrics" => metrics(),
        "/v1/cluster" => {
            let node =
                r#"{"id":"1","name":"n","address":"n:4000","link":"up","leaders":257,"state":"active"}"#;
            format!(
                r#"{{"groups":256,"groups_without_leader":0,"leaders_by_group":{{"256":"n"}},"nodes":[{node}]}}"#
            )
        }
        _ => r#"{"conversations":[],"next_cursor":null}"#.to_owned(),
    };
    write!(stream, "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}", body.len())
}
