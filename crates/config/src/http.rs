//! Defines `[http]`: the port for clients.

use std::collections::HashSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use ipnet::IpNet;
use toml::Value;

use crate::AccessSettings;
use crate::key::Kind;
use crate::section::{SectionParser, section};
use crate::value::{boolean, duration, host_names, list, trimmed};

const DEFAULT_PORT: u16 = 8080;

section! {
    /// The port for clients.
    ["http"]
    pub struct HttpSettings {
        /// Addresses beyond loopback need `access.kafka_logins`, `access.file` or `access.open`. Port 0 selects a free port.
        pub bind: Vec<SocketAddr> = addresses()
            .computed(
                "`127.0.0.1:8080`, or `0.0.0.0:8080` with one of the `access` keys",
                vec!["0.0.0.0:8080"],
            )
            .or_empty(),
        /// The names under which clients use the port, besides `localhost` and IP addresses. `*.example`
        /// stands for all names below `example`. Refusing other names prevents DNS rebinding. With
        /// access control, an empty list accepts all names.
        pub allowed_hosts: Vec<String> = host_names().default_empty(),
        /// Whether this port serves the console too, in which each principal sees only its own groups,
        /// sessions and queues. It needs Kafka logins or enforced access rules.
        pub console: bool = boolean().default(false),
        /// How long an idle connection stays open. Keep it above the idle timeout of your load
        /// balancer.
        pub keep_alive: Duration = duration("1s"..="1h").default("75s"),
        /// How long a client may take to send the headers of a request.
        pub header_timeout: Duration = duration("1s"..="5min").default("10s"),
        /// Whether each request is logged.
        pub access_log: bool = boolean().default(false),
        /// The load balancers whose `X-Forwarded-For` and `X-Forwarded-Proto` headers are trusted.
        pub trusted_proxies: Vec<IpNet> =
            list("IP addresses or ranges of them", network).such_as("10.0.0.0/8").default_empty(),
        /// The addresses from which a service mesh delivers the requests that it encrypts. Kafka
        /// logins from them are accepted without TLS, whatever `X-Forwarded-Proto` says.
        pub encrypted_networks: Vec<IpNet> =
            list("IP addresses or ranges of them", network).such_as("127.0.0.6").default_empty(),
    }
}

/// Keeps the port on this machine until the operator has decided who may use it.
pub(crate) fn parse(section: &mut SectionParser<'_>, access: &AccessSettings) -> HttpSettings {
    let mut settings = HttpSettings::read(section);
    let serves_others = access.kafka_logins || access.file.is_some() || access.open;
    if settings.bind.is_empty() {
        let host = if serves_others {
            Ipv4Addr::UNSPECIFIED
        } else {
            Ipv4Addr::LOCALHOST
        };
        settings.bind.push((host, DEFAULT_PORT).into());
    }
    let exposed = settings.bind.iter().find(|it| !it.ip().is_loopback());
    if let Some(address) = exposed.filter(|_| !serves_others) {
        section.add_error(
            "bind",
            format!(
                "other machines can reach {address}, so decide who may use it: set \
                 access.kafka_logins = true (SLUICE_ACCESS__KAFKA_LOGINS) to let clients send their \
                 Kafka credentials, access.file \
                 (SLUICE_ACCESS__FILE) to your access rules, or access.open = true \
                 (SLUICE_ACCESS__OPEN) to let anyone read and write all that this node can"
            ),
        );
    }
    settings
}

fn addresses() -> Kind<Vec<SocketAddr>> {
    list("one or more addresses to listen on, each once", trimmed)
        .such_as("0.0.0.0:8080")
        .filter(|addresses| !addresses.is_empty() && are_distinct(addresses))
}

/// Checks that no address is listed twice. Port 0 may be repeated: each time it selects another
/// free port.
fn are_distinct(addresses: &[SocketAddr]) -> bool {
    let mut seen = HashSet::new();
    let mut named = addresses.iter().filter(|address| address.port() != 0);
    named.all(|address| seen.insert(address))
}

/// Parses a range in CIDR notation, or a single address. The parser of `IpNet` refuses a single
/// address, and accepts octets with leading zeros, which other programs read as octal.
fn network(value: &Value) -> Option<IpNet> {
    match value.as_str()?.trim().split_once('/') {
        Some((address, prefix)) => IpNet::new(address.parse().ok()?, prefix.parse().ok()?).ok(),
        None => trimmed::<IpAddr>(value).map(IpNet::from),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_has_the_addresses_with_its_prefix() {
        for (range, inside, outside) in [
            ("10.0.0.0/8", "10.255.0.1", "11.0.0.1"),
            ("192.168.1.0/30", "192.168.1.3", "192.168.1.4"),
            ("127.0.0.1", "127.0.0.1", "127.0.0.2"),
            ("0.0.0.0/0", "203.0.113.9", "::1"),
            ("fd00::/8", "fd12::1", "fe00::1"),
            ("::/0", "2001:db8::1", "10.0.0.1"),
            ("::1", "::1", "::2"),
            ("10.1.2.3/8", "10.0.0.1", "::ffff:10.0.0.1"),
            ("::ffff:10.0.0.0/104", "::ffff:10.0.0.1", "10.0.0.1"),
        ] {
            let range = network(&range.into()).unwrap();
            assert!(
                range.contains(&inside.parse::<IpAddr>().unwrap()),
                "{range:?}"
            );
            assert!(
                !range.contains(&outside.parse::<IpAddr>().unwrap()),
                "{range:?}"
            );
        }
        for wrong in [
            "",
            "10.0.0.0/33",
            "::/129",
            "10.0.0.0/-1",
            "proxy",
            "10.0.0/8",
            "010.0.0.0/8",
        ] {
            assert!(network(&wrong.into()).is_none(), "{wrong}");
        }
    }
}
