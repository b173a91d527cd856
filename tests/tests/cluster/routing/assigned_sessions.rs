//! Tests manually assigned sessions, which need a lease, while no majority of the nodes is
//! reachable.

use reqwest::Method;
use serde_json::json;
use sluice_tests::{
    ApiClient, ApiResult, TestCluster, TestKafka, kafka::TestRecord, partition_offsets,
};

use crate::cluster::routing::no_majority::{MajorityLoss, has_lease, wait_until_lease_ends};
use crate::cluster::routing::{
    create_session_at, create_topic, poll_body, spec, start_three, wait_until_polling,
};

/// A session with a manual assignment. It has read and committed ten of twenty records.
struct ManualSession {
    topic: String,
    group: String,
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
        let described = client.describe(&id).await.expect(200);
        let group = described.str_field("group_id").to_owned();
        Self {
            topic,
            group,
            id,
            owner,
        }
    }

    /// Sends a request with a deadline of one second. Without it, the request would wait until the
    /// session is served again.
    async fn send_within_second(
        &self,
        client: &ApiClient,
        method: Method,
        kind: &str,
    ) -> ApiResult {
        let request = client.request(method, &format!("/api/consumers/{}/{kind}", self.id));
        client
            .send(request.header("x-request-timeout-ms", 1_000))
            .await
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

#[tokio::test]
#[ignore = "the simulation covers it: make soak"]
async fn an_assigned_session_is_served_while_the_lease_lasts_and_no_longer() {
    let kafka = TestKafka::shared().await;
    let cluster = start_three(kafka).await;
    let session = ManualSession::start(&cluster, kafka, |_| true).await;
    let client = cluster.client(session.owner);
    MajorityLoss::Killed.begin(&cluster, session.owner).await;
    let mut served = 0;
    loop {
        let had_lease = has_lease(&client).await;
        let polled = client.consume(&session.id, poll_body(0)).await;
        if polled.status() != Some(200) {
            polled.expect_problem(503, "no_quorum");
            assert!(
                !has_lease(&client).await,
                "a poll was refused in spite of a lease"
            );
            break;
        }
        assert!(had_lease, "a poll was answered without a lease");
        served += 1;
    }
    assert!(served > 0, "the lease lasts longer than the majority");
    for (method, kind) in [
        (Method::POST, "commit"),
        (Method::POST, "consume"),
        (Method::GET, "position"),
        (Method::GET, "assignment"),
    ] {
        let asked = session.send_within_second(&client, method, kind).await;
        asked.expect_problem(503, "no_quorum");
    }
    let committed = kafka.committed(&session.group, &session.topic).await;
    assert_eq!(committed.unwrap(), [(0, 10)].into());
    MajorityLoss::Killed.end(&cluster, session.owner).await;
    session.check_continues(&client).await;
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
        let (client, id) = (client.clone(), session.id.clone());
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
