//! Measures how fast one consumer reads a backlog from many partitions.

use std::time::Duration;

use sluice_tests::{Error, TestKafka};

use super::java::JavaTask;
use super::sides::{Comparison, Side};
use super::{far_bootstrap, gather_leaders};
use crate::common::{FilledTopic, NativeSettings, PollOptions};

const PARTITIONS: i32 = 100;
const RECORD_BYTES: usize = 1_000;

/// The same as in `bench-drain`.
const POLLS: PollOptions = PollOptions {
    max_records: 10_000,
    max_bytes: 64 << 20,
    ..PollOptions::LONG_POLL
};

pub(super) async fn run(
    kafka: &TestKafka,
    comparison: &mut Comparison,
    records: u64,
) -> Result<(), Error> {
    for (batches, sizes) in [("even", 100..=100), ("uneven", 1..=200)] {
        let topic =
            FilledTopic::create_in_batches(kafka, PARTITIONS, records, RECORD_BYTES, sizes).await?;
        gather_leaders(kafka).await;
        for distance in [2, 20] {
            let bootstrap = far_bootstrap(kafka, Duration::from_millis(distance));
            let measure = async |side: &mut Side| read_rate(side, &bootstrap, &topic).await;
            let case =
                format!("read {batches} batches, 100 partitions, {distance} ms away, records/s");
            comparison.add_row(&case, measure).await;
        }
        topic.delete().await?;
    }
    Ok(())
}

async fn read_rate(side: &mut Side, bootstrap: &str, topic: &FilledTopic<'_>) -> Option<f64> {
    match side {
        Side::Node(build) => {
            let node = build.clone().bootstrap(bootstrap).start().await;
            Some(topic.read_over_http(&node, POLLS, false).await.rate())
        }
        Side::Java(java) => {
            let task = JavaTask::Read {
                topic: topic.name(),
                records: topic.records(),
            };
            Some(java.run(bootstrap, task).await)
        }
        Side::Librdkafka => {
            let run = topic
                .read_natively_at(bootstrap, NativeSettings::Default)
                .await;
            Some(run.rate())
        }
        Side::Server(_) => None,
    }
}
