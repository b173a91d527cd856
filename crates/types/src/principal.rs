//! Defines principals, which are the authenticated senders of requests.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::id::text_id;

/// The authenticated sender of a request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Principal {
    pub name: PrincipalName,
    /// The values in the roles claims of its token. The current access file decides which roles they
    /// give, and may have further roles for the name.
    pub roles: Vec<String>,
    /// The claims of its token that its roles use. With them, its rights can be checked against new
    /// rules without the token. JSON from before 0.1.0, in exports and delivery logs, has none.
    #[serde(default)]
    pub claims: TokenClaims,
}

/// Claims of a token: the texts of each, by its path.
pub type TokenClaims = BTreeMap<String, BTreeSet<String>>;

impl Principal {
    /// Creates a principal whose credential has only a name, such as an API key.
    pub fn named(name: PrincipalName) -> Self {
        Self {
            name,
            roles: Vec::new(),
            claims: TokenClaims::new(),
        }
    }
}

text_id! {
    /// The name of a principal: 1 to 255 characters without control characters.
    pub struct PrincipalName(max 255, check_printable);
}

text_id! {
    /// The name of a role of principals: 1 to 64 characters of `A-Z a-z 0-9 . _ -`.
    pub struct RoleName(max 64, check_url_safe);
}

text_id! {
    /// The name that the access file gives an issuer of tokens: 1 to 64 characters of
    /// `A-Z a-z 0-9 . _ -`. It is the part before the slash in the names of its principals.
    pub struct IssuerName(max 64, check_url_safe);
}

impl PrincipalName {
    /// What precedes the user's name in the principal of a Kafka login.
    pub const LOGIN_PREFIX: &str = "kafka/";

    /// Returns the principal name of every request without a credential.
    pub fn anonymous() -> Self {
        Self("anonymous".into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_tokens_and_certificates_are_valid() {
        for name in [
            "billing",
            "kubernetes/system:serviceaccount:shop:billing",
            "spiffe://prod.example.com/ns/shop/sa/billing",
        ] {
            assert_eq!(name.parse::<PrincipalName>().unwrap().as_str(), name);
        }
        assert!("a\nb".parse::<PrincipalName>().is_err());
        assert!("".parse::<PrincipalName>().is_err());
        assert!("a/b".parse::<RoleName>().is_err());
        assert!("a/b".parse::<IssuerName>().is_err());
    }
}
