//! Checks the signatures of webhooks that arrive, and signs those that the node sends.
//!
//! ```text
//! claim.rs           reads a signature from the headers, and compares it with the body
//! secret_files.rs    reads the secrets that the access file names
//! signed_request.rs  finds the principal that has signed a request
//! ```

mod claim;
mod secret_files;
mod signed_request;
#[cfg(test)]
mod tests;

use std::fmt;
use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use ring::hmac;

pub use claim::signature_headers;
pub(crate) use secret_files::SecretFiles;
pub use secret_files::read_secrets;
pub use signed_request::SignedRequest;

/// The shortest key that Standard Webhooks allows.
const MIN_KEY_BYTES: usize = 24;

/// The HMAC-SHA256 key that the sender and the receiver of webhooks share. It is parsed from
/// `whsec_` and base64; white space around it is ignored. `Debug` does not show it.
#[derive(Clone)]
pub struct Secret(hmac::Key);

/// The error for a text that is not a [`Secret`]. The message does not contain the text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a secret is whsec_ and at least {MIN_KEY_BYTES} bytes in base64: \
     create one with `echo whsec_$(openssl rand -base64 32)`"
)]
pub struct InvalidSecret;

impl Secret {
    fn new(key: &[u8]) -> Self {
        Self(hmac::Key::new(hmac::HMAC_SHA256, key))
    }

    fn sign(&self, prefix: &str, body: &[u8]) -> hmac::Tag {
        let mut context = hmac::Context::with_key(&self.0);
        context.update(prefix.as_bytes());
        context.update(body);
        context.sign()
    }
}

impl FromStr for Secret {
    type Err = InvalidSecret;

    fn from_str(text: &str) -> Result<Self, InvalidSecret> {
        text.trim()
            .strip_prefix("whsec_")
            .and_then(|encoded| STANDARD_NO_PAD.decode(encoded.trim_end_matches('=')).ok())
            .filter(|key| key.len() >= MIN_KEY_BYTES)
            .map(|key| Self::new(&key))
            .ok_or(InvalidSecret)
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Secret(..)")
    }
}

/// Returns the header `webhook-signature` of [Standard Webhooks](https://www.standardwebhooks.com):
/// `v1,` and the signature in base64. `id` is the header `webhook-id`, and `timestamp` is
/// `webhook-timestamp`, in seconds since 1970.
pub fn standard_signature(secret: &Secret, id: &str, timestamp: u64, body: &[u8]) -> String {
    let signature = secret.sign(&format!("{id}.{timestamp}."), body);
    format!("v1,{}", STANDARD.encode(signature))
}
