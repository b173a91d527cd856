//! Finds other nodes at the IP addresses that they report in their requests.
//!
//! A replaced pod has a new IP address, and DNS caches keep the old one, or the absence of any, for
//! half a minute. A node that starts sends a request to all members, so they know it at once. Two nodes
//! that start together cannot reach each other for that. But both reach the leader, so responses to
//! Raft messages pass on the reports that their sender has just received.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use sluice_config::ClusterSettings;
use tokio::net::lookup_host;
use tokio::time::Instant;

/// How long a node's own report is passed on, and preferred to those that are passed on.
const RELAY_TTL: Duration = Duration::from_secs(1);

/// How long a report is used. By then, DNS has the address too.
const REPORT_TTL: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    /// The node itself.
    Direct,
    /// Another node. Such a report is not passed on again, or it would never expire.
    Relayed,
}

#[derive(Clone, Copy, Debug)]
struct Report {
    ip: IpAddr,
    source: Source,
    received_at: Instant,
}

impl Report {
    fn is_current(&self) -> bool {
        self.source == Source::Direct && self.received_at.elapsed() < RELAY_TTL
    }
}

/// A resolver for the host names of nodes, which uses their reports, and otherwise DNS. Clones
/// share the reports.
#[derive(Clone, Debug, Default)]
pub struct PeerResolver(Arc<Mutex<HashMap<String, Report>>>);

impl PeerResolver {
    /// Notes the report of a node about itself. The node must be authenticated.
    pub(super) fn note_report(&self, report: &str) {
        self.note(report, Source::Direct);
    }

    /// Notes the reports that another node passes on.
    pub(super) fn note_relayed(&self, reports: &str) {
        for report in reports.split(',') {
            self.note(report, Source::Relayed);
        }
    }

    /// Returns the reports to pass on, separated by commas.
    pub(super) fn reports_to_relay(&self) -> String {
        let reports = self.0.lock();
        let current = reports.iter().filter(|(_, report)| report.is_current());
        let texts = current.map(|(host, report)| format!("{host}={}", report.ip));
        Vec::from_iter(texts).join(",")
    }

    fn note(&self, text: &str, source: Source) {
        let Some((host, ip)) = text.split_once('=') else {
            return;
        };
        let Ok(ip) = ip.parse() else {
            return;
        };
        let host = host.to_ascii_lowercase();
        let mut reports = self.0.lock();
        let known = reports.get(&host);
        if source == Source::Relayed && known.is_some_and(Report::is_current) {
            return;
        }
        if known.is_none_or(|known| known.ip != ip) {
            tracing::info!(host, %ip, "a node reports its ip address");
        }
        let report = Report {
            ip,
            source,
            received_at: Instant::now(),
        };
        reports.insert(host, report);
    }

    /// Returns the addresses of a node.
    ///
    /// # Errors
    /// If it has not reported one, and DNS has none.
    pub async fn lookup(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        let report = self.0.lock().get(&host.to_ascii_lowercase()).copied();
        match report.filter(|it| it.received_at.elapsed() < REPORT_TTL) {
            Some(report) => Ok(vec![(report.ip, port).into()]),
            None => Ok(lookup_host((host, port)).await?.collect()),
        }
    }
}

/// Returns this node's report, `HOST=IP`, if it has `cluster.advertise_ip`.
pub(super) fn own_report(cluster: &ClusterSettings) -> Option<String> {
    let host = match &cluster.advertise {
        Some(advertised) => &advertised.host,
        None => cluster.node_name.as_str(),
    };
    Some(format!("{host}={}", cluster.advertise_ip?))
}
