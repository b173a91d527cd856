//! Creates TLS certificates for unit tests.

use std::fs;
use std::net::SocketAddr;
use std::sync::Arc;

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, PKCS_ECDSA_P256_SHA256,
    date_time_ymd,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use sluice_config::PortTls;
use sluice_runtime::crypto_provider;
use tempfile::TempDir;
use tokio::net::{TcpSocket, TcpStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// A certificate authority for tests.
pub struct CertificateIssuer(CertifiedIssuer<'static, KeyPair>);

pub struct IssuedCertificate {
    pub der: Vec<u8>,
    pub pem: String,
    pub(crate) key_pem: String,
}

impl Default for CertificateIssuer {
    fn default() -> Self {
        Self::new()
    }
}

impl CertificateIssuer {
    /// Creates a certificate authority with a new key.
    pub fn new() -> Self {
        let mut params = CertificateParams::new(Vec::<String>::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
        Self(CertifiedIssuer::self_signed(params, key).unwrap())
    }

    /// Returns the certificate of the authority in PEM format.
    pub fn pem(&self) -> String {
        self.0.pem()
    }

    /// Issues a certificate for this machine that is valid until the beginning of `year`.
    pub fn issue_until(&self, year: i32) -> IssuedCertificate {
        let names = ["localhost", "127.0.0.1"].map(str::to_owned);
        let mut params = CertificateParams::new(names).unwrap();
        params.not_after = date_time_ymd(year, 1, 1);
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
        let certificate = params.signed_by(&key, &self.0).unwrap();
        IssuedCertificate {
            der: certificate.der().to_vec(),
            pem: certificate.pem(),
            key_pem: key.serialize_pem(),
        }
    }

    /// Connects to a port whose certificate this CA has issued. `own` is the certificate of the
    /// client.
    pub async fn connect(
        &self,
        address: SocketAddr,
        own: Option<&IssuedCertificate>,
    ) -> TlsStream<TcpStream> {
        let mut roots = RootCertStore::empty();
        roots.add(self.0.der().clone()).unwrap();
        let builder = ClientConfig::builder_with_provider(crypto_provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots);
        let config = match own {
            None => builder.with_no_client_auth(),
            Some(own) => {
                let key = PrivateKeyDer::from_pem_slice(own.key_pem.as_bytes()).unwrap();
                let chain = vec![CertificateDer::from(own.der.clone())];
                builder.with_client_auth_cert(chain, key).unwrap()
            }
        };
        let stream = connect_with_small_buffer(address).await;
        let name = ServerName::from(address.ip());
        let connecting = TlsConnector::from(Arc::new(config)).connect(name, stream);
        connecting.await.unwrap()
    }
}

/// Connects with a receive buffer of a few kilobytes.
pub async fn connect_with_small_buffer(address: SocketAddr) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(4096).unwrap();
    socket.connect(address).await.unwrap()
}

/// The certificate files of a port in a folder of their own.
pub struct TestFiles {
    _folder: TempDir,
    pub port: PortTls,
}

impl TestFiles {
    /// Writes the certificate files of a port. With `client_ca`, clients need a certificate that it
    /// has issued.
    pub fn write(own: &IssuedCertificate, client_ca: Option<&CertificateIssuer>) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        let files = Self {
            port: PortTls {
                cert_file: path("tls.crt"),
                key_file: path("tls.key"),
                client_ca_file: client_ca.map(|_| path("ca.crt")),
                requires_client_certificate: true,
            },
            _folder: folder,
        };
        if let (Some(ca), Some(path)) = (client_ca, &files.port.client_ca_file) {
            fs::write(path, ca.pem()).unwrap();
        }
        files.replace(own);
        files
    }

    pub fn replace(&self, own: &IssuedCertificate) {
        fs::write(&self.port.cert_file, &own.pem).unwrap();
        fs::write(&self.port.key_file, &own.key_pem).unwrap();
    }
}
