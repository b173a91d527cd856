//! Configures TLS from librdkafka's `ssl.` properties.
//!
//! `ssl.cipher.suites`, `ssl.curves.list` and `ssl.sigalgs.list` are ignored: rustls offers only
//! algorithms without known weaknesses.

use std::path::Path;
use std::sync::Arc;
use std::{fmt, fs};

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, ring};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{
    CertificateDer, CertificateRevocationListDer, PrivateKeyDer, ServerName, UnixTime,
};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
};

use super::settings::{PropertyMap, value, value_or};

/// Returns the TLS configuration for connections to brokers.
///
/// # Errors
/// Which property cannot be used, and what to do.
pub(super) fn client_config(properties: &PropertyMap) -> Result<Arc<ClientConfig>, String> {
    let own_certificate = pem(properties, "ssl.certificate")?;
    if own_certificate.is_none() && value(properties, "ssl.keystore.location").is_some() {
        return Err(
            "queues cannot read ssl.keystore.location: set ssl.certificate.location and \
             ssl.key.location to PEM files instead"
                .to_owned(),
        );
    }
    let provider = crypto_provider();
    let builder = ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?
        .dangerous()
        .with_custom_certificate_verifier(verifier(properties, &provider)?);
    let config = match own_certificate {
        None => builder.with_no_client_auth(),
        Some(certificate) => {
            let key = pem(properties, "ssl.key")?
                .ok_or("ssl.certificate is set, but ssl.key.location is missing")?;
            let key = PrivateKeyDer::from_pem_slice(&key).map_err(|_| {
                "ssl.key.location has no key that queues can read: it must be in PEM, without a \
                 password"
            })?;
            builder
                .with_client_auth_cert(certificates(&certificate, "ssl.certificate")?, key)
                .map_err(|error| format!("ssl.certificate and ssl.key cannot be used: {error}"))?
        }
    };
    Ok(Arc::new(config))
}

/// Returns the implementation of the cryptography for TLS. `sluice-actors` has the same function:
/// no crate that both could use has anything to do with TLS.
#[expect(
    deprecated,
    reason = "rustls deprecates ring only because it has no post-quantum algorithms"
)]
fn crypto_provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

fn verifier(
    properties: &PropertyMap,
    provider: &Arc<CryptoProvider>,
) -> Result<Arc<dyn ServerCertVerifier>, String> {
    let algorithms = provider.signature_verification_algorithms;
    let verifies = value_or(properties, "enable.ssl.certificate.verification", "true");
    if matches!(verifies.to_lowercase().as_str(), "false" | "f" | "0") {
        return Ok(Arc::new(AnyBrokerCertificate(algorithms)));
    }
    let roots = Arc::new(roots(properties)?);
    let mut builder = WebPkiServerVerifier::builder_with_provider(roots, provider.clone());
    if let Some(pem) = pem(properties, "ssl.crl")? {
        let lists =
            CertificateRevocationListDer::pem_slice_iter(&pem).collect::<Result<Vec<_>, _>>();
        let lists = lists.map_err(|error| format!("ssl.crl.location cannot be read: {error}"))?;
        builder = builder.with_crls(lists).only_check_end_entity_revocation();
    }
    let verifier = builder
        .build()
        .map_err(|error| format!("the certificates in ssl.ca cannot be used: {error}"))?;
    match value_or(properties, "ssl.endpoint.identification.algorithm", "https") {
        "none" => Ok(Arc::new(AnyBrokerName(verifier))),
        _ => Ok(verifier),
    }
}

/// Returns the trusted issuers: those of `ssl.ca.pem` or `ssl.ca.location`, otherwise those of the
/// system.
fn roots(properties: &PropertyMap) -> Result<RootCertStore, String> {
    let mut roots = RootCertStore::empty();
    let trusted = match pem(properties, "ssl.ca")? {
        Some(pem) => certificates(&pem, "ssl.ca")?,
        None => rustls_native_certs::load_native_certs().certs,
    };
    roots.add_parsable_certificates(trusted);
    match roots.is_empty() {
        true => {
            Err("there are no trusted certificates: set ssl.ca.location to a PEM file".to_owned())
        }
        false => Ok(roots),
    }
}

/// Returns the PEM in `….pem`, or in the file `….location`. If that is a folder, returns all its
/// files. Returns `None` if neither is set.
fn pem(properties: &PropertyMap, name: &str) -> Result<Option<Vec<u8>>, String> {
    if let Some(pem) = value(properties, &format!("{name}.pem")) {
        return Ok(Some(pem.as_bytes().to_vec()));
    }
    let property = format!("{name}.location");
    // librdkafka's keyword for the certificates of the system.
    let path = value(properties, &property).filter(|path| *path != "probe");
    let contents = path.map(|path| {
        read_file_or_folder(Path::new(path))
            .map_err(|error| format!("{property} cannot be read: {path}: {error}"))
    });
    contents.transpose()
}

fn read_file_or_folder(path: &Path) -> std::io::Result<Vec<u8>> {
    if !path.is_dir() {
        return fs::read(path);
    }
    let mut all = Vec::new();
    for entry in fs::read_dir(path)? {
        let file = entry?.path();
        if file.is_file() {
            all.extend(fs::read(file)?);
            all.push(b'\n');
        }
    }
    Ok(all)
}

fn certificates(pem: &[u8], name: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    match certificates {
        Ok(certificates) if !certificates.is_empty() => Ok(certificates),
        Ok(_) => Err(format!("{name} has no certificate in PEM")),
        Err(error) => Err(format!("{name} is not valid PEM: {error}")),
    }
}

/// Checks the issuer of a broker's certificate, but not for which host it was made
/// (`ssl.endpoint.identification.algorithm=none`).
#[derive(Debug)]
struct AnyBrokerName(Arc<WebPkiServerVerifier>);

impl ServerCertVerifier for AnyBrokerName {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        // The name is what the inner verifier checks last.
        let verified =
            self.0
                .verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now);
        match verified {
            Err(rustls::Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => Ok(ServerCertVerified::assertion()),
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

/// Accepts every certificate (`enable.ssl.certificate.verification=false`).
struct AnyBrokerCertificate(WebPkiSupportedAlgorithms);

impl fmt::Debug for AnyBrokerCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AnyBrokerCertificate")
    }
}

impl ServerCertVerifier for AnyBrokerCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls12_signature(message, certificate, signature, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls13_signature(message, certificate, signature, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}
