//! Tests the limits that a role has for each second, and how principals share a node.

use std::ops::RangeInclusive;
use std::time::Duration;

use futures::future::join_all;
use reqwest::Method;
use serde_json::json;
use sluice_tests::queue::{ReceiptOutcome, ReceivedMessage, receipts};
use sluice_tests::{
    AccessFile, ApiClient, ApiResponse, ApiResult, TestCluster, TestKafka, TestNode, TestQueue,
    eventually, unique,
};
use tokio::time::{Instant, sleep};

use super::{DEADLINE, NO_KAFKA};

const RULES: &str = r#"
    [role.billing]
    read = ["*"]
    write = ["*"]
    groups = ["*"]
    requests = "40/s"
    produce = "10KiB/s"

    [role.shop]
    write = ["*"]
    [role.monitoring]
    admin = "metrics"

    [principal.anonymous]
    roles = ["monitoring"]
"#;

/// Sends many requests at the same time. Returns how many passed, and the refusals. Checks that no
/// more than `limit` per second have passed.
async fn send_burst(client: &ApiClient, path: &str, limit: f64) -> (usize, Vec<ApiResponse>) {
    let begun = Instant::now();
    let send = |_| client.call(Method::GET, path, ());
    let replies = join_all((0..200).map(send)).await;
    let elapsed = begun.elapsed();
    let (refused, passed): (Vec<_>, Vec<_>) = replies
        .into_iter()
        .partition(|reply| reply.status() == Some(429));
    // The allowance of one second can be used at once.
    let most = limit * (1.0 + elapsed.as_secs_f64());
    assert!((passed.len() as f64) <= most, "{} of {most}", passed.len());
    let refused = refused.into_iter();
    let refused = refused.map(|reply| reply.expect_problem(429, "rate_limited"));
    (passed.len(), refused.collect())
}

#[track_caller]
fn retry_after(refused: &ApiResponse) -> Duration {
    let seconds = refused.header("retry-after").map(str::parse);
    Duration::from_secs(
        seconds
            .expect("it has Retry-After")
            .expect("it is a number"),
    )
}

async fn refused_requests(node: &TestNode, limit: &str) -> usize {
    let name =
        format!("sluice_rate_limited_requests_total{{decision=\"refused\",limit=\"{limit}\"}} ");
    let metrics = metrics(node).await;
    let value = metrics.lines().find_map(|line| line.strip_prefix(&name));
    value.expect("the metric exists").parse().unwrap()
}

/// Reads the metrics without a credential.
async fn metrics(node: &TestNode) -> String {
    let response = node.admin().call(Method::GET, "/metrics", ()).await;
    response.expect(200).text
}

#[tokio::test]
async fn a_principal_above_its_limit_is_refused_until_the_time_that_it_is_told() {
    // A busy machine needs some seconds for the 200 requests of a burst.
    let rules = RULES.replace("40/s", "10/s");
    let access = AccessFile::create(&["billing", "shop"], &rules).unwrap();
    let node = TestNode::builder()
        .kafka(TestKafka::shared().await)
        .access(&access)
        .start()
        .await;
    let billing = access.client("billing", &node.client());
    let path = format!("/api/consumers/{}/position", unique("c"));
    let (passed, refused) = send_burst(&billing, &path, 10.0).await;
    assert!(passed >= 10, "{passed}");
    let first = refused.first().expect("200 requests at once are too many");
    assert_eq!(first["principal"], "billing");
    assert_eq!(first["limit_name"], "requests");
    assert_eq!(first["limit"], 10);
    assert_eq!(refused_requests(&node, "requests").await, refused.len());

    let shop = access.client("shop", &node.client());
    let other = shop.call(Method::GET, &path, ()).await;
    other.expect_problem(404, "consumer_not_found");
    sleep(retry_after(first)).await;
    let served = billing.call(Method::GET, &path, ()).await;
    served.expect_problem(404, "consumer_not_found");
}

#[tokio::test]
async fn requests_without_the_right_for_the_admin_port_count_too() {
    let rules = "[role.billing]\nrequests = \"10/s\"";
    let access = AccessFile::create(&["billing"], rules).unwrap();
    let node = TestNode::builder().bootstrap(NO_KAFKA).access(&access);
    let node = node.start().await;
    let billing = access.client("billing", &node.admin());
    let (passed, refused) = send_burst(&billing, "/api/cluster", 10.0).await;
    assert!(passed >= 10 && !refused.is_empty(), "{passed}");
}

#[tokio::test]
async fn records_above_the_limit_are_written_and_delay_the_next_ones() {
    let kafka = TestKafka::shared().await;
    let topic = unique("orders");
    kafka.create_topic(&topic, 1).await.unwrap();
    let access = AccessFile::create(&["billing", "shop"], RULES).unwrap();
    let node = TestNode::builder().kafka(kafka).access(&access);
    let node = node.start().await;
    let billing = access.client("billing", &node.client());
    let produce = async |client: &ApiClient, bytes: usize| {
        let body = json!({"records": [{"value": "x".repeat(bytes)}]});
        client.produce(&topic, &[], body).await
    };
    // This is the allowance of 60 seconds.
    produce(&billing, 600 << 10).await.expect(200);
    let refused = produce(&billing, 1).await;
    let refused = refused.expect_problem(429, "rate_limited");
    assert_eq!(refused["limit_name"], "produce");
    let wait = retry_after(&refused);
    assert!(wait > Duration::from_secs(1), "{wait:?}");
    assert!(wait <= Duration::from_secs(60), "{wait:?}");
    // A large one is refused before its body is read.
    let refused = produce(&billing, 8 << 20).await;
    refused.expect_problem(429, "rate_limited");
    produce(&access.client("shop", &node.client()), 1)
        .await
        .expect(200);
    assert_eq!(kafka.read_all(&topic).await.unwrap().len(), 2);
}

/// `Retry-After` shows the share of a node without a measurement of speed.
#[tokio::test]
async fn the_nodes_that_a_principal_uses_share_its_limit() {
    const WHOLE_LIMIT: RangeInclusive<u64> = 400..=600;
    const HALF_LIMIT: RangeInclusive<u64> = 1_000..=1_200;
    let kafka = TestKafka::shared().await;
    let topic = unique("orders");
    kafka.create_topic(&topic, 1).await.unwrap();
    let rules = "[role.billing]\nwrite = ['*']\nproduce = '1KiB/s'";
    let access = AccessFile::create(&["billing"], rules).unwrap();
    let cluster = TestCluster::builder(kafka.bootstrap()).nodes(3);
    let cluster = cluster.access(&access).start().await;
    let produce = async |node, bytes| {
        let body = json!({"records": [{"value": "x".repeat(bytes)}]});
        let client = access.client("billing", &cluster.client(node));
        client.produce(&topic, &[], body).await
    };
    let wait_for_share = async |node, seconds: RangeInclusive<u64>| {
        eventually(DEADLINE, "the node has the expected share", async || {
            let refused = produce(node, 1).await.expect_problem(429, "rate_limited");
            let wait = retry_after(&refused).as_secs();
            seconds.contains(&wait).then_some(()).ok_or(wait)
        })
        .await;
    };

    // This is the allowance of 600 seconds.
    produce(0, 600 << 10).await.expect(200);
    wait_for_share(0, WHOLE_LIMIT).await;

    produce(1, 600 << 10).await.expect(200);
    wait_for_share(0, HALF_LIMIT).await;
    wait_for_share(1, HALF_LIMIT).await;

    cluster.kill(1).await;
    wait_for_share(0, WHOLE_LIMIT).await;
}

/// Repeats a request until its principal's limit lets it pass.
async fn send_within_limit(send: impl AsyncFn() -> ApiResult) -> ApiResponse {
    eventually(DEADLINE, "the request passes", async || {
        let result = send().await;
        (result.status() != Some(429)).then(|| result.expect(200))
    })
    .await
}

#[tokio::test]
async fn a_throttled_principal_finishes_its_work_and_is_diagnosed_as_throttled() {
    let kafka = TestKafka::shared().await;
    let topic = unique("orders");
    kafka.create_topic(&topic, 1).await.unwrap();
    kafka.fill(&topic, 1_000, 0).await.unwrap();
    let rules = "
        [role.billing]
        read = ['*']
        write = ['*']
        groups = ['*']
        manage_queues = ['*']
        requests = '2/s'
        [role.operator]
        admin = 'read'
    ";
    let access = AccessFile::create(&["billing", "operator"], rules).unwrap();
    let cluster = TestCluster::builder(kafka.bootstrap()).nodes(2);
    let cluster = cluster.env("SLUICE_METRICS__LAG_INTERVAL", "1s");
    let cluster = cluster.access(&access).start().await;
    let billing = |node| access.client("billing", &cluster.client(node));
    let group = unique("g");
    let id = unique("c");
    let body = json!({"group_id": group, "topics": [topic], "consumer_id": id, "auto_offset_reset": "earliest", "auto_commit": false, "session_timeout_ms": 600_000});
    send_within_limit(async || billing(0).subscribe(&body).await).await;
    let session = send_within_limit(async || billing(0).describe(&id).await).await;
    let owner = cluster.node_number(session.str_field("owner")).unwrap();
    let client = billing(1 - owner);

    // Each poll commits the record of the one before, also the first that is refused.
    let poll = json!({"max_records": 1});
    let mut polled = send_within_limit(async || client.consume(&id, &poll).await).await;
    let refused = loop {
        let next = json!({"max_records": 1, "after": polled["cursor"], "commit": true});
        let result = client.consume(&id, next).await;
        if result.status() != Some(200) {
            break result.expect_problem(429, "rate_limited");
        }
        polled = result.response();
    };
    assert_eq!(refused["principal"], "billing");
    assert_eq!(refused["limit"], 2);
    let session = send_within_limit(async || client.describe(&id).await).await;
    let processed = polled.records()[0]["offset"].as_i64().unwrap();
    assert_eq!(session["committed"][&topic]["0"], processed + 1);
    for _ in 0..10 {
        client.commit(&id, json!({})).await.expect(200);
    }

    let queue = TestQueue::new(&client, &[&topic]);
    let receive = async |options| queue.post("receive", queue.receive_body(&options)).await;
    let mut messages = Vec::new();
    while messages.len() < 10 {
        let received = send_within_limit(async || receive(json!({"max_records": 10})).await).await;
        messages.extend(ReceivedMessage::all_of(&received));
    }
    let refused = loop {
        let done = [messages.pop().unwrap()];
        let result = receive(json!({"ack": receipts(&done)})).await;
        if result.status() != Some(200) {
            break result.expect_problem(429, "rate_limited");
        }
        messages.extend(ReceivedMessage::all_of(&result.response()));
    };
    let acks = ReceiptOutcome::acks_of(&refused);
    assert_eq!(acks, Some(vec![ReceiptOutcome::Confirmed]));
    for message in messages {
        queue.ack(&[message]).await;
    }

    let operator = access.client("operator", &cluster.node(owner).admin());
    eventually(
        DEADLINE,
        "the group and the queue are throttled",
        async || {
            while client.consume(&id, &poll).await.status() == Some(200) {}
            while receive(json!({})).await.status() == Some(200) {}
            let listed = operator.call(Method::GET, "/api/alerts", ()).await;
            let listed = listed.expect(200);
            let is_throttled = |member: &str, name: &str| {
                let mut alerts = listed["alerts"].as_array().unwrap().iter();
                alerts.any(|alert| alert["kind"] == "throttled" && alert[member] == name)
            };
            let are_both = is_throttled("group_id", &group) && is_throttled("queue", queue.name());
            are_both.then_some(()).ok_or(listed)
        },
    )
    .await;
    client.delete(&id).await.expect(204);
}

#[tokio::test]
async fn the_results_of_one_principal_leave_capacity_for_those_of_others() {
    let kafka = TestKafka::shared().await;
    let topic = unique("orders");
    kafka.create_topic(&topic, 1).await.unwrap();
    let rules = "[role.billing]\nwrite = [\"*\"]\n[role.shop]\nwrite = [\"*\"]";
    let access = AccessFile::create(&["billing", "shop"], rules).unwrap();
    let node = TestNode::builder()
        .kafka(kafka)
        .env("SLUICE_LIMITS__ASYNC_RESULT_BYTES", "64KiB")
        .env("SLUICE_LIMITS__PRODUCE_RECORDS", "10")
        .access(&access)
        .start()
        .await;
    let [billing, shop] = ["billing", "shop"].map(|name| access.client(name, &node.client()));
    let produce = async |client: &ApiClient| {
        let records = json!({"records": vec![json!({"value": 1}); 10]});
        client.produce(&topic, &[("async", "true")], records).await
    };
    // Each result needs at least 256 bytes, and is kept for half an hour.
    let mut accepted = 0;
    let refused = loop {
        let reply = produce(&billing).await;
        if reply.status() != Some(202) {
            break reply;
        }
        accepted += 1;
        assert!(accepted < 256, "there is no limit");
    };
    let refused = refused.expect_problem(429, "overloaded");
    assert_eq!(refused["limit_name"], "limits.async_result_bytes");
    for _ in 0..accepted / 4 {
        produce(&shop).await.expect(202);
    }
}

/// A node with small limits for queues, and a queue for each of its principals.
struct NodeWithQueues {
    billing: TestQueue,
    shop: TestQueue,
    _node: TestNode,
    _access: AccessFile,
}

impl NodeWithQueues {
    /// Starts the node. Both queues read this topic.
    async fn start(topic: &str) -> Self {
        let rules = "
            [role.billing]
            read = ['*']
            write = ['*']
            groups = ['*']
            manage_queues = ['*']
            [role.shop]
            read = ['*']
            write = ['*']
            groups = ['*']
            manage_queues = ['*']
        ";
        let access = AccessFile::create(&["billing", "shop"], rules).unwrap();
        let node = TestNode::builder()
            .kafka(TestKafka::shared().await)
            .env("SLUICE_LIMITS__QUEUE_RECEIVES", "4")
            .env("SLUICE_LIMITS__QUEUE_BYTES", "2MiB")
            .access(&access)
            .start()
            .await;
        let queue = |name| TestQueue::new(&access.client(name, &node.client()), &[topic]);
        Self {
            billing: queue("billing"),
            shop: queue("shop"),
            _node: node,
            _access: access,
        }
    }
}

async fn receive_at_once(queue: &TestQueue) -> ApiResult {
    let body = queue.receive_body(&json!({"timeout_ms": 0}));
    queue.post("receive", body).await
}

#[tokio::test]
async fn the_in_flight_messages_of_one_principal_leave_capacity_for_those_of_others() {
    let kafka = TestKafka::shared().await;
    let topic = unique("orders");
    kafka.create_topic(&topic, 1).await.unwrap();
    kafka.fill(&topic, 5_000, 0).await.unwrap();
    let node = NodeWithQueues::start(&topic).await;
    let body = json!({"max_records": 500, "timeout_ms": 0, "visibility_ms": 600_000});
    let mut messages = Vec::new();
    let refused = eventually(DEADLINE, "billing has used its share", async || {
        let response = node
            .billing
            .post("receive", node.billing.receive_body(&body))
            .await;
        if response.status() != Some(200) {
            return Some(response);
        }
        messages.extend(ReceivedMessage::all_of(&response.response()));
        None
    })
    .await;

    let refused = refused.expect_problem(429, "too_many_unacknowledged");
    assert_eq!(refused["limit_name"], "limits.queue_bytes");
    node.shop.receive_count(1, json!({})).await;
    node.billing.ack(&messages[..500]).await;
    node.billing
        .receive_count(1, json!({"timeout_ms": 60_000}))
        .await;
}

/// Lets requests wait for messages of an empty queue.
async fn start_waiting(queue: &TestQueue, requests: usize) {
    queue.configure(json!({})).await.expect(200);
    for _ in 0..requests {
        let queue = queue.clone();
        tokio::spawn(async move { queue.receive(json!({"timeout_ms": 300_000})).await });
    }
    eventually(DEADLINE, "the requests wait", async || {
        let shown = queue.describe().await.expect(200);
        (shown["waiting"] == requests).then_some(()).ok_or(shown)
    })
    .await;
}

#[tokio::test]
async fn the_waiting_requests_of_one_principal_leave_capacity_for_those_of_others() {
    let kafka = TestKafka::shared().await;
    let topic = unique("orders");
    kafka.create_topic(&topic, 1).await.unwrap();
    let node = NodeWithQueues::start(&topic).await;
    start_waiting(&node.billing, 2).await;
    let refused = receive_at_once(&node.billing).await;
    let refused = refused.expect_problem(429, "overloaded");
    assert_eq!(refused["limit_name"], "limits.queue_receives");
    start_waiting(&node.shop, 1).await;
}
