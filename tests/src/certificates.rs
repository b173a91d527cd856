//! Creates TLS certificates for nodes and clients under test.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair,
    PKCS_ECDSA_P256_SHA256, date_time_ymd,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};
use sluice_runtime::crypto_provider;

use crate::run_dir::RunDir;

/// Issues TLS certificates as a certificate authority. Clones are the same authority.
#[derive(Debug, Clone)]
pub struct TestCa(Arc<CertifiedIssuer<'static, KeyPair>>);

/// A certificate for `127.0.0.1` and `localhost` with its key, both in PEM format.
#[derive(Debug, Clone)]
pub struct TestCertificate {
    pub certificate: String,
    pub key: String,
}

/// The certificate files of a port, with the names that cert-manager uses. They are removed
/// when this is dropped.
#[derive(Debug)]
pub struct PortFiles {
    ca: TestCa,
    folder: RunDir,
}

impl TestCa {
    /// Creates a certificate authority with a new key.
    ///
    /// # Panics
    /// Never in practice: the parameters are valid.
    #[allow(clippy::new_without_default, reason = "each authority is another one")]
    pub fn new() -> Self {
        let mut params = CertificateParams::new(Vec::<String>::new()).expect("no name is invalid");
        // With the default name of its certificates, OpenSSL would take those for self-signed.
        let name = &mut params.distinguished_name;
        name.push(DnType::CommonName, "test authority");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("a key can be generated");
        let issuer = CertifiedIssuer::self_signed(params, key);
        Self(Arc::new(issuer.expect("the parameters are valid")))
    }

    /// Returns the certificate of the authority in PEM format.
    pub fn certificate(&self) -> String {
        self.0.pem()
    }

    /// Issues a certificate.
    ///
    /// # Panics
    /// Never in practice: the parameters are valid.
    pub fn issue(&self) -> TestCertificate {
        self.issue_for(&["localhost", "127.0.0.1"])
    }

    /// Issues a certificate for these DNS names and addresses.
    ///
    /// # Panics
    /// If a name is not valid.
    pub fn issue_for(&self, names: &[&str]) -> TestCertificate {
        let names: Vec<String> = names.iter().map(ToString::to_string).collect();
        let params = CertificateParams::new(names).expect("the names are valid");
        self.sign(&params)
    }

    /// Issues a certificate without names that expires at this time, in seconds since 1970.
    ///
    /// # Panics
    /// Never in practice: the parameters are valid.
    pub fn issue_until(&self, expiry_seconds: u64) -> TestCertificate {
        let mut params = CertificateParams::default();
        params.not_after = date_time_ymd(1970, 1, 1) + Duration::from_secs(expiry_seconds);
        self.sign(&params)
    }

    fn sign(&self, params: &CertificateParams) -> TestCertificate {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("a key can be generated");
        let certificate = params.signed_by(&key, &**self.0);
        TestCertificate {
            certificate: certificate.expect("the parameters are valid").pem(),
            key: key.serialize_pem(),
        }
    }

    /// Returns the settings of clients that trust this authority and show this certificate.
    ///
    /// # Panics
    /// If the certificate and its key do not fit together.
    pub fn client(&self, own: Option<&TestCertificate>) -> ClientConfig {
        let mut roots = RootCertStore::empty();
        let added = roots.add(self.0.der().clone());
        added.expect("the authority is valid");
        let provider = crypto_provider();
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("the provider supports TLS 1.2 and 1.3")
            .with_root_certificates(roots);
        let Some(own) = own else {
            return builder.with_no_client_auth();
        };
        let certificate = CertificateDer::from_pem_slice(own.certificate.as_bytes());
        let key = PrivateKeyDer::from_pem_slice(own.key.as_bytes());
        let chain = vec![certificate.expect("it is a certificate")];
        builder
            .with_client_auth_cert(chain, key.expect("it is a key"))
            .expect("the key belongs to the certificate")
    }
}

impl TestCertificate {
    /// Creates a certificate like that of `openssl req -x509`: it is self-signed, and marked as a CA.
    ///
    /// # Panics
    /// If a name is not valid.
    pub fn self_signed(common_name: &str, names: &[&str], last_year: i32) -> Self {
        let names: Vec<String> = names.iter().map(ToString::to_string).collect();
        let mut params = CertificateParams::new(names).expect("the names are valid");
        let subject = &mut params.distinguished_name;
        subject.push(DnType::CommonName, common_name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_after = date_time_ymd(last_year, 12, 31);
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("a key can be generated");
        let certificate = params.self_signed(&key);
        Self {
            certificate: certificate.expect("the parameters are valid").pem(),
            key: key.serialize_pem(),
        }
    }
}

impl PortFiles {
    /// Writes the authority and a new certificate to a new folder.
    ///
    /// # Panics
    /// If the files cannot be written.
    pub fn create(ca: &TestCa) -> Self {
        let files = Self {
            ca: ca.clone(),
            folder: RunDir::create("certificates").expect("a folder can be created"),
        };
        fs::write(files.path("ca.crt"), ca.certificate()).expect("the file can be written");
        files.replace(&ca.issue());
        files
    }

    /// Replaces the certificate and its key.
    ///
    /// # Panics
    /// If the files cannot be written.
    pub fn replace(&self, own: &TestCertificate) {
        fs::write(self.path("tls.crt"), &own.certificate).expect("the file can be written");
        fs::write(self.path("tls.key"), &own.key).expect("the file can be written");
    }

    pub fn ca(&self) -> &TestCa {
        &self.ca
    }

    /// Returns the path of a file: `tls.crt`, `tls.key` or `ca.crt`.
    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Returns the variables that make a port use these files. On the port `CLUSTER`, they contain
    /// the authority of the nodes too.
    pub fn variables(&self, port: &str) -> Vec<(String, String)> {
        let mut files = vec![("CERT_FILE", "tls.crt"), ("KEY_FILE", "tls.key")];
        if port == "CLUSTER" {
            files.push(("CLIENT_CA_FILE", "ca.crt"));
        }
        let variable = |(key, name): (&str, &str)| {
            let path = self.path(name).display().to_string();
            (format!("SLUICE_{port}__TLS__{key}"), path)
        };
        files.into_iter().map(variable).collect()
    }
}
