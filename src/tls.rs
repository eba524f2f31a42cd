//! TLS for the listener and for connections to other nodes, from PEM files (rustls with ring; TLS 1.2 and
//! 1.3).
//!
//! Not supported: client certificates (clients are identified by API keys, nodes by secrets), reloading
//! certificates, and the system's list of certificate authorities (nodes trust their own).

use std::io;
use std::net::IpAddr;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::{WebPkiServerVerifier, verify_server_cert_signed_by_trust_anchor};
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, InvalidMessage, RootCertStore,
    ServerConfig, SignatureScheme,
};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::text;

/// Largest certificate or key file that is read.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Which file cannot be used, and why.
#[derive(Debug, thiserror::Error)]
#[error("{}: {why}", .file.display())]
pub struct TlsError {
    pub file: PathBuf,
    pub why: String,
}

/// TLS for the listener. It offers HTTP/2 and HTTP/1.1.
pub(crate) fn acceptor(cert: &Path, key: &Path) -> Result<TlsAcceptor, TlsError> {
    let chain = certificates(cert)?;
    let secret = PrivateKeyDer::from_pem_slice(&read(key)?)
        .map_err(|error| bad(key, format!("no PEM private key ({error})")))?;
    let builder = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| bad(cert, error))?
        .with_no_client_auth();
    let mut config = builder
        .with_single_cert(chain, secret)
        .map_err(|error| bad(key, format!("does not go with {} ({error})", cert.display())))?;
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(TlsAcceptor::from(Arc::new(config)))
}

/// Returns when the first certificate in the file `cert` is valid, in Unix seconds, or `None` if it cannot be
/// read.
pub(crate) fn validity(cert: &Path) -> Option<Range<u64>> {
    let chain = certificates(cert).ok()?;
    let leaf = ParsedCertificate::try_from(chain.first()?).ok()?;
    // rustls reveals the dates only in its errors for a wrong time, which it checks before the issuer.
    // Verifying at the first and the last possible time saves a second X.509 parser.
    let violated_limit = |since_1970: Duration| {
        let time = UnixTime::since_unix_epoch(since_1970);
        match verify_server_cert_signed_by_trust_anchor(&leaf, &RootCertStore::empty(), &[], time, &[]) {
            Err(Error::InvalidCertificate(
                CertificateError::NotValidYetContext { not_before: limit, .. }
                | CertificateError::ExpiredContext { not_after: limit, .. },
            )) => Some(limit.as_secs()),
            _ => None,
        }
    };
    let start = violated_limit(Duration::ZERO).unwrap_or(0);
    let end = violated_limit(Duration::MAX)?;
    Some(start..end)
}

/// Opens TLS connections to other nodes.
#[derive(Clone)]
pub struct Dialler(TlsConnector);

impl Dialler {
    /// Trusts certificates signed by one in the file `ca`, if they are valid for the dialled address or for
    /// any of `names`.
    pub fn new(ca: &Path, names: &[String]) -> Result<Dialler, TlsError> {
        let mut roots = RootCertStore::empty();
        for certificate in certificates(ca)? {
            roots.add(certificate).map_err(|error| bad(ca, error))?;
        }
        let names = names.iter().filter_map(|name| ServerName::try_from(name.clone()).ok()).collect();
        let inner = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider()).build();
        let verifier = AnyName { inner: inner.map_err(|error| bad(ca, error))?, names };
        let mut config = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(|error| bad(ca, error))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_no_client_auth();
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(Dialler(TlsConnector::from(Arc::new(config))))
    }

    /// Starts TLS on a connection to this address.
    pub async fn connect<IO>(
        &self,
        address: IpAddr,
        io: IO,
    ) -> io::Result<tokio_rustls::client::TlsStream<IO>>
    where
        IO: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin,
    {
        self.0.connect(ServerName::from(address), io).await
    }
}

/// Whether a handshake has failed because the other side does not speak TLS.
pub(crate) fn is_plaintext_response(error: &io::Error) -> bool {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<Error>());
    matches!(cause, Some(Error::InvalidMessage(InvalidMessage::InvalidContentType)))
}

/// Verifies as usual, but also accepts a certificate for any of several names: nodes are dialled by address,
/// and their certificates are often made for one name that all nodes share.
#[derive(Debug)]
struct AnyName {
    inner: Arc<WebPkiServerVerifier>,
    names: Vec<ServerName<'static>>,
}

impl ServerCertVerifier for AnyName {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verify = |name: &ServerName<'_>| {
            self.inner.verify_server_cert(end_entity, intermediates, name, ocsp_response, now)
        };
        let first = verify(server_name);
        match &first {
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => self.names.iter().find_map(|name| verify(name).ok()).map_or(first, Ok),
            _ => first,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let bytes = read(file)?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&bytes).collect();
    match found {
        Ok(found) if !found.is_empty() => Ok(found),
        Ok(_) => Err(bad(file, "no PEM certificate in it")),
        Err(error) => Err(bad(file, format!("no PEM certificate ({error})"))),
    }
}

fn read(file: &Path) -> Result<Vec<u8>, TlsError> {
    let size = std::fs::metadata(file).map_err(|error| bad(file, error))?.len();
    if size > FILE_BYTES_MAX {
        return Err(bad(file, "too large for a certificate or key"));
    }
    let bytes = std::fs::read(file).map_err(|error| bad(file, error))?;
    // Decoding removes a byte-order mark, which would hide the PEM line it stands on. If decoding fails, the
    // bytes are used as they are: comments between certificates may be in any encoding.
    Ok(text::decode(bytes.clone()).map_or(bytes, |text| text::with_line_feeds(&text).into_bytes()))
}

fn bad(file: &Path, why: impl std::fmt::Display) -> TlsError {
    // Keep the error on one line, whatever the library's text contains.
    TlsError { file: file.to_owned(), why: why.to_string().replace(char::is_control, " ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a node that trusts `ca` connects to one that has this chain and key.
    async fn connects(ca: &str, (chain, key): &(String, String)) -> bool {
        let dir = tempfile::tempdir().unwrap();
        let [ca, chain, key] =
            [("ca", ca), ("chain", chain.as_str()), ("key", key.as_str())].map(|(name, pem)| {
                std::fs::write(dir.path().join(name), pem).unwrap();
                dir.path().join(name)
            });
        let (dialler, acceptor) = (Dialler::new(&ca, &[]).unwrap(), acceptor(&chain, &key).unwrap());
        let (near, far) = tokio::io::duplex(1 << 16);
        tokio::join!(dialler.connect([127, 0, 0, 1].into(), near), acceptor.accept(far)).0.is_ok()
    }

    #[tokio::test]
    async fn a_file_with_both_roots_trusts_the_old_certificate_and_every_renewed_one() {
        use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

        let key = || KeyPair::generate().unwrap();
        let node = || CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        let authority = |name: &str| {
            let mut params = CertificateParams::default();
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params.distinguished_name.push(DnType::CommonName, name);
            params
        };
        let root = CertifiedIssuer::self_signed(authority("root"), key()).unwrap();
        let issued = ["one", "another"].map(|name| {
            let (issuer, key) = (CertifiedIssuer::signed_by(authority(name), key(), &root).unwrap(), key());
            (node().signed_by(&key, &issuer).unwrap().pem() + &issuer.pem(), key.serialize_pem())
        });
        let self_signed =
            [key(), key()].map(|key| (node().self_signed(&key).unwrap().pem(), key.serialize_pem()));
        let both = format!("{}{}", self_signed[0].0, self_signed[1].0);
        for (roots, [old, new]) in [(root.pem(), issued), (both, self_signed)] {
            assert!(connects(&roots, &old).await && connects(&roots, &new).await);
            assert!(!connects(&old.0, &new).await, "a node's own chain does not cover the renewed one");
        }
    }

    #[test]
    fn every_certificate_of_a_file_is_read_in_any_text_encoding() {
        let pem = |name: &str| rcgen::generate_simple_self_signed([name.to_owned()]).unwrap().cert.pem();
        let both = format!("{}{}", pem("a"), pem("b"));
        let marked = format!("\u{feff}{both}");
        let utf16 = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let noted = [b"# Zo\xeb\r\n", both.as_bytes()].concat();
        let file = tempfile::NamedTempFile::new().unwrap();
        for bytes in [both.into_bytes(), marked.into_bytes(), utf16, noted] {
            std::fs::write(file.path(), bytes).unwrap();
            assert_eq!(certificates(file.path()).unwrap().len(), 2);
        }
    }
}
