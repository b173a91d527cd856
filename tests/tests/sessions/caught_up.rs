//! Tests `check_caught_up`.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::kafka::TestRecord;
use sluice_tests::{TestNode, TestSession, TestTopic, eventually};

const DEADLINE: Duration = Duration::from_secs(60);

async fn caught_up(session: &TestSession) -> Value {
    let polled = session.poll(json!({"timeout_ms": 100, "check_caught_up": true}));
    polled.await["caught_up"].clone()
}

async fn wait_until_caught_up(session: &TestSession) {
    eventually(DEADLINE, "the group has caught up", async || {
        caught_up(session).await == true
    })
    .await;
}

#[tokio::test]
async fn a_job_has_not_caught_up_while_a_killed_run_holds_records() {
    let topic = TestTopic::create(2).await;
    let killed = topic.subscribe(json!({"auto_commit": false})).await;
    let job = topic
        .subscribe(json!({"group_id": killed.group(), "auto_commit": false}))
        .await;
    wait_until_caught_up(&job).await;
    assert_eq!(job.positions().await.len(), 1, "each must have a partition");
    assert_eq!(
        job.poll(json!({"timeout_ms": 0})).await["caught_up"],
        Value::Null
    );

    topic.write(0, 5).await;
    topic.write(1, 5).await;
    let with_records = job
        .poll(json!({"max_records": 1, "check_caught_up": true}))
        .await;
    assert_eq!(with_records["caught_up"], false);
    job.read(4).await;
    job.commit(json!({})).await.expect(200);
    killed.read(5).await;
    assert_eq!(
        caught_up(&job).await,
        false,
        "five records are not committed"
    );

    killed.delete().await;
    job.read(5).await;
    assert_eq!(caught_up(&job).await, true);
}

#[tokio::test]
async fn only_records_count_and_an_open_transaction_may_hide_some() {
    let topic = TestTopic::create(2).await;
    let kafka = topic.kafka();
    let both = || [0, 1].map(|partition| TestRecord::value("1").partition(partition));
    let other = topic.subscribe(json!({})).await;
    let job = topic.subscribe(json!({"group_id": other.group()})).await;
    wait_until_caught_up(&job).await;

    let open = kafka
        .open_transaction_with(topic.name(), both())
        .await
        .unwrap();
    assert_eq!(caught_up(&job).await, false, "the transaction is open");
    open.commit().await.unwrap();
    job.read(1).await;
    other.read(1).await;
    other.commit(json!({})).await.expect(200);
    kafka
        .produce_in_transaction(topic.name(), both(), false)
        .await
        .unwrap();
    wait_until_caught_up(&job).await;
}

#[tokio::test]
async fn records_that_a_session_would_never_get_do_not_count() {
    let topic = TestTopic::create(2).await;
    topic.write(0, 3).await;
    topic.write(1, 3).await;
    let other = topic
        .subscribe(json!({"auto_offset_reset": "latest"}))
        .await;
    let latest = json!({"group_id": other.group(), "auto_offset_reset": "latest"});
    wait_until_caught_up(&topic.subscribe(latest).await).await;
    wait_until_caught_up(&topic.subscribe(json!({"filter": {"key": "none"}})).await).await;
}

#[tokio::test]
async fn a_job_is_told_that_its_topic_was_deleted() {
    let topic = TestTopic::create(1).await;
    let job = topic.subscribe(json!({})).await;
    wait_until_caught_up(&job).await;

    topic.kafka().delete_topic(topic.name()).await.unwrap();

    eventually(DEADLINE, "the poll names the missing topic", async || {
        let poll = json!({"timeout_ms": 100, "check_caught_up": true});
        job.consume(poll).await.code() == Some("topic_not_found")
    })
    .await;
}

#[tokio::test]
async fn a_new_topic_of_a_pattern_counts_before_any_session_has_found_it() {
    let topic = TestTopic::create(1).await;
    let kafka = topic.kafka();
    let pattern = json!({"topics": null, "topic_pattern": format!("{}.*", topic.name()),
                         "auto_offset_reset": "earliest"});
    let job = topic.subscribe(pattern).await;
    wait_until_caught_up(&job).await;
    let add_topic = async |suffix: &str| {
        let name = format!("{}{suffix}", topic.name());
        kafka.create_topic(&name, 1).await.unwrap();
        kafka.fill(&name, 10, 0).await.unwrap();
    };

    add_topic("-eu").await;
    assert_eq!(caught_up(&job).await, false);
    job.delete().await;

    add_topic("-us").await;
    let admin = TestNode::shared().await.admin();
    let path = format!("/api/groups/{}/lag", job.group());
    let lag = admin.call(Method::GET, &path, ()).await.expect(200);
    assert_eq!(lag["lag_records"], 20, "{}", lag.text);
}
