//! Reads an issuer of tokens: `[issuer.corp]`.

use sluice_types::IssuerName;
use toml::Value;

use super::reader::TableReader;
use crate::{InvalidUrl, Issuer, SecureUrl, TokenClaimPath};

/// Reads the settings of an issuer of tokens. Returns `None` if a required one is missing or
/// invalid.
pub(super) fn parse(name: IssuerName, mut issuer: TableReader<'_>) -> Option<Issuer> {
    let example = "https://id.example.com";
    let url = if issuer.has("keys_url") {
        // Nothing is fetched from it.
        issuer.required_text("url", example)
    } else {
        (issuer.required_text("url", example)).map(|url: SecureUrl| url.to_string())
    };
    let keys_url = parse_keys_url(&mut issuer);
    if !issuer.has("audience") {
        issuer.report("audience", "is missing, for example audience = \"sluice\"");
    }
    let audiences: Option<Vec<String>> = issuer.texts("audience");
    if audiences.iter().flatten().any(String::is_empty) {
        issuer.report("audience", "must not be empty");
    }
    let audience_claim = issuer.text("audience_claim");
    let mut required_claims = issuer.texts_by_name("require");
    let name_claim = issuer.text("name");
    if issuer.has("role_map") && !issuer.has("roles") {
        let message = "needs the claim that has these values, for example roles = \"groups\"";
        issuer.report("role_map", message);
    }
    let roles_claims = issuer.texts("roles");
    let role_map = issuer.texts_by_name("role_map");
    let ca_file = issuer.text("ca_file");
    let token_file = issuer.text("token_file");
    issuer.finish();
    let audience_claim = audience_claim.unwrap_or_else(TokenClaimPath::audience);
    required_claims.insert(0, (audience_claim, audiences?));
    Some(Issuer {
        name,
        url: url?,
        keys_url,
        required_claims,
        name_claim: name_claim.unwrap_or_else(TokenClaimPath::subject),
        roles_claims: roles_claims.unwrap_or_default(),
        role_map: role_map.into_iter().collect(),
        ca_file,
        token_file,
    })
}

fn parse_keys_url(issuer: &mut TableReader<'_>) -> Option<String> {
    let allows_http = issuer.value("allow_http", "true or false", Value::as_bool);
    let url: String = issuer.text("keys_url")?;
    let checked = match url.strip_prefix("http://") {
        Some(rest) if allows_http == Some(true) => format!("https://{rest}"),
        _ => url.clone(),
    };
    if checked.parse::<SecureUrl>().is_err() {
        let message = format!(
            "must be {InvalidUrl}. Set allow_http = true only if nobody can change the traffic to \
             the issuer, as in a service mesh"
        );
        issuer.report("keys_url", message);
    }
    Some(url)
}
