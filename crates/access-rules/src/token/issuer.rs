//! Defines an issuer of tokens: `[issuer.corp]` in the access file.

use std::collections::BTreeMap;
use std::path::PathBuf;

use sluice_types::{IssuerName, RoleName};

use super::TokenClaimPath;

/// An issuer whose tokens are accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Issuer {
    /// Its name in the access file. The principals of its tokens are called `NAME/…`.
    pub name: IssuerName,
    /// Exactly what its tokens have in the claim `iss`. Without `keys_url`, it is a
    /// [`SecureUrl`](crate::SecureUrl).
    pub url: String,
    /// Where its keys are. `None` if its discovery document says that.
    pub keys_url: Option<String>,
    /// The claims that a token must have, each with one of these values. The first one is the
    /// audience. Without it, any service that gets a token could use it here.
    pub required_claims: Vec<(TokenClaimPath, Vec<String>)>,
    pub name_claim: TokenClaimPath,
    pub roles_claims: Vec<TokenClaimPath>,
    /// The roles for each value of these claims. If it is empty, the values are names of roles.
    pub role_map: BTreeMap<String, Vec<RoleName>>,
    /// The CA certificates for HTTPS connections to the issuer. `None` for those of the system.
    pub ca_file: Option<PathBuf>,
    /// A file with the token that Sluice sends to the issuer when it fetches the issuer's keys.
    pub token_file: Option<PathBuf>,
}
