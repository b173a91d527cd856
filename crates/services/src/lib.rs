//! Creates the parts of a node that know no HTTP, and connects them.
//!
//! ```text
//! start.rs              creates the parts
//! tasks.rs              starts their background tasks
//! guarded.rs            the parts that can use every topic, behind a check of the caller's rights
//! kafka_credentials.rs  puts changed certificates and passwords for Kafka in force
//! rate_limits.rs        asks the other nodes what principals use of their rate limits
//! request_log.rs        the results of asynchronous produce requests
//! ```

#![forbid(unsafe_code)]

mod guarded;
mod kafka_credentials;
mod rate_limits;
pub mod request_log;
mod start;
mod tasks;

use std::sync::Arc;

use sluice_access::usage::Usage;
use sluice_access::{AccessControl, RequestLimits};
use sluice_actors::Sessions;
use sluice_cluster::queues::ClusterQueues;
use sluice_cluster::sessions::Ownership;
use sluice_cluster::{ClusterMember, ControlThread, NodeHealth, NodeIdentity, TransactionRecovery};
use sluice_config::Config;
use sluice_formats::RecordEncoder;
use sluice_kafka::Kafka;
use sluice_monitor::Monitor;
use sluice_push::Pushers;
use sluice_runtime::{ResponseBudget, Tasks};
use sluice_types::Clock;

pub use guarded::Guarded;
pub use kafka_credentials::{CredentialOwner, KafkaCredentialsWatch};
pub use rate_limits::RateUsageQuery;
use request_log::RequestLog;
pub use start::{ServiceLimits, ServiceParts, StartError};

/// The parts of a node that know no HTTP. A process has one.
pub struct Services {
    /// The configuration with which the node has started.
    pub config: Config,
    pub clock: Arc<dyn Clock>,
    /// All metrics of the process.
    pub metrics: prometheus::Registry,
    pub tasks: Tasks,
    control: ControlThread,

    /// The access rules that are in force, and the audit log.
    pub access: AccessControl,
    /// The rate limits on the requests and bytes that principals send.
    pub limits: Arc<RequestLimits>,
    /// The counts of what each principal does.
    pub usage: Arc<Usage>,

    pub member: ClusterMember,
    /// The name, the incarnation and the lease of this process.
    pub identity: NodeIdentity,
    /// What this node reports to the leader, for example whether it reaches Kafka.
    pub node_health: Arc<NodeHealth>,
    /// What operators can know about sessions, groups and queues.
    pub monitor: Arc<Monitor>,

    pub kafka: Arc<Kafka>,
    pub kafka_credentials: Arc<KafkaCredentialsWatch>,
    /// The memory for responses that are being sent.
    pub response_budget: ResponseBudget,
    /// All sessions of the cluster, wherever they run.
    pub ownership: Ownership,
    pub sessions: Sessions,
    pub queues: ClusterQueues,
    pub pushers: Pushers,
    /// The encoder that writes the messages of queues as JSON.
    pub record_encoder: RecordEncoder,
    pub guarded: Guarded,
    /// The task that ends the open transactions of nodes that die.
    pub transaction_recovery: TransactionRecovery,
    pub request_log: RequestLog,
}
