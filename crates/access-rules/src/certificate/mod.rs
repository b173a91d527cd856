//! Finds the principal in a client certificate.
//!
//! ```text
//! TLS connection ──────────────▶ names.rs ──▶ rule.rs   [certificate.NAME] in the access file
//! sidecar ──▶ mesh_header.rs ──▶    "                   which of the names is the principal?
//! ```
//! TLS or the sidecar has checked the certificate. This module only reads names.

mod mesh_header;
mod names;
mod rule;

pub use mesh_header::{InvalidMeshHeader, RemoteEnd};
pub(crate) use mesh_header::{MeshHeader, TrustedHeader};
pub use names::{CertificateNames, der_values};
pub(crate) use rule::{CertificateRule, NamePattern, find_principal};
