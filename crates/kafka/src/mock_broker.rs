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
    broker
}
