//! Reads an issuer of tokens: `[issuer.corp]`.

use sluice_types::IssuerName;

use super::reader::TableReader;
use crate::{Issuer, SecureUrl, TokenClaimPath};

/// Reads the settings of an OIDC issuer of tokens. Returns `None` if a required one is missing or
/// invalid.
pub(super) fn parse(name: IssuerName, mut issuer: TableReader<'_>) -> Option<Issuer> {
    let url: Option<SecureUrl> = issuer.required_text("url", "https://id.example.com");
    let audience: Option<String> = issuer.required_text("audience", "sluice");
    if audience.as_ref().is_some_and(String::is_empty) {
        issuer.report("audience", "must not be empty");
    }
    let name_claim = issuer.text("name");
    let roles_claim = issuer.text("roles");
    let ca_file = issuer.text("ca_file");
    let token_file = issuer.text("token_file");
    issuer.finish();
    Some(Issuer {
        name,
        url: url?,
        audience: audience?,
        name_claim: name_claim.unwrap_or_else(TokenClaimPath::subject),
        roles_claim,
        ca_file,
        token_file,
    })
}
