//! Writes a backlog of records with keys.

use sluice_tests::kafka::TestRecord;
use sluice_tests::{Error, TestKafka, unique};

/// How many bytes of records are written at a time.
const CHUNK_BYTES: usize = 8 << 20;

/// The shape of the records that wait in a topic.
#[derive(Clone, Copy)]
pub(crate) struct Backlog {
    pub(crate) records: usize,
    pub(crate) value_bytes: usize,
    /// This number of keys take turns.
    pub(crate) keys: usize,
    pub(crate) partitions: i32,
}

impl Backlog {
    /// Writes it to a new topic, and returns the name of that.
    pub(crate) async fn write(self, kafka: &TestKafka) -> Result<String, Error> {
        let topic = unique("backlog");
        kafka.create_topic(&topic, self.partitions).await?;
        let value = "x".repeat(self.value_bytes);
        let keys = Vec::from_iter((0..self.records).map(|number| number % self.keys));
        for chunk in keys.chunks(CHUNK_BYTES / self.value_bytes) {
            let record = |key: &usize| TestRecord::value(value.as_str()).key(key.to_string());
            kafka.produce(&topic, chunk.iter().map(record)).await?;
        }
        Ok(topic)
    }
}
