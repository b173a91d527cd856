//! Tests changing and deleting topics in Sluice's own API and with the commands.

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::kafka::TestRecord;
use sluice_tests::{TestQueue, unique};

use super::{DAY, Fixture, Version3, WEEK};
use crate::operations::Shell;

#[tokio::test]
async fn a_team_changes_and_deletes_its_topic() {
    let fixture = Fixture::shared().await;
    let team = fixture.client("team");
    let topic = fixture.create_topic().await;
    let path = format!("/api/topics/{topic}");
    let shown = team.call(Method::GET, &path, ()).await.expect(200);
    assert_eq!(shown["configs"]["unclean.leader.election.enable"], "false");
    assert_eq!(shown["own_configs"], json!(["retention.ms"]));

    let change = json!({"partitions": 4, "configs": {"compression.type": "zstd"}});
    let changed = team.call(Method::PATCH, &path, &change).await.expect(200);
    assert_eq!(changed["partitions"].as_array().unwrap().len(), 4);
    assert!(
        changed.str_field("warning").contains("keys move"),
        "{}",
        changed.text
    );
    assert_eq!(changed["configs"]["compression.type"], "zstd");
    assert_eq!(
        changed["configs"]["retention.ms"], DAY,
        "other settings must stay"
    );
    let audited = fixture.audit_line(&["change_topic", &topic]).await;
    assert_eq!(audited["change"]["configs"], change["configs"]);

    let repeated = team.call(Method::PATCH, &path, &change).await.expect(200);
    assert_eq!(repeated["warning"], Value::Null);
    let record = json!({"records": [{"value": 1, "partition": 3}]});
    let platform = fixture.client("platform");
    platform.produce(&topic, &[], record).await.expect(200);

    let change = json!({"configs": {"compression.type": null, "retention.ms": WEEK}});
    let reset = json!({"reset_configs": ["compression.type"]});
    let changed = team.call(Method::PATCH, &path, reset).await.expect(200);
    let own = changed["own_configs"].as_array().unwrap();
    assert!(!own.contains(&json!("compression.type")), "{own:?}");
    let changed = team.call(Method::PATCH, &path, change).await.expect(200);
    assert_eq!(changed["own_configs"], json!(["retention.ms"]));
    assert_eq!(
        fixture.kafka.topic_setting(&topic, "retention.ms").await,
        WEEK
    );

    team.call(Method::DELETE, &path, ()).await.expect(204);
    team.call(Method::GET, &path, ()).await.expect(404);
    for (method, body) in [(Method::DELETE, Value::Null), (Method::PATCH, json!({}))] {
        let late = team.call(method, &path, body).await;
        late.expect_problem(404, "topic_not_found");
    }
}

#[tokio::test]
async fn pages_have_no_records_that_were_just_deleted_through_sluice() {
    let fixture = Fixture::shared().await;
    let platform = fixture.client("platform");
    let topic = fixture.create_topic().await;
    let path = format!("/api/topics/{topic}");
    let records = format!("{path}/records");
    let start = format!("{records}?timeout_ms=100");
    let start = platform.call(Method::GET, &start, ()).await.expect(200);
    let after = start.str_field("cursor");
    let page = async |timeout_ms: u32| {
        let url = format!("{records}?max_records=1&after={after}&timeout_ms={timeout_ms}");
        platform.call(Method::GET, &url, ()).await
    };
    let written = ["1", "2", "3"].map(TestRecord::value);
    fixture.kafka.produce(&topic, written).await.unwrap();
    for timeout_ms in [30_000, 0] {
        assert_eq!(page(timeout_ms).await.expect(200).records().len(), 1);
    }

    let emptied = platform.call(Method::DELETE, &records, ()).await;
    emptied.expect(204);
    for timeout_ms in [0, 100] {
        let empty = page(timeout_ms).await.expect(200);
        assert!(empty.records().is_empty(), "{}", empty.text);
    }
    platform.call(Method::DELETE, &path, ()).await.expect(204);
    page(100).await.expect_problem(404, "topic_not_found");
}

#[tokio::test]
async fn a_request_for_a_deleted_topic_leaves_its_successor_alone() {
    let fixture = Fixture::shared().await;
    let platform = fixture.client("platform");
    let topic = fixture.create_topic().await;
    let path = format!("/api/topics/{topic}");
    let records = format!("{path}/records");
    let first = platform.call(Method::GET, &path, ()).await.expect(200);
    assert_eq!(first.header("etag"), Some(first.str_field("etag")));
    let of_first = ("if-match", first.str_field("etag"));
    let requests = [
        (Method::PATCH, &path, json!({"partitions": 3}), 200),
        (Method::DELETE, &records, Value::Null, 204),
        (Method::DELETE, &path, Value::Null, 204),
    ];
    for (method, path, body, status) in requests.clone() {
        let sent = platform.call_with_header(method, path, of_first, body);
        sent.await.expect(status);
    }
    let repeated = platform.call_with_header(Method::DELETE, &path, of_first, ());
    repeated.await.expect_problem(404, "topic_not_found");

    let again = json!({"topic": topic, "partitions": 1});
    let created = platform.call(Method::POST, "/api/topics", again).await;
    created.expect(201);
    for (method, path, body, _) in requests {
        let sent = platform.call_with_header(method, path, of_first, body);
        sent.await.expect_problem(412, "precondition_failed");
    }
    let second = platform.call(Method::GET, &path, ()).await.expect(200);
    assert_eq!(second["partitions"].as_array().unwrap().len(), 1);
    platform.call(Method::DELETE, &path, ()).await.expect(204);
}

#[tokio::test]
async fn new_partitions_can_be_described_as_soon_as_they_are_confirmed() {
    let fixture = Fixture::shared().await;
    let platform = fixture.client("platform");
    let path = format!("/api/topics/{}", fixture.create_topic().await);
    let changed = platform
        .call(Method::PATCH, &path, json!({"partitions": 30}))
        .await;
    let changed = changed.expect(200);
    let partitions = changed["partitions"].as_array().unwrap();
    let described = partitions.iter().filter(|it| it["end_offset"] == 0);
    assert_eq!(described.count(), 30, "{}", changed.text);
    platform.call(Method::DELETE, &path, ()).await.expect(204);
}

#[tokio::test]
async fn a_change_that_kafka_refuses_in_part_changes_nothing() {
    let fixture = Fixture::shared().await;
    let platform = fixture.client("platform");
    let path = format!("/api/topics/{}", fixture.create_topic().await);
    let before = platform.call(Method::GET, &path, ()).await.expect(200);
    let long = "x".repeat(40_000);
    for (change, reason) in [
        (
            json!({"partitions": 1, "configs": {"retention.ms": WEEK}}),
            "has 2 partitions",
        ),
        (
            json!({"partitions": 3, "configs": {"retention.ms": "soon"}}),
            "soon",
        ),
        (
            json!({"configs": {"retention.ms": WEEK, "no.such": "1"}}),
            "no.such",
        ),
        (json!({"reset_configs": ["retention.sm"]}), "retention.sm"),
        (json!({"configs": {"": "1"}}), "no setting"),
        (json!({"configs": {"retention.ms": long}}), "32767 bytes"),
    ] {
        let refused = platform.call(Method::PATCH, &path, change).await;
        let refused = refused.expect_problem(422, "topic_refused");
        assert!(refused.text.contains(reason), "{reason}: {}", refused.text);
    }
    let bob = fixture.client("bob");
    for (method, body) in [
        (Method::DELETE, Value::Null),
        (Method::PATCH, json!({"partitions": 3})),
    ] {
        let refused = bob.call(method, &path, body).await;
        refused.expect_problem(403, "kafka_access_denied");
    }
    let after = platform.call(Method::GET, &path, ()).await.expect(200);
    assert_eq!(after.json, before.json);
}

#[tokio::test]
async fn the_bounds_of_a_role_hold_in_every_api() {
    let fixture = Fixture::shared().await;
    let team = fixture.client("team");
    let topic = fixture.create_topic().await;
    let path = format!("/api/topics/{topic}");
    let new = unique("team.new");
    for (mut body, key) in [
        (json!({"partitions": 5}), "max_partitions"),
        (json!({"configs": {"retention.ms": "-1"}}), "topic_configs"),
        (
            json!({"configs": {"retention.ms": "1000"}}),
            "topic_configs",
        ),
        (
            json!({"configs": {"unclean.leader.election.enable": "true"}}),
            "topic_configs",
        ),
    ] {
        let changed = team.call(Method::PATCH, &path, &body).await;
        body["topic"] = json!(new);
        let created = team.call(Method::POST, "/api/topics", &body).await;
        for refused in [changed, created] {
            let refused = refused.expect_problem(403, "topic_change_not_allowed");
            assert!(refused.text.contains(key), "{key}: {}", refused.text);
        }
    }
    let audited = fixture.audit_line(&["create_topic", &new]).await;
    assert_eq!(audited["exceeded"], json!(["max_partitions"]));

    let v3 = Version3::new(team.clone()).await;
    let large = json!({"topic_name": new, "partitions_count": 5});
    team.call(Method::POST, "/admin/topics", &large)
        .await
        .expect(403);
    let compact = json!([{"name": "cleanup.policy", "value": "compact"}]);
    let assigned = json!({"0": [1], "1": [1], "2": [1], "3": [1], "4": [1]});
    let own = format!("/topics/{topic}");
    let retention = format!("{own}/configs/retention.ms");
    for (method, path, body) in [
        (Method::POST, "/topics", large),
        (
            Method::POST,
            "/topics",
            json!({"topic_name": new, "configs": compact}),
        ),
        (
            Method::POST,
            "/topics",
            json!({"topic_name": new, "replicas_assignments": assigned}),
        ),
        (Method::PATCH, &own, json!({"partitions_count": 5})),
        (Method::PUT, &retention, json!({"value": "1000"})),
        (Method::DELETE, &retention, Value::Null),
        (
            Method::POST,
            &format!("{own}/configs:alter"),
            json!({"data": compact}),
        ),
    ] {
        v3.expect_error(method, path, body, 40301, "Your roles")
            .await;
    }
    let several = json!({"data": [{"topic_name": topic, "configs": compact}]});
    let several = v3
        .call(Method::POST, "/topics/-/configs:alter", several)
        .await;
    assert_eq!(several.expect(207)["failures"][0]["error_code"], 40301);

    let change = json!({"partitions": 5, "configs": {"retention.ms": "-1"}});
    let platform = fixture.client("platform");
    platform
        .call(Method::PATCH, &path, &change)
        .await
        .expect(200);
    // What an operator has set is no change, so a team can apply its whole description again.
    team.call(Method::PATCH, &path, &change).await.expect(200);
}

#[tokio::test]
async fn a_topic_of_a_queue_is_deleted_only_by_force() {
    let fixture = Fixture::shared().await;
    let platform = fixture.client("platform");
    let source = fixture.create_topic().await;
    let dead_letters = fixture.create_topic().await;
    let queue = TestQueue::new(&platform, &[&source]);
    let configured = queue.configure(json!({"dead_letter_topic": dead_letters}));
    configured.await.expect(200);
    let v3 = Version3::new(platform.clone()).await;
    for topic in [&source, &dead_letters] {
        let path = format!("/api/topics/{topic}");
        for (principal, may_view) in [("platform", true), ("team", false)] {
            let refused = fixture
                .client(principal)
                .call(Method::DELETE, &path, ())
                .await;
            let refused = refused.expect_problem(409, "topic_in_use");
            assert_eq!(
                refused.text.contains(queue.name()),
                may_view,
                "{}",
                refused.text
            );
        }
        let records = format!("{path}/records");
        let refused = platform.call(Method::DELETE, &records, ()).await;
        refused.expect_problem(409, "topic_in_use");
        let path = format!("/topics/{topic}");
        v3.expect_error(Method::DELETE, &path, Value::Null, 409, queue.name())
            .await;
    }
    let compact = json!({"configs": {"cleanup.policy": "compact"}});
    let path = format!("/api/topics/{dead_letters}");
    let refused = platform.call(Method::PATCH, &path, &compact).await;
    refused.expect_problem(409, "topic_in_use");
    let log = format!("__sluice-deliveries-{}", queue.name());
    fixture.kafka.partition_count(&log).await.unwrap();
    let hidden = format!("/api/topics/{log}?force=true");
    let hidden = platform.call(Method::DELETE, &hidden, ()).await;
    hidden.expect_problem(404, "topic_not_found");

    let shell = Shell(&fixture.node, Some(fixture.access.key("platform")));
    let delete = format!("topics delete {source}");
    shell.expect(&delete, 64, "add --yes").await;
    shell
        .expect(&format!("{delete} --yes"), 1, "add --force")
        .await;
    shell
        .expect(&format!("{delete} --yes --force"), 0, "is deleted")
        .await;
    queue.delete().await.expect(204);
    platform.call(Method::DELETE, &path, ()).await.expect(204);
}

#[tokio::test]
async fn a_topic_is_emptied_and_its_offsets_go_on() {
    let fixture = Fixture::shared().await;
    let platform = fixture.client("platform");
    let topic = fixture.create_topic().await;
    let path = format!("/api/topics/{topic}/records");
    let latest = format!("/messages/{topic}");
    let write = async || {
        let records =
            json!({"records": [{"value": 1, "partition": 0}, {"value": 2, "partition": 1}]});
        platform.produce(&topic, &[], records).await.expect(200)
    };
    write().await;
    let before = platform.call(Method::GET, &latest, ()).await.expect(200);
    assert!(before.text.contains("offset"), "{}", before.text);
    let refused = fixture.client("bob").call(Method::DELETE, &path, ()).await;
    refused.expect_problem(403, "kafka_access_denied");

    let shell = Shell(&fixture.node, Some(fixture.access.key("platform")));
    let empty = format!("topics empty {topic}");
    shell.expect(&empty, 64, "add --yes").await;
    shell
        .expect(&format!("{empty} --yes"), 0, "are deleted")
        .await;
    fixture.audit_line(&["empty_topic", &topic, "\"ok\""]).await;
    for reading in [&latest, &format!("{path}?from=earliest")] {
        let after = platform.call(Method::GET, reading, ()).await.expect(200);
        assert!(
            !after.text.contains("\"value\""),
            "{reading}: {}",
            after.text
        );
    }
    assert_eq!(write().await["offsets"][1]["offset"], 1);

    let compacted = unique("compacted");
    let body = json!({"topic": compacted, "configs": {"cleanup.policy": "compact"}});
    platform
        .call(Method::POST, "/api/topics", body)
        .await
        .expect(201);
    let path = format!("/api/topics/{compacted}/records");
    let refused = platform.call(Method::DELETE, &path, ()).await;
    refused.expect_problem(422, "topic_refused");
}

#[tokio::test]
async fn the_command_says_that_keys_move_before_it_adds_partitions() {
    let fixture = Fixture::shared().await;
    let shell = Shell(&fixture.node, Some(fixture.access.key("platform")));
    let topic = fixture.create_topic().await;
    let grow = format!("topics change {topic} --partitions 3");
    shell.expect(&grow, 64, "keys move").await;
    assert_eq!(fixture.kafka.partition_count(&topic).await.unwrap(), 2);
    let grow = format!("{grow} --config segment.ms={WEEK} --reset retention.ms --yes");
    let printed = shell.expect(&grow, 0, "segment.ms 604800000 topic").await;
    assert!(printed.contains(" retention.ms -1 brokers"), "{printed}");
    assert_eq!(fixture.kafka.partition_count(&topic).await.unwrap(), 3);
}
