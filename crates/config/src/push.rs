//! Defines `[push]`: where queues may send their messages.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use ipnet::IpNet;
use reqwest::Url;

use crate::section::section;
use crate::value::{list, path, trimmed};

section! {
    /// Where queues may [push](../guides/push.md) their messages. All nodes need the same values.
    ["push"]
    pub struct PushSettings {
        /// The URL prefixes that may be called. A host can begin with `*.`. While the list is
        /// empty, push is off.
        pub allowed_urls: Vec<UrlPrefix> = list("http or https URLs without a user or a query", trimmed)
            .such_as("https://hooks.example.com/orders/")
            .default_empty(),
        /// The private networks to which the host names of these URLs may resolve. An IP address or
        /// `localhost` in `allowed_urls` needs no entry.
        pub allowed_networks: Vec<IpNet> = list("networks", trimmed)
            .such_as("10.0.0.0/8")
            .default_empty(),
        /// The folder with a file `NAME.toml` for each secret.
        pub secrets_dir: Option<PathBuf> = path("the path of a folder").optional("/etc/sluice/push"),
    }
}

/// The beginning of URLs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UrlPrefix(Url);

impl UrlPrefix {
    /// Parses a URL that can be compared with prefixes. Dot segments are resolved (RFC 3986,
    /// section 5.2.4). What a server could still take for one is refused.
    ///
    /// # Errors
    /// The rule that the text breaks, as the end of a sentence.
    pub fn parse_url(text: &str) -> Result<Url, &'static str> {
        let url = Url::parse(text).ok();
        let url = url.filter(|url| matches!(url.scheme(), "http" | "https"));
        let url = url.ok_or("must be a URL that begins with http:// or https://")?;
        if !url.username().is_empty() || url.password().is_some() || url.fragment().is_some() {
            return Err("must have no user, password or fragment");
        }
        let path = url.path().to_ascii_lowercase();
        let ambiguous = ["..", "%2e", "%2f", "%5c", "%25"];
        if ambiguous.iter().any(|part| path.contains(part)) {
            Err("must not have .., %2E, %2F, %5C or %25 in its path")
        } else {
            Ok(url)
        }
    }

    /// Returns whether a URL from [`parse_url`](Self::parse_url) begins like this.
    pub fn includes(&self, url: &Url) -> bool {
        let Self(prefix) = self;
        let is_host = match prefix.domain().and_then(|host| host.strip_prefix("*.")) {
            Some(parent) => url
                .domain()
                .and_then(|host| host.strip_suffix(parent))
                .is_some_and(|rest| rest.ends_with('.')),
            None => prefix.host() == url.host(),
        };
        let is_path = url.path().strip_prefix(prefix.path()).is_some_and(|rest| {
            prefix.path().ends_with('/') || rest.is_empty() || rest.starts_with('/')
        });
        prefix.scheme() == url.scheme() && prefix.port() == url.port() && is_host && is_path
    }
}

impl FromStr for UrlPrefix {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let url = Self::parse_url(text)?;
        match url.query() {
            None => Ok(Self(url)),
            Some(_) => Err("must have no query"),
        }
    }
}

impl fmt::Display for UrlPrefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
