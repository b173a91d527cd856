//! Tests where a stream begins and ends, its formats, and bad input.

use reqwest::Method;
use serde_json::json;
use sluice_tests::kafka::TestRecord;
use sluice_tests::{EventReader, TestNode, TestTopic};

use super::{export, next, number, open, request, values};

#[tokio::test]
async fn a_stream_begins_at_the_end_and_resumes_on_another_node() {
    let topic = TestTopic::create(2).await;
    let other = TestTopic::create(1).await;
    let both = format!("{},{}", topic.name(), other.name());
    topic.produce([number(0, 0)]).await;
    let (mut stream, start) = open(topic.client(), &both, "").await;
    let record = TestRecord::value("{\"a\":\r\n1}").key("k").header("h", "v");
    topic.produce([record.partition(1).timestamp(5)]).await;
    let first = next(&mut stream).await;
    let expected = json!({"topic": topic.name(), "partition": 1, "offset": 0, "timestamp": 5,
        "key": "k", "value": {"a": 1}, "headers": {"h": "v"}});
    assert_eq!((&*first.name, &first.data), ("", &expected));
    other.produce([number(0, 2)]).await;
    assert_eq!(values(&mut stream, 1).await.0, [2]);

    // The header wins, because a browser reconnects with the same URL.
    let elsewhere = TestNode::shared_with_tls().await.client();
    let reversed = format!("{},{}", other.name(), topic.name());
    let again = request(&elsewhere, &reversed, &format!("after={start}"));
    let id = first.id.unwrap();
    let mut resumed = EventReader::open(again.header("last-event-id", &id)).await;
    assert_eq!(values(&mut resumed, 1).await.0, [2]);
    let query = format!("after={start}&lastEventId={id}");
    let mut polyfill = EventReader::open(request(&elsewhere, &reversed, &query)).await;
    assert_eq!(values(&mut polyfill, 1).await.0, [2]);
    topic.produce([number(0, 3)]).await;
    assert_eq!(values(&mut resumed, 1).await.0, [3]);
}

#[tokio::test]
async fn a_stream_can_begin_anywhere_and_stop_at_the_end() {
    let topic = TestTopic::create(2).await;
    let client = topic.client();
    let name = topic.name();
    let record = |n: i64| {
        number(n as i32 % 2, n)
            .timestamp(n * 1000)
            .key(["a", "b", "c"][n as usize % 3])
    };
    topic.produce((1..=6).map(record)).await;
    // The log ends with offsets that have no record.
    let aborted = topic
        .kafka()
        .produce_in_transaction(name, [number(0, -1)], false);
    aborted.await.unwrap();
    for (query, expected) in [
        ("", &[][..]),
        ("from=earliest", &[1, 2, 3, 4, 5, 6]),
        ("from=4000", &[4, 5, 6]),
        ("from=1970-01-01T00:00:04.5Z", &[5, 6]),
        ("offsets=1:1", &[3, 5]),
        ("from=earliest&offsets=0:2", &[1, 3, 5, 6]),
        ("from=earliest&partitions=0", &[2, 4, 6]),
        ("last=3", &[4, 5, 6]),
        ("last=3&key=b&key=c", &[2, 4, 5]),
        ("from=earliest&key=a", &[3, 6]),
    ] {
        assert_eq!(export(client, name, query).await, expected, "{query}");
    }

    let (stream, _) = open(client, name, "from=earliest&until=end").await;
    let end = stream.last().await;
    assert_eq!(
        (&*end.name, &end.data),
        ("end", &json!({"reason": "complete"}))
    );
    topic.produce([number(0, 7)]).await;
    let after = format!("after={}", end.id.unwrap());
    assert_eq!(export(client, name, &after).await, [7]);
}

#[tokio::test]
async fn records_that_are_filtered_out_move_the_cursor() {
    let topic = TestTopic::create(2).await;
    let client = topic.client();
    let name = topic.name();
    let (by_key, _) = open(client, name, "key=rare").await;
    let (by_header, _) = open(client, name, "header=kind=rare").await;
    topic.produce([number(0, 1), number(1, 2)]).await;
    for mut stream in [by_key, by_header] {
        loop {
            let moved = stream.next().await.unwrap();
            assert_eq!(moved.name, "position");
            let after = format!("after={}", moved.id.unwrap());
            if export(client, name, &after).await.is_empty() {
                break;
            }
        }
    }
}

#[tokio::test]
async fn the_response_is_not_held_back_and_repeats_the_id_of_the_client() {
    let topic = TestTopic::create(1).await;
    let (_, id) = open(topic.client(), topic.name(), "").await;
    let client = topic.client().clone().ending_streams_at("\n\n");
    let asked = request(&client, topic.name(), "").header("last-event-id", &id);
    let response = client.send(asked.header("accept-encoding", "gzip")).await;
    let response = response.expect(200);
    for (name, value) in [
        ("content-type", Some("text/event-stream; charset=utf-8")),
        ("cache-control", Some("no-store, no-transform")),
        ("x-accel-buffering", Some("no")),
        ("content-encoding", None),
    ] {
        assert_eq!(response.header(name), value);
    }
    let lines: Vec<_> = response.text.lines().collect();
    assert!(lines[0].starts_with("retry: "), "{lines:?}");
    assert_eq!(lines[1], format!("id: {id}"));
    let path = format!("/api/topics/{}/stream", topic.name());
    topic
        .client()
        .call(Method::HEAD, &path, ())
        .await
        .expect(200);
}

#[tokio::test]
async fn bad_input_is_refused_before_the_stream_begins() {
    let topic = TestTopic::create(1).await;
    let other = TestTopic::create(1).await;
    let client = topic.client();
    let name = topic.name();
    let (_, foreign) = open(client, other.name(), "").await;
    for (query, field) in [
        (&*format!("after={foreign}"), "after"),
        ("after=sA", "after"),
        ("from=yesterday", "from"),
        ("last=5&from=latest", "last"),
        ("offsets=1", "offsets"),
        ("partitions=-1", "partitions"),
        ("until=now", "until"),
        ("value=status", "value"),
    ] {
        let refused = client.send(request(client, name, query)).await;
        let refused = refused.expect_problem(422, "invalid_field");
        assert_eq!(refused["errors"][0]["field"], field, "{query}");
    }
    let one_missing = format!("{name},missing-topic");
    for (topic, query, status, code) in [
        (&*one_missing, "", 404, "topic_not_found"),
        ("a,,b", "", 404, "topic_not_found"),
        (name, "partitions=1", 404, "partition_not_found"),
        (name, "offsets=0:1", 409, "offset_out_of_range"),
        (
            name,
            "value_format=avro",
            422,
            "schema_registry_not_configured",
        ),
    ] {
        let refused = client.send(request(client, topic, query)).await;
        refused.expect_problem(status, code);
    }
    let as_json = request(client, name, "").header("accept", "application/json");
    client
        .send(as_json)
        .await
        .expect_problem(406, "not_acceptable");
}

#[tokio::test]
async fn the_dev_node_has_streams() {
    let node = TestNode::builder().subcommand("dev").start().await;
    let (mut stream, _) = open(&node.client(), "orders", "last=2").await;
    let (_, id) = values(&mut stream, 3).await;
    let (mut resumed, _) = open(&node.client(), "orders", &format!("after={id}")).await;
    values(&mut resumed, 1).await;
    let client = node.client();
    let page = client.call(
        Method::GET,
        "/api/topics/orders/records?from=1&max_records=2",
        (),
    );
    assert_eq!(page.await.expect(200).records().len(), 2);
    node.sigterm();
    assert_eq!(stream.last().await.data["reason"], "shutting_down");
}
