//! This test harness runs real Apache Kafka brokers and real node processes, and can break the
//! network between them.
//!
//! It mocks nothing. [`TestKafka`] is a broker in its own JVM, [`TestNode`] is a `sluice` process,
//! and [`TestSchemaRegistry`] is an Apicurio Registry. [`fault_proxy::FaultProxy`] simulates
//! network faults, and [`ApiClient`] sends HTTP requests like any other client. Tests use
//! [`eventually`] to wait for a condition.
//!
//! To write a test, begin with [`TestTopic::create`], which uses the Kafka and the node that all
//! tests share. There are examples in `tests/tests/sessions/consume.rs`. A test that breaks
//! something starts its own [`TestCluster`], or its own broker with [`TestKafka::start`]. If a node
//! only has to lose Kafka, [`TestKafka::shared_with_proxy`] saves the start of a broker.
//! [`Traffic`] checks that no record is lost meanwhile. Add a new file to the folder of its feature
//! in `tests/tests/`. The scripts in `tests/checks/` use the harness through the program `harness`.
//!
//! | variable | effect |
//! |---|---|
//! | `SLUICE_TEST_KAFKA` | [`TestKafka::shared`] uses the Kafka at this `host:port` |
//! | `SLUICE_TEST_NODE` | [`TestNode`] runs this binary instead of building it |
//! | `SLUICE_TEST_SEED` | [`SeededRng`] uses this seed, to repeat the run that printed it |
//! | `SLUICE_FAULT_MINUTES` | how many minutes the tests with random faults last |
//! | `JAVA_HOME` | the Java that runs Kafka and the schema registry |
//!
//! Logs and data of these processes are in `target/test-runs`. They are removed after the test,
//! unless it fails. Those of a shared Kafka stay. A later run removes what is older than six hours.
//!
//! Every process that the harness starts ends with the test process, even if the test process is
//! killed.

#![forbid(unsafe_code)]

mod access_file;
pub mod certificates;
pub mod checker;
mod client;
mod cluster;
mod cluster_builder;
pub mod cpu_limit;
pub mod cpu_time;
mod endpoint;
mod entry_nodes;
mod error;
mod event_reader;
pub mod fault_proxy;
pub mod golden;
pub mod kafka;
mod load;
mod machine_load;
mod names;
mod native_member;
pub mod network;
pub mod node_binary;
mod node_builder;
mod node_process;
mod observed_request;
pub mod ports;
pub mod process;
pub mod queue;
pub mod queue_checker;
mod queue_workload;
pub mod raw_http;
pub mod reader;
pub mod run_dir;
mod schema_registry;
mod seeded_rng;
mod server;
mod session;
mod shared_fixture;
mod test_cost;
mod token_issuer;
mod topic;
pub mod traffic;
mod wait;
pub mod workspace;

use sluice_librdkafka as _;

// Cargo.toml says why this is a dependency.
use sluice_node as _;

pub use access_file::AccessFile;
pub use client::{ApiClient, ApiResponse, ApiResult};
pub use cluster::TestCluster;
pub use cluster_builder::TestClusterBuilder;
pub use endpoint::{EndpointResponse, PushedRequest, TestEndpoint};
pub use entry_nodes::EntryNodes;
pub use error::Error;
pub use event_reader::{Event, EventReader};
pub use kafka::TestKafka;
pub use names::unique;
pub use native_member::NativeMember;
pub use network::TestNetwork;
pub use node_builder::TestNodeBuilder;
pub use node_process::TestNode;
pub use queue::TestQueue;
pub use queue_workload::{EndpointOutage, PushWorkload, QueueWorkload};
pub use reader::CursorReader;
pub use schema_registry::TestSchemaRegistry;
pub use seeded_rng::SeededRng;
pub use server::TestServer;
pub use session::{TestSession, offsets_of, partition_offsets};
pub use shared_fixture::SharedFixture;
pub use token_issuer::TestTokenIssuer;
pub use topic::TestTopic;
pub use traffic::{AllowedErrors, FollowedTraffic, Traffic};
pub use wait::{ConditionResult, eventually};
