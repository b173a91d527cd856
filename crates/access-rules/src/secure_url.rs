//! Defines the URLs from which the signing keys of a token issuer can be fetched.

use std::fmt;
use std::str::FromStr;

use url::{Host, Url};

/// A URL that is safe from tampering in transit: `https`, or `http` to this machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SecureUrl(String);

/// The error for a text that is not a secure URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a URL with https (or with http if the host is this machine) and without a user name")]
pub struct InvalidUrl;

impl SecureUrl {
    /// Returns the URL exactly as it was written.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for SecureUrl {
    type Err = InvalidUrl;

    fn from_str(text: &str) -> Result<Self, InvalidUrl> {
        let url = Url::parse(text).map_err(|_| InvalidUrl)?;
        let is_secure = match url.scheme() {
            "https" => true,
            "http" => url.host().is_some_and(|host| is_this_machine(&host)),
            _ => false,
        };
        let has_user = !url.username().is_empty() || url.password().is_some();
        if !is_secure || has_user || url.fragment().is_some() {
            return Err(InvalidUrl);
        }
        Ok(Self(text.to_owned()))
    }
}

fn is_this_machine(host: &Host<&str>) -> bool {
    match host {
        Host::Domain(name) => *name == "localhost",
        Host::Ipv4(address) => address.is_loopback(),
        Host::Ipv6(address) => address.is_loopback(),
    }
}

impl fmt::Display for SecureUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn http_is_accepted_only_for_this_machine() {
        for text in [
            "https://id.example.com/realms/main",
            "https://id.example.com/keys?tenant=1",
            "http://127.0.0.1:8080",
            "http://[::1]/",
            "http://localhost:8080/realms/main",
        ] {
            assert_eq!(text.parse::<SecureUrl>().unwrap().as_str(), text);
        }
        for text in [
            "",
            "id.example.com",
            "http://id.example.com",
            "http://127.0.0.1@id.example.com/",
            "http://localhost.example.com",
            "https://user:password@id.example.com",
            "ftp://localhost/",
        ] {
            assert_eq!(text.parse::<SecureUrl>(), Err(InvalidUrl), "{text}");
        }
    }
}
