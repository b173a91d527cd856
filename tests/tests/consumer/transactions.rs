//! Tests that the Rust consumer writes the output of each input once.

use sluice_consumer::{Consumer, Error, TransactionOutcome, TransactionRecord};
use sluice_tests::kafka::TestRecord;
use sluice_tests::{TestKafka, eventually, unique};

use super::{DEADLINE, LONG_POLL, group_consumer, name, topic};
use crate::transactions::expect_values;

/// Polls, and returns a copy of each record.
async fn copies(consumer: &Consumer, output: &str) -> Vec<TransactionRecord> {
    let records = consumer.poll(LONG_POLL).await.unwrap().into_iter();
    records
        .map(|it| TransactionRecord::new(name(output), it.value.unwrap()))
        .collect()
}

#[tokio::test]
async fn output_and_offsets_are_committed_together_or_not_at_all() {
    let kafka = TestKafka::shared().await;
    let group = unique("g");
    let input = topic(kafka, 1).await;
    let output = topic(kafka, 1).await;
    kafka
        .produce(&input, ["a", "b", "c"].map(TestRecord::value))
        .await
        .unwrap();
    // With this strategy, each rebalance revokes all partitions.
    let builder =
        group_consumer(kafka, &input, &group).property("partition.assignment.strategy", "range");
    let transactional = builder
        .clone()
        .max_records_per_partition(1)
        .transactional_id(unique("t"));
    // Kafka shows no difference between this group and one whose offsets it has expired.
    let refusal = transactional.clone().build().await.err().unwrap();
    assert!(refusal.to_string().contains("allow_new_group"), "{refusal}");
    let first_run = transactional.clone().allow_new_group(true);
    let consumer = first_run.build().await.unwrap();

    let mut records = copies(&consumer, &output).await;
    records.push(TransactionRecord::new(name(&output), vec![0; 2 << 20]));
    let refused = consumer.write_and_commit(records.clone()).await;
    assert!(
        matches!(refused, Err(Error::RecordRefused { index: 1, .. })),
        "{refused:?}"
    );
    records.pop();
    let written = consumer.write_and_commit(records.clone()).await.unwrap();
    assert!(matches!(written, TransactionOutcome::Written(at) if at.len() == 1));
    let again = consumer.write_and_commit(records).await;
    assert!(
        matches!(again, Err(Error::NotTransactional(_))),
        "{again:?}"
    );

    let outdated = copies(&consumer, &output).await;
    builder.build().await.unwrap().close().await.unwrap();
    let outcome = consumer.write_and_commit(outdated).await;
    assert_eq!(outcome, Ok(TransactionOutcome::Superseded));
    eventually(DEADLINE, "all records are copied", async || {
        let records = copies(&consumer, &output).await;
        let is_last = records.iter().any(|it| it.value.as_deref() == Some(b"c"));
        let outcome = consumer.write_and_commit(records).await.unwrap();
        is_last && outcome != TransactionOutcome::Superseded
    })
    .await;
    expect_values(kafka, &output, &["a", "b", "c"]).await;
    consumer.close().await.unwrap();
    assert_eq!(
        kafka.committed(&group, &input).await.unwrap(),
        [(0, 3)].into()
    );
    let next_run = transactional.build().await.unwrap();
    next_run.close().await.unwrap();
}
