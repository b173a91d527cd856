//! Tests that a batch which librdkafka sends again is written once, and in order.

use kacrab_protocol::generated::ErrorCode;
use serde_json::json;
use sluice_tests::kafka::{ApiKey, ProduceResponseData, RewritingProxy};
use sluice_tests::{ApiResponse, TestKafka, TestNode, eventually};

use crate::produce::{DEADLINE, create_topic, entries, error_codes, read_all};
use crate::transactions::{expect_values, node_behind_proxy, transaction};

fn offsets(response: &ApiResponse) -> Vec<Option<i64>> {
    Vec::from_iter(entries(response).iter().map(|it| it["offset"].as_i64()))
}

/// Sends a request while its first batch is refused.
async fn with_refusal<T>(proxy: &RewritingProxy, request: impl Future<Output = T>) -> T {
    tokio::join!(proxy.hold_request(ApiKey::Produce, "").refuse(), request).1
}

#[tokio::test]
async fn a_refused_batch_is_written_first_although_kafka_does_not_know_its_producer() {
    let kafka = TestKafka::shared().await;
    let (node, proxy) = node_behind_proxy().await;
    let client = node.client();
    let topic = create_topic(kafka, 1).await;
    // Each record needs its own batch.
    let texts = ["a", "b"].map(|letter| letter.repeat(700_000));
    let values = texts.each_ref().map(|text| json!(text).to_string());
    let expect_both = async |response: ApiResponse| {
        assert_eq!(offsets(&response), [Some(0), Some(1)]);
        expect_values(kafka, &topic, &[&values[0], &values[1]]).await;
        kafka.delete_topic(&topic).await.unwrap();
        kafka.create_topic(&topic, 1).await.unwrap();
    };

    // The second time, the producer has had acknowledgements, but their state is gone with the topic.
    for _ in 0..2 {
        let body = json!({"records": texts.each_ref().map(|text| json!({"value": text}))});
        let written = with_refusal(&proxy, client.produce(&topic, &[], body)).await;
        expect_both(written.expect(200)).await;
    }
    let records = texts.map(|text| json!({"topic": topic, "value": text}));
    let written = with_refusal(&proxy, transaction(&client, json!({"records": records}))).await;
    expect_both(written.expect(200)).await;
}

#[tokio::test]
async fn a_refused_batch_is_written_first_after_records_were_deleted_or_the_producer_id_expired() {
    let kafka = TestKafka::builder()
        .property("producer.id.expiration.ms", 3_000)
        .property("producer.id.expiration.check.interval.ms", 100);
    let kafka = kafka.start().await;
    let proxy = RewritingProxy::start(kafka.bootstrap()).unwrap();
    let node = TestNode::builder()
        .bootstrap(&proxy.bootstrap())
        .start()
        .await;
    let client = node.client();
    let texts = ["a", "b"].map(|letter| letter.repeat(700_000));
    let [a, b] = texts.each_ref().map(|text| json!(text).to_string());
    for is_transaction in [false, true] {
        let topic = create_topic(&kafka, 1).await;
        let write = async || {
            let written = if is_transaction {
                let records = texts
                    .each_ref()
                    .map(|it| json!({"topic": topic, "value": it}));
                transaction(&client, json!({"records": records})).await
            } else {
                let records = texts.each_ref().map(|it| json!({"value": it}));
                client
                    .produce(&topic, &[], json!({"records": records}))
                    .await
            };
            written.expect(200);
        };
        write().await;
        kafka.delete_records(&topic, 0, 2).await.unwrap();
        with_refusal(&proxy, write()).await;
        eventually(DEADLINE, "the producer id has expired", async || {
            kafka.producer_count(&topic).await.unwrap() == 0
        })
        .await;
        with_refusal(&proxy, write()).await;
        expect_values(&kafka, &topic, &[&a, &b, &a, &b]).await;
    }
}

#[tokio::test]
async fn a_lost_response_and_a_new_epoch_write_no_record_twice() {
    let kafka = TestKafka::shared().await;
    let (node, proxy) = node_behind_proxy().await;
    let client = node.client();
    let topic = create_topic(kafka, 1).await;
    let other = create_topic(kafka, 1).await;
    let refused_topic = other.clone();
    proxy.rewrite(move |response: &mut ProduceResponseData| {
        for of_topic in &mut response.responses {
            if of_topic.name.as_str() == refused_topic {
                of_topic.partition_responses[0].error_code = ErrorCode::PolicyViolation.code();
            }
        }
    });
    let record = |value: u8| json!({"records": [{"value": value}]});

    let first = proxy.hold_request(ApiKey::Produce, &topic);
    let faults = async {
        first.wait_until_held().await;
        let mut retry = proxy.hold_request(ApiKey::Produce, &topic);
        first.reset_client();
        first.deliver().await;
        // An error for a whole batch starts a new epoch.
        let refused = client.produce(&other, &[], record(0));
        let refuse_retries = async {
            loop {
                retry.wait_until_held().await;
                let next = proxy.hold_request(ApiKey::Produce, &topic);
                std::mem::replace(&mut retry, next).refuse().await;
            }
        };
        tokio::select! {
            refused = refused => assert_eq!(error_codes(&refused.response()), [Some("invalid_record")]),
            () = refuse_retries => {}
        }
    };
    let (lost, ()) = tokio::join!(client.produce(&topic, &[], record(1)), faults);

    client.produce(&topic, &[], record(2)).await.expect(200);
    let stored = read_all(kafka, &topic).await;
    assert_eq!(
        Vec::from_iter(stored.iter().map(|it| it.text())),
        ["1", "2"]
    );
    assert_eq!(offsets(&lost.expect(200)), [Some(0)]);
}

#[tokio::test]
async fn a_written_record_is_not_reported_as_failed_if_its_retry_is_refused() {
    let kafka = TestKafka::shared().await;
    let (node, proxy) = node_behind_proxy().await;
    for (after_append, refusal) in [
        (ErrorCode::RequestTimedOut, ErrorCode::MessageTooLarge),
        (
            ErrorCode::RequestTimedOut,
            ErrorCode::TopicAuthorizationFailed,
        ),
        (ErrorCode::NotLeaderOrFollower, ErrorCode::InvalidRecord),
    ] {
        let topic = create_topic(kafka, 1).await;
        let mut next = after_append.code();
        proxy.rewrite(move |response: &mut ProduceResponseData| {
            let code = &mut response.responses[0].partition_responses[0].error_code;
            if *code == 0 {
                *code = std::mem::replace(&mut next, refusal.code());
            }
        });
        let body = json!({"records": [{"value": 1}]});
        let response = node.client().produce(&topic, &[], body).await.response();
        expect_values(kafka, &topic, &["1"]).await;
        assert_eq!(error_codes(&response), [Some("outcome_unknown")]);
        proxy.heal();
    }
}

#[tokio::test]
async fn a_success_without_an_offset_is_not_reported_as_written_and_never_commits() {
    let kafka = TestKafka::shared().await;
    let (node, proxy) = node_behind_proxy().await;
    let client = node.client();
    let topic = create_topic(kafka, 1).await;
    proxy.rewrite(|response: &mut ProduceResponseData| {
        response.responses[0].partition_responses[0].base_offset = -1;
    });
    let body = json!({"records": vec![json!({"value": 1}); 3]});
    let response = client.produce(&topic, &[], body).await.response();
    assert_eq!(error_codes(&response), [Some("outcome_unknown"); 3]);

    let body = |value: u8| json!({"records": [{"topic": topic, "value": value}]});
    transaction(&client, body(2))
        .await
        .expect_problem(504, "kafka_timeout");
    proxy.heal();
    eventually(DEADLINE, "a transaction commits", async || {
        transaction(&client, body(3)).await.status() == Some(200)
    })
    .await;
    expect_values(kafka, &topic, &["1", "1", "1", "3"]).await;
}
