//! Tests two followers that cannot reach each other, while both reach the leader.

use reqwest::Method;
use serde_json::json;
use sluice_tests::{TestCluster, TestEndpoint, TestKafka, TestQueue, eventually};

use crate::cluster::routing::forwarding::create_session_with_entry;
use crate::cluster::routing::{DEADLINE, create_topic, poll_body};

#[tokio::test]
async fn a_broken_link_is_reported_to_clients_and_operators_and_stops_no_push() {
    let kafka = TestKafka::shared().await;
    let endpoint = TestEndpoint::start(|_| 200.into());
    let cluster = TestCluster::builder(kafka.bootstrap());
    let cluster = cluster.env("SLUICE_PUSH__ALLOWED_URLS", endpoint.url());
    let cluster = cluster.start().await;
    let topic = create_topic(kafka, 1).await;
    let (id, owner, entry) = create_session_with_entry(&cluster, &topic).await;
    let queue = TestQueue::new(&cluster.client(owner), &[&topic]);
    queue.configure(json!({})).await.expect(200);
    cluster.move_queue(queue.name(), owner).await;
    let client = cluster.client(entry);

    cluster.network().split(&[entry], &[owner]);

    let link = format!("sluice-{entry} cannot reach sluice-{owner}");
    eventually(DEADLINE, "an alert names the link", async || {
        let admin = cluster.node(entry).admin();
        let alerts = admin.call(Method::GET, "/api/alerts", ()).await;
        alerts.expect(200).text.contains(&link)
    })
    .await;
    let polled = client.consume(&id, poll_body(100)).await;
    polled.expect_problem(503, "owner_unavailable");
    let forwarded = queue.through(&client);
    let received = forwarded.post("receive", json!({"timeout_ms": 100})).await;
    received.expect_problem(503, "owner_unavailable");
    let push = json!({"push": {"url": endpoint.url()}});
    queue.configure(push).await.expect(200);
    eventually(DEADLINE, "push starts", async || endpoint.count(200) > 0).await;

    cluster.network().heal();
    eventually(DEADLINE, "the record arrives", async || {
        let polled = client.consume(&id, poll_body(1_000)).await;
        polled.status() == Some(200) && polled.expect(200).records().len() == 1
    })
    .await;
}
