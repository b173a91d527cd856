//! Counts and limits the connections of each port.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use prometheus::{Error, IntGauge, IntGaugeVec, Opts, Registry};

/// Holds the connection metrics of all ports.
#[derive(Clone, Debug)]
pub(super) struct ConnectionMetrics {
    open: IntGaugeVec,
    max: IntGaugeVec,
}

/// Counts the open connections of one port. Clones share the same count.
#[derive(Clone, Debug)]
pub(super) struct PortConnections(Arc<PortState>);

#[derive(Debug)]
struct PortState {
    name: &'static str,
    open: IntGauge,
    max: usize,
    /// Whether it has been logged that the port is full.
    is_full: AtomicBool,
}

/// Marks a connection as open. The connection is counted until this value is dropped.
#[derive(Debug)]
pub(super) struct OpenConnection(PortConnections);

impl ConnectionMetrics {
    /// Registers the metrics of connections.
    pub(super) fn register(registry: &Registry) -> Result<Self, Error> {
        let register_gauges = |name: &str, help: &str| {
            let gauge = IntGaugeVec::new(Opts::new(name, help), &["port"])?;
            registry.register(Box::new(gauge.clone()))?;
            Ok::<_, Error>(gauge)
        };
        Ok(Self {
            open: register_gauges("sluice_http_connections", "Open connections, by port")?,
            max: register_gauges(
                "sluice_http_connections_max",
                "Maximum number of accepted connections, by port; further ones wait",
            )?,
        })
    }

    /// Returns the counter of a port that accepts `max` connections.
    pub(super) fn port(&self, name: &'static str, max: usize) -> PortConnections {
        let max_value = i64::try_from(max).unwrap_or(i64::MAX);
        self.max.with_label_values(&[name]).set(max_value);
        PortConnections(Arc::new(PortState {
            name,
            open: self.open.with_label_values(&[name]),
            max,
            is_full: AtomicBool::new(false),
        }))
    }
}

impl PortConnections {
    /// Returns the maximum number of connections.
    pub(super) fn max(&self) -> usize {
        self.0.max
    }

    /// Counts a new connection. If the port is full, logs it once, and again only after a quarter
    /// of the connections have closed.
    pub(super) fn track(&self) -> OpenConnection {
        let port = &self.0;
        port.open.inc();
        if port.open_count() >= port.max && !port.is_full.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                port = port.name,
                connections = port.max,
                "no more connections are accepted until others close"
            );
        }
        OpenConnection(self.clone())
    }
}

impl PortState {
    fn open_count(&self) -> usize {
        usize::try_from(self.open.get()).unwrap_or(0)
    }
}

impl Drop for OpenConnection {
    fn drop(&mut self) {
        let port = &self.0.0;
        port.open.dec();
        if port.open_count() < port.max * 3 / 4 {
            port.is_full.store(false, Ordering::Relaxed);
        }
    }
}
