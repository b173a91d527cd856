//! Tests manually assigned sessions, which need a lease, while no majority of the nodes is
//! reachable.

use serde_json::json;
use sluice_tests::{ApiClient, TestCluster, TestKafka, kafka::TestRecord, partition_offsets};

use crate::cluster::routing::no_majority::{MajorityLoss, wait_until_lease_ends};
use crate::cluster::routing::{
    create_session_at, create_topic, poll_body, spec, start_three, wait_until_polling,
};

/// A session with a manual assignment. It has read and committed ten of twenty records.
struct ManualSession {
    topic: String,
    id: String,
    owner: usize,
}

impl ManualSession {
    async fn start(
        cluster: &TestCluster,
        kafka: &TestKafka,
        is_wanted: impl Fn(usize) -> bool,
    ) -> Self {
        let topic = create_topic(kafka, 20).await;
        let spec = || spec(&topic, &json!({}));
        let (id, owner) = create_session_at(cluster, 0, spec, is_wanted).await;
        let client = cluster.client(owner);
        let assign = json!({"topics": {&topic: [0]}});
        client.assign(&id, assign).await.expect(200);
        let polled = client.consume(&id, poll_body(20_000)).await.expect(200);
        assert_eq!(polled.records().len(), 10);
        client.commit(&id, ()).await.expect(200);
        Self { topic, id, owner }
    }

    async fn check_continues(&self, client: &ApiClient) {
        let polled = client
            .consume(&self.id, poll_body(20_000))
            .await
            .expect(200);
        assert_eq!(
            partition_offsets(polled.records())[0],
            (0, 10),
            "committed records do not come again"
        );
        client.delete(&self.id).await.expect(204);
    }
}

/// The records arrive after the end of the lease, so the poll must not return them.
#[tokio::test]
#[ignore = "a variant of a faster test: make soak"]
async fn a_poll_of_an_assigned_session_that_outlasts_the_lease_gets_no_records() {
    let kafka = TestKafka::shared().await;
    let cluster = start_three(kafka).await;
    let leader = cluster.leader().await;
    let session = ManualSession::start(&cluster, kafka, |at| at == leader).await;
    let client = cluster.client(session.owner);
    let polled = client
        .consume(&session.id, poll_body(20_000))
        .await
        .expect(200);
    assert_eq!(polled.records().len(), 10);
    let polling = tokio::spawn({
        let client = client.clone();
        let id = session.id.clone();
        async move { client.consume(&id, poll_body(10_000)).await }
    });
    wait_until_polling(&client, &session.id).await;
    MajorityLoss::CutOff.begin(&cluster, session.owner).await;
    wait_until_lease_ends(&client).await;
    let record = [TestRecord::value("late")];
    kafka.produce(&session.topic, record).await.unwrap();
    polling.await.unwrap().expect_problem(503, "no_quorum");
    MajorityLoss::CutOff.end(&cluster, session.owner).await;
    session.check_continues(&client).await;
}
