//! Resolves the host names of endpoints, and leaves out the addresses that may not be called.
//! Whoever controls the DNS of an allowed host could otherwise direct requests into the node's
//! network.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::{Arc, LazyLock};

use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use sluice_config::IpNet;
use sluice_runtime::Permits;
use tokio::task::spawn_blocking;

/// Each lookup takes a thread, and a slow name server must not take all of them.
const LOOKUPS_PER_HOST: usize = 4;

/// IPv4 (RFC 6890), and the parts of global unicast IPv6 that are reserved or lead to IPv4.
static NOT_PUBLIC: LazyLock<Vec<IpNet>> = LazyLock::new(|| {
    "0.0.0.0/8 10.0.0.0/8 100.64.0.0/10 127.0.0.0/8 169.254.0.0/16 172.16.0.0/12 192.0.0.0/24 \
     192.168.0.0/16 198.18.0.0/15 224.0.0.0/3 2001::/23 2002::/16"
        .split(' ')
        .map(|network| network.parse().expect("the list has networks"))
        .collect()
});

pub(crate) struct CheckingResolver {
    allowed: Arc<[IpNet]>,
    lookups: Arc<Permits<String>>,
}

impl CheckingResolver {
    pub(crate) fn new(allowed: &[IpNet]) -> Self {
        Self {
            allowed: allowed.into(),
            lookups: Arc::new(Permits::per_key(LOOKUPS_PER_HOST)),
        }
    }
}

impl Resolve for CheckingResolver {
    fn resolve(&self, name: Name) -> Resolving {
        let allowed = Arc::clone(&self.allowed);
        let lookups = Arc::clone(&self.lookups);
        let host = name.as_str().to_owned();
        Box::pin(async move {
            let permit = lookups.acquire(Some(&host)).await;
            let looking_up = spawn_blocking(move || {
                let _permit = permit;
                let found = (host.as_str(), 0).to_socket_addrs();
                keep_allowed(
                    &host,
                    found.map_err(|it| it.to_string())?.collect(),
                    &allowed,
                )
            });
            Ok(Box::new(looking_up.await??.into_iter()) as Addrs)
        })
    }
}

fn keep_allowed(
    host: &str,
    mut found: Vec<SocketAddr>,
    allowed: &[IpNet],
) -> Result<Vec<SocketAddr>, String> {
    let first = found.first().map(SocketAddr::ip);
    found.retain(|address| {
        let address = address.ip().to_canonical();
        let is_in = |networks: &[IpNet]| networks.iter().any(|it| it.contains(&address));
        let is_unicast = match address {
            IpAddr::V4(_) => true,
            IpAddr::V6(address) => address.segments()[0] >> 13 == 1,
        };
        (is_unicast && !is_in(&NOT_PUBLIC))
            || is_in(allowed)
            || (host == "localhost" && address.is_loopback())
    });
    match first.filter(|_| found.is_empty()) {
        Some(address) => Err(format!(
            "{host} resolves to {address}, which is neither public nor in push.allowed_networks"
        )),
        None => Ok(found),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_allowed(host: &str, address: &str) -> bool {
        let found = vec![SocketAddr::new(address.parse().unwrap(), 0)];
        keep_allowed(host, found, &["10.1.0.0/16".parse().unwrap()]).is_ok()
    }

    #[test]
    fn a_name_resolves_only_to_public_and_listed_addresses() {
        for address in ["203.0.113.1", "2001:db8::1", "10.1.2.3", "::ffff:10.1.2.3"] {
            assert!(is_allowed("example.com", address), "{address}");
        }
        let refused = "127.0.0.1 0.0.0.0 10.2.0.1 169.254.169.254 100.100.100.200 192.168.0.1 \
            172.31.0.1 255.255.255.255 :: ::1 ::ffff:127.0.0.1 fd00:ec2::254 fe80::1 \
            64:ff9b::a00:1 2002:a00:1::";
        for address in refused.split(' ') {
            assert!(!is_allowed("example.com", address), "{address}");
        }
        assert!(is_allowed("localhost", "::1") && !is_allowed("localhost", "10.2.0.1"));
    }

    #[tokio::test]
    async fn the_resolver_checks_what_the_system_returns() {
        // The system resolves this name without a name server.
        let resolve = async |allowed: &[IpNet]| {
            let resolving = CheckingResolver::new(allowed).resolve("127.1".parse().unwrap());
            resolving
                .await
                .map(Iterator::count)
                .map_err(|it| it.to_string())
        };
        let refused = resolve(&[]).await.unwrap_err();
        assert!(refused.contains("push.allowed_networks"), "{refused}");
        assert_eq!(resolve(&["127.0.0.0/8".parse().unwrap()]).await, Ok(1));
    }
}
