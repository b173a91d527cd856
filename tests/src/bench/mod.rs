//! Provides the clients, clusters and statistics that the benchmarks in `tests/benches` share.
//!
//! Each benchmark compares Sluice with a plain librdkafka client, or with another version of
//! Sluice, on the same broker in the same run. The two sides run in alternating rounds, so other
//! load on the machine affects both. The ratio of the two sides in one round says more than the
//! figure of one side.
//!
//! ```text
//! benchmark ──HTTP──▶ sluice (its own process) ──▶ Kafka (its own JVM)
//!     └──starts──▶ native side (its own process) ──────┘
//! ```
//!
//! The native side is the benchmark's own binary, started again with a [`NativeTask`]. Like the
//! node, it is a separate process, so the CPU time of both can be read from `/proc`. Both are
//! release builds with the same librdkafka.

mod comparison;
mod continuous_poller;
mod cpu_time;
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

pub use comparison::{ComparisonTable, Figure};
pub use continuous_poller::{ContinuousPoller, NodesInRotation, PollLog};
pub use cpu_time::{CpuTime, threads_and_memory};
pub use direct_cluster::DirectCluster;
pub use filled_topic::{FilledTopic, ReadRun};
pub use heading::print_heading;
pub use keep_alive::KeepAliveConnection;
pub use measured_polls::MeasuredPolls;
pub use native_consumer::{
    AssignmentContext, HoldConsumersTask, JoinTime, NativeSettings, ReadTopicResult, ReadTopicTask,
    subscribe_consumer,
};
pub use native_process::{NativeProcess, NativeTask, run_native_task};
pub use node_version::NodeVersion;
pub use poller::{PollOptions, Poller};
pub use relay::Relay;
pub use source_commit::SourceCommit;
pub use stats::{Summary, millis, percentile};
pub use table::Table;
pub use timed_records::{HttpDelivery, RecordDelays, TimedRecords};
pub use writer::{
    ProduceLoad, ProduceResult, WriteTask, call_empty_handler, json_value, write_over_http,
};
