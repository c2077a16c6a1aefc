//! The node's TLS server certificate and the CAs that verify client certificates.
//!
//! The files are reloaded periodically. Certificate, key and CAs are replaced atomically, and only if they are valid
//! together.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ledger_client::crypto_provider;
use ledger_router::Identity;
use ledger_types::access::{CERTIFICATE_PREFIX, is_identity};
use parking_lot::RwLock;
use prometheus::IntGauge;
use rustls::pki_types::pem::{Error as PemError, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{NoServerSessionStorage, VerifierBuilderError, WebPkiClientVerifier};
use rustls::{RootCertStore, ServerConfig};
use thiserror::Error;
use tracing::{info, warn};
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate};

/// The names of these files in a Kubernetes secret.
const FILES: [&str; 3] = ["tls.crt", "tls.key", "ca.crt"];
/// Interval between reloads. Contents are compared instead of modification times, because Kubernetes swaps symlinks.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);

/// An error loading the TLS files.
#[derive(Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the variants")]
pub enum CertificateError {
    #[error("failed to read {path}")]
    Unreadable { path: PathBuf, source: io::Error },
    #[error("failed to parse {file} as PEM")]
    Pem { file: &'static str, source: PemError },
    #[error("{file} has no certificate")]
    Empty { file: &'static str },
    #[error("failed to parse the certificate in {file}")]
    Malformed { file: &'static str },
    #[error("tls.crt and tls.key are not a valid key pair")]
    Pair(#[source] rustls::Error),
    #[error("failed to build a client certificate verifier from ca.crt")]
    Authorities(#[from] VerifierBuilderError),
}

/// A directory with the certificate, its key and the CA certificates.
#[derive(Debug)]
pub struct Certificates {
    directory: PathBuf,
    current: RwLock<LoadedCertificates>,
}

#[derive(Debug)]
struct LoadedCertificates {
    files: [Vec<u8>; 3],
    config: Arc<ServerConfig>,
    expires_at_s: i64,
}

impl Certificates {
    /// Reads `tls.crt`, `tls.key` and `ca.crt`. Without `ca.crt`, clients cannot authenticate.
    pub fn open(directory: &Path) -> Result<Certificates, CertificateError> {
        let loaded = LoadedCertificates::new(read(directory)?)?;
        Ok(Certificates { directory: directory.to_owned(), current: RwLock::new(loaded) })
    }

    /// Returns the TLS configuration for new connections.
    pub(super) fn config(&self) -> Arc<ServerConfig> {
        self.current.read().config.clone()
    }

    /// When the certificate in use expires, Unix seconds.
    pub fn expires_at_s(&self) -> i64 {
        self.current.read().expires_at_s
    }

    /// Reloads the files if they changed. Returns true if the CAs changed. On error, the previous files stay in use.
    fn reload(&self) -> Result<bool, CertificateError> {
        let files = read(&self.directory)?;
        if files == self.current.read().files {
            return Ok(false);
        }
        let loaded = LoadedCertificates::new(files)?;
        let mut current = self.current.write();
        let has_other_authorities = loaded.files[2] != current.files[2];
        *current = loaded;
        info!(expires_at_s = current.expires_at_s, "reloaded TLS certificate");
        Ok(has_other_authorities)
    }

    /// Reloads the files periodically. Calls `distrust` when the CAs have changed.
    pub async fn follow(&self, expiry: IntGauge, distrust: impl Fn()) {
        let mut complaint = String::new();
        loop {
            expiry.set(self.expires_at_s());
            tokio::time::sleep(RELOAD_INTERVAL).await;
            match tokio::task::block_in_place(|| self.reload()) {
                Ok(has_other_authorities) => {
                    complaint.clear();
                    if has_other_authorities {
                        distrust();
                    }
                }
                Err(error) if error.to_string() == complaint => {}
                Err(error) => {
                    complaint = error.to_string();
                    warn!(%error, "failed to reload TLS certificate; keeping the previous one");
                }
            }
        }
    }
}

impl LoadedCertificates {
    fn new(files: [Vec<u8>; 3]) -> Result<LoadedCertificates, CertificateError> {
        let [certificates, key, authorities] = &files;
        let chain = certificates_in("tls.crt", certificates)?;
        let first = chain.first().ok_or(CertificateError::Empty { file: "tls.crt" })?;
        let (_, parsed) = X509Certificate::from_der(first)
            .map_err(|_| CertificateError::Malformed { file: "tls.crt" })?;
        let expires_at_s = parsed.validity().not_after.timestamp();
        let key = PrivateKeyDer::from_pem_slice(key)
            .map_err(|source| CertificateError::Pem { file: "tls.key", source })?;
        let provider = crypto_provider();
        let builder = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(CertificateError::Pair)?;
        let roots = roots(authorities)?;
        let builder = match roots.is_empty() {
            true => builder.with_no_client_auth(),
            false => {
                let verifier =
                    WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
                builder.with_client_cert_verifier(verifier.allow_unauthenticated().build()?)
            }
        };
        let mut config = builder.with_single_cert(chain, key).map_err(CertificateError::Pair)?;
        config.alpn_protocols = vec![b"h2".to_vec()];
        // A resumed session skips the check of the client's certificate.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(LoadedCertificates { files, config: Arc::new(config), expires_at_s })
    }
}

/// Reads the files. Only the last one may be missing.
fn read(directory: &Path) -> Result<[Vec<u8>; 3], CertificateError> {
    let mut files = [const { Vec::new() }; 3];
    for (content, file) in files.iter_mut().zip(FILES) {
        let path = directory.join(file);
        *content = match std::fs::read(&path) {
            Err(error) if file == FILES[2] && error.kind() == io::ErrorKind::NotFound => Vec::new(),
            read => read.map_err(|source| CertificateError::Unreadable { path, source })?,
        };
    }
    Ok(files)
}

fn certificates_in(
    file: &'static str,
    content: &[u8],
) -> Result<Vec<CertificateDer<'static>>, CertificateError> {
    let all: Result<_, _> = CertificateDer::pem_slice_iter(content).collect();
    all.map_err(|source| CertificateError::Pem { file, source })
}

fn roots(authorities: &[u8]) -> Result<RootCertStore, CertificateError> {
    let mut roots = RootCertStore::empty();
    for authority in certificates_in("ca.crt", authorities)? {
        roots.add(authority).map_err(|_| CertificateError::Malformed { file: "ca.crt" })?;
    }
    Ok(roots)
}

/// Returns the identity in a verified client certificate: its first URI SAN, or else its first DNS SAN. `None` if it
/// has neither. The common name is ignored.
pub(super) fn identity_of(certificate: &CertificateDer<'_>) -> Option<Identity> {
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    let names = certificate.subject_alternative_name().ok()??;
    let names = &names.value.general_names;
    let uri = names.iter().find_map(|name| match name {
        GeneralName::URI(uri) => Some(*uri),
        _ => None,
    });
    let name = uri.or_else(|| {
        names.iter().find_map(|name| match name {
            GeneralName::DNSName(name) => Some(*name),
            _ => None,
        })
    })?;
    let identity = format!("{CERTIFICATE_PREFIX}{name}");
    is_identity(&identity).then(|| Identity::new(identity))
}

#[cfg(test)]
pub(super) mod tests {
    use rcgen::{CertificateParams, CertifiedIssuer, KeyPair, SanType};

    use super::*;

    fn authority() -> CertifiedIssuer<'static, KeyPair> {
        let mut parameters = CertificateParams::new(Vec::new()).unwrap();
        parameters.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        CertifiedIssuer::self_signed(parameters, KeyPair::generate().unwrap()).unwrap()
    }

    /// Writes a certificate for `localhost`, its key and its authority.
    fn issue(directory: &Path, authority: &CertifiedIssuer<'_, KeyPair>) {
        let key = KeyPair::generate().unwrap();
        let parameters = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        let certificate = parameters.signed_by(&key, authority).unwrap();
        let contents = [certificate.pem(), key.serialize_pem(), authority.pem()];
        for (file, content) in FILES.iter().zip(contents) {
            std::fs::write(directory.join(file), content).unwrap();
        }
    }

    /// A certificate for `localhost`.
    pub(crate) fn localhost() -> Certificates {
        let directory = tempfile::tempdir().unwrap();
        issue(directory.path(), &authority());
        Certificates::open(directory.path()).unwrap()
    }

    #[test]
    fn reload_is_atomic() {
        let directory = tempfile::tempdir().unwrap();
        let (one, other) = (authority(), authority());
        issue(directory.path(), &one);
        let certificates = Certificates::open(directory.path()).unwrap();
        let first = certificates.config();
        assert!(!certificates.reload().unwrap() && Arc::ptr_eq(&first, &certificates.config()));
        let key = std::fs::read(directory.path().join("tls.key")).unwrap();
        issue(directory.path(), &one);
        let new_key = std::fs::read(directory.path().join("tls.key")).unwrap();
        std::fs::write(directory.path().join("tls.key"), key).unwrap();
        assert!(certificates.reload().is_err(), "the key is that of the earlier certificate");
        assert!(Arc::ptr_eq(&first, &certificates.config()));
        std::fs::write(directory.path().join("tls.key"), new_key).unwrap();
        assert!(!certificates.reload().unwrap(), "the authority is the same");
        assert!(!Arc::ptr_eq(&first, &certificates.config()));
        issue(directory.path(), &other);
        assert!(certificates.reload().unwrap());
        std::fs::remove_file(directory.path().join("tls.crt")).unwrap();
        let error = certificates.reload().unwrap_err();
        assert!(matches!(error, CertificateError::Unreadable { .. }), "{error}");
    }

    #[test]
    fn identity_comes_from_san_not_common_name() {
        let authority = authority();
        let named = |names: Vec<SanType>| {
            let mut parameters = CertificateParams::new(Vec::new()).unwrap();
            parameters.subject_alt_names = names;
            parameters.distinguished_name.push(rcgen::DnType::CommonName, "admin.example");
            let key = KeyPair::generate().unwrap();
            let certificate = parameters.signed_by(&key, &authority).unwrap();
            identity_of(certificate.der()).map(|identity| identity.name().to_owned())
        };
        let dns = SanType::DnsName("engine.example".try_into().unwrap());
        let uri = SanType::URI("spiffe://acme/engine".try_into().unwrap());
        assert_eq!(named(vec![dns.clone()]).as_deref(), Some("cert:engine.example"));
        assert_eq!(named(vec![dns, uri]).as_deref(), Some("cert:spiffe://acme/engine"));
        assert_eq!(named(Vec::new()), None);
    }
}
