//! Connectors for TLS and Unix domain sockets.
//!
//! The TLS files are reloaded for each new connection, so renewed certificates take effect immediately. The node's
//! certificate is always verified against the configured CAs.

use std::fmt;
use std::future::Future;
use std::io;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use hyper_util::rt::TokioIo;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsConnector;
use tonic::codegen::Service;
use tonic::codegen::http::Uri;

use crate::error::ClientError;

/// Prefix of a Unix socket address; the path follows.
pub(crate) const SOCKET_PREFIX: &str = "unix:";

/// Opens connections to one address.
#[derive(Clone, Debug)]
pub(crate) enum Connector {
    /// TLS over TCP, with the certificate files in this directory.
    Encrypted(Arc<Path>),
    /// The Unix socket at this path.
    Socket(PathBuf),
}

/// A bidirectional byte stream.
pub(crate) trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

impl fmt::Debug for dyn Duplex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Duplex")
    }
}

impl Connector {
    async fn connect(self, uri: Uri) -> io::Result<Box<dyn Duplex>> {
        let directory = match self {
            Connector::Socket(path) => return Ok(Box::new(UnixStream::connect(path).await?)),
            Connector::Encrypted(directory) => directory,
        };
        let config = tls_config(&directory).map_err(|error| io::Error::other(error.to_string()))?;
        // An IPv6 address has brackets in a URI.
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let stream = TcpStream::connect((host, uri.port_u16().unwrap_or_default())).await?;
        stream.set_nodelay(true)?;
        Ok(Box::new(TlsConnector::from(Arc::new(config)).connect(name, stream).await?))
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Box<dyn Duplex>>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connector = self.clone();
        Box::pin(async move { connector.connect(uri).await.map(TokioIo::new) })
    }
}

/// The crypto provider for all TLS connections. Post-quantum key exchange would need another library, whose C code
/// takes as long to compile as the rest of the node.
#[expect(deprecated, reason = "ring has no post-quantum key exchange")]
pub fn crypto_provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

/// Loads the TLS configuration from a directory: `ca.crt` holds the CA certificates for the nodes, and the optional
/// `tls.crt` and `tls.key` hold the client certificate.
pub(crate) fn tls_config(directory: &Path) -> Result<ClientConfig, ClientError> {
    let mut roots = RootCertStore::empty();
    for authority in certificates(&directory.join("ca.crt"))? {
        roots.add(authority).map_err(|error| unusable(&directory.join("ca.crt"), &error))?;
    }
    let builder = ClientConfig::builder_with_provider(crypto_provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(|error| unusable(directory, &error))?
        .with_root_certificates(roots);
    let (certificate, key) = (directory.join("tls.crt"), directory.join("tls.key"));
    let mut config = match certificate.exists() {
        false if key.exists() => {
            return Err(unusable(&key, &"tls.crt is missing from the same directory"));
        }
        false => builder.with_no_client_auth(),
        true => {
            let secret = read(&key, PrivateKeyDer::from_pem_slice)?;
            builder
                .with_client_auth_cert(certificates(&certificate)?, secret)
                .map_err(|error| unusable(&certificate, &error))?
        }
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(config)
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, ClientError> {
    let all =
        read(path, |bytes| CertificateDer::pem_slice_iter(bytes).collect::<Result<Vec<_>, _>>())?;
    if all.is_empty() { Err(unusable(path, &"no certificate found")) } else { Ok(all) }
}

fn read<T>(
    path: &Path,
    parse: impl FnOnce(&[u8]) -> Result<T, pem::Error>,
) -> Result<T, ClientError> {
    let bytes = std::fs::read(path).map_err(|error| unusable(path, &error))?;
    parse(&bytes).map_err(|error| unusable(path, &error))
}

fn unusable(path: &Path, why: &dyn fmt::Display) -> ClientError {
    ClientError::Config(format!("failed to load {}: {why}", path.display()))
}
