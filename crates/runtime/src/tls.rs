//! Decides which certificate of a server an HTTP client accepts, if it does not use the CAs of the
//! system. Every `ca_file` goes through this, so that all accept the same certificates.

use std::sync::Arc;

use reqwest::ClientBuilder;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{
    WantsClientCert, verify_server_cert_signed_by_trust_anchor, verify_server_name,
};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, ConfigBuilder, DigitallySignedStruct, Error, RootCertStore,
    SignatureScheme,
};
use x509_cert::certificate::{CertificateInner, Raw};
use x509_cert::der::Decode;
use x509_cert::ext::pkix::SubjectAltName;

use crate::crypto_provider;

/// The certificates that a client accepts from a server.
#[derive(Debug)]
pub enum Trust {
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
    /// Accepts only the first certificate in `pem`.
    ///
    /// # Errors
    /// Why `pem` cannot be used, as a text that follows the name of its file.
    pub fn pinned(pem: &[u8]) -> Result<Self, String> {
        Ok(Self::Pinned(certificates(pem)?.remove(0)))
    }

    /// Accepts the certificates in `pem`, and those that they have issued.
    ///
    /// # Errors
    /// As [`pinned`](Self::pinned).
    pub fn ca_file(pem: &[u8]) -> Result<Self, String> {
        let listed = certificates(pem)?;
        let mut roots = RootCertStore::empty();
        for certificate in &listed {
            let added = roots.add(certificate.clone());
            added.map_err(|error| format!("cannot be used: {error}"))?;
        }
        Ok(Self::CaFile { listed, roots })
    }

    /// Makes a client accept only these certificates. It then ignores its other settings for TLS.
    pub fn apply(self, client: ClientBuilder) -> ClientBuilder {
        with_config(client, self.config().with_no_client_auth())
    }

    /// Does the same for a client that shows a certificate. `identity` has that and its key, in PEM.
    ///
    /// # Errors
    /// Why `identity` cannot be used.
    pub fn apply_with_identity(
        self,
        client: ClientBuilder,
        identity: &[u8],
    ) -> Result<ClientBuilder, String> {
        let chain = certificates(identity).map_err(|_| "there is no certificate in PEM format")?;
        let key = PrivateKeyDer::from_pem_slice(identity)
            .map_err(|_| "there is no private key in PEM format")?;
        let config = self.config().with_client_auth_cert(chain, key);
        let config = config.map_err(|error| error.to_string())?;
        Ok(with_config(client, config))
    }

    fn config(self) -> ConfigBuilder<ClientConfig, WantsClientCert> {
        let provider = crypto_provider();
        let verifier = Arc::new(Verifier {
            trust: self,
            algorithms: provider.signature_verification_algorithms,
        });
        ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("ring has ciphers for the default versions of TLS")
            .dangerous()
            .with_custom_certificate_verifier(verifier)
    }
}

fn with_config(client: ClientBuilder, mut config: ClientConfig) -> ClientBuilder {
    // reqwest offers this only with a configuration of its own.
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    client.tls_backend_preconfigured(config)
}

/// Returns the subject of the first certificate in `pem`, such as `CN=billing,O=Shop`. By default,
/// Kafka names the user of a certificate that way.
pub fn certificate_subject(pem: &[u8]) -> Option<String> {
    let der = CertificateDer::from_pem_slice(pem).ok()?;
    let certificate = CertificateInner::<Raw>::from_der(&der).ok()?;
    Some(certificate.tbs_certificate().subject().to_string())
}

/// Returns at least one certificate.
fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, &'static str> {
    let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let found = parsed.ok().filter(|found| !found.is_empty());
    found.ok_or("contains no certificate in PEM format")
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
