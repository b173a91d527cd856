//! Lets a command that runs beside a node trust the node's port by its certificate file.
//!
//! Such a command connects to a loopback address, which the certificate seldom names, and the CA is
//! not always at hand. Comparing the certificate itself needs neither.

use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, Error, SignatureScheme};
use sluice_runtime::crypto_provider;

use super::admin_port::read_file;

/// The files of a client certificate, in PEM.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClientFiles<'a> {
    pub(super) cert_file: &'a Path,
    pub(super) key_file: &'a Path,
}

/// Returns the settings of a client that accepts only the first certificate in `server_cert_file`,
/// whatever its names, its issuer and its expiry are.
///
/// # Errors
/// If a file cannot be read or used.
pub(super) fn pinned_client_config(
    server_cert_file: &Path,
    client: Option<ClientFiles<'_>>,
) -> Result<ClientConfig, String> {
    let provider = crypto_provider();
    let mut chain = certificates(server_cert_file)?;
    let pinned = Arc::new(PinnedCertificate {
        certificate: chain.remove(0),
        algorithms: provider.signature_verification_algorithms,
    });
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| format!("TLS cannot be configured: {error}"))?
        .dangerous()
        .with_custom_certificate_verifier(pinned);
    let Some(client) = client else {
        return Ok(builder.with_no_client_auth());
    };
    let chain = certificates(client.cert_file)?;
    let key_file = client.key_file.display();
    let key = PrivateKeyDer::from_pem_slice(&read_file(client.key_file)?)
        .map_err(|_| format!("{key_file} contains no private key in PEM format"))?;
    builder
        .with_client_auth_cert(chain, key)
        .map_err(|error| format!("{key_file} cannot be used: {error}"))
}

/// Returns at least one certificate.
fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&read_file(path)?).collect();
    let found = parsed.ok().filter(|found| !found.is_empty());
    found.ok_or_else(|| format!("{} contains no certificate in PEM format", path.display()))
}

#[derive(Debug)]
struct PinnedCertificate {
    certificate: CertificateDer<'static>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for PinnedCertificate {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if certificate.as_ref() != self.certificate.as_ref() {
            let why = "the port has another certificate than the file. A node needs up to 10 s to use a renewed one";
            return Err(Error::General(why.to_owned()));
        }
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
