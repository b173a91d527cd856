//! Finds the principal in a client certificate.
//!
//! ```text
//! TLS connection ──────────────▶ names.rs ──▶ rule.rs   [certificate.NAME] in the access file
//! sidecar ──▶ mesh_header.rs ──▶    "                   which of the names is the principal?
//! ```
//! TLS or the sidecar has checked the certificate. This module only reads names, and in
//! `expiry.rs` the end of its validity.

mod expiry;
mod mesh_header;
mod names;
mod rule;

use x509_cert::certificate::{CertificateInner, Raw};
use x509_cert::der::Decode;

pub use expiry::{certificate_expiries, certificate_expiry};
pub use mesh_header::{InvalidMeshHeader, RemoteEnd};
pub(crate) use mesh_header::{MeshHeader, TrustedHeader};
pub use names::CertificateNames;
pub(crate) use rule::{CertificateRule, NamePattern, find_principal};

fn parse(der: &[u8]) -> Option<CertificateInner<Raw>> {
    CertificateInner::from_der(der).ok()
}
