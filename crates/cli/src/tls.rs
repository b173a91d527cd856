//! Decides which certificate of a node the commands accept.

use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};
use sluice_runtime::crypto_provider;
use x509_cert::certificate::{CertificateInner, Raw};
use x509_cert::der::Decode;
use x509_cert::ext::pkix::SubjectAltName;

use super::admin_port::read_file;

/// The certificates that a command accepts from a node.
#[derive(Debug)]
pub(super) enum Trust {
    /// Only this one, whatever its names, its issuer and its expiry are. A command beside a node
    /// connects to an address that the certificate seldom names, and the CA is not always at hand.
    Pinned(CertificateDer<'static>),
    /// Those in a file, and those that they have issued, as with `curl --cacert`.
    CaFile {
        listed: Vec<CertificateDer<'static>>,
        roots: RootCertStore,
    },
}

impl Trust {
    /// Accepts only the first certificate in a file.
    pub(super) fn pinned(path: &Path) -> Result<Self, String> {
        Ok(Self::Pinned(certificates(path)?.remove(0)))
    }

    pub(super) fn ca_file(path: &Path) -> Result<Self, String> {
        let listed = certificates(path)?;
        let mut roots = RootCertStore::empty();
        for certificate in &listed {
            let added = roots.add(certificate.clone());
            added.map_err(|error| format!("{} cannot be used: {error}", path.display()))?;
        }
        Ok(Self::CaFile { listed, roots })
    }
}

/// The files of a client certificate, in PEM.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClientFiles<'a> {
    pub(super) cert_file: &'a Path,
    pub(super) key_file: &'a Path,
}

/// # Errors
/// If a file cannot be read or used.
pub(super) fn client_config(
    trust: Trust,
    client: Option<ClientFiles<'_>>,
) -> Result<ClientConfig, String> {
    let provider = crypto_provider();
    let verifier = Arc::new(Verifier {
        trust,
        algorithms: provider.signature_verification_algorithms,
    });
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| format!("TLS cannot be configured: {error}"))?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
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

/// Checks the dates and the name of a certificate that is itself trusted. rustls would refuse the
/// self-signed one from `openssl req`, which is marked as a CA and by default has only a common name.
fn verify_listed(
    der: &CertificateDer<'_>,
    name: &ServerName<'_>,
    now: UnixTime,
) -> Result<(), Error> {
    let certificate = CertificateInner::<Raw>::from_der(der);
    let certificate = certificate.map_err(|_| CertificateError::BadEncoding)?;
    let fields = certificate.tbs_certificate();
    let validity = fields.validity();
    if now.as_secs() < validity.not_before.to_unix_duration().as_secs() {
        return Err(CertificateError::NotValidYet.into());
    }
    if now.as_secs() > validity.not_after.to_unix_duration().as_secs() {
        return Err(CertificateError::Expired.into());
    }
    if let Ok(None) = fields.get_extension::<SubjectAltName>()
        && let Ok(Some(common_name)) = fields.subject().common_name()
        && common_name.value().eq_ignore_ascii_case(&name.to_str())
    {
        return Ok(());
    }
    verify_server_name(&ParsedCertificate::try_from(der)?, name)
}

#[derive(Debug)]
struct Verifier {
    trust: Trust,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match &self.trust {
            Trust::Pinned(pinned) if pinned == certificate => {}
            Trust::Pinned(_) => {
                let why = "the port has another certificate than the file. A node needs up to 10 s to use a renewed one";
                return Err(Error::General(why.to_owned()));
            }
            Trust::CaFile { listed, .. } if listed.iter().any(|it| it == certificate) => {
                verify_listed(certificate, name, now)?;
            }
            Trust::CaFile { roots, .. } => {
                let parsed = ParsedCertificate::try_from(certificate)?;
                verify_server_cert_signed_by_trust_anchor(
                    &parsed,
                    roots,
                    intermediates,
                    now,
                    self.algorithms.all,
                )?;
                verify_server_name(&parsed, name)?;
            }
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
