//! Creates and opens tickets, which stand in for a credential in a URL.
//!
//! ```text
//!   "ticket_" base64url( nonce | the grant as JSON, sealed with ChaCha20-Poly1305 (RFC 8439) )
//! ```
//! No node stores a ticket. It is encrypted because proxies log URLs, and the grant has the name
//! and claims of a user.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce};
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::rand::{self, SystemRandom};

use crate::Grant;

const PREFIX: &str = "ticket_";

/// The keys for tickets. The first one seals, and all open.
#[derive(Debug, Default)]
pub struct TicketKeys(Vec<LessSafeKey>);

impl TicketKeys {
    /// Whoever has a ticket can test guesses of the secret, so a short one is not used.
    pub const MIN_SECRET_BYTES: usize = 16;

    /// Derives the keys from the secrets that all nodes of a cluster have (RFC 5869).
    pub fn from_secrets<'a>(cluster: &str, secrets: impl Iterator<Item = &'a [u8]>) -> Self {
        let salt = Salt::new(HKDF_SHA256, cluster.as_bytes());
        let secrets = secrets.filter(|secret| secret.len() >= Self::MIN_SECRET_BYTES);
        let keys = secrets.filter_map(|secret| {
            let material = salt.extract(secret);
            let key = material.expand(&[b"sluice ticket 1"], &CHACHA20_POLY1305);
            Some(LessSafeKey::new(key.ok()?.into()))
        });
        Self(keys.collect())
    }

    /// Creates a key that only this process has.
    pub fn random() -> Self {
        let secret = random::<32>();
        Self::from_secrets("", secret.iter().map(|secret| &secret[..]))
    }

    /// Returns the ticket for a grant; `None` if there is no key. Without a grant, the ticket
    /// identifies nobody.
    pub fn seal(&self, grant: Option<&Grant>) -> Option<String> {
        let key = self.0.first()?;
        let nonce = random::<NONCE_LEN>()?;
        let mut sealed = serde_json::to_vec(&grant).ok()?;
        let unique = Nonce::assume_unique_for_key(nonce);
        key.seal_in_place_append_tag(unique, Aad::empty(), &mut sealed)
            .ok()?;
        let bytes = [&nonce[..], &sealed].concat();
        Some(format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes)))
    }

    /// Returns the grant in a ticket of this cluster. It may have ended.
    pub fn open(&self, ticket: &str) -> Option<Grant> {
        let bytes = URL_SAFE_NO_PAD.decode(ticket.strip_prefix(PREFIX)?).ok()?;
        let (nonce, sealed) = bytes.split_first_chunk::<NONCE_LEN>()?;
        self.0.iter().find_map(|key| {
            let nonce = Nonce::assume_unique_for_key(*nonce);
            let mut sealed = sealed.to_vec();
            let json = key.open_in_place(nonce, Aad::empty(), &mut sealed).ok()?;
            serde_json::from_slice(json).ok()
        })
    }
}

fn random<const N: usize>() -> Option<[u8; N]> {
    Some(rand::generate(&SystemRandom::new()).ok()?.expose())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Caller;

    const OLD: &str = "the old secret of the cluster";
    const NEW: &str = "the new secret of the cluster";

    fn keys(cluster: &str, secrets: &[&str]) -> TicketKeys {
        TicketKeys::from_secrets(cluster, secrets.iter().map(|secret| secret.as_bytes()))
    }

    #[test]
    fn a_ticket_opens_only_unchanged_and_with_a_secret_of_its_cluster() {
        let grant = Caller::for_tests("alice", "").grant();
        let ticket = keys("a", &[OLD]).seal(grant.as_ref()).unwrap();
        assert_eq!(keys("a", &[NEW, OLD]).open(&ticket), grant);
        for other in [keys("a", &[NEW]), keys("b", &[OLD]), TicketKeys::random()] {
            assert_eq!(other.open(&ticket), None);
        }
        for at in 0..ticket.len() {
            let mut changed = ticket.clone();
            let other = if &ticket[at..=at] == "A" { "B" } else { "A" };
            changed.replace_range(at..=at, other);
            assert_eq!(keys("a", &[OLD]).open(&changed), None);
        }
        assert_eq!(keys("a", &["short"]).seal(grant.as_ref()), None);
    }
}
