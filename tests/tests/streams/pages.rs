//! Tests `GET /api/topics/{topic}/records`.

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::kafka::TestRecord;
use sluice_tests::{ApiClient, ApiResponse, ApiResult, TestNode, TestTopic, eventually};

use super::{DEADLINE, export, number};

pub(super) async fn get(client: &ApiClient, topic: &str, query: &str) -> ApiResult {
    let path = format!("/api/topics/{topic}/records?{query}");
    client.call(Method::GET, &path, ()).await
}

pub(super) async fn page(topic: &TestTopic, query: &str) -> ApiResponse {
    get(topic.client(), topic.name(), query).await.expect(200)
}

pub(super) fn numbers(page: &ApiResponse, field: &str) -> Vec<i64> {
    let records = page.records().iter();
    records.map(|it| it[field].as_i64().unwrap()).collect()
}

/// Returns a field of the records of all pages.
pub(super) async fn read_all(topic: &TestTopic, query: &str, field: &str) -> Vec<i64> {
    let mut last = page(topic, query).await;
    let mut all = numbers(&last, field);
    while last["has_more"] == true {
        let next = format!("{query}&after={}", last.str_field("cursor"));
        last = page(topic, &next).await;
        all.extend(numbers(&last, field));
    }
    all
}

#[tokio::test]
async fn a_page_has_the_earliest_records_of_many_partitions_on_every_call() {
    let topic = TestTopic::create(40).await;
    // Each partition has more than one fetch brings.
    let padding = "x".repeat(10_000);
    let record = |n: i64| number(n as i32 * 7 % 40, n).timestamp(n).key(&*padding);
    topic.produce((1..=800).map(record)).await;

    let first = page(&topic, "from=101&max_records=50").await;
    assert_eq!(numbers(&first, "value"), Vec::from_iter(101..=150));
    let elsewhere = TestNode::shared_with_tls().await.client();
    let again = get(&elsewhere, topic.name(), "from=101&max_records=50").await;
    assert!(
        again.expect(200).text == first.text,
        "every node must give the same page"
    );
    let range = read_all(&topic, "from=101&until=700&max_records=250", "value").await;
    assert_eq!(range, Vec::from_iter(101..700));
}

#[tokio::test]
async fn pages_select_by_offset_time_and_filter_and_a_stream_continues_them() {
    let topic = TestTopic::create(2).await;
    let record = |partition, time: i64| {
        let key = if time % 20 == 0 { "even" } else { "odd" };
        number(partition, time).timestamp(time).key(key)
    };
    topic
        .produce([10, 90, 30, 5].map(|time| record(0, time)))
        .await;
    let kafka = topic.kafka();
    let committed = [20, 40, 60].map(|time| record(1, time));
    kafka
        .produce_in_transaction(topic.name(), committed, true)
        .await
        .unwrap();
    kafka
        .produce_in_transaction(topic.name(), [record(1, 50)], false)
        .await
        .unwrap();
    eventually(DEADLINE, "both transactions have ended", async || {
        kafka.end_offsets(topic.name()).await.unwrap()[&1] == 6
    })
    .await;

    for (query, expected) in [
        ("", &[10, 20, 40, 60, 90, 30, 5][..]),
        ("from=30", &[40, 60, 90, 30]),
        ("from=20&until=60", &[20, 30, 40]),
        ("until=1970-01-01T00:00:00.011Z", &[10, 5]),
        ("from=100", &[]),
        ("partition=0&offset=2", &[30, 5]),
        ("partition=1&offset=3", &[]),
        ("partition=1&from=30", &[40, 60]),
        ("key=odd", &[10, 90, 30, 5]),
    ] {
        for size in [1, 100] {
            let query = format!("{query}&max_records={size}");
            assert_eq!(read_all(&topic, &query, "value").await, expected, "{query}");
        }
    }

    let formats = "max_records=1&key_format=binary&value_format=string&headers_format=list";
    let expected = json!({"topic": topic.name(), "partition": 0, "offset": 0, "timestamp": 10,
        "key": "b2Rk", "value": "10", "headers": []});
    assert_eq!(page(&topic, formats).await.records(), [expected]);

    assert_eq!(
        page(&topic, "as_text=true").await.records()[0]["value"],
        "10"
    );

    let all = page(&topic, "").await;
    assert_eq!(all["has_more"], false);
    kafka.add_partitions(topic.name(), 3).await.unwrap();
    // This uses a new producer. The shared one does not know the partition yet.
    kafka
        .produce_in_batches(topic.name(), [record(2, 7)], 1)
        .await
        .unwrap();
    let after = format!("after={}", all.str_field("cursor"));
    assert_eq!(read_all(&topic, &after, "value").await, [7]);
    assert_eq!(export(topic.client(), topic.name(), &after).await, [7]);
}

#[tokio::test]
async fn pages_until_a_time_have_the_records_that_follow_many_later_ones() {
    let topic = TestTopic::create(1).await;
    let times = (1..=10).chain(1_000..3_500).chain(11..=20);
    let records = times.map(|time| number(0, time).timestamp(time));
    topic.produce(records).await;
    let found = read_all(&topic, "until=100", "value").await;
    assert_eq!(found, Vec::from_iter(1..=20));
}

#[tokio::test]
async fn a_record_with_an_old_timestamp_does_not_hide_the_new_one_before_it() {
    let topic = TestTopic::create(2).await;
    let record = |partition, time: i64| number(partition, time).timestamp(time);
    topic.produce((100..120).map(|time| record(0, time))).await;
    topic.produce([record(1, 200), record(1, 1)]).await;

    let path = format!("/messages/{}?max_records=5", topic.name());
    let newest = topic.client().call(Method::GET, &path, ()).await;
    let newest = newest.expect(200);
    let messages = newest.json.as_array().unwrap().iter();
    let values = Vec::from_iter(messages.map(|it| it["value"].as_i64().unwrap()));
    assert_eq!(values, [117, 118, 119, 200, 1]);
    let last = export(topic.client(), topic.name(), "last=5").await;
    assert_eq!(last, [1, 117, 118, 119, 200]);
}

#[tokio::test]
async fn large_records_make_pages_shorter_and_none_is_lost() {
    let topic = TestTopic::create(2).await;
    // In JSON, these bytes are six times as long.
    let record = |n: i64| {
        TestRecord::value(vec![1; 900_000])
            .partition(n as i32 % 2)
            .timestamp(n)
    };
    topic.produce_compressed((1..=4).map(record)).await;
    // How many fit also depends on the memory that other requests use.
    let count = page(&topic, "").await.records().len();
    assert!((1..=3).contains(&count), "{count} records in 16 MiB");
    assert_eq!(read_all(&topic, "", "timestamp").await, [1, 2, 3, 4]);
}

#[tokio::test]
async fn a_page_names_deleted_records_and_refuses_the_cursor_of_an_earlier_topic() {
    let topic = TestTopic::create(1).await;
    topic.produce((0..5).map(|n| number(0, n))).await;
    let first = page(&topic, "max_records=1").await;
    let after = format!("after={}", first.str_field("cursor"));
    topic
        .kafka()
        .delete_records(topic.name(), 0, 3)
        .await
        .unwrap();

    let next = page(&topic, &after).await;
    assert_eq!(numbers(&next, "value"), [3, 4]);
    let gap = json!({"topic": topic.name(), "partition": 0, "from": 1, "to": 3});
    assert_eq!(next["gaps"], json!([gap]));
    assert_eq!(page(&topic, "").await["gaps"], Value::Null);

    topic.recreate(1).await;
    topic.produce((5..10).map(|n| number(0, n))).await;
    let refused = get(topic.client(), topic.name(), &after).await;
    let refused = refused.expect_problem(422, "invalid_field");
    assert!(
        refused.text.contains("created again"),
        "the cause must be named: {}",
        refused.text
    );
    assert_eq!(read_all(&topic, "", "value").await, [5, 6, 7, 8, 9]);
}

#[tokio::test]
async fn bad_input_for_a_page_is_refused() {
    let topic = TestTopic::create(1).await;
    let of_all = format!(
        "partition=0&after={}",
        page(&topic, "").await.str_field("cursor")
    );
    for (query, field) in [
        (&*of_all, "after"),
        ("offset=0", "partition"),
        ("from=1798761600", "from"),
        ("from=5&until=4", "until"),
        ("partition=0&partition=1", "partition"),
        ("max_records=10001", "max_records"),
        ("timeout_ms=300001", "timeout_ms"),
        ("timeout_ms=-1", "timeout_ms"),
    ] {
        let refused = get(topic.client(), topic.name(), query).await;
        let refused = refused.expect_problem(422, "invalid_field");
        assert_eq!(refused["errors"][0]["field"], field, "{query}");
    }
    for (name, query, status, code) in [
        ("missing-topic", "", 404, "topic_not_found"),
        (topic.name(), "partition=1", 404, "partition_not_found"),
        (
            topic.name(),
            "partition=0&offset=1",
            409,
            "offset_out_of_range",
        ),
        (
            topic.name(),
            "value_format=avro",
            422,
            "schema_registry_not_configured",
        ),
    ] {
        get(topic.client(), name, query)
            .await
            .expect_problem(status, code);
    }
}
