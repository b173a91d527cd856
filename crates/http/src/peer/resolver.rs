//! Finds other nodes at the IP addresses that they report in their requests.
//!
//! A replaced pod has a new IP address, and DNS caches keep the old one, or the absence of any, for
//! half a minute. A node that starts sends a request to all members, so they know it at once.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use actix_web::http::header::{HeaderMap, HeaderName};
use parking_lot::Mutex;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use tokio::net::lookup_host;
use tokio::time::Instant;

/// The header with the sender's advertised host name and its IP address: `HOST=IP`.
pub(super) const REPORTED_IP: HeaderName = HeaderName::from_static("sluice-ip");

/// How long a report is used. By then, DNS has the address too.
const REPORT_TTL: Duration = Duration::from_secs(60);

/// A resolver for the host names of nodes, which uses their reports, and otherwise DNS. Clones
/// share the reports.
#[derive(Clone, Debug, Default)]
pub(crate) struct PeerResolver(Arc<Mutex<HashMap<String, (IpAddr, Instant)>>>);

impl PeerResolver {
    /// Notes the report in the headers of a request. Its sender must be authenticated.
    pub(crate) fn note_report(&self, headers: &HeaderMap) {
        let report = headers.get(REPORTED_IP).and_then(|it| it.to_str().ok());
        if let Some((host, ip)) = report.and_then(|it| it.split_once('='))
            && let Ok(ip) = ip.parse()
        {
            let report = (ip, Instant::now());
            let before = self.0.lock().insert(host.to_ascii_lowercase(), report);
            if before.is_none_or(|(known, _)| known != ip) {
                tracing::info!(host, %ip, "a node reports its ip address");
            }
        }
    }

    pub(crate) async fn lookup(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        let report = self.0.lock().get(&host.to_ascii_lowercase()).copied();
        match report.filter(|(_, at)| at.elapsed() < REPORT_TTL) {
            Some((ip, _)) => Ok(vec![(ip, port).into()]),
            None => Ok(lookup_host((host, port)).await?.collect()),
        }
    }
}

impl Resolve for PeerResolver {
    fn resolve(&self, name: Name) -> Resolving {
        let resolver = self.clone();
        Box::pin(async move {
            // The client replaces the port.
            let found = resolver.lookup(name.as_str(), 0).await?;
            Ok(Box::new(found.into_iter()) as Addrs)
        })
    }
}
