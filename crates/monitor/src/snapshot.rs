//! Defines what the monitor knows about its own node.

use std::collections::BTreeMap;

use sluice_actors::SessionTotals;
use sluice_kafka::ProducerTotals;
use sluice_raft::agent::ClusterCondition;
use sluice_types::{NodeName, QueueName, Timestamp};

/// The state of a node at one time. Counts of events are totals since the process started. The default
/// is a healthy node that has done nothing.
#[derive(Debug, Default)]
pub struct NodeSnapshot {
    /// The default on a node without a volume.
    pub cluster: ClusterCondition,
    pub producers: ProducerTotals,
    pub sessions: SessionTotals,
    pub errors: RequestErrors,

    /// The living nodes that do not respond to this one.
    pub unreachable_nodes: Vec<NodeName>,
    pub is_kafka_unreachable: bool,
    /// The ids of the brokers that Kafka no longer lists, but that still respond.
    pub fenced_brokers: Vec<String>,

    /// The deliveries of queues.
    pub delivered_messages: u64,
    /// The queues whose endpoint is down, or whose push is blocked.
    pub failing_pushes: Vec<QueueName>,
    pub streamed_records: u64,
    pub streams_catching_up: u64,

    /// The use of open files, threads or memory, whichever is highest; 1 is the limit.
    pub used_capacity: f64,
    /// The same for the connections of the fullest port.
    pub used_connections: f64,
    /// The same for open streams.
    pub used_streams: f64,

    pub is_access_file_rejected: bool,
    pub unreachable_issuers: Vec<String>,
    pub dropped_audit_lines: u64,
    /// By port, in seconds since 1970-01-01 UTC.
    pub certificate_expiry: BTreeMap<String, u64>,
    /// The ports whose new certificate files cannot be used.
    pub rejected_certificates: Vec<String>,
    /// By a phrase that names the owner of the certificate.
    pub kafka_certificate_expiry: BTreeMap<String, Timestamp>,
    /// The same phrases, for the owners whose files with credentials for Kafka cannot be used.
    pub rejected_kafka_credentials: Vec<String>,
}

/// The numbers of requests that got an error, except readiness probes.
#[derive(Debug, Default)]
pub struct RequestErrors {
    pub by_code: BTreeMap<String, u64>,
    pub kafka_unavailable: u64,
    /// Those whose session Kafka has not admitted to its group.
    pub refused_joins: u64,
    /// Those that met a limit of the node.
    pub at_limits: u64,
    pub unauthorized: u64,
    /// Those with the status 500.
    pub internal: u64,
}

pub(crate) type SnapshotSource = Box<dyn Fn() -> NodeSnapshot + Send + Sync>;
