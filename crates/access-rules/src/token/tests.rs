//! Tests which tokens are accepted, and which principal and roles they name.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::errors::ErrorKind;
use ring::hmac;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
use serde_json::{Value, json};
use sluice_types::Timestamp;

use super::{CLOCK_LEEWAY, InvalidToken, Issuer, KeySet, VerifiedToken, verify};
use crate::Rules;

/// A time within the validity of the tokens, in seconds.
const NOW: i64 = 1_800_000_000;

const ISSUER: &str = "[issuer.corp]\nurl = 'https://id.example.com'\n";

fn issuer() -> Issuer {
    let file = format!("{ISSUER}audience = 'sluice'\nroles = 'realm_access.roles'");
    Rules::parse(&file).unwrap().issuers()[0].clone()
}

fn claims() -> Value {
    json!({
        "iss": "https://id.example.com",
        "aud": ["account", "sluice"],
        "sub": "billing",
        "nbf": NOW - 600,
        "exp": NOW + 600,
        "realm_access": {"roles": ["reader", "no role name", 7]},
    })
}

fn encode(part: &Value) -> String {
    URL_SAFE_NO_PAD.encode(part.to_string())
}

/// Signs tokens like an issuer.
struct Signer {
    key: EcdsaKeyPair,
    random: SystemRandom,
}

impl Signer {
    fn new() -> Self {
        let random = SystemRandom::new();
        let algorithm = &ECDSA_P256_SHA256_FIXED_SIGNING;
        let pkcs8 = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
        let key = EcdsaKeyPair::from_pkcs8(algorithm, pkcs8.as_ref(), &random).unwrap();
        Self { key, random }
    }

    fn jwk(&self, id: &str) -> Value {
        // The first byte says that both coordinates follow.
        let (x, y) = self.key.public_key().as_ref()[1..].split_at(32);
        let x = URL_SAFE_NO_PAD.encode(x);
        let y = URL_SAFE_NO_PAD.encode(y);
        json!({"kty": "EC", "crv": "P-256", "kid": id, "x": x, "y": y})
    }

    fn token(&self, header: &Value, claims: &Value) -> String {
        let message = format!("{}.{}", encode(header), encode(claims));
        let signature = self.key.sign(&self.random, message.as_bytes()).unwrap();
        format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature))
    }

    fn token_with(&self, claims: &Value) -> String {
        self.token(&json!({"alg": "ES256", "kid": "one"}), claims)
    }
}

fn key_set(keys: &[Value]) -> KeySet {
    KeySet::parse(json!({"keys": keys}).to_string().as_bytes()).unwrap()
}

fn check(token: &str, keys: &KeySet) -> Result<VerifiedToken, InvalidToken> {
    verify(token, &issuer(), keys, Timestamp::from_millis(NOW * 1000))
}

#[test]
fn a_token_names_its_principal_and_roles() {
    let signer = Signer::new();
    let verified = check(
        &signer.token_with(&claims()),
        &key_set(&[signer.jwk("one")]),
    );
    let VerifiedToken { principal, end, .. } = verified.unwrap();
    assert_eq!(principal.name.as_str(), "corp/billing");
    assert_eq!(principal.roles, ["reader", "no role name"]);
    let leeway = CLOCK_LEEWAY.as_secs() as i64;
    assert_eq!(end, Timestamp::from_millis((NOW + 600 + leeway) * 1000));
}

#[test]
fn a_token_with_a_critical_extension_is_refused() {
    let signer = Signer::new();
    let keys = key_set(&[signer.jwk("one")]);
    for crit in [json!(["unknown"]), json!(["b64"]), json!([])] {
        let header = json!({"alg": "ES256", "kid": "one", "crit": crit, "unknown": "yes"});
        let checked = check(&signer.token(&header, &claims()), &keys);
        assert_eq!(checked, Err(InvalidToken::CriticalHeader), "{crit}");
    }
}

#[test]
fn issuer_audience_and_end_are_required_and_compared() {
    let signer = Signer::new();
    let keys = key_set(&[signer.jwk("one")]);
    for claim in ["iss", "aud", "exp", "sub"] {
        let mut without = claims();
        without.as_object_mut().unwrap().remove(claim);
        let refused = check(&signer.token_with(&without), &keys);
        assert!(refused.is_err(), "without {claim}: {refused:?}");
    }
    for (claim, value) in [
        ("iss", json!("https://id.example.com/")),
        ("aud", json!("sluice-test")),
        ("aud", json!([])),
        ("aud", json!(["account"])),
        ("exp", json!("2099-01-01")),
        ("nbf", json!("1999-01-01")),
        ("sub", json!("")),
        ("sub", json!("a\nb")),
        ("sub", json!(7)),
    ] {
        let mut wrong = claims();
        wrong[claim] = value;
        let refused = check(&signer.token_with(&wrong), &keys);
        assert!(refused.is_err(), "{wrong}: {refused:?}");
    }
}

#[test]
fn the_times_of_a_token_have_a_leeway_for_clocks() {
    let signer = Signer::new();
    let keys = key_set(&[signer.jwk("one")]);
    let leeway = CLOCK_LEEWAY.as_secs() as i64;
    let check_at = |begin: i64, end: i64| {
        let mut times = claims();
        times["nbf"] = json!(begin);
        times["exp"] = json!(end);
        check(&signer.token_with(&times), &keys).map(|_| ())
    };
    assert_eq!(check_at(NOW + leeway, NOW - leeway + 1), Ok(()));
    let early = check_at(NOW + leeway + 1, NOW + 600);
    assert_eq!(early, Err(InvalidToken::NotYetValid));
    assert_eq!(check_at(NOW, NOW - leeway), Err(InvalidToken::Expired));
}

#[test]
fn only_signatures_by_a_key_of_the_issuer_count() {
    let signer = Signer::new();
    let other = Signer::new();
    let keys = key_set(&[signer.jwk("one")]);
    let token = signer.token_with(&claims());
    assert!(check(&token, &keys).is_ok());

    let refused = |token: String| match check(&token, &keys) {
        Err(InvalidToken::Refused(error)) => error.into_kind(),
        result => panic!("{result:?}"),
    };
    let forged = other.token_with(&claims());
    assert_eq!(refused(forged), ErrorKind::InvalidSignature);
    let (message, signature) = token.rsplit_once('.').unwrap();
    let (header, _) = message.split_once('.').unwrap();
    let changed = format!("{header}.{}.{signature}", encode(&json!({"sub": "admin"})));
    assert_eq!(refused(changed), ErrorKind::InvalidSignature);
    assert_eq!(refused(format!("{message}.")), ErrorKind::InvalidSignature);

    // The key decides about the algorithm. Its public part is not a secret for HMAC.
    let header = json!({"alg": "HS256", "kid": "one"});
    let message = format!("{}.{}", encode(&header), encode(&claims()));
    let public = hmac::Key::new(hmac::HMAC_SHA256, signer.key.public_key().as_ref());
    let signature = URL_SAFE_NO_PAD.encode(hmac::sign(&public, message.as_bytes()));
    let symmetric = check(&format!("{message}.{signature}"), &keys);
    assert_eq!(symmetric, Err(InvalidToken::UnknownKey));
    let unsigned = format!("{}.{}.", encode(&json!({"alg": "none"})), encode(&claims()));
    assert_eq!(check(&unsigned, &keys), Err(InvalidToken::Malformed));
}

#[test]
fn a_token_without_a_key_id_needs_an_issuer_with_one_key() {
    let signer = Signer::new();
    let other = Signer::new();
    let one = signer.jwk("one");
    let two = other.jwk("two");
    let unnamed = signer.token(&json!({"alg": "ES256"}), &claims());
    assert!(check(&unnamed, &key_set(std::slice::from_ref(&one))).is_ok());
    let ambiguous = check(&unnamed, &key_set(&[one, two.clone()]));
    assert_eq!(ambiguous, Err(InvalidToken::UnknownKey));
    let unknown = check(&signer.token_with(&claims()), &key_set(&[two]));
    assert_eq!(unknown, Err(InvalidToken::UnknownKey));
}

#[test]
fn keys_that_cannot_check_signatures_are_left_out() {
    let signer = Signer::new();
    let mut encryption = signer.jwk("one");
    let mut other_algorithm = signer.jwk("one");
    encryption["use"] = json!("enc");
    other_algorithm["alg"] = json!("RS256");
    let secret = json!({"kty": "oct", "kid": "one", "k": "c2VjcmV0", "alg": "HS256"});
    let unknown = json!({"kty": "AKP", "kid": "one"});
    let useless = [encryption, other_algorithm, secret, unknown, json!(7)];
    let document = json!({"keys": useless}).to_string();
    assert!(KeySet::parse(document.as_bytes()).is_err());
    assert!(KeySet::parse(b"{}").is_err());

    let with_one_more = [&useless[..], &[signer.jwk("one")]].concat();
    let token = signer.token_with(&claims());
    assert!(check(&token, &key_set(&with_one_more)).is_ok());
}

/// `ring` cannot create RSA keys. These tokens were made with OpenSSL.
#[test]
fn rsa_signatures_are_checked() {
    let tokens: Value = serde_json::from_str(include_str!("rsa_tokens.json")).unwrap();
    let mut keys = tokens["jwks"]["keys"].as_array().unwrap().clone();
    for algorithm in ["RS256", "RS512", "PS256"] {
        let token = tokens[algorithm].as_str().unwrap();
        let verified = check(token, &key_set(&keys));
        assert_eq!(verified.unwrap().principal.name.as_str(), "corp/billing");
        let (message, _) = token.rsplit_once('.').unwrap();
        let other = if algorithm == "RS512" {
            "RS256"
        } else {
            "RS512"
        };
        let (_, signature) = tokens[other].as_str().unwrap().rsplit_once('.').unwrap();
        assert!(check(&format!("{message}.{signature}"), &key_set(&keys)).is_err());
    }
    keys[0]["alg"] = json!("RS256");
    let other_algorithm = check(tokens["PS256"].as_str().unwrap(), &key_set(&keys));
    assert_eq!(other_algorithm, Err(InvalidToken::UnknownKey));
}

/// Returns the roles of a token with these claims and no audience. `settings` are those of its
/// issuer, and further sections.
fn roles_of(settings: &str, mut claims: Value) -> Result<String, InvalidToken> {
    let file = format!("[role.a]\n[role.b]\n{ISSUER}{settings}");
    let rules = Rules::parse(&file).unwrap();
    let signer = Signer::new();
    claims["iss"] = json!("https://id.example.com");
    claims["exp"] = json!(NOW + 600);
    let token = signer.token_with(&claims);
    let keys = key_set(&[signer.jwk("one")]);
    let now = Timestamp::from_millis(NOW * 1000);
    let (identity, _) = rules.identify_token(&token, &rules.issuers()[0], &keys, now)?;
    let roles = rules.role_names(identity.principal());
    Ok(roles.iter().map(|role| role.as_str()).collect())
}

#[test]
fn the_audience_can_be_in_another_claim_and_further_claims_can_be_required() {
    let cognito = "audience = ['web', 'batch']\naudience_claim = 'client_id'\n\
                   require.token_use = 'access'\nrequire.verified = 'true'";
    let good = json!({"sub": "x", "client_id": "batch", "token_use": "access", "verified": true});
    assert!(roles_of(cognito, good.clone()).is_ok());
    for (claim, value) in [
        ("client_id", json!("other")),
        ("client_id", json!(null)),
        ("token_use", json!("id")),
        ("verified", json!(false)),
    ] {
        let mut wrong = good.clone();
        wrong["aud"] = json!("web");
        wrong[claim] = value;
        let expected = Err(InvalidToken::WrongClaim(claim.to_owned()));
        assert_eq!(roles_of(cognito, wrong), expected);
    }
}

#[test]
fn with_a_role_map_only_its_values_give_roles() {
    let settings = "audience = 's'\nroles = ['scope', 'groups']\n[issuer.corp.role_map]\n\
                    'read:orders' = 'a'\n'/team/billing' = ['a', 'b']\n'Domain Admins' = 'b'";
    for (claim, value, roles) in [
        ("scope", json!("openid read:orders"), "a"),
        ("groups", json!(["/team/billing", "read:orders"]), "ab"),
        ("groups", json!("Domain Admins"), "b"),
        ("groups", json!({"read:orders": {"1": "example.com"}}), "a"),
        ("groups", json!({"read:orders": false}), ""),
        ("groups", json!("not read:orders"), ""),
        ("groups", json!(["a", "/team"]), ""),
    ] {
        let claims = json!({"sub": "x", "aud": "s", claim: value});
        assert_eq!(roles_of(settings, claims).unwrap(), roles, "{value}");
    }
}

#[test]
fn a_stored_principal_has_the_roles_that_the_current_file_gives_to_its_claims() {
    let principal = sluice_types::Principal {
        name: "corp/x".parse().unwrap(),
        roles: vec!["/team/one".to_owned()],
        claims: Default::default(),
    };
    for (settings, expected) in [
        (
            "roles = 'groups'\nrole_map = {'/team/one' = 'a', '/team/two' = 'a'}",
            1,
        ),
        ("roles = 'groups'\nrole_map = {'/team/two' = 'a'}", 0),
        ("", 0),
    ] {
        let rules = Rules::parse(&format!("[role.a]\n{ISSUER}audience = 's'\n{settings}"));
        assert_eq!(
            rules.unwrap().role_names(&principal).len(),
            expected,
            "{settings}"
        );
    }
}

#[test]
fn a_principal_with_a_star_gives_its_roles_to_all_names_that_begin_like_it() {
    let settings = "audience = 's'\n[principal.'corp/sa:shop:*']\nroles = ['a']\n\
                    [principal.'corp/sa:shop:till']\nroles = ['b']";
    for (name, roles) in [
        ("sa:shop:till", "ba"),
        ("sa:shop:x", "a"),
        ("sa:shop2:x", ""),
    ] {
        let claims = json!({"sub": name, "aud": "s"});
        assert_eq!(roles_of(settings, claims).unwrap(), roles, "{name}");
    }
}

#[test]
fn a_key_can_have_padding_and_be_named_by_its_thumbprint() {
    let signer = Signer::new();
    let other = Signer::new();
    let mut keys = [other.jwk("old"), signer.jwk("one")];
    for key in &mut keys {
        key["x5t"] = key["kid"].clone();
        key["x"] = json!(format!("{}=", key["x"].as_str().unwrap()));
    }
    let token = signer.token(&json!({"alg": "ES256", "x5t": "one"}), &claims());
    assert!(check(&token, &key_set(&keys)).is_ok());
}
