//! Holds the HTTP side of access control. `sluice-access` decides who has sent a request.
//!
//! ```text
//! admin_token.rs     recognises commands that run beside the node
//! browser_rules.rs   which web pages can use a port
//! credential.rs      finds the key or token in the headers
//! signature.rs       reads the body of a webhook, and has its signature checked
//! guarded.rs         what handlers get only after a check of the caller's rights
//! ending.rs          tells a stream when its credential or its right ends
//! ```

pub(crate) mod admin_token;
pub(crate) mod browser_rules;
mod credential;
mod ending;
pub(crate) mod guarded;
mod signature;

pub(crate) use credential::{HttpCredentials, challenge};
pub(crate) use ending::prefer_refusal_of_login;
pub(crate) use signature::{explain_signatures, identify_signer};
