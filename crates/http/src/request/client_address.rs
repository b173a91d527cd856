//! Finds the address of a client that may be behind load balancers.

use std::net::{IpAddr, SocketAddr};

use actix_web::http::header::{HeaderMap, X_FORWARDED_FOR};
use sluice_config::IpNet;

/// The load balancers whose headers with the client's address are trusted.
#[derive(Clone, Debug, Default)]
pub(crate) struct TrustedProxies {
    proxies: Vec<IpNet>,
    /// `http.encrypted_networks`.
    encrypted: Vec<IpNet>,
}

impl TrustedProxies {
    /// Trusts the header `X-Forwarded-For` from the load balancers in `proxies`, and takes all
    /// requests from `encrypted` as encrypted.
    pub(crate) fn new(proxies: Vec<IpNet>, encrypted: Vec<IpNet>) -> Self {
        Self { proxies, encrypted }
    }

    /// Returns the address of the client. `connected` is the address that has opened the
    /// connection.
    ///
    /// Each proxy adds the address from which it got the request to the end of `X-Forwarded-For`.
    /// So the header is read from its end, as long as the sender is a trusted proxy. What stands
    /// before that may be invented.
    pub(crate) fn client_address(&self, connected: SocketAddr, headers: &HeaderMap) -> IpAddr {
        let mut address = connected.ip().to_canonical();
        let values: Vec<&str> = headers
            .get_all(X_FORWARDED_FOR)
            .map(|value| value.to_str().unwrap_or_default())
            .collect();
        let mut senders = values.iter().rev().flat_map(|value| value.rsplit(','));
        while self.is_trusted(address) {
            let Some(sender) = senders.next().and_then(parse_sender) else {
                break;
            };
            address = sender;
        }
        address
    }

    /// Returns the scheme, the host and the path prefix that the client has used. A trusted proxy
    /// can name them in `Forwarded` (RFC 7239) or `X-Forwarded-*`. Any sender can name the scheme,
    /// because it cannot point the URL at another host.
    pub(crate) fn base_url(
        &self,
        connected: Option<SocketAddr>,
        headers: &HeaderMap,
        has_tls: bool,
    ) -> String {
        let is_trusted = connected.is_some_and(|it| self.is_trusted(it.ip().to_canonical()));
        let first = |name: &str| Some(headers.get(name)?.to_str().ok()?.split(',').next()?.trim());
        let claimed = |part: &str| {
            let mut pairs = first("forwarded").into_iter().flat_map(|it| it.split(';'));
            let standard = pairs.find_map(|pair| {
                let (name, value) = pair.trim().split_once('=')?;
                name.eq_ignore_ascii_case(part)
                    .then(|| value.trim_matches('"'))
            });
            standard.or_else(|| first(&format!("x-forwarded-{part}")))
        };
        let forwarded = |part: &str| claimed(part).filter(|_| is_trusted);
        let is_https = claimed("proto").map_or(has_tls, |it| it.eq_ignore_ascii_case("https"));
        let (scheme, default_port) = if is_https {
            ("https", "443")
        } else {
            ("http", "80")
        };
        let host = forwarded("host")
            .or_else(|| first("host"))
            .unwrap_or("localhost");
        let has_port = host.rsplit(']').next().is_some_and(|end| end.contains(':'));
        let prefix = forwarded("prefix").filter(|prefix| prefix.starts_with('/'));
        let prefix = prefix.unwrap_or_default().trim_end_matches('/');
        match forwarded("port").filter(|port| !has_port && *port != default_port) {
            Some(port) => format!("{scheme}://{host}:{port}{prefix}"),
            None => format!("{scheme}://{host}{prefix}"),
        }
    }

    /// Returns whether nobody can have read a request on its way from the client. A trusted proxy tells
    /// how it was reached, and every entry must say `https`, because a client can add its own.
    pub(crate) fn is_encrypted(
        &self,
        connected: SocketAddr,
        headers: &HeaderMap,
        has_tls: bool,
    ) -> bool {
        let address = connected.ip().to_canonical();
        // A sidecar reports the scheme that the client has used, although the mesh has encrypted it.
        if self.encrypted.iter().any(|it| it.contains(&address)) {
            return true;
        }
        if !self.is_trusted(address) {
            return has_tls || address.is_loopback();
        }
        let entries = |name: &'static str| {
            let values = headers.get_all(name);
            values.flat_map(|value| value.to_str().unwrap_or_default().split([',', ';']))
        };
        let standard = entries("forwarded").filter_map(|pair| {
            let (name, value) = pair.trim().split_once('=')?;
            name.eq_ignore_ascii_case("proto").then_some(value)
        });
        let mut schemes = entries("x-forwarded-proto").chain(standard).peekable();
        if schemes.peek().is_none() {
            return has_tls || address.is_loopback();
        }
        schemes.all(|it| it.trim().trim_matches('"').eq_ignore_ascii_case("https"))
    }

    fn is_trusted(&self, address: IpAddr) -> bool {
        self.proxies
            .iter()
            .any(|network| network.contains(&address))
    }
}

/// Parses an address, which some load balancers send with a port.
fn parse_sender(text: &str) -> Option<IpAddr> {
    let text = text.trim();
    let with_port = || text.parse::<SocketAddr>().map(|address| address.ip());
    let address = text.parse::<IpAddr>().or_else(|_| with_port());
    address.ok().map(|address| address.to_canonical())
}

#[cfg(test)]
mod tests {
    use actix_web::http::header::HeaderValue;

    use super::*;

    #[track_caller]
    fn check(connected: &str, forwarded_for: &[&'static str], expected: &str) {
        let proxies = ["10.0.0.0/8", "fd00::/8"].map(|network| network.parse().unwrap());
        let proxies = TrustedProxies::new(proxies.into(), Vec::new());
        let mut headers = HeaderMap::new();
        for value in forwarded_for {
            headers.append(X_FORWARDED_FOR, HeaderValue::from_static(value));
        }
        let connected = SocketAddr::new(connected.parse().unwrap(), 4711);
        let found = proxies.client_address(connected, &headers);
        assert_eq!(found, expected.parse::<IpAddr>().unwrap());
    }

    #[test]
    fn a_client_cannot_invent_its_address() {
        check("203.0.113.9", &["198.51.100.1"], "203.0.113.9");
        check("10.0.0.1", &["198.51.100.1, 203.0.113.9"], "203.0.113.9");
        check("10.0.0.1", &["198.51.100.1", "203.0.113.9"], "203.0.113.9");
    }

    #[test]
    fn the_address_comes_from_the_last_proxy_that_is_not_trusted() {
        check("10.0.0.1", &["203.0.113.9"], "203.0.113.9");
        check(
            "fd00::1",
            &["203.0.113.9, 10.0.0.2, 10.0.0.3"],
            "203.0.113.9",
        );
        check("::ffff:10.0.0.1", &["203.0.113.9:5000"], "203.0.113.9");
        check("10.0.0.1", &["[2001:db8::1]:5000"], "2001:db8::1");
        check("10.0.0.1", &["10.0.0.9"], "10.0.0.9");
    }

    #[test]
    fn without_a_usable_header_it_is_the_address_of_the_connection() {
        check("10.0.0.1", &[], "10.0.0.1");
        check("10.0.0.1", &["unknown"], "10.0.0.1");
        check("10.0.0.1", &["203.0.113.9, unknown"], "10.0.0.1");
    }

    #[test]
    fn only_trusted_proxies_name_the_host_and_the_prefix_of_the_base_url() {
        let proxies = TrustedProxies::new(vec!["10.0.0.0/8".parse().unwrap()], Vec::new());
        let url = |from: &str, sent: &[(&str, &str)]| {
            let mut headers = HeaderMap::new();
            for (name, value) in [("host", "node:8080")].iter().chain(sent) {
                headers.insert(name.parse().unwrap(), value.parse().unwrap());
            }
            proxies.base_url(from.parse().ok(), &headers, false)
        };
        let standard = [("forwarded", "for=a;Host=\"out\";proto=https, host=in")];
        assert_eq!(url("10.0.0.1:1", &standard), "https://out");
        assert_eq!(url("11.0.0.1:1", &standard), "https://node:8080");
        let older = [("x-forwarded-host", "out"), ("x-forwarded-port", "81")];
        assert_eq!(url("10.0.0.1:1", &older), "http://out:81");
        let prefix = [("x-forwarded-prefix", "/kafka/")];
        assert_eq!(url("10.0.0.1:1", &prefix), "http://node:8080/kafka");
        assert_eq!(url("11.0.0.1:1", &prefix), "http://node:8080");
        let no_path = [("x-forwarded-prefix", ".example.com")];
        assert_eq!(url("10.0.0.1:1", &no_path), "http://node:8080");
    }

    #[test]
    fn only_tls_loopback_or_a_trusted_proxy_with_tls_count_as_encrypted() {
        let proxies = TrustedProxies::new(vec!["10.0.0.0/8".parse().unwrap()], Vec::new());
        for (connected, has_tls, header, expected) in [
            ("192.0.2.1:1", true, None, true),
            ("[::ffff:127.0.0.1]:1", false, None, true),
            ("192.0.2.1:1", false, None, false),
            (
                "192.0.2.1:1",
                false,
                Some(("x-forwarded-proto", "https")),
                false,
            ),
            ("10.0.0.1:1", false, None, false),
            (
                "10.0.0.1:1",
                false,
                Some(("x-forwarded-proto", "https")),
                true,
            ),
            (
                "10.0.0.1:1",
                false,
                Some(("forwarded", "for=a;proto=https")),
                true,
            ),
            (
                "10.0.0.1:1",
                false,
                Some(("x-forwarded-proto", "https, http")),
                false,
            ),
            (
                "10.0.0.1:1",
                true,
                Some(("x-forwarded-proto", "http")),
                false,
            ),
        ] {
            let mut headers = HeaderMap::new();
            if let Some((name, value)) = header {
                headers.insert(name.parse().unwrap(), value.parse().unwrap());
            }
            let is_encrypted = proxies.is_encrypted(connected.parse().unwrap(), &headers, has_tls);
            assert_eq!(is_encrypted, expected, "{connected} {has_tls} {header:?}");
        }
    }
}
