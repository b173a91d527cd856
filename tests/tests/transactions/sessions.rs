//! Tests that a session writes the output of each input once.

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::kafka::{ApiKey, TestRecord};
use sluice_tests::{ApiResponse, ApiResult, TestNode, TestSession, TestTopic, eventually};

use super::{
    DEADLINE, LATE_REQUESTS, expect_values, insist, node_behind_proxy, with_late_request,
    write_and_commit,
};

/// A session that reads the values 0 to 19, and a topic for their copies.
struct Copying {
    input: TestTopic,
    output: TestTopic,
    session: TestSession,
}

impl Copying {
    async fn start(options: Value) -> Self {
        Self::start_on(TestNode::shared().await, options).await
    }

    async fn start_on(node: &TestNode, mut options: Value) -> Self {
        options["value_format"] = json!("json");
        let input = TestTopic::create_for_node(node, 1, &[]).await;
        let output = TestTopic::create(1).await;
        input
            .produce((0..20).map(|n| TestRecord::value(n.to_string())))
            .await;
        let session = input.subscribe(options).await;
        Self {
            input,
            output,
            session,
        }
    }

    /// Polls until a response has records.
    async fn poll(&self, after: Option<&ApiResponse>, max_records: usize) -> ApiResponse {
        let after = after.map(|response| response.str_field("cursor"));
        eventually(DEADLINE, "there are records", async || {
            let polled = self
                .session
                .poll(json!({"max_records": max_records, "after": after}))
                .await;
            (!polled.records().is_empty()).then_some(polled)
        })
        .await
    }

    async fn send(&self, polled: &ApiResponse) -> ApiResult {
        let copy = |record: &Value| json!({"topic": self.output.name(), "value": record["value"]});
        let records: Vec<_> = polled.records().iter().map(copy).collect();
        let body = json!({"cursor": polled["cursor"], "records": records});
        write_and_commit(self.input.client(), self.session.id(), body).await
    }

    async fn copy(&self, polled: &ApiResponse, outcome: &str) -> ApiResponse {
        let response = self.send(polled).await.expect(200);
        assert_eq!(response["outcome"], outcome);
        response
    }

    /// Copies the next record, whatever fails meanwhile.
    async fn copy_next(&self) {
        eventually(DEADLINE, "the record is copied", async || {
            let polled = self.poll(None, 1).await;
            insist(async || self.send(&polled).await).await["outcome"] != "superseded"
        })
        .await;
    }

    async fn expect(&self, values: &[&str], committed: i64) {
        expect_values(self.output.kafka(), self.output.name(), values).await;
        self.session.wait_for_commits([(0, committed)]).await;
    }
}

#[tokio::test]
async fn a_repeated_request_writes_nothing() {
    let copying = Copying::start(json!({})).await;
    let first = copying
        .poll(Some(&copying.session.subscribe_response), 1)
        .await;
    let written = copying.copy(&first, "written").await;
    assert_eq!(written["offsets"][0]["offset"], 0);
    let repeated = copying.copy(&first, "repeated").await;
    assert_eq!(
        (&repeated["cursor"], &repeated["offsets"]),
        (&first["cursor"], &Value::Null)
    );

    // Input without output.
    let second = copying.poll(Some(&repeated), 1).await;
    let body = json!({"cursor": second["cursor"], "records": []});
    let skipped = write_and_commit(copying.input.client(), copying.session.id(), body).await;
    assert_eq!(skipped.expect(200)["outcome"], "written");
    let late = copying.copy(&first, "superseded").await;
    copying
        .copy(&copying.poll(Some(&late), 1).await, "written")
        .await;
    copying.expect(&["0", "2"], 3).await;
}

#[tokio::test]
async fn two_clients_of_one_session_write_each_output_once() {
    let copying = Copying::start(json!({})).await;
    let start = Some(&copying.session.subscribe_response);
    // The responses overlap, and the longer one comes second.
    let short = copying.poll(start, 1).await;
    let long = copying.poll(start, 3).await;
    assert_eq!(long.records().len(), 3);
    copying.copy(&short, "written").await;
    copying.copy(&long, "superseded").await;

    // Without `after`, each client gets other records. The later ones must not be committed first.
    let earlier = copying.poll(None, 1).await;
    let later = copying.poll(None, 1).await;
    copying.copy(&later, "superseded").await;
    copying.copy(&earlier, "written").await;
    copying.expect(&["0", "1"], 2).await;
}

#[tokio::test]
async fn a_client_that_polls_ahead_cannot_commit_past_a_response_without_output() {
    let copying = Copying::start(json!({})).await;
    let first = copying.poll(None, 1).await;
    let second = copying.poll(Some(&first), 1).await;
    copying.copy(&second, "superseded").await;
    // The session has gone back, and this cursor moves it ahead again.
    let third = copying.poll(Some(&second), 1).await;
    copying.copy(&third, "superseded").await;
    for polled in [&first, &second, &third] {
        copying.copy(polled, "written").await;
    }
    copying.expect(&["0", "1", "2"], 3).await;
}

#[tokio::test]
async fn records_are_processed_again_after_a_seek() {
    let copying = Copying::start(json!({})).await;
    copying.copy(&copying.poll(None, 1).await, "written").await;
    let before = copying.poll(None, 1).await;
    let seek = json!({"topic": copying.input.name(), "offset": "earliest"});
    copying.session.seek(seek).await.expect(200);
    copying.copy(&before, "superseded").await;
    let again = copying.poll(None, 1).await;
    copying.copy(&again, "written").await;
    copying.copy(&again, "repeated").await;
    copying.expect(&["0", "0"], 1).await;
}

#[tokio::test]
async fn input_from_before_a_rebalance_is_read_again() {
    let copying = Copying::start(json!({"assignment_strategy": "range"})).await;
    let polled = copying.poll(None, 1).await;
    let other = json!({"assignment_strategy": "range", "group_id": copying.session.group()});
    copying.input.subscribe(other).await.delete().await;
    let superseded = copying.copy(&polled, "superseded").await;
    eventually(DEADLINE, "the group is stable", async || {
        let polled = copying.poll(Some(&superseded), 1).await;
        copying.send(&polled).await.expect(200)["outcome"] == "written"
    })
    .await;
    copying.expect(&["0"], 1).await;
}

#[tokio::test]
async fn a_refused_record_commits_nothing() {
    let mut copying = Copying::start(json!({})).await;
    let polled = copying.poll(None, 1).await;
    let compacted = TestTopic::create_with(1, &[("cleanup.policy", "compact")]).await;
    let output = std::mem::replace(&mut copying.output, compacted);
    copying
        .send(&polled)
        .await
        .expect_problem(422, "invalid_record");
    copying.output = output;
    copying.copy(&polled, "written").await;
    copying.expect(&["0"], 1).await;
}

#[tokio::test]
async fn what_could_break_the_promise_is_refused_with_the_setting() {
    for (options, setting) in [
        (json!({"auto_commit": true}), "auto_commit=false"),
        (
            json!({"isolation_level": "read_uncommitted"}),
            "read_committed",
        ),
        (json!({}), "partitions that the group assigns"),
    ] {
        let copying = Copying::start(options.clone()).await;
        let client = copying.input.client();
        let id = copying.session.id();
        if options == json!({}) {
            let records = json!([{"topic": copying.output.name(), "value": 1}]);
            for cursor in [&copying.session.subscribe_response["cursor"], &json!("x")] {
                let refused =
                    write_and_commit(client, id, json!({"cursor": cursor, "records": records}));
                let refused = refused.await.expect_problem(422, "invalid_field");
                assert_eq!(refused["errors"][0]["field"], "cursor");
            }
            let partitions = json!({"topics": {copying.input.name(): [0]}});
            client.assign(id, partitions).await.expect(200);
        }
        let refused = copying.send(&copying.poll(None, 1).await).await;
        let refused = refused.expect_problem(409, "session_not_transactional");
        assert!(
            refused.str_field("detail").contains(setting),
            "{}",
            refused.text
        );
    }
}

#[tokio::test]
async fn a_group_whose_offsets_are_gone_writes_nothing_until_they_are_reset() {
    let mut copying = Copying::start(json!({})).await;
    copying.copy_next().await;
    copying.session.delete().await;
    let group = copying.session.group().to_owned();
    // This removes the offsets as their expiry does.
    eventually(DEADLINE, "the group is empty and deleted", async || {
        copying.input.kafka().delete_group(&group).await
    })
    .await;

    let options = json!({"group_id": group, "value_format": "json"});
    copying.session = copying.input.subscribe(options.clone()).await;
    let start = &copying.session.subscribe_response["cursor"];
    let empty = json!({"cursor": start, "records": []});
    let refused = write_and_commit(copying.input.client(), copying.session.id(), empty).await;
    refused.expect_problem(422, "no_committed_offset");
    let refused = copying.send(&copying.poll(None, 1).await).await;
    let refused = refused.expect_problem(422, "no_committed_offset");
    assert!(refused.str_field("detail").contains("reset-offsets"));
    copying.session.delete().await;

    let path = format!("/api/groups/{group}/reset-offsets");
    let reset = json!({"offsets": {copying.input.name(): {"0": 1}}, "create": true});
    let admin = TestNode::shared().await.admin();
    eventually(DEADLINE, "the offsets are reset", async || {
        let response = admin.call(Method::POST, &path, &reset).await;
        response.status() == Some(200) && response.response()["complete"] == true
    })
    .await;
    copying.session = copying.input.subscribe(options).await;
    copying.copy_next().await;
    copying.expect(&["0", "1"], 2).await;
}

#[tokio::test]
async fn a_late_request_does_not_touch_the_next_transaction() {
    let (node, proxy) = node_behind_proxy().await;
    let copying = Copying::start_on(&node, json!({})).await;
    let mut copied = Vec::new();
    // Without a failure, and with these pauses, the node needs only one producer.
    for requests in &LATE_REQUESTS[1..] {
        with_late_request(&proxy, *requests, async || {
            copying.copy_next().await;
            copied.push(copied.len().to_string());
            let expected: Vec<&str> = copied.iter().map(String::as_str).collect();
            copying.expect(&expected, copied.len() as i64).await;
        })
        .await;
    }
}

#[tokio::test]
async fn a_late_plain_commit_does_not_undo_a_transaction() {
    let (node, proxy) = node_behind_proxy().await;
    let copying = Copying::start_on(&node, json!({})).await;
    let skipped = json!({"cursor": copying.poll(None, 1).await["cursor"]});
    let late = proxy.hold_request(ApiKey::OffsetCommit, "");
    late.reset_client();
    insist(async || copying.session.commit(&skipped).await).await;
    copying.copy_next().await;
    copying.expect(&["1"], 2).await;
    late.deliver().await;
    copying.expect(&["1"], 2).await;
}
