//! Tests that another node ends the open transaction of a node that is killed.

use reqwest::Method;
use serde_json::json;
use sluice_tests::kafka::TestRecord;
use sluice_tests::{TestCluster, TestKafka, eventually, unique};
use tokio::time::Instant;

use super::{DEADLINE, transaction, values};

#[tokio::test]
async fn readers_continue_when_another_node_has_fenced_a_killed_one() {
    let kafka = TestKafka::shared().await;
    let topic = unique("orders");
    kafka.create_topic(&topic, 1).await.unwrap();
    let cluster = TestCluster::builder(kafka.bootstrap()).start().await;
    let victim = (cluster.leader().await + 1) % 3;
    let body = json!({"records": [{"topic": topic, "value": 1}]});
    let client = cluster.client(victim);
    let writing = futures::future::join_all([0; 4].map(async |_| {
        loop {
            drop(transaction(&client, body.clone()).await);
        }
    }));
    // A record behind an open transaction is not visible.
    let open_one = eventually(DEADLINE, "the node has an open transaction", async || {
        transaction(&client, body.clone()).await.expect(200);
        cluster.freeze(victim);
        let marker = unique("marker");
        kafka
            .produce(&topic, [TestRecord::value(marker.clone())])
            .await
            .unwrap();
        let is_open = !values(kafka, &topic).await.contains(&marker);
        if !is_open {
            cluster.unfreeze(victim);
        }
        is_open.then_some(marker)
    });
    let marker = tokio::select! {
        marker = open_one => marker,
        _ = writing => unreachable!(),
    };
    let killed_at = Instant::now();
    cluster.kill(victim).await;
    eventually(DEADLINE, "readers continue", async || {
        values(kafka, &topic).await.contains(&marker)
    })
    .await;
    println!("readers continued {:?} after the kill", killed_at.elapsed());

    // Kafka's own timeout would have ended the transaction too.
    let successor = cluster.node((victim + 1) % 3).admin();
    eventually(DEADLINE, "the next node has fenced the ids", async || {
        let metrics = successor
            .call(Method::GET, "/metrics", ())
            .await
            .expect(200);
        let mut lines = metrics.text.lines();
        lines.any(|line| {
            line.strip_prefix("sluice_transaction_fenced_ids_total ")
                .is_some_and(|it| it != "0")
        })
    })
    .await;
}
