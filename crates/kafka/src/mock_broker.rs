//! Starts librdkafka's mock cluster for tests.

use std::time::Duration;

use rdkafka::ClientConfig;
use rdkafka::mocking::MockCluster;
use rdkafka::producer::{BaseProducer, BaseRecord, DefaultProducerContext, Producer};

pub const TOPIC: &str = "orders";

/// A simulation of a Kafka cluster for tests, with librdkafka's mock cluster.
pub type MockBroker = MockCluster<'static, DefaultProducerContext>;

/// Creates a mock cluster with five records in each partition of [`TOPIC`].
pub fn mock_broker(partitions: i32) -> MockBroker {
    let broker = MockCluster::new(1).unwrap();
    broker.create_topic(TOPIC, partitions, 1).unwrap();
    append_records(&broker, partitions);
    broker
}

/// Appends five records to each of the first partitions of [`TOPIC`].
fn append_records(broker: &MockBroker, partitions: i32) {
    let producer: BaseProducer = ClientConfig::new()
        .set("bootstrap.servers", broker.bootstrap_servers())
        .create()
        .unwrap();
    for number in 0..5 * partitions {
        let record = BaseRecord::<(), str>::to(TOPIC).payload("x");
        let sent = producer.send(record.partition(number % partitions));
        sent.map_err(|(error, _)| error).unwrap();
    }
    producer.flush(Duration::from_secs(10)).unwrap();
}

/// A mock cluster in which a member can lose its coordinator, and still fetch.
pub mod separate_coordinator {
    use rdkafka::mocking::MockCoordinator;
    use rdkafka::types::RDKafkaRespErr;

    use super::{MockBroker, MockCluster, TOPIC, append_records};

    pub const DELETED_TOPIC: &str = "deleted";
    const LEADER: i32 = 1;
    const COORDINATOR: i32 = 2;

    /// Creates the cluster, with five records in the one partition of [`TOPIC`].
    pub fn start(group: &str) -> MockBroker {
        let broker = MockCluster::new(2).unwrap();
        for topic in [TOPIC, DELETED_TOPIC] {
            broker.create_topic(topic, 1, 2).unwrap();
            broker.partition_leader(topic, 0, Some(LEADER)).unwrap();
        }
        let group = MockCoordinator::Group(group.to_owned());
        broker.coordinator(group, COORDINATOR).unwrap();
        append_records(&broker, 1);
        broker
    }

    /// Stops the coordinator, and makes members begin a rebalance by deleting [`DELETED_TOPIC`].
    pub fn cut_off_in_rebalance(broker: &MockBroker) {
        broker.broker_down(COORDINATOR).unwrap();
        let unknown = RDKafkaRespErr::RD_KAFKA_RESP_ERR_UNKNOWN_TOPIC_OR_PART;
        broker.topic_error(DELETED_TOPIC, unknown).unwrap();
    }

    /// Appends five records to [`TOPIC`].
    pub fn append(broker: &MockBroker) {
        append_records(broker, 1);
    }

    /// Starts the coordinator again.
    pub fn reconnect(broker: &MockBroker) {
        broker.broker_up(COORDINATOR).unwrap();
    }
}
