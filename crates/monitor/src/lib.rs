//! Tells operators what the sessions, groups and queues of the cluster do. It only observes: no
//! other part depends on what it knows, and all of that is in memory.
//!
//! ```text
//!   monitor.rs      holds the parts, and runs their tasks
//!   alerts.rs       what is wrong, for the console and Prometheus
//!   snapshot.rs     the state of this node
//!   node_rules.rs   the alerts of a node
//!   overload.rs     which requests this node refuses because it is busy
//!   throttling.rs   groups and queues whose clients are above their rate limit
//!   crash_loops.rs  groups whose clients stop again and again
//!   sessions.rs     the state of this node's sessions
//!   diagnosis.rs    why a session lags
//!   clients.rs      who has sent which requests to a session
//!   workers.rs      who has worked on a queue
//!   events.rs       what has happened to sessions and nodes
//!   recorder.rs     turns changes into events
//!   rates.rs        records and errors per second
//!   exchange.rs     copies the events and rates of other nodes, so that they outlive these
//!   recent_sessions.rs  the sessions of the last hours, and the deletion of their groups
//!   groups.rs       the lag of consumer groups, also as a metric
//!   login_lags.rs   measures it as the Kafka login of a session
//!   lag_denials.rs  groups for which Kafka is not asked again, because an ACL is missing
//!   group_principals.rs  the principal that an alert about a group names
//!   queues.rs       the depths and alerts of queues
//!   queue_rates.rs  how many of their messages finish and fail
//!   queue_events.rs what has happened to queues
//!   findings.rs     keeps their alerts while a measurement fails or the first node changes
//!   backlogs.rs     lags and depths over time
//!   periods.rs      tells a group that was only tried from one that is in use
//!   log_ends.rs     when logs have grown, and their open transactions
//!   record_ages.rs  how old the next record of a group or a session is
//!   measured.rs     keeps responses of Kafka, so that no request of an operator waits for them
//! ```

#![forbid(unsafe_code)]

mod alerts;
mod backlogs;
mod clients;
mod crash_loops;
mod diagnosis;
mod events;
mod exchange;
mod findings;
mod group_principals;
mod groups;
mod lag_denials;
mod log_ends;
mod login_lags;
mod measured;
mod monitor;
mod node_rules;
mod overload;
mod periods;
mod queue_events;
mod queue_rates;
mod queues;
mod rates;
mod recent_sessions;
mod record_ages;
mod recorder;
mod sessions;
mod snapshot;
mod throttling;
mod workers;

pub use alerts::{
    AlertsQuery, alert_in_place_of_hidden, alert_in_place_of_hiding, alerts_of_cluster,
};
pub use backlogs::Backlog;
pub use clients::SessionClients;
pub use events::EventLog;
pub use exchange::{EventBatch, EventsQuery, LagsQuery};
pub use findings::{Findings, FindingsQuery};
pub use groups::GroupLag;
pub use login_lags::LoginLagsQuery;
pub use measured::Measurement;
pub use monitor::{Monitor, MonitorParts};
pub use overload::{Activity, Flow, Overload};
pub use queue_events::Deed;
pub use queue_rates::{QueueRateHistoryQuery, QueueRatesQuery};
pub use recent_sessions::RecentSession;
pub use sessions::SessionDetail;
pub use snapshot::{NodeSnapshot, RequestErrors};
pub use throttling::Throttling;
pub use workers::QueueWorkers;

/// The label of groups and queues that have no series of their own.
const OTHER: &str = "other";

fn millis(duration: std::time::Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
