//! Finds a claim in a token.

use std::collections::BTreeSet;
use std::str::FromStr;

use serde_json::Value;

/// The path of a claim in a token: `sub`, or `realm_access.roles` for a nested claim.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenClaimPath(String);

/// The error for a text that is not the path of a claim in a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the name of a claim, such as \"sub\" or \"realm_access.roles\"")]
pub struct InvalidTokenClaimPath;

impl TokenClaimPath {
    /// Returns the path of the claim `sub`, which every token of an OIDC issuer has.
    pub(crate) fn subject() -> Self {
        Self("sub".to_owned())
    }

    pub(crate) fn audience() -> Self {
        Self("aud".to_owned())
    }

    /// Returns whether the claim, or an item of it, is one of these texts, numbers or booleans.
    pub(super) fn has_any(&self, claims: &Value, texts: &[String]) -> bool {
        match self.find(claims) {
            Some(Value::Bool(flag)) => texts.contains(&flag.to_string()),
            _ => self.texts(claims).iter().any(|text| texts.contains(text)),
        }
    }

    /// Returns the claim, if the token has it.
    pub(super) fn find<'a>(&self, claims: &'a Value) -> Option<&'a Value> {
        find(claims, &self.0)
    }

    /// Returns the texts for a placeholder: the claim if it is a string or an integer, or such items of
    /// it.
    pub(crate) fn texts(&self, claims: &Value) -> BTreeSet<String> {
        let items = match self.find(claims) {
            Some(Value::Array(items)) => items.iter().collect(),
            other => Vec::from_iter(other),
        };
        let texts = items.into_iter().filter_map(|item| match item {
            Value::String(text) if !text.is_empty() => Some(text.clone()),
            Value::Number(number) if !number.is_f64() => Some(number.to_string()),
            _ => None,
        });
        texts.collect()
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }
}

/// Names can contain dots themselves, for example `https://example.com/roles`. So every dot may or
/// may not separate two names, and the longest name counts.
fn find<'a>(claims: &'a Value, path: &str) -> Option<&'a Value> {
    let claims = claims.as_object()?;
    let inner = || {
        path.rmatch_indices('.')
            .find_map(|(at, _)| find(claims.get(&path[..at])?, &path[at + 1..]))
    };
    claims.get(path).or_else(inner)
}

impl FromStr for TokenClaimPath {
    type Err = InvalidTokenClaimPath;

    fn from_str(text: &str) -> Result<Self, InvalidTokenClaimPath> {
        match text.trim() {
            "" => Err(InvalidTokenClaimPath),
            _ => Ok(Self(text.to_owned())),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_dot_leads_into_a_claim_or_belongs_to_its_name() {
        let claims = json!({
            "sub": "a",
            "realm_access": {"roles": ["b"]},
            "https://example.com/roles": ["c"],
            "kubernetes.io": {"serviceaccount": {"name": "d"}},
        });
        let found = |path: &str| {
            path.parse::<TokenClaimPath>()
                .unwrap()
                .find(&claims)
                .cloned()
        };
        assert_eq!(found("sub"), Some(json!("a")));
        assert_eq!(found("realm_access.roles"), Some(json!(["b"])));
        assert_eq!(found("https://example.com/roles"), Some(json!(["c"])));
        let name = found("kubernetes.io.serviceaccount.name");
        assert_eq!(name, Some(json!("d")));
        for missing in ["roles", "sub.name", "realm_access.", "."] {
            assert_eq!(found(missing), None, "{missing}");
        }
        assert_eq!(" ".parse::<TokenClaimPath>(), Err(InvalidTokenClaimPath));
    }
}
