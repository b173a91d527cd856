//! Encrypts what leaves a node and must come back unread and unchanged, with keys that all nodes
//! derive from the cluster's secrets.
//!
//! ```text
//!   base64url( nonce | JSON, sealed with ChaCha20-Poly1305 (RFC 8439) )
//! ```

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce};
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::rand::{self, SystemRandom};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The keys for one purpose. The first one seals, and all open.
#[derive(Debug, Default)]
pub struct SealingKeys(Vec<LessSafeKey>);

impl SealingKeys {
    /// Whoever has a sealed text can test guesses of the secret, so a short one is not used.
    pub const MIN_SECRET_BYTES: usize = 16;

    /// Derives the keys from the secrets that all nodes of a cluster have (RFC 5869).
    pub fn derive<'a>(
        purpose: &str,
        cluster: &str,
        secrets: impl Iterator<Item = &'a [u8]>,
    ) -> Self {
        let salt = Salt::new(HKDF_SHA256, cluster.as_bytes());
        let purpose = [purpose.as_bytes()];
        let secrets = secrets.filter(|secret| secret.len() >= Self::MIN_SECRET_BYTES);
        let keys = secrets.filter_map(|secret| {
            let material = salt.extract(secret);
            let key = material.expand(&purpose, &CHACHA20_POLY1305);
            Some(LessSafeKey::new(key.ok()?.into()))
        });
        Self(keys.collect())
    }

    /// Returns `None` if there is no key.
    pub fn seal(&self, content: &impl Serialize) -> Option<String> {
        let key = self.0.first()?;
        let nonce = random::<NONCE_LEN>()?;
        let mut sealed = serde_json::to_vec(content).ok()?;
        let unique = Nonce::assume_unique_for_key(nonce);
        key.seal_in_place_append_tag(unique, Aad::empty(), &mut sealed)
            .ok()?;
        Some(URL_SAFE_NO_PAD.encode([&nonce[..], &sealed].concat()))
    }

    /// Returns `None` if the text is damaged, or was sealed with another key.
    pub fn open<T: DeserializeOwned>(&self, text: &str) -> Option<T> {
        let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        let (nonce, sealed) = bytes.split_first_chunk::<NONCE_LEN>()?;
        self.0.iter().find_map(|key| {
            let nonce = Nonce::assume_unique_for_key(*nonce);
            let mut sealed = sealed.to_vec();
            let json = key.open_in_place(nonce, Aad::empty(), &mut sealed).ok()?;
            serde_json::from_slice(json).ok()
        })
    }
}

pub(crate) fn random<const N: usize>() -> Option<[u8; N]> {
    Some(rand::generate(&SystemRandom::new()).ok()?.expose())
}
