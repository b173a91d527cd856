//! Creates API keys, hashes them, and finds them in texts.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use ring::rand::{SecureRandom, SystemRandom};

/// How every API key begins, so that scanners recognise a key that was published by mistake.
const PREFIX: &str = "sluice_";

const RANDOM_BYTES: usize = 32;

/// The number of characters after the prefix: the random bytes in Base64.
const ENCODED_LEN: usize = 43;

/// With this many characters after the prefix, a text may be an incomplete key.
const MIN_HIDDEN_LEN: usize = 20;

/// How a hash begins in the access file.
const HASH_PREFIX: &str = "sha256:";

/// A new API key. `Debug` hides it.
pub struct ApiKey(String);

impl ApiKey {
    /// Creates a key from 256 random bits.
    ///
    /// # Errors
    /// If the system has no random numbers.
    pub fn generate() -> Result<Self, ring::error::Unspecified> {
        let mut bytes = [0; RANDOM_BYTES];
        SystemRandom::new().fill(&mut bytes)?;
        Ok(Self(format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))))
    }

    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for ApiKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(secret)")
    }
}

/// Returns whether a text has an API key. Names can begin like a key, for example those of metrics,
/// but are shorter.
pub(crate) fn contains_key(text: &str) -> bool {
    let mut rests = text.split(PREFIX).skip(1);
    rests.any(|rest| encoded_len(rest) >= ENCODED_LEN)
}

/// Returns a text without the API keys in it, also without incomplete ones: `sluice_…`.
pub(crate) fn hide_keys(text: &str) -> String {
    let mut parts = text.split(PREFIX);
    let mut shown = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        shown.push_str(PREFIX);
        let length = encoded_len(part);
        if length >= MIN_HIDDEN_LEN {
            shown.push('…');
            shown.push_str(&part[length..]);
        } else {
            shown.push_str(part);
        }
    }
    shown
}

/// Returns how many characters at the beginning of a text can belong to a key.
fn encoded_len(text: &str) -> usize {
    let is_encoded = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    text.bytes().take_while(is_encoded).count()
}

/// The SHA-256 hash of an API key, as the access file has it: `sha256:9f2c…`.
///
/// A key has 256 random bits, so it cannot be guessed from its hash. A slow hash, as for passwords,
/// would add nothing and would be computed for every request.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, serde::Serialize, serde::Deserialize)]
pub struct KeyHash([u8; SHA256_OUTPUT_LEN]);

/// The error for a text that is not the hash of an API key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("sha256: and 64 hexadecimal digits, as `sluice key new` prints it")]
pub struct InvalidKeyHash;

impl KeyHash {
    pub fn of(key: &str) -> Self {
        let mut hash = [0; SHA256_OUTPUT_LEN];
        hash.copy_from_slice(digest(&SHA256, key.as_bytes()).as_ref());
        Self(hash)
    }

    /// Returns how the hash begins in the access file, which tells the keys of a principal apart.
    pub fn abbreviated(&self) -> String {
        let mut text = self.to_string();
        text.truncate(HASH_PREFIX.len() + 12);
        text
    }
}

impl FromStr for KeyHash {
    type Err = InvalidKeyHash;

    fn from_str(text: &str) -> Result<Self, InvalidKeyHash> {
        let digits = text.strip_prefix(HASH_PREFIX).ok_or(InvalidKeyHash)?;
        let is_hex = digits.bytes().all(|digit| digit.is_ascii_hexdigit());
        if digits.len() != 2 * SHA256_OUTPUT_LEN || !is_hex {
            return Err(InvalidKeyHash);
        }
        let mut hash = [0; SHA256_OUTPUT_LEN];
        for (at, byte) in hash.iter_mut().enumerate() {
            let pair = &digits[2 * at..2 * at + 2];
            *byte = u8::from_str_radix(pair, 16).map_err(|_| InvalidKeyHash)?;
        }
        Ok(Self(hash))
    }
}

impl fmt::Display for KeyHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(HASH_PREFIX)?;
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_found_by_its_printed_hash() {
        let key = ApiKey::generate().unwrap();
        let other = ApiKey::generate().unwrap();
        let printed = KeyHash::of(key.reveal()).to_string();
        assert_eq!(printed.parse(), Ok(KeyHash::of(key.reveal())));
        assert_ne!(KeyHash::of(key.reveal()), KeyHash::of(other.reveal()));
        assert!(!format!("{key:?}").contains(key.reveal()));
    }

    #[test]
    fn keys_are_hidden_and_names_that_begin_like_one_are_shown() {
        let new = ApiKey::generate().unwrap();
        let key = new.reveal();
        assert_eq!(key.len(), PREFIX.len() + ENCODED_LEN);
        let text = format!("{key}{key}, \"{key}\" of sluice_orders");
        assert_eq!(
            hide_keys(&text),
            "sluice_…sluice_…, \"sluice_…\" of sluice_orders"
        );
        assert_eq!(hide_keys(&key[..40]), "sluice_…");
        assert!(contains_key(&text));
        assert!(!contains_key(
            "sluice_tls_certificate_expiry_timestamp_seconds"
        ));
    }

    #[test]
    fn only_complete_hashes_are_accepted() {
        let digits = "9f".repeat(32);
        assert!(format!("sha256:{digits}").parse::<KeyHash>().is_ok());
        for text in [
            digits.clone(),
            format!("sha256:{}", &digits[2..]),
            format!("sha256:é{}", &digits[2..]),
        ] {
            assert_eq!(text.parse::<KeyHash>(), Err(InvalidKeyHash), "{text}");
        }
    }
}
