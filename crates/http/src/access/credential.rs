//! Reads the credentials of a request.

use std::borrow::Cow;
use std::net::SocketAddr;

use actix_http::{HttpMessage, Request};
use actix_web::http::header::{AUTHORIZATION, HeaderMap, HeaderName, HeaderValue, USER_AGENT};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use sluice_access::{InvalidCredential, LoginSource, RequestCredentials};
use sluice_types::Timestamp;

use crate::request::client_address::TrustedProxies;

use crate::tls::ClientCertificate;

const API_KEY: HeaderName = HeaderName::from_static("x-api-key");

/// The credentials of an HTTP request, as the access control sees them.
pub(crate) struct HttpCredentials<'a> {
    pub http: &'a Request,
    /// It is no longer in the query, so that nothing can log or forward it.
    pub ticket: Option<&'a str>,
    pub certificate: Option<&'a ClientCertificate>,
    /// Whether the connection has TLS.
    pub has_tls: bool,
    pub proxies: &'a TrustedProxies,
}

impl RequestCredentials for HttpCredentials<'_> {
    fn secret(&self) -> Result<Option<Cow<'_, str>>, InvalidCredential> {
        find_secret(self.http.headers())
    }

    fn authorization(&self) -> Result<Option<Cow<'_, str>>, InvalidCredential> {
        let values = self.http.headers().get_all(AUTHORIZATION);
        only_secret(values.map(parse_authorization))
    }

    fn ticket(&self) -> Option<&str> {
        self.ticket
    }

    fn certificate(&self) -> Option<(&[u8], Option<Timestamp>)> {
        let shown = self.certificate?;
        Some((&shown.der[..], shown.expires_at))
    }

    fn header(&self, name: &'static str) -> Vec<&[u8]> {
        let values = self.http.headers().get_all(name);
        values.map(HeaderValue::as_bytes).collect()
    }

    fn peer_address(&self) -> Option<SocketAddr> {
        self.http.peer_addr()
    }

    fn login_source(&self) -> LoginSource {
        let headers = self.http.headers();
        let mut authorizations = headers.get_all(AUTHORIZATION);
        let basic_user = authorizations.find_map(|value| split_authorization(value).ok()?.0);
        let connected = self.http.peer_addr();
        LoginSource {
            basic_user,
            is_encrypted: connected
                .is_some_and(|it| self.proxies.is_encrypted(it, headers, self.has_tls)),
            address: connected.map(|it| self.proxies.client_address(it, headers)),
        }
    }
}

/// Returns the API key or token of a request, in any of the forms that clients send; `None` if it
/// has none. The same one may be there in several forms, because some proxies copy it.
///
/// # Errors
/// If it cannot be read, or if there are several different ones.
fn find_secret(headers: &HeaderMap) -> Result<Option<Cow<'_, str>>, InvalidCredential> {
    let keys = headers.get_all(API_KEY).map(|key| text(key).map(Cow::from));
    let authorizations = headers.get_all(AUTHORIZATION).map(parse_authorization);
    only_secret(keys.chain(authorizations))
}

fn only_secret<'a>(
    secrets: impl Iterator<Item = Result<Cow<'a, str>, InvalidCredential>>,
) -> Result<Option<Cow<'a, str>>, InvalidCredential> {
    let mut found = None;
    for secret in secrets {
        let secret = secret?;
        if found.as_ref().is_some_and(|other| *other != secret) {
            return Err(InvalidCredential::Contradictory);
        }
        found = Some(secret);
    }
    Ok(found)
}

/// Returns the value of `WWW-Authenticate` (RFC 9110, section 11.6.1) for a request.
///
/// Many clients read only the first scheme. Java's `HttpClient` logs in only if that is Basic, and
/// Chromium would then show its login dialog.
pub(crate) fn challenge(headers: &HeaderMap) -> &'static str {
    match headers.get(USER_AGENT).map(HeaderValue::as_bytes) {
        Some(agent) if agent.starts_with(b"Mozilla/") => {
            "Bearer realm=\"sluice\", Basic realm=\"sluice\""
        }
        _ => "Basic realm=\"sluice\", Bearer realm=\"sluice\"",
    }
}

/// Returns the secret in a header. For a key or a token of an issuer, the user of Basic has no meaning.
fn parse_authorization(value: &HeaderValue) -> Result<Cow<'_, str>, InvalidCredential> {
    split_authorization(value).map(|(_, secret)| secret)
}

/// Reads `Bearer KEY`, `Basic base64(user:KEY)`, or only `KEY`. Returns the user and the secret.
fn split_authorization(
    value: &HeaderValue,
) -> Result<(Option<String>, Cow<'_, str>), InvalidCredential> {
    let text = text(value)?;
    let Some((scheme, credential)) = text.split_once(' ') else {
        return Ok((None, text.into()));
    };
    let credential = credential.trim_start();
    if scheme.eq_ignore_ascii_case("bearer") {
        return Ok((None, credential.into()));
    }
    if !scheme.eq_ignore_ascii_case("basic") {
        return Err(InvalidCredential::UnknownScheme);
    }
    let decoded = STANDARD.decode(credential);
    let decoded = decoded.map_err(|_| InvalidCredential::MalformedBasic)?;
    let decoded = String::from_utf8(decoded).map_err(|_| InvalidCredential::BasicEncoding)?;
    let parts = decoded.split_once(':');
    let (user, password) = parts.ok_or(InvalidCredential::MalformedBasic)?;
    Ok((Some(user.to_owned()), password.to_owned().into()))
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
