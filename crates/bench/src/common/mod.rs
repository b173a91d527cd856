//! Provides the clients, clusters and statistics that the benchmarks share.

pub(crate) mod backlog;
mod comparison;
mod continuous_poller;
mod direct_cluster;
mod filled_topic;
mod heading;
mod keep_alive;
mod measured_polls;
mod native_consumer;
mod native_process;
mod node_version;
mod poller;
mod relay;
mod source_commit;
mod stats;
mod table;
mod timed_records;
mod writer;

pub(crate) use comparison::{ComparisonTable, Figure};
pub(crate) use continuous_poller::{ContinuousPoller, PollLog};
pub(crate) use direct_cluster::DirectCluster;
pub(crate) use filled_topic::{FilledTopic, ReadRun};
pub(crate) use heading::print_heading;
pub(crate) use keep_alive::KeepAliveConnection;
pub(crate) use measured_polls::MeasuredPolls;
pub(crate) use native_consumer::{HoldConsumersTask, Joined, NativeSettings};
pub(crate) use native_process::{NativeProcess, NativeTask};
pub(crate) use node_version::NodeVersion;
pub(crate) use poller::{PollOptions, Poller};
pub(crate) use relay::Relay;
pub(crate) use source_commit::SourceCommit;
pub(crate) use stats::{Summary, millis, percentile, turns};
pub(crate) use table::Table;
pub(crate) use timed_records::{RecordDelays, TimedRecords};
pub(crate) use writer::{
    ProduceLoad, ProduceResult, WriteTask, call_empty_handler, json_value, run_writers,
    write_over_http,
};
