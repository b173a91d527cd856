//! Secures the ports of a node, and its connections to other nodes, with TLS. Certificates are
//! replaced while the node runs.
//!
//! ```text
//!   certificate files ──▶ watch.rs reads them every 5 s ──▶ credentials.rs
//!                                                              │
//!   clients and other nodes ──▶ acceptor.rs ◀──────────────────┤
//!   other nodes ◀────────────── connector.rs ◀─────────────────┘
//! ```
//! Each new connection uses the newest certificates that are valid. Open connections stay.

mod acceptor;
mod client_certificate;
mod connector;
mod credentials;
mod metrics;
mod socket;
#[cfg(any(test, feature = "test-util"))]
#[allow(clippy::unwrap_used, reason = "only tests use it")]
pub mod test_certificates;
mod watch;

use std::sync::Arc;

use sluice_config::{HttpSettings, TlsMigration, TlsSettings};
use sluice_runtime::Tasks;
use sluice_types::Clock;

pub use acceptor::Acceptor;
pub use client_certificate::ClientCertificate;
pub use connector::PeerConnector;
pub use credentials::TlsError;
pub use metrics::TlsMetrics;

/// The TLS setup with which the ports of a node accept connections, and with which the node
/// connects to others.
pub struct PortSecurity {
    pub client: Acceptor,
    pub admin: Acceptor,
    pub cluster: Acceptor,
    pub peers: PeerConnector,
}

impl PortSecurity {
    /// Reads the certificates of all ports and keeps them up to date. Call it within a tokio
    /// runtime.
    ///
    /// # Errors
    /// If certificates cannot be used now. Later, faulty files are reported, and the last good
    /// certificates stay in use.
    pub fn start(
        settings: &TlsSettings,
        http: &HttpSettings,
        metrics: &TlsMetrics,
        clock: &Arc<dyn Clock>,
        tasks: &Tasks,
    ) -> Result<Self, TlsError> {
        let watch = |port: &Option<_>, name, task| {
            let Some(port) = port else { return Ok(None) };
            let (current, reloading) =
                watch::watch_credentials(port, metrics.port(name), Arc::clone(clock))?;
            tasks.spawn(task, reloading);
            Ok::<_, TlsError>(Some(current))
        };
        let client = watch(&settings.client, "client", "client_certificates")?;
        let admin = watch(&settings.admin, "admin", "admin_certificates")?;
        let cluster = watch(&settings.cluster, "peer", "peer_certificates")?;
        let acceptor = |credentials, name, accepts_plain| {
            Acceptor::new(
                credentials,
                accepts_plain,
                http.header_timeout,
                metrics.port(name),
            )
        };
        let migration = settings.cluster_migration;
        let for_peers = cluster
            .clone()
            .filter(|_| migration != Some(TlsMigration::Accept));
        Ok(Self {
            client: acceptor(client, "client", false),
            admin: acceptor(admin, "admin", false),
            cluster: acceptor(cluster, "peer", migration.is_some()),
            peers: for_peers.map_or_else(|| Ok(PeerConnector::plain()), PeerConnector::with_tls)?,
        })
    }
}
