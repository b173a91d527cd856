//! Tests pages with `timeout_ms`.

use futures::future::join_all;
use sluice_tests::{AccessFile, ApiClient, TestKafka, TestNode, TestTopic, eventually};

use super::pages::{get, numbers, page};
use super::{DEADLINE, metric, number};

const WAIT: &str = "timeout_ms=50000";

async fn wait_until_waiting(admin: &ApiClient, count: u64) {
    eventually(
        DEADLINE,
        "the number of waiting pages is right",
        async || metric(admin, "sluice_streams_open").await == count,
    )
    .await;
}

#[tokio::test]
async fn a_waiting_page_returns_the_first_matching_record_after_any_cursor() {
    let topic = TestTopic::create(2).await;
    let record = |n: i64| {
        let record = number(n as i32 % 2, n).timestamp(n);
        record
            .header("id", n.to_string())
            .header("raw", [255_u8, 0])
    };
    let before = page(&topic, "").await;
    let before = before.str_field("cursor");
    topic.produce((1..=3).map(record)).await;

    let end = page(&topic, "from=latest&timeout_ms=1000").await;
    assert!(end.records().is_empty(), "{}", end.text);
    let end = end.str_field("cursor");
    let waiting = join_all((4..=20).map(async |n| {
        let query = format!("{WAIT}&after={end}&header=id={n}");
        assert_eq!(numbers(&page(&topic, &query).await, "value"), [n]);
    }));
    tokio::join!(waiting, topic.produce((4..=20).map(record)));

    // The node has begun to follow the topic after this record.
    let old = page(&topic, &format!("{WAIT}&after={before}&header=id=2")).await;
    assert_eq!(numbers(&old, "value"), [2]);
    let first = page(&topic, &format!("{WAIT}&after={end}&max_records=5")).await;
    assert_eq!(numbers(&first, "value"), [4, 5, 6, 7, 8]);
    assert_eq!(first["has_more"], true);

    let none = page(&topic, &format!("timeout_ms=200&after={end}&key=none")).await;
    assert!(none.records().is_empty(), "{}", none.text);
    let rest = page(&topic, &format!("after={}", none.str_field("cursor"))).await;
    assert!(rest.records().is_empty(), "the cursor must pass the others");
}

#[tokio::test]
async fn a_waiting_page_counts_as_a_stream_and_ends_with_its_client_its_right_or_its_node() {
    let rules = |topics: &str| {
        format!("[role.alice]\nread = ['{topics}']\n[role.bob]\nread = ['*']\nadmin = 'metrics'\n")
    };
    let access = AccessFile::create(&["alice", "bob"], &rules("*")).unwrap();
    let node = TestNode::builder().kafka(TestKafka::shared().await);
    let node = node.env("SLUICE_LIMITS__STREAMS_PER_NODE", 2);
    let node = node.access(&access).start().await;
    let topic = TestTopic::create(1).await;
    let anonymous = node.client();
    let [alice, bob] = ["alice", "bob"].map(|name| access.client(name, &anonymous));
    let admin = access.client("bob", &node.admin());
    let name = topic.name();

    tokio::select! {
        result = get(&alice, name, WAIT) => panic!("it must wait: {:?}", result.status()),
        () = async {
            wait_until_waiting(&admin, 1).await;
            get(&alice, name, WAIT).await.expect_problem(429, "too_many_streams");
        } => {}
    }
    wait_until_waiting(&admin, 0).await;

    let (refused, ()) = tokio::join!(get(&alice, name, WAIT), async {
        wait_until_waiting(&admin, 1).await;
        access.replace_rules(&rules("another")).unwrap();
    });
    refused.expect_problem(403, "access_denied");

    let query = "timeout_ms=300000&from=latest";
    let (ended, ()) = tokio::join!(get(&bob, name, query), async {
        wait_until_waiting(&admin, 1).await;
        node.sigterm();
    });
    let ended = ended.expect(200);
    assert!(ended.records().is_empty(), "{}", ended.text);
    topic.produce([number(0, 1)]).await;
    let next = page(&topic, &format!("after={}", ended.str_field("cursor"))).await;
    assert_eq!(numbers(&next, "value"), [1]);
}
