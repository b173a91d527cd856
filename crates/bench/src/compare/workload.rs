//! Defines the workloads that the benchmark measures, such as produce requests and polls.

use std::fmt;

/// Selects the requests that clients send in one measurement.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Workload {
    /// Each connection sends requests whose handler does no work.
    EmptyHandler { connections: usize },
    /// Each connection writes one record after another.
    Write {
        connections: usize,
        /// Whether Kafka's acknowledgements take some milliseconds.
        is_kafka_distant: bool,
    },
    /// Clients wait for the same records, which are written at a steady rate.
    WaitForRecords,
    /// One client reads a topic to its end.
    ReadToEnd,
    /// Clients poll at a node that does not own their sessions.
    ForwardPolls,
    /// Sessions exist, and nobody uses them.
    IdleSessions,
}

/// Lists the workloads that the benchmark measures, such as produce requests and polls.
pub(crate) const WORKLOADS: [Workload; 9] = [
    Workload::EmptyHandler { connections: 64 },
    Workload::EmptyHandler { connections: 1 },
    Workload::Write {
        connections: 64,
        is_kafka_distant: false,
    },
    Workload::Write {
        connections: 1,
        is_kafka_distant: false,
    },
    Workload::Write {
        connections: 64,
        is_kafka_distant: true,
    },
    Workload::WaitForRecords,
    Workload::ReadToEnd,
    Workload::ForwardPolls,
    Workload::IdleSessions,
];

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::EmptyHandler { connections: 1 } => f.write_str("empty handler, 1 connection"),
            Self::EmptyHandler { connections } => {
                write!(f, "empty handler, {connections} connections")
            }
            Self::Write {
                is_kafka_distant: true,
                ..
            } => f.write_str("write, distant Kafka"),
            Self::Write { connections: 1, .. } => f.write_str("write, 1 connection"),
            Self::Write { connections, .. } => write!(f, "write, {connections} connections"),
            Self::WaitForRecords => f.write_str("wait for records"),
            Self::ReadToEnd => f.write_str("read to the end"),
            Self::ForwardPolls => f.write_str("forwarded polls"),
            Self::IdleSessions => f.write_str("idle sessions"),
        }
    }
}
