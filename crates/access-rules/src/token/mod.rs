//! Checks the tokens of OIDC issuers: JSON Web Tokens (RFC 7519).
//!
//! ```text
//! token ──▶ issuer.rs     whose token is it? [issuer.NAME] in the access file
//!       ──▶ key_set.rs    with which of the issuer's keys is it signed?
//!       ──▶ signature.rs  is the signature valid?
//!       ──▶ verify.rs     is it for Sluice, and valid now?
//!       ──▶ claim.rs      the name and the roles
//! ```
//! The keys and the time are arguments. Somebody else fetches the keys.

mod claim;
mod issuer;
mod key_set;
mod signature;
#[cfg(test)]
mod tests;
mod verify;

pub use claim::{InvalidTokenClaimPath, TokenClaimPath};
pub use issuer::Issuer;
pub use key_set::{InvalidKeySet, KeySet};
pub use verify::{CLOCK_LEEWAY, InvalidToken};
pub(crate) use verify::{VerifiedToken, issuer_url, verify};
