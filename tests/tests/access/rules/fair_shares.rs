//! Tests that one client cannot use up what all clients of a node share.

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::kafka::TestRecord;
use sluice_tests::queue::receipts;
use sluice_tests::raw_http::RawConnection;
use sluice_tests::{AccessFile, ApiClient, TestKafka, TestNode, TestQueue, eventually, unique};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::{DEADLINE, PRINCIPALS, RULES, billing_session, create_topic, subscribe};

#[tokio::test]
async fn probes_commits_and_other_principals_get_through_whatever_one_client_holds() {
    let access = AccessFile::create(&PRINCIPALS, RULES).unwrap();
    let builder = TestNode::builder().kafka(TestKafka::shared().await);
    // With this limit, a principal can have fewer than 128 requests in progress.
    let builder = builder.access(&access).setup("ulimit -n 416");
    let builder = builder.env("SLUICE_LIMITS__SESSIONS_PER_NODE", 4);
    let node = builder.start().await;
    let client = |principal| access.client(principal, &ApiClient::new(node.url()));
    let billing = client("billing");
    let topic = create_topic("billing", 0).await;
    let lasting_session = || {
        let mut body = billing_session(&topic);
        body["session_timeout_ms"] = json!(600_000);
        body
    };
    let id = subscribe(&billing, &lasting_session()).await;

    let poll = json!({"topic": topic, "group_id": unique("billing-calls"), "timeout_ms": 300_000});
    let start_poll = || {
        let billing = billing.clone();
        let poll = poll.clone();
        tokio::spawn(async move { billing.call(Method::POST, "/consume", poll).await })
    };
    // Later, the polls could leave no open files for their session.
    let mut polls = FuturesUnordered::from_iter([start_poll()]);
    eventually(DEADLINE, "the shared session exists", async || {
        let operator = access.client("operator", &ApiClient::new(node.admin_url()));
        let listed = operator.list_sessions(&[]).await.expect(200);
        listed.text.contains("billing-calls")
    })
    .await;
    polls.extend((1..128).map(|_| start_poll()));
    // A full node may close a connection before it has read the request.
    let first = eventually(DEADLINE, "one is refused", async || {
        Some(polls.next().await?.unwrap()).filter(|it| it.status().is_some())
    });
    first.await.expect_problem(429, "overloaded");

    let mut strangers = Vec::new();
    for (port, count) in [(node.client(), 400), (node.admin(), 40)] {
        for _ in 0..count {
            let mut stranger = RawConnection::open(&port).await;
            stranger.get("/api/queues").await;
            let response = timeout(DEADLINE, stranger.read_response()).await;
            assert_eq!(response.expect("the port accepts")["code"], "unauthorized");
            strangers.push(stranger);
        }
        let prober = ApiClient::new(port.base_url());
        prober.call(Method::GET, "/readyz", ()).await.expect(200);
    }
    // Its share grows when the node has measured what the sessions really need.
    eventually(DEADLINE, "the principal has its whole share", async || {
        polls.extend((0..4).map(|_| start_poll()));
        client("billing").position(&id).await.code() == Some("overloaded")
    })
    .await;
    client("billing").commit(&id, json!({})).await.expect(200);
    subscribe(&client("twin"), &lasting_session()).await;
    // Of the four sessions, `twin` has as many as are still free.
    polls.iter().for_each(JoinHandle::abort);
    let refused = eventually(DEADLINE, "the node has open files", async || {
        let refused = client("twin").subscribe(billing_session(&topic)).await;
        Some(refused.expect_problem(429, "too_many_sessions"))
            .filter(|it| it["limit_name"] != "open_files")
    })
    .await;
    assert_eq!(refused["principal"], "twin");
    assert_eq!(refused["limit_name"], "session_share");
}

/// Returns a body of exactly 512 KiB. A larger one could count a second time, for being parsed.
fn padded(body: &Value) -> String {
    let text = body.to_string();
    let padding = " ".repeat((512 << 10) - text.len());
    text + &padding
}

#[tokio::test]
async fn an_ack_gets_through_while_waiting_requests_use_all_memory_for_bodies() {
    let topic = create_topic("billing", 1).await;
    let builder = TestNode::builder().kafka(TestKafka::shared().await);
    let node = builder.start().await;
    let client = node.client();
    let queue = TestQueue::new(&client, &[&topic]);
    let messages = queue
        .receive_count(1, json!({"visibility_ms": 300_000}))
        .await;
    let post = |action: &str, body: Value| {
        let request = client.request(Method::POST, &format!("{}/{action}", queue.path()));
        let client = client.clone();
        let request = request.body(padded(&body));
        tokio::spawn(async move { client.send(request).await })
    };
    for _ in 0..128 {
        drop(post("receive", json!({"timeout_ms": 300_000})));
    }
    eventually(DEADLINE, "the requests wait", async || {
        let shown = queue.describe().await.expect(200);
        (shown["waiting"] == 128).then_some(()).ok_or(shown)
    })
    .await;
    let refused = post("receive", json!({"timeout_ms": 0})).await.unwrap();
    refused.expect_problem(429, "overloaded");
    let acked = post("ack", json!({"receipts": receipts(&messages)})).await;
    assert_eq!(acked.unwrap().expect(200)["results"], json!(["confirmed"]));
}

#[tokio::test]
async fn the_slow_workers_of_one_principal_do_not_shrink_the_responses_of_another() {
    let kafka = TestKafka::shared().await;
    let large = create_topic("shop", 0).await;
    let small = create_topic("billing", 0).await;
    let record = |_| TestRecord::value("x".repeat(900_000));
    kafka.produce(&large, (0..5).map(record)).await.unwrap();
    kafka.fill(&small, 100, 1_000).await.unwrap();
    let rules = format!("{RULES}\n[principal.anonymous]\nroles = ['shop']");
    let access = AccessFile::create(&PRINCIPALS, &rules).unwrap();
    let builder = TestNode::builder().kafka(kafka).access(&access);
    let builder = builder.env("SLUICE_LIMITS__INFLIGHT_RESPONSE_BYTES", "4MiB");
    let node = builder.start().await;
    let billing = access.client("billing", &node.client());
    let queue = TestQueue::named(&billing, &unique("billing-jobs"), &[&small]);
    queue.receive_count(1, json!({})).await;

    let slow = TestQueue::named(&node.client(), &unique("shop-jobs"), &[&large]);
    let path = format!("{}/receive", slow.path());
    let mut workers = Vec::new();
    for _ in 0..5 {
        let mut worker = RawConnection::open_with_small_buffer(&node.client()).await;
        worker
            .post(&path, &slow.receive_body(&json!({"timeout_ms": 60_000})))
            .await;
        assert!(worker.read_at_least(1_000).await, "the response begins");
        workers.push(worker);
    }
    let mut counts = Vec::new();
    for _ in 0..3 {
        let options = json!({"max_records": 20, "timeout_ms": 60_000});
        counts.push(queue.receive(options).await.len());
    }
    assert!(counts.iter().any(|count| *count > 1), "{counts:?}");
}
