//! Tells [`Capacity`] the limits of the process, and divides the memory for sessions.
//!
//! Memory is divided in advance: each session has a fixed part, and all share the rest for their
//! records. It is also measured, because sessions with many brokers or partitions exceed their part.

mod descriptors;
mod system;

use std::path::Path;

pub(crate) use descriptors::register;
use sluice_config::Config;
use sluice_runtime::{BlockingPool, Capacity, Headroom};
use sluice_types::Limit;
use system::{SystemLimits, measure_use, raise_descriptor_limit};

use super::connections::PortConnections;

/// The most that this node accepts if the system allows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NodeLimits {
    /// The number of sessions up to which the node accepts new ones. With sessions that it takes
    /// over from lost nodes, it can have up to 1.5 times as many.
    pub(crate) sessions: usize,
    /// The memory for all Kafka consumers, with the records that they have fetched.
    pub(crate) consumer_memory: usize,
    pub(crate) streams: usize,
    /// The number of other connections from clients, and of those from other nodes.
    pub(crate) connections: usize,
}

impl NodeLimits {
    /// Raises the limit on descriptors as far as the process may, and applies the limits.
    pub(crate) fn apply(config: &Config) -> Self {
        raise_descriptor_limit();
        let system = SystemLimits::read(Path::new("/"));
        let has_schemas = config.schema_registry.is_some();
        let resources = system.resources(config.limits.process_bytes(has_schemas));
        let memory_bytes = config.limits.memory_bytes;
        if (system.memory_bytes as u64) < memory_bytes {
            tracing::warn!(
                allowed = system.memory_bytes,
                memory_bytes,
                "the container has less memory than limits.memory_bytes"
            );
        }
        let capacity = Capacity::init(resources, measure_use);
        let limits = Self::compute(config, capacity.open_files().limit());
        sluice_kafka::limit_descriptors(capacity.kafka_limit());
        sluice_kafka::limit_consumer_memory(limits.consumer_memory);
        sluice_kafka::limit_retained_memory();
        tracing::info!(
            sessions = limits.sessions,
            connections = limits.connections,
            streams = limits.streams,
            open_files = resources.open_files,
            threads = resources.threads,
            "capacity"
        );
        limits
    }

    fn compute(config: &Config, open_files: u64) -> Self {
        let settings = &config.limits;
        let connections = config.limits.connections();
        let session_bytes = settings.session_bytes(config.schema_registry.is_some());
        // A node that others cannot reach has no connections from them, and takes nothing over.
        let (session_bytes, eighths) = match config.cluster.bind {
            Some(_) => (session_bytes, 5),
            None => (session_bytes + settings.peer_connection_bytes(), 6),
        };
        // The rest is for records, and a sixteenth remains after a takeover.
        let fitting = session_bytes / 8 * eighths / sluice_kafka::consumer_bytes();
        let sessions = fitting.clamp(1, settings.sessions_per_node.get() as u64);
        let streams = settings
            .streams_per_node
            .map_or(connections, |it| it as u64);
        let number = |number| usize::try_from(number).unwrap_or(usize::MAX);
        Self {
            sessions: number(sessions),
            consumer_memory: number(session_bytes),
            streams: number(streams.min(open_files)),
            connections: number(connections.min(open_files).max(16)),
        }
    }
}

/// Measures what the process uses, keeps records within the free memory, and closes unused
/// connections of these ports when other work needs their open files. Runs forever.
pub(super) async fn watch(ports: Vec<PortConnections>, limits: NodeLimits, blocking: BlockingPool) {
    let capacity = Capacity::of_process();
    let mut was_full = false;
    loop {
        let mut excess = capacity.next_excess().await;
        for port in &ports {
            excess -= port.close_unused(excess);
        }
        let fixed = sluice_kafka::consumer_count() * sluice_kafka::consumer_bytes();
        let available = (fixed + capacity.free_bytes()) as usize;
        sluice_kafka::limit_consumer_memory(limits.consumer_memory.min(available));
        let reached = capacity.check(Headroom::NEW).err();
        if reached == Some(Limit::MemoryBytes) {
            sluice_kafka::client::trim_memory_soon(&blocking);
        }
        if let Some(limit) = reached.filter(|_| !was_full) {
            tracing::warn!(limit = limit.name(), "the node is full");
        }
        was_full = reached.is_some();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sessions_get_the_memory_that_the_budgets_leave() {
        let limits = |keys| {
            let text = format!("[kafka]\nbootstrap_servers = 'kafka:9092'\n[limits]\n{keys}");
            let config = Config::parse(&text, &Default::default(), &Default::default());
            let limits = NodeLimits::compute(&config.unwrap(), u64::MAX);
            (limits.sessions, limits.consumer_memory >> 20)
        };
        assert_eq!(limits(""), (2_000, 1_728));
        assert_eq!(limits("sessions_per_node = 500"), (500, 1_728));
        assert_eq!(limits("memory_bytes = '1GiB'"), (576, 384));
        let in_cluster = "memory_bytes = '1GiB'\n[cluster]\nbind = '127.0.0.1:7070'";
        assert_eq!(limits(in_cluster), (400, 320));
        let with_schemas = "memory_bytes = '1GiB'\n[schema_registry]\nurl = 'http://registry'";
        assert_eq!(limits(with_schemas), (432, 288));
    }
}
