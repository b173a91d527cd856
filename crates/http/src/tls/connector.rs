//! Connects to other nodes, with or without TLS.

use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, Resumption, verify_server_cert_signed_by_trust_anchor};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, DigitallySignedStruct, Error, SignatureScheme};
use sluice_raft::NodeAddress;
use sluice_runtime::crypto_provider;
use sluice_transport::{Connector, Stream};
use tokio_rustls::TlsConnector;

use super::credentials::TlsError;
use super::socket;
use super::watch::CurrentCredentials;
use sluice_calls::peer::PeerResolver;

/// The connector to other nodes, with or without TLS. Clones are cheap.
#[derive(Clone, Debug)]
pub struct PeerConnector {
    /// `None` without TLS.
    config: Option<Arc<ClientConfig>>,
    pub resolver: PeerResolver,
}

impl PeerConnector {
    /// Creates a connector that reaches other nodes without TLS.
    pub fn plain() -> Self {
        Self {
            config: None,
            resolver: PeerResolver::default(),
        }
    }

    /// Creates a connector that reaches other nodes with TLS. The newest certificates are used for
    /// each new connection.
    pub(super) fn with_tls(credentials: CurrentCredentials) -> Result<Self, TlsError> {
        let provider = crypto_provider();
        let node = Arc::new(NodeCertificates {
            credentials,
            algorithms: provider.signature_verification_algorithms,
        });
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| TlsError::Protocol(error.to_string()))?;
        let mut config = builder
            .dangerous()
            .with_custom_certificate_verifier(node.clone())
            .with_client_cert_resolver(node);
        // A resumed connection would not check the certificates again.
        config.resumption = Resumption::disabled();
        Ok(Self {
            config: Some(Arc::new(config)),
            resolver: PeerResolver::default(),
        })
    }
}

#[async_trait]
impl Connector for PeerConnector {
    async fn connect(&self, address: &str) -> io::Result<Box<dyn Stream>> {
        let address: NodeAddress = address.parse().map_err(io::Error::other)?;
        let stream = socket::connect(&address, &self.resolver).await?;
        let Some(config) = &self.config else {
            return Ok(Box::new(stream));
        };
        let name = ServerName::try_from(address.host().to_owned()).map_err(io::Error::other)?;
        let connector = TlsConnector::from(Arc::clone(config));
        Ok(Box::new(connector.connect(name, stream).await?))
    }
}

/// The newest certificates of this node and of the CAs of the cluster. Each certificate from these
/// CAs is a node of the cluster, whatever its name is: a node may be reached at several addresses,
/// which change with its pod.
#[derive(Debug)]
struct NodeCertificates {
    credentials: CurrentCredentials,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ResolvesClientCert for NodeCertificates {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.credentials.borrow().own))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

impl ServerCertVerifier for NodeCertificates {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let certificate = ParsedCertificate::try_from(certificate)?;
        let roots = Arc::clone(&self.credentials.borrow().client_roots);
        let algorithms = self.algorithms.all;
        verify_server_cert_signed_by_trust_anchor(
            &certificate,
            &roots,
            intermediates,
            now,
            algorithms,
        )?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
