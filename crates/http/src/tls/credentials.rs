//! Reads the certificates of a port, and checks that they fit together.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{InconsistentKeys, RootCertStore, ServerConfig};
use sluice_access_rules::certificate_expiry;
use sluice_config::PortTls;
use sluice_runtime::crypto_provider;
use sluice_types::Timestamp;

/// HTTP/1.1, the only protocol that the ports offer. Responses count as delivered by a rule that
/// holds only for HTTP/1.1.
const HTTP_1_1: &[u8] = b"http/1.1";

/// The reason why TLS certificates cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("{} cannot be read: {reason}", path.display())]
    Unreadable { path: PathBuf, reason: String },
    /// A file does not contain what its setting requires, such as a certificate or a private key.
    #[error("{} contains no {expected} in PEM format", path.display())]
    WrongContent {
        path: PathBuf,
        /// What the file should contain.
        expected: &'static str,
    },
    /// The private key belongs to another certificate.
    #[error("the key in {} does not belong to the certificate in {}", key.display(), certificate.display())]
    OtherKey { key: PathBuf, certificate: PathBuf },
    /// The TLS library does not support a certificate or key.
    #[error("{} cannot be used: {reason}", path.display())]
    Unsupported { path: PathBuf, reason: String },
    /// The TLS library refuses the settings of this program.
    #[error("TLS cannot be configured: {0}")]
    Protocol(String),
}

/// The content of all certificate files of a port.
#[derive(PartialEq, Eq)]
pub(super) struct FileContents {
    certificates: Vec<u8>,
    key: Vec<u8>,
    client_ca: Option<Vec<u8>>,
}

/// The TLS certificates of a port, ready for use.
#[derive(Debug)]
pub(super) struct Credentials {
    /// The certificate chain of this port with its key.
    pub(super) own: Arc<CertifiedKey>,
    /// The CAs of the clients. In a cluster, these are the other nodes.
    pub(super) client_roots: Arc<RootCertStore>,
    /// The TLS settings for incoming connections.
    pub(super) server: Arc<ServerConfig>,
    /// When the first certificate of the chain expires.
    pub(super) expires_at: Timestamp,
}

impl FileContents {
    pub(super) fn read(port: &PortTls) -> Result<Self, TlsError> {
        Ok(Self {
            certificates: read_file(&port.cert_file)?,
            key: read_file(&port.key_file)?,
            client_ca: port.client_ca_file.as_deref().map(read_file).transpose()?,
        })
    }

    /// Parses the certificates and the key.
    pub(super) fn parse(&self, port: &PortTls) -> Result<Credentials, TlsError> {
        let provider = crypto_provider();
        let chain = certificates(&port.cert_file, &self.certificates)?;
        let expiries = chain
            .iter()
            .map(|certificate| certificate_expiry(certificate));
        let expires_at = expiries
            .collect::<Option<Vec<_>>>()
            .and_then(|times| times.into_iter().min())
            .ok_or_else(|| wrong_content(&port.cert_file, CERTIFICATE))?;
        let key = PrivateKeyDer::from_pem_slice(&self.key)
            .map_err(|_| wrong_content(&port.key_file, "private key"))?;
        let own = CertifiedKey::from_der(chain, key, &provider).map_err(|error| match error {
            rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch) => TlsError::OtherKey {
                key: port.key_file.clone(),
                certificate: port.cert_file.clone(),
            },
            error => unsupported(&port.key_file, &error),
        })?;
        let mut client_roots = RootCertStore::empty();
        if let (Some(path), Some(pem)) = (&port.client_ca_file, &self.client_ca) {
            for certificate in certificates(path, pem)? {
                let added = client_roots.add(certificate);
                added.map_err(|error| unsupported(path, &error))?;
            }
        }
        let own = Arc::new(own);
        let client_roots = Arc::new(client_roots);
        let server = server_config(port, &own, &client_roots, provider)
            .map_err(|error| unsupported(&port.cert_file, &error))?;
        Ok(Credentials {
            own,
            client_roots,
            server: Arc::new(server),
            expires_at,
        })
    }
}

const CERTIFICATE: &str = "certificate";

fn read_file(path: &Path) -> Result<Vec<u8>, TlsError> {
    fs::read(path).map_err(|error| TlsError::Unreadable {
        path: path.to_owned(),
        reason: error.to_string(),
    })
}

/// Returns at least one certificate.
fn certificates(path: &Path, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let found = parsed.ok().filter(|found| !found.is_empty());
    found.ok_or_else(|| wrong_content(path, CERTIFICATE))
}

fn wrong_content(path: &Path, expected: &'static str) -> TlsError {
    TlsError::WrongContent {
        path: path.to_owned(),
        expected,
    }
}

fn unsupported(path: &Path, error: &rustls::Error) -> TlsError {
    TlsError::Unsupported {
        path: path.to_owned(),
        reason: error.to_string(),
    }
}

fn server_config(
    port: &PortTls,
    own: &Arc<CertifiedKey>,
    client_roots: &Arc<RootCertStore>,
    provider: Arc<CryptoProvider>,
) -> Result<ServerConfig, rustls::Error> {
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()?;
    let builder = if client_roots.is_empty() {
        builder.with_no_client_auth()
    } else {
        let verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(client_roots), provider);
        let verifier = if port.requires_client_certificate {
            verifier
        } else {
            verifier.allow_unauthenticated()
        };
        let verifier = verifier.build();
        let verifier = verifier.map_err(|error| rustls::Error::General(error.to_string()))?;
        builder.with_client_cert_verifier(verifier)
    };
    let own = SingleCertAndKey::from(CertifiedKey::clone(own));
    let mut config = builder.with_cert_resolver(Arc::new(own));
    config.alpn_protocols = vec![HTTP_1_1.to_vec()];
    if !client_roots.is_empty() {
        // A resumed connection would not check the client's certificate again.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
    }
    Ok(config)
}
