//! Tests who may work on a queue, view it and manage it.

use serde_json::{Value, json};
use sluice_tests::kafka::TestRecord;
use sluice_tests::queue::ReceiptOutcome::Confirmed;
use sluice_tests::{AccessFile, TestKafka, TestNode, TestQueue, eventually, unique};

use super::{DEADLINE, NodeWithRules, create_topic};
use crate::queues::log_topic;

#[tokio::test]
async fn without_the_right_for_its_name_nobody_learns_whether_a_queue_exists() {
    let node = NodeWithRules::shared().await;
    let topic = create_topic("billing", 0).await;
    let name = unique("billing-queue");
    let queue = TestQueue::named(&node.client("billing"), &name, &[&topic]);
    queue.configure(json!({})).await.expect(200);

    let shop = node.client("shop");
    let nothing = TestQueue::named(&shop, &unique("billing-queue"), &[&topic]);
    for queue in [queue.through(&shop), nothing] {
        for (refused, key) in [
            (queue.describe().await, "view_queues"),
            (queue.delete().await, "manage_queues"),
            (queue.configure(json!({})).await, "manage_queues"),
            (queue.post("receive", json!({})).await, "groups"),
            // The rights come first: these receipts are not valid.
            (queue.post("ack", json!({"receipts": []})).await, "groups"),
        ] {
            let refused = refused.expect_problem(403, "access_denied");
            assert_eq!(refused["missing"], json!([{key: queue.name()}]));
        }
    }
}

#[tokio::test]
async fn a_worker_only_works_and_only_a_writer_creates_a_dead_letter_topic() {
    let kafka = TestKafka::shared().await;
    let topic = create_topic("billing", 1).await;
    let rules = r#"
        [role.owner]
        read = ["billing.*"]
        write = ["jobs-*"]
        groups = ["jobs-*"]
        manage_queues = ["jobs-*"]
        [role.reader]
        read = ["billing.*"]
        groups = ["jobs-*"]
        manage_queues = ["jobs-*"]
        [role.worker]
        read = ["billing.*"]
        groups = ["jobs-*"]
        deny = ["jobs-*"]
        [role.scaler]
        view_queues = ["jobs-*"]
    "#;
    let principals = ["owner", "reader", "worker", "scaler"];
    let access = AccessFile::create(&principals, rules).unwrap();
    let node = TestNode::builder().kafka(kafka).access(&access);
    let node = node.env("SLUICE_AUDIT__FILE", "audit.log");
    let node = node.env("SLUICE_AUDIT__INTERVAL", "1s").start().await;
    let name = unique("jobs");
    let letters = format!("{name}.dead-letters");
    let [owner, reader, worker, scaler] = principals.map(|principal| {
        TestQueue::named(&access.client(principal, &node.client()), &name, &[&topic])
    });
    let missing = |refused: sluice_tests::ApiResult| {
        refused.expect_problem(403, "access_denied")["missing"].clone()
    };
    let write = json!({"write": letters});
    let manage = json!({"manage_queues": name});
    let create = owner.receive_body(&json!({"timeout_ms": 0}));

    assert_eq!(missing(reader.configure(json!({})).await), json!([write]));
    assert_eq!(
        missing(reader.post("receive", create.clone()).await),
        json!([write])
    );
    assert_eq!(
        missing(worker.post("receive", create).await),
        json!([write, manage])
    );
    assert_eq!(kafka.partition_count(&letters).await.unwrap(), 0);

    let messages = owner.receive_count(1, json!({})).await;
    owner.configure(json!({})).await.expect(200);
    // A worker may name the topics of a queue that exists, and needs no right for its dead letters.
    assert_eq!(worker.receive(json!({"timeout_ms": 0})).await, []);
    assert_eq!(
        worker.finish("reject", &messages, json!({})).await,
        [Confirmed]
    );
    eventually(DEADLINE, "the dead letter is written", async || {
        let shown = scaler.describe().await.expect(200);
        (shown["dead_letters"] == 1).then_some(()).ok_or(shown)
    })
    .await;
    for queue in [&worker, &scaler] {
        assert_eq!(missing(queue.configure(json!({})).await), json!([manage]));
        assert_eq!(missing(queue.delete().await), json!([manage]));
        for action in [
            "retry",
            "pause",
            "resume",
            "purge",
            "redrive",
            "discard",
            "replay",
            "hand-over",
            "messages/run",
            "messages/take-back",
            "messages/reject",
        ] {
            assert_eq!(
                missing(queue.post(action, json!({})).await),
                json!([manage])
            );
        }
    }
    for queue in [&owner, &worker] {
        queue.get("messages?key=k").await.expect(200);
    }
    worker.post("cancel", json!({"key": "k"})).await.expect(200);
    let range = json!({"topic": topic, "partition": 0, "offset": 0, "until_offset": 9});
    for many in [json!({"all": true}), range] {
        assert_eq!(missing(worker.post("cancel", many).await), json!([manage]));
    }
    let refused = scaler.get("dead-letters").await;
    assert_eq!(missing(refused), json!([{"groups": name}]));
    let replay = json!({"from": "earliest", "until": "latest", "key": "secret-key"});
    owner.post("replay", replay).await.expect(200);
    let letter = json!({"topic": topic, "partition": 0, "offset": 0});
    owner.post("discard", letter).await.expect(200);
    owner.post("retry", json!({})).await.expect(200);
    owner.post("pause", json!({})).await.expect(204);
    owner.post("purge", json!({})).await.expect(204);
    assert_eq!(
        missing(worker.describe().await),
        json!([{"view_queues": name}])
    );
    assert_eq!(
        missing(scaler.post("receive", json!({})).await),
        json!([{"groups": name}])
    );

    eventually(
        DEADLINE,
        "the audit log names the dead-letter topic, and the discarded one",
        async || {
            let log = std::fs::read_to_string(node.folder().join("audit.log")).unwrap_or_default();
            let lines = log
                .lines()
                .filter_map(|line| serde_json::from_str(line).ok());
            let lines: Vec<Value> = lines.collect();
            let names_it = |action: &str| {
                let mut own = lines.iter().filter(|line| line["principal"] == "owner");
                own.any(|line| {
                    line["action"] == action && line["topics"] == json!([letters, topic])
                })
            };
            let has = |name: &str, value: Value| lines.iter().any(|line| line[name] == value);
            (names_it("receive")
                && names_it("configure_queue")
                && has("action", json!("retry_queue"))
                && has("action", json!("pause_queue"))
                && has("action", json!("purge_queue"))
                && has("action", json!("replay_queue"))
                && !log.contains("secret-key")
                && has(
                    "selection",
                    json!({"topic": topic, "partition": 0, "offset": 0, "dry_run": false}),
                ))
            .then_some(())
            .ok_or(log)
        },
    )
    .await;
}

const OWNER_AND_MANAGER: &str = r#"
    [role.owner]
    read = ["shop.*", "billing.*"]
    write = ["jobs-*"]
    groups = ["jobs-*"]
    manage_queues = ["jobs-*"]
    [role.manager]
    read = ["shop.*"]
    manage_queues = ["jobs-*"]
"#;

#[tokio::test]
async fn a_manager_cannot_read_or_end_the_messages_of_a_denied_topic_that_was_taken_out() {
    let open = create_topic("shop", 0).await;
    let secret = create_topic("billing", 1).await;
    let access = AccessFile::create(&["owner", "manager"], OWNER_AND_MANAGER).unwrap();
    let node = TestNode::builder().kafka(TestKafka::shared().await);
    let node = node.access(&access).start().await;
    let owner = TestQueue::named(
        &access.client("owner", &node.client()),
        &unique("jobs"),
        &[&open, &secret],
    );
    let client = access.client("manager", &node.client());
    let manager = owner.through(&client);
    let messages = owner.receive_count(1, json!({})).await;
    owner
        .finish("release", &messages, json!({"delay_ms": 0}))
        .await;
    let without_secret = json!({"topics": [open]});
    owner.configure(without_secret.clone()).await.expect(200);

    let replay = format!("{}/replays/any", manager.path());
    for refused in [
        manager.post("purge", json!({})).await,
        manager.post("retry", json!({})).await,
        manager.post("hand-over", json!({})).await,
        client.call(reqwest::Method::DELETE, &replay, ()).await,
        manager.delete().await,
    ] {
        let problem = refused.expect_problem(403, "access_denied");
        assert!(!problem.text.contains(&secret), "{}", problem.text);
    }
    let range = json!({"topic": secret, "partition": 0, "offset": 0, "until_offset": 9});
    let position = json!({"topic": secret, "partition": 0, "offset": 0});
    for refused in [
        manager
            .get(&format!("messages?topic={secret}&partition=0&offset=0"))
            .await,
        manager.post("messages/reject", position.clone()).await,
        manager.post("discard", position.clone()).await,
        manager.post("cancel", position).await,
        manager.post("cancel", range).await,
    ] {
        refused.expect_problem(422, "invalid_field");
    }
    assert_eq!(
        manager.get("messages").await.expect(200)["messages"],
        json!([])
    );
    let cancelled = manager.post("cancel", json!({"all": true})).await;
    assert_eq!(cancelled.expect(200)["cancelled"], 0);

    owner.configure(json!({})).await.expect(200);
    owner.ack(&owner.receive_count(1, json!({})).await).await;
    owner.configure(without_secret).await.expect(200);
    manager.delete().await.expect(204);
}

#[tokio::test]
async fn a_manager_cannot_delete_a_damaged_log_that_may_have_messages_of_a_denied_topic() {
    let kafka = TestKafka::shared().await;
    let open = create_topic("shop", 0).await;
    let secret = create_topic("billing", 1).await;
    let access = AccessFile::create(&["owner", "manager"], OWNER_AND_MANAGER).unwrap();
    let node = TestNode::builder()
        .kafka(kafka)
        .access(&access)
        .start()
        .await;
    let client = access.client("owner", &node.client());
    let owner = TestQueue::named(&client, &unique("jobs"), &[&open, &secret]);
    let manager = owner.through(&access.client("manager", &node.client()));
    let messages = owner.receive_count(1, json!({})).await;
    owner.configure(json!({"topics": [open]})).await.expect(200);

    let log = log_topic(owner.name());
    let damage = TestRecord::value("unknown").key("k").partition(0);
    kafka.produce(&log, [damage]).await.unwrap();
    // The queue finds the record when it writes next.
    owner.finish("release", &messages, json!({})).await;
    eventually(DEADLINE, "the log is unusable", async || {
        let shown = owner.describe().await.expect(200);
        shown.text.contains("the delivery log cannot be used")
    })
    .await;

    let refused = manager.delete().await;
    let refused = refused.expect_problem(503, "delivery_log_unusable");
    assert!(refused.text.contains(&log), "{}", refused.text);

    kafka.delete_topic(&log).await.unwrap();
    manager.delete().await.expect(204);
}

#[tokio::test]
async fn a_denial_of_a_topic_covers_its_dead_letters() {
    let kafka = TestKafka::shared().await;
    let cards = create_topic("cards", 1).await;
    let letters = create_topic("failed", 0).await;
    let rules = r#"
        [role.owner]
        read = ["*"]
        write = ["*"]
        groups = ["*"]
        manage_queues = ["*"]
        [role.analyst]
        read = ["*"]
        groups = ["*"]
        deny = ["cards*"]
    "#;
    let access = AccessFile::create(&["owner", "analyst"], rules).unwrap();
    let node = TestNode::builder().kafka(kafka).access(&access);
    let node = node.start().await;
    let analyst = access.client("analyst", &node.client());
    let session = json!({"group_id": unique("g"), "topics": [letters]});
    let id = super::subscribe(&analyst, &session).await;

    let queue = TestQueue::new(&access.client("owner", &node.client()), &[&cards]);
    let configured = queue.configure(json!({"dead_letter_topic": letters})).await;
    configured.expect(200);
    eventually(DEADLINE, "the open session is refused", async || {
        let polled = analyst.consume(&id, json!({"timeout_ms": 0})).await;
        (polled.status() == Some(403)).then_some(()).ok_or(polled)
    })
    .await;
    let path = format!("/messages/{letters}");
    let refused = analyst.call(reqwest::Method::GET, &path, ()).await;
    let refused = refused.expect_problem(403, "access_denied");
    assert_eq!(refused["missing"], json!([{"read": letters}]));

    // The second topic shows when the node has seen the change.
    let orders = create_topic("orders", 0).await;
    let others = create_topic("failed", 0).await;
    let changed = json!({"topics": [orders], "dead_letter_topic": letters});
    queue.configure(changed).await.expect(200);
    let later = TestQueue::new(&access.client("owner", &node.client()), &[&cards]);
    let configured = later.configure(json!({"dead_letter_topic": others})).await;
    configured.expect(200);
    eventually(DEADLINE, "the later queue is known", async || {
        let path = format!("/messages/{others}");
        let read = analyst.call(reqwest::Method::GET, &path, ()).await;
        (read.status() == Some(403)).then_some(()).ok_or(read)
    })
    .await;
    let refused = analyst.call(reqwest::Method::GET, &path, ()).await;
    refused.expect_problem(403, "access_denied");
}
