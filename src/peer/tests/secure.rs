//! Links over TLS, with certificates that are made for each test.

use std::path::PathBuf;

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};

use super::*;
use crate::tls::{self, Dialler};

/// A certificate authority, and a certificate for `name` that it has signed.
struct Certificates {
    dir: tempfile::TempDir,
}

impl Certificates {
    fn make(name: &str) -> Certificates {
        let mut authority = CertificateParams::new(Vec::new()).unwrap();
        authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let authority_key = KeyPair::generate().unwrap();
        let ca = authority.self_signed(&authority_key).unwrap().pem();
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new(vec![name.to_owned()]).unwrap();
        let cert = params.signed_by(&key, &Issuer::new(authority, authority_key)).unwrap().pem();
        let dir = tempfile::tempdir().unwrap();
        for (file, text) in [("ca", ca), ("cert", cert), ("key", key.serialize_pem())] {
            std::fs::write(dir.path().join(file), text).unwrap();
        }
        Certificates { dir }
    }

    fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn dialler(&self, names: &[&str]) -> Dialler {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        Dialler::new(&self.file("ca"), &names).unwrap()
    }
}

/// A node whose listener speaks TLS only.
async fn start(certificates: &Certificates) -> Node {
    let acceptor = tls::acceptor(&certificates.file("cert"), &certificates.file("key")).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let settings = settings("b");
    let metrics = Metrics::new();
    let id = settings.node_id;
    let peers = Peers::start(settings, Handle::current(), Handle::current(), metrics.clone());
    peers.serve(1..=1, echo());
    let accepting = peers.clone();
    let listening = tokio::spawn(async move {
        let mut open = tokio::task::JoinSet::new();
        while let Ok((stream, from)) = listener.accept().await {
            let accepting = accepting.clone();
            let acceptor = acceptor.clone();
            open.spawn(async move {
                let Ok(stream) = acceptor.accept(stream).await else { return };
                assert_eq!(stream.get_ref().1.alpn_protocol(), Some(&b"http/1.1"[..]));
                let socket = tokio_tungstenite::accept_async(stream).await.unwrap();
                accepting.accept(socket.into_inner(), from, ()).await;
            });
        }
    });
    Node { peers, id, address, metrics, _listening: AbortOnDropHandle::new(listening) }
}

#[tokio::test]
async fn a_link_over_tls_accepts_a_certificate_for_the_address_or_a_known_name() {
    for (name, names) in [("127.0.0.1", &[][..]), ("nodes.test", &["other.test", "nodes.test"])] {
        let certificates = Certificates::make(name);
        let b = start(&certificates).await;
        let a = Node::start(PeerSettings { tls: Some(certificates.dialler(names)), ..settings("a") }).await;
        a.link(&[&b]).await;
        let large = vec![1; 1 << 20];
        assert_eq!(a.call(&b, Lane::Bulk, 1, &large).await.map(|body| body.len()), Ok(large.len()));
    }
}

#[tokio::test]
async fn another_authority_another_name_and_no_tls_are_rejected() {
    let certificates = Certificates::make("127.0.0.1");
    let others = Certificates::make("127.0.0.1");
    let b = start(&certificates).await;
    let a = Node::start(PeerSettings { tls: Some(others.dialler(&[])), ..settings("a") }).await;
    a.peers.set_targets(vec![b.address]);
    let why = a.failure(b.address).await;
    assert!(why.contains("no TLS with the node") && why.contains("invalid peer certificate"), "{why}");

    let named = Certificates::make("nodes.test");
    let c = start(&named).await;
    let d = Node::start(PeerSettings { tls: Some(named.dialler(&["other.test"])), ..settings("d") }).await;
    d.peers.set_targets(vec![c.address]);
    let why = d.failure(c.address).await;
    assert!(why.contains("not valid for name"), "{why}");

    let plain = Node::start(settings("e")).await;
    plain.peers.set_targets(vec![b.address]);
    let why = plain.failure(b.address).await;
    assert!(why.contains("seems to speak TLS"), "{why}");
}

#[test]
fn errors_name_the_unusable_file() {
    let certificates = Certificates::make("a.test");
    let others = Certificates::make("a.test");
    let fails = |cert: PathBuf, key: PathBuf| {
        tls::acceptor(&cert, &key).map(drop).expect_err("of no use").to_string()
    };
    let mismatched = fails(certificates.file("cert"), others.file("key"));
    assert!(mismatched.contains("does not go with"), "{mismatched}");
    let missing = fails(certificates.file("none"), certificates.file("key"));
    assert!(missing.contains("none: No such file"), "{missing}");
    let no_key = fails(certificates.file("cert"), certificates.file("ca"));
    assert!(no_key.contains("no PEM private key"), "{no_key}");
    let no_cert = fails(certificates.file("key"), certificates.file("key"));
    assert!(no_cert.contains("no PEM certificate"), "{no_cert}");
}
