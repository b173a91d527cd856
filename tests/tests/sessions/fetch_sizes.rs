//! Tests how much a session asks of each partition when it fetches.

use std::sync::{Arc, Mutex};

use kacrab_protocol::generated::FetchResponseData;
use serde_json::json;
use sluice_tests::kafka::{RewritingProxy, TestRecord};
use sluice_tests::{TestKafka, TestNode, TestTopic};

/// Returns a list that gets the bytes of records in each fetch response that has some.
fn observe_fetches(proxy: &RewritingProxy) -> Arc<Mutex<Vec<usize>>> {
    let sizes = Arc::new(Mutex::new(Vec::new()));
    let observed = Arc::clone(&sizes);
    proxy.rewrite(move |response: &mut FetchResponseData| {
        let partitions = response.responses.iter().flat_map(|it| &it.partitions);
        let records = partitions.filter_map(|it| it.records.as_ref());
        let bytes = records.map(|records| records.len()).sum();
        if bytes > 0 {
            observed.lock().unwrap().push(bytes);
        }
    });
    sizes
}

#[tokio::test]
async fn a_fetch_gets_batches_of_many_partitions_even_if_they_exceed_their_shares() {
    const PARTITIONS: usize = 64;
    const BATCHES: usize = 5 * PARTITIONS;
    let proxy = RewritingProxy::start(TestKafka::shared().await.bootstrap()).unwrap();
    let fetches = observe_fetches(&proxy);
    let node = TestNode::builder().bootstrap(&proxy.bootstrap());
    // Each partition has a share of 4 KiB.
    let node = node.env("SLUICE_KAFKA__CONSUMER__QUEUED_MAX_MESSAGES_KBYTES", 256);
    let node = node.start().await;
    let topic = TestTopic::create_for_node(&node, PARTITIONS as i32, &[]).await;
    // The sizes are scattered between 5 and 35 kB.
    let size = |batch: usize| 5_000 + batch * 7_919 % 30_000;
    let records = (0..BATCHES).map(|batch| {
        TestRecord::value(vec![b'x'; size(batch)]).partition((batch % PARTITIONS) as i32)
    });
    let writing = topic.kafka().produce_in_batches(topic.name(), records, 1);
    writing.await.unwrap();

    topic.subscribe(json!({})).await.read(BATCHES).await;

    let fetches = fetches.lock().unwrap();
    assert!(fetches.len() <= BATCHES / 8, "{fetches:?}");
    // The end of a response that cuts a batch off is fetched again.
    let stored: usize = (0..BATCHES).map(size).sum();
    let fetched: usize = fetches.iter().sum();
    assert!(fetched <= stored * 5 / 4, "{fetched} bytes for {stored}");
}
