//! Runs real Apache Kafka for tests.
//!
//! ```text
//! jars.rs           downloads Kafka with Maven
//! class_archive.rs  creates an archive of Kafka's classes, for faster starts
//! settings.rs       the text of server.properties
//! broker.rs         one JVM process: start, kill, freeze, restart
//! builder.rs        configures and starts Kafka
//! kafka.rs          all brokers of a Kafka, shared or for one test
//! fake.rs           many imitated brokers in one process, for benchmarks
//! topics.rs         topics, partitions and their offsets
//! leaders.rs        moves leaders and coordinators; cuts a broker off from the controller
//! records.rs        writes and reads records
//! segments.rs       reads the segment files of a broker
//! groups.rs         consumer groups
//! other_groups.rs   the groups of Kafka Streams, share consumers and Kafka Connect
//! java.rs           runs Java with the jars of the brokers
//! users.rs          users and their passwords
//! acl.rs            the permissions of users
//! quotas.rs         quotas of clients
//! raw_request.rs    sends requests that librdkafka cannot send
//! raw_produce.rs    writes records that librdkafka cannot write
//! node_without_kafka.rs  cuts one node off from all brokers
//! request_log.rs    finds out under which names clients have sent requests
//! client_proxy.rs   disrupts the connections between a broker and its clients
//! rewriting_proxy.rs  changes the responses of a broker
//! produce_frame.rs  reads and changes the Produce requests that pass the proxy
//! held_request.rs   holds the requests of one connection back, and delivers them later
//! network_fault.rs  held requests and cut off brokers, for tests with random faults
//! ```

mod acl;
mod broker;
mod builder;
mod class_archive;
mod client_proxy;
mod fake;
mod groups;
mod held_request;
mod jars;
mod java;
#[expect(
    clippy::module_inception,
    reason = "each file has the name of its main type, here Kafka"
)]
mod kafka;
mod leaders;
mod network_fault;
mod node_without_kafka;
mod other_groups;
mod produce_frame;
mod quotas;
mod raw_produce;
mod raw_request;
mod records;
mod request_log;
mod rewriting_proxy;
mod segments;
mod settings;

mod topics;
mod users;

pub use acl::{AclOperation, Resource};
pub use broker::Broker;
pub use builder::TestKafkaBuilder;
pub use fake::{FakeKafka, FakeKafkaOptions};
pub use groups::{Group, MemberDescription, PartitionLag};
pub use held_request::HeldRequest;
pub use kacrab_protocol::generated::{ApiKey, ProduceResponseData};
pub use kafka::TestKafka;
pub use leaders::{OFFSETS_TOPIC, TRANSACTIONS_TOPIC};
pub use network_fault::NetworkFault;
pub use node_without_kafka::KafkaLoss;
pub use produce_frame::{RecordedBatch, RecordedProduce};
pub use records::{OpenTransaction, StoredRecord, TestRecord};
pub use rewriting_proxy::{KafkaResponse, RewritingProxy};
