//! Tests how many requests the monitor needs for the ages of records.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use kacrab_protocol::generated::FetchResponseData;
use reqwest::Method;
use sluice_tests::kafka::{RewritingProxy, TestRecord};
use sluice_tests::{TestKafka, TestNode, unique};

#[tokio::test]
async fn the_ages_of_large_batches_take_a_few_fetches_and_not_one_for_each_partition() {
    const PARTITIONS: i32 = 40;
    const WRITTEN_AT: i64 = 1_700_000_000_000;
    const DAY_MS: i64 = 24 * 3_600_000;
    let kafka = TestKafka::shared().await;
    let topic = unique("orders");
    let group = unique("g");
    let settings = [("retention.ms", "-1"), ("compression.type", "uncompressed")];
    let creating = kafka.create_topic_with(&topic, PARTITIONS, &settings);
    creating.await.unwrap();
    let record = |partition| {
        let large = TestRecord::value(vec![b'x'; 40_000]);
        large.partition(partition).timestamp(WRITTEN_AT)
    };
    let records = (0..PARTITIONS).map(record);
    kafka.produce(&topic, records).await.unwrap();
    let starts = (0..PARTITIONS).map(|partition| (partition, 0));
    kafka.commit(&group, &topic, starts).await.unwrap();

    let proxy = RewritingProxy::start(kafka.bootstrap()).unwrap();
    let fetches = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&fetches);
    proxy.rewrite(move |_: &mut FetchResponseData| {
        counted.fetch_add(1, Ordering::Relaxed);
    });
    let node = TestNode::builder().bootstrap(&proxy.bootstrap());
    let node = node.start().await;
    let path = format!("/api/groups/{group}");
    let described = node.admin().call(Method::GET, &path, ()).await.expect(200);

    let partitions = described["partitions"].as_array().unwrap().iter();
    let old = partitions.filter(|it| it["lag_ms"].as_i64() > Some(DAY_MS));
    assert_eq!(old.count(), 40, "{}", described.text);
    let fetches = fetches.load(Ordering::Relaxed);
    assert!(
        fetches <= 6,
        "{fetches} fetches for {PARTITIONS} partitions"
    );
}
