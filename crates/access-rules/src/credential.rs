//! Defines the kinds of credentials with which a request is authenticated.

pub use sluice_types::CredentialKind;
