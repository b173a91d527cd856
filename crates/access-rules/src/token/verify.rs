//! Checks a token, and returns its principal.

use std::collections::BTreeSet;
use std::time::Duration;

use jsonwebtoken::dangerous::insecure_decode_claims;
use jsonwebtoken::{Validation, decode, decode_header};
use serde::Deserialize;
use serde_json::Value;
use sluice_types::{Principal, Timestamp};

use super::signature::use_ring;
use super::{Issuer, KeySet};

/// The limit on how much the clock of a token's issuer may differ from that of a node. Tokens are
/// valid for this much longer at both ends.
pub const CLOCK_LEEWAY: Duration = Duration::from_secs(60);

/// The reason why a token is not valid. It is for the log: the sender must not see it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidToken {
    /// The token is not a well-formed JWT.
    #[error("it is neither a known API key nor a token")]
    Malformed,
    /// The access file does not list the issuer of the token.
    #[error("the access file has no issuer with the url {0:?}")]
    UnknownIssuer(String),
    /// The token's signing key is not among the known keys of its issuer. It may be a new key.
    #[error("the issuer of the token has no key with this id and algorithm")]
    UnknownKey,
    /// The header lists extensions that must be understood (RFC 7515, section 4.1.11). None is supported.
    #[error("the token has the header crit, which names extensions that are not supported")]
    CriticalHeader,
    /// The signature or the issuer is wrong.
    #[error("the token is refused: {0}")]
    Refused(jsonwebtoken::errors::Error),
    /// The audience or another required claim is missing or wrong.
    #[error("the claim {0} of the token has no value that the access file lists for it")]
    WrongClaim(String),
    /// The token is no longer valid.
    #[error("the token has expired")]
    Expired,
    /// The token is not valid yet.
    #[error("the token is not valid yet")]
    NotYetValid,
    /// The claim with the name of the principal is missing, or is not a valid name.
    #[error("the token has no name in the claim {0}")]
    NoName(String),
}

/// The principal and the expiry time of a valid token.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct VerifiedToken {
    /// The principal that sends the token, with all roles that the token names.
    pub(crate) principal: Principal,
    /// When the token stops being valid.
    pub(crate) end: Timestamp,
    pub(crate) claims: Value,
}

/// Returns the issuer that a token names. This is not checked yet.
pub(crate) fn issuer_url(token: &str) -> Result<String, InvalidToken> {
    #[derive(Deserialize)]
    struct TokenClaims {
        iss: String,
    }
    let claims = insecure_decode_claims::<TokenClaims>(token);
    claims
        .map(|claims| claims.iss)
        .map_err(|_| InvalidToken::Malformed)
}

pub(crate) fn verify(
    token: &str,
    issuer: &Issuer,
    keys: &KeySet,
    now: Timestamp,
) -> Result<VerifiedToken, InvalidToken> {
    use_ring();
    let header = decode_header(token).map_err(|_| InvalidToken::Malformed)?;
    if header.crit.is_some() {
        return Err(InvalidToken::CriticalHeader);
    }
    let key = keys.find(&header).ok_or(InvalidToken::UnknownKey)?;
    let mut validation = Validation::new(header.alg);
    // Claims are compared only if they are there, so they are also required.
    validation.set_required_spec_claims(&["exp", "iss"]);
    // The library knows only `aud` as the audience.
    validation.validate_aud = false;
    validation.set_issuer(&[issuer.url.as_str()]);
    // The library would read the clock of the system.
    validation.validate_exp = false;
    let claims = decode::<Value>(token, key, &validation);
    let claims = claims.map_err(InvalidToken::Refused)?.claims;
    for (claim, values) in &issuer.required_claims {
        if !claim.has_any(&claims, values) {
            return Err(InvalidToken::WrongClaim(claim.as_str().to_owned()));
        }
    }
    Ok(VerifiedToken {
        end: check_times(&claims, now)?,
        principal: principal(&claims, issuer)?,
        claims,
    })
}

/// Returns when the token stops being valid.
fn check_times(claims: &Value, now: Timestamp) -> Result<Timestamp, InvalidToken> {
    let leeway = i64::try_from(CLOCK_LEEWAY.as_millis()).unwrap_or_default();
    let begin = match claims.get("nbf") {
        None => i64::MIN,
        Some(begin) => millis(begin).ok_or(InvalidToken::NotYetValid)?,
    };
    let end = claims.get("exp").and_then(millis);
    let end = end.ok_or(InvalidToken::Expired)?.saturating_add(leeway);
    if now.as_millis() < begin.saturating_sub(leeway) {
        return Err(InvalidToken::NotYetValid);
    }
    if now.as_millis() >= end {
        return Err(InvalidToken::Expired);
    }
    Ok(Timestamp::from_millis(end))
}

/// Converts the time in a claim, which is in seconds and may have a fraction.
fn millis(claim: &Value) -> Option<i64> {
    Some((claim.as_f64()? * 1000.0) as i64)
}

fn principal(claims: &Value, issuer: &Issuer) -> Result<Principal, InvalidToken> {
    let name = issuer.name_claim.find(claims).and_then(Value::as_str);
    let name = name.filter(|name| !name.is_empty());
    let name = name.and_then(|name| format!("{}/{name}", issuer.name).parse().ok());
    let no_name = || InvalidToken::NoName(issuer.name_claim.as_str().to_owned());
    Ok(Principal {
        name: name.ok_or_else(no_name)?,
        roles: role_values(claims, issuer),
        claims: sluice_types::TokenClaims::new(),
    })
}

/// Returns the values of the roles claims, each once.
fn role_values(claims: &Value, issuer: &Issuer) -> Vec<String> {
    let has_map = !issuer.role_map.is_empty();
    let values = issuer.roles_claims.iter().flat_map(|path| {
        // The name of a group can have spaces, and some issuers write a single one without a list.
        let is_split = !has_map || matches!(path.as_str(), "scope" | "scp");
        match path.find(claims) {
            Some(Value::String(text)) if is_split => text.split_whitespace().collect(),
            Some(Value::String(text)) => vec![text.as_str()],
            Some(Value::Array(values)) => values.iter().filter_map(Value::as_str).collect(),
            Some(Value::Object(members)) => {
                let granted = members.iter().filter(|(_, value)| value.is_object());
                granted.map(|(name, _)| name.as_str()).collect()
            }
            _ => Vec::new(),
        }
    });
    let mut seen = BTreeSet::new();
    values
        .filter(|value| seen.insert(*value))
        .map(str::to_owned)
        .collect()
}
