//! Reads the public keys of an issuer (JSON Web Key Set, RFC 7517).

use jsonwebtoken::jwk::{AlgorithmParameters, EllipticCurve, Jwk, KeyAlgorithm, PublicKeyUse};
use jsonwebtoken::{Algorithm, DecodingKey, Header};
use serde::Deserialize;
use serde_json::Value;

/// The public keys of an issuer with which tokens can be checked.
#[derive(Debug)]
pub struct KeySet(Vec<IssuerKey>);

#[derive(Debug)]
struct IssuerKey {
    jwk: Jwk,
    /// The algorithms that the key can be used with. The key decides this, not the token.
    algorithms: Vec<Algorithm>,
    key: DecodingKey,
}

/// The error for a text that is not a JSON Web Key Set, or has no key that can check a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("it has no key set, or no key for RS, PS, ES256, ES384 or EdDSA signatures")]
pub struct InvalidKeySet;

#[derive(Deserialize)]
struct Document {
    keys: Vec<Value>,
}

impl KeySet {
    /// Reads the JSON Web Key Set that an issuer publishes. Keys of unknown types, for encryption,
    /// and secret keys are left out.
    ///
    /// # Errors
    /// If no key remains.
    pub fn parse(text: &[u8]) -> Result<Self, InvalidKeySet> {
        let document: Document = serde_json::from_slice(text).map_err(|_| InvalidKeySet)?;
        let keys: Vec<_> = document.keys.into_iter().filter_map(parse_key).collect();
        if keys.is_empty() {
            Err(InvalidKeySet)
        } else {
            Ok(Self(keys))
        }
    }

    /// Returns the key that a token names: by its id, or by the thumbprint of its certificate. A
    /// token can leave the name out if there is only one key.
    pub(super) fn find(&self, header: &Header) -> Option<&DecodingKey> {
        let fits = |key: &&IssuerKey| {
            let known = &key.jwk.common;
            let is_named = match (&header.kid, &header.x5t, &known.x509_sha1_fingerprint) {
                (Some(id), ..) => known.key_id.as_ref() == Some(id),
                (None, Some(thumbprint), Some(known)) => thumbprint == known,
                (None, ..) => true,
            };
            is_named && key.algorithms.contains(&header.alg)
        };
        let mut keys = self.0.iter().filter(fits);
        let key = keys.next()?;
        let is_only_one = keys.next().is_none();
        (header.kid.is_some() || is_only_one).then_some(&key.key)
    }
}

impl PartialEq for KeySet {
    fn eq(&self, other: &Self) -> bool {
        let keys = self.0.iter();
        let others = other.0.iter();
        keys.map(|key| &key.jwk).eq(others.map(|key| &key.jwk))
    }
}

fn parse_key(mut value: Value) -> Option<IssuerKey> {
    // Some issuers write padding, or the standard alphabet, against RFC 7518.
    for number in ["n", "e", "x", "y"] {
        if let Some(Value::String(text)) = value.get_mut(number) {
            *text = text.replace('=', "").replace('+', "-").replace('/', "_");
        }
    }
    let jwk: Jwk = serde_json::from_value(value).ok()?;
    let is_for_signatures = match &jwk.common.public_key_use {
        None | Some(PublicKeyUse::Signature) => true,
        Some(PublicKeyUse::Encryption | PublicKeyUse::Other(_)) => false,
    };
    let algorithms = algorithms(&jwk);
    if !is_for_signatures || algorithms.is_empty() {
        return None;
    }
    let key = DecodingKey::from_jwk(&jwk).ok()?;
    Some(IssuerKey {
        jwk,
        algorithms,
        key,
    })
}

/// Returns the algorithms of a key: those of its type, or only the one that it names. With a secret
/// key, whoever can check tokens could also issue them, so there is no algorithm for these.
fn algorithms(jwk: &Jwk) -> Vec<Algorithm> {
    use Algorithm::{ES256, ES384, EdDSA, PS256, PS384, PS512, RS256, RS384, RS512};
    let possible: &[Algorithm] = match &jwk.algorithm {
        AlgorithmParameters::RSA(_) => &[RS256, RS384, RS512, PS256, PS384, PS512],
        AlgorithmParameters::EllipticCurve(key) => match key.curve {
            EllipticCurve::P256 => &[ES256],
            EllipticCurve::P384 => &[ES384],
            _ => &[],
        },
        AlgorithmParameters::OctetKeyPair(key) if key.curve == EllipticCurve::Ed25519 => &[EdDSA],
        _ => &[],
    };
    let named = jwk.common.key_algorithm;
    let possible = possible.iter().copied();
    possible
        .filter(|algorithm| named.is_none_or(|named| named == KeyAlgorithm::from(*algorithm)))
        .collect()
}
