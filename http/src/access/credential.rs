//! Reads the API key or token of a request.

use std::borrow::Cow;

use actix_http::{Request, Uri};
use actix_web::http::header::{AUTHORIZATION, HeaderMap, HeaderName, HeaderValue};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use sluice_access::{InvalidMeshHeader, InvalidToken};

const API_KEY: HeaderName = HeaderName::from_static("x-api-key");

/// Explains why the credential of a request is not valid. It is for the log: the sender must not
/// see it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidCredential {
    /// The credential is not text.
    #[error("the credential is not text")]
    NotText,
    /// The header has a scheme that Sluice does not support.
    #[error("the header authorization has neither the scheme Bearer nor Basic")]
    UnknownScheme,
    /// The value of Basic cannot be decoded.
    #[error("the header authorization does not have user:password in base64")]
    MalformedBasic,
    /// The request has several different credentials.
    #[error("the request has several different credentials")]
    Contradictory,
    #[error("the ticket is damaged, or was made with another cluster.secret")]
    Ticket,
    #[error("the credential has expired, or the access file no longer accepts it")]
    Ended,
    /// The credential is neither a known API key nor a valid token.
    #[error(transparent)]
    Token(#[from] InvalidToken),
    /// The identity header of a service mesh is malformed, or comes from an untrusted address.
    #[error(transparent)]
    MeshHeader(#[from] InvalidMeshHeader),
}

/// Returns the API key or token of a request, in any of the forms that clients send; `None` if it
/// has none. The same one may be there in several forms, because some proxies copy it.
///
/// # Errors
/// If it cannot be read, or if there are several different ones.
pub(super) fn find_secret(headers: &HeaderMap) -> Result<Option<Cow<'_, str>>, InvalidCredential> {
    let keys = headers.get_all(API_KEY).map(|key| text(key).map(Cow::from));
    let authorizations = headers.get_all(AUTHORIZATION).map(parse_authorization);
    let mut found = None;
    for secret in keys.chain(authorizations) {
        let secret = secret?;
        if found.as_ref().is_some_and(|other| *other != secret) {
            return Err(InvalidCredential::Contradictory);
        }
        found = Some(secret);
    }
    Ok(found)
}

/// Removes the parameter `ticket` from the query, so that nothing later can log or forward it.
pub(crate) fn take_ticket(http: &mut Request) -> Option<String> {
    let (mut ticket, mut others) = (None, Vec::new());
    for parameter in http.uri().query()?.split('&') {
        match form_urlencoded::parse(parameter.as_bytes()).next() {
            Some((name, value)) if name == "ticket" => ticket = Some(value.into_owned()),
            _ => others.push(parameter),
        }
    }
    let ticket = ticket?;
    let target = format!("{}?{}", http.uri().path(), others.join("&"));
    http.head_mut().uri = target.parse::<Uri>().unwrap_or_default();
    Some(ticket)
}

/// Reads `Bearer KEY`, `Basic base64(user:KEY)`, or only `KEY`. The user of Basic has no meaning.
fn parse_authorization(value: &HeaderValue) -> Result<Cow<'_, str>, InvalidCredential> {
    let text = text(value)?;
    let Some((scheme, credential)) = text.split_once(' ') else {
        return Ok(text.into());
    };
    let credential = credential.trim_start();
    if scheme.eq_ignore_ascii_case("bearer") {
        return Ok(credential.into());
    }
    if !scheme.eq_ignore_ascii_case("basic") {
        return Err(InvalidCredential::UnknownScheme);
    }
    let decoded = STANDARD.decode(credential).ok();
    let decoded = decoded.and_then(|decoded| String::from_utf8(decoded).ok());
    let password = decoded.as_ref().and_then(|decoded| decoded.split_once(':'));
    let (_, password) = password.ok_or(InvalidCredential::MalformedBasic)?;
    Ok(password.to_owned().into())
}

fn text(value: &HeaderValue) -> Result<&str, InvalidCredential> {
    let text = value.to_str().map_err(|_| InvalidCredential::NotText)?;
    Ok(text.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the secret in headers of the form `name: value`.
    fn secret(lines: &[&str]) -> Result<Option<String>, InvalidCredential> {
        let mut headers = HeaderMap::new();
        for line in lines {
            let (name, value) = line.split_once(": ").unwrap();
            let name = HeaderName::from_bytes(name.as_bytes()).unwrap();
            headers.append(name, HeaderValue::from_bytes(value.as_bytes()).unwrap());
        }
        Ok(find_secret(&headers)?.map(Cow::into_owned))
    }

    #[test]
    fn a_key_is_found_in_all_forms() {
        let basic = format!("authorization: Basic {}", STANDARD.encode("user:the:key"));
        for line in [
            "authorization: Bearer the:key",
            "authorization: bearer  the:key",
            "authorization: the:key",
            "x-api-key: the:key",
            &basic,
        ] {
            assert_eq!(secret(&[line]), Ok(Some("the:key".to_owned())), "{line}");
        }
        assert_eq!(secret(&["accept: */*"]), Ok(None));
    }

    #[test]
    fn a_credential_in_another_form_is_invalid() {
        use InvalidCredential::{MalformedBasic, NotText, UnknownScheme};
        for (line, error) in [
            ("authorization: Digest username=\"a\"", UnknownScheme),
            ("authorization: Basic the:key", MalformedBasic),
            ("authorization: Basic dGhla2V5", MalformedBasic),
            ("x-api-key: schlüssel", NotText),
        ] {
            assert_eq!(secret(&[line]), Err(error), "{line}");
        }
    }

    // INV-220
    #[test]
    fn contradictory_credentials_are_invalid() {
        let same = secret(&["authorization: Bearer a", "x-api-key: a"]);
        assert_eq!(same, Ok(Some("a".to_owned())));
        for other in [
            "x-api-key: b",
            "authorization: Bearer b",
            "authorization: b",
        ] {
            let several = secret(&["authorization: Bearer a", other]);
            assert_eq!(several, Err(InvalidCredential::Contradictory), "{other}");
        }
    }
}
