//! Tests the commands that are clients of a node, as somebody on call would use them.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::process::Stdio;

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::node_binary::node_binary;
use sluice_tests::{AccessFile, TestKafka, TestNode, TestQueue, TestTopic, eventually, unique};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use super::{DEADLINE, node, subscribe, topic};

/// A shell whose environment names an admin port and a key.
pub(crate) struct Shell<'a>(pub(crate) &'a TestNode, pub(crate) Option<&'a str>);

impl Shell<'_> {
    async fn spawn(&self, line: &str) -> Child {
        Command::new(node_binary().await.unwrap())
            .args(line.split(' '))
            .env("SLUICE_ADMIN_URL", self.0.admin_url())
            .envs(self.1.map(|key| ("SLUICE_API_KEY", key)))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap()
    }

    /// Returns the exit status, and both outputs with single spaces between words.
    pub(crate) async fn pipe(&self, input: &str, line: &str) -> (i32, String) {
        let mut child = self.spawn(line).await;
        let mut stdin = child.stdin.take().unwrap();
        stdin.write_all(input.as_bytes()).await.unwrap();
        drop(stdin);
        let output = timeout(DEADLINE, child.wait_with_output()).await;
        let output = output.unwrap().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        let words = Vec::from_iter(text.split_whitespace());
        (output.status.code().unwrap(), words.join(" "))
    }

    pub(crate) async fn expect(&self, line: &str, status: i32, text: &str) -> String {
        let (actual, printed) = self.pipe("", line).await;
        let is_expected = actual == status && printed.contains(text);
        assert!(is_expected, "{line}: {actual}: {printed}");
        printed
    }

    /// Repeats a command until it prints a text, and returns its exit status.
    pub(crate) async fn wait_for(&self, line: &str, text: &str) -> i32 {
        eventually(DEADLINE, text, async || {
            let (status, printed) = self.pipe("", line).await;
            printed.contains(text).then_some(status).ok_or(printed)
        })
        .await
    }
}

#[tokio::test]
async fn a_topic_of_the_dev_broker_is_created_written_and_followed() {
    // The broker is in another process than the nodes.
    let dev = TestNode::builder().subcommand("dev").arg("--nodes=2");
    let dev = dev.start().await;
    let shell = Shell(&dev, None);
    let create = "topics create notes --partitions 2";
    shell.expect(create, 0, "1 0 0").await;
    shell.expect(create, 1, "topic_exists").await;
    let large = "topics create large --partitions 101";
    shell.expect(large, 64, "1 to 100 partitions").await;
    shell.expect("topics list", 0, "notes 2").await;

    let produce = "produce notes --key-separator =";
    let written = shell.pipe("a=1.50\na=two\n", produce).await;
    assert_eq!(written, (0, "Records written: 2.".to_owned()));
    let all = "follow notes --key a --until latest";
    shell.expect(all, 0, r#"/0 "a" 1.50"#).await;
    for none in ["--key b --until latest", "--until 1h"] {
        assert_eq!(
            shell.expect(&format!("follow notes {none}"), 0, "").await,
            ""
        );
    }

    let mut following = shell.spawn("follow notes --last 1 --json").await;
    let mut lines = BufReader::new(following.stdout.take().unwrap()).lines();
    for expected in ["two", "three"] {
        let line = timeout(DEADLINE, lines.next_line()).await.unwrap().unwrap();
        let record: Value = serde_json::from_str(&line.unwrap()).unwrap();
        assert_eq!(record["value"], expected);
        if expected == "two" {
            assert_eq!(shell.pipe("a=three", produce).await.0, 0);
        }
    }
    // Like `head`. No further record comes.
    drop(lines);
    let ended = timeout(DEADLINE, following.wait()).await.unwrap();
    assert!(ended.unwrap().success());

    shell.expect("completions bash", 0, "redrive").await;
}

#[tokio::test]
async fn a_command_whose_output_cannot_be_written_fails() {
    let node = node().await;
    for line in ["topics list --json", "config reference", "--help"] {
        let child = Command::new(node_binary().await.unwrap())
            .args(line.split(' '))
            .env("SLUICE_ADMIN_URL", node.admin_url())
            .stdout(File::create("/dev/full").unwrap())
            .stderr(Stdio::piped())
            .spawn();
        let output = child.unwrap().wait_with_output().await.unwrap();
        assert_eq!(output.status.code(), Some(74), "{line}");
        assert!(output.stderr.starts_with(b"cannot write the output"));
    }
}

#[tokio::test]
async fn on_an_exposed_admin_port_only_commands_with_the_token_file_work() {
    let folder = tempfile::tempdir().unwrap();
    let token = folder.path().join("token");
    let wrong = folder.path().join("wrong");
    std::fs::write(&wrong, "0".repeat(32)).unwrap();
    let node = TestNode::builder()
        .kafka(TestKafka::shared().await)
        .env("SLUICE_ADMIN__BIND", "0.0.0.0:0")
        .env("SLUICE_ADMIN__TOKEN_FILE", token.display())
        .start()
        .await;
    assert_eq!(token.metadata().unwrap().mode() & 0o777, 0o600);

    let shell = Shell(&node, None);
    let url = node.admin_url().replace("0.0.0.0", "127.0.0.1");
    let topic = topic(1).await;
    let create = format!("queues create {} {topic} --url {url}", unique("q"));
    let follow = format!("follow {topic} --until latest --url {url}");
    shell.expect("groups list", 64, "admin.token_file").await;
    let status = format!(
        "status --no-alerts --wait 1min --url {url} --token-file {}",
        token.display()
    );
    shell.expect(&status, 0, "leader").await;
    for (line, printed) in [(create, "Order none"), (follow, "0/0")] {
        // This comes from loopback, as the requests of a sidecar do.
        shell.expect(&line, 64, "admin.token_file").await;
        let guessed = format!("{line} --token-file {}", wrong.display());
        shell.expect(&guessed, 64, "access_denied").await;
        let local = format!("{line} --token-file {}", token.display());
        shell.expect(&local, 0, printed).await;
    }
}

#[tokio::test]
async fn produce_with_an_idempotency_key_can_run_again() {
    let shell = Shell(node().await, None);
    let topic = topic(0).await;
    let line = format!("produce {topic} --idempotency-key import-1");
    for (input, expected) in [("a\nb\n", 0), ("a\nb\n", 0), ("a\nc\n", 1)] {
        let (status, printed) = shell.pipe(input, &line).await;
        assert_eq!(status.min(1), expected, "{printed}");
    }
    let kafka = sluice_tests::TestKafka::shared().await;
    crate::transactions::expect_values(kafka, &topic, &["a", "b"]).await;
}

#[tokio::test]
async fn the_json_of_follow_is_produced_as_the_same_records() {
    let shell = Shell(node().await, None);
    let original = topic(0).await;
    let copy = topic(0).await;
    let bytes = json!({"key": "b", "value": "/w==", "value_encoding": "base64"});
    let headers = json!([{"key": "a", "value": "1"}, {"key": "a", "value": null}, bytes]);
    let records = [
        json!({"key": "/w==", "key_encoding": "base64", "value": "/gA=", "value_encoding": "base64"}),
        json!({"key": "tombstone", "value": null}),
        json!({"key": "", "value": "null"}),
        json!({"key": null, "value": "\"a\"\n", "headers": headers}),
    ];
    let input = String::from_iter(records.iter().map(|it| format!("{it}\n")));
    let produce = async |topic: &str, lines: &str| {
        let (status, printed) = shell.pipe(lines, &format!("produce {topic} --json")).await;
        assert_eq!(status, 0, "{printed}");
    };
    let follow = async |topic: &str| {
        let line = format!("follow {topic} --from 1h --until latest --json");
        let output = shell.spawn(&line).await.wait_with_output().await.unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    produce(&original, &format!("\u{feff}{input}\r\n")).await;
    let for_people = format!("follow {original} --until latest");
    shell
        .expect(&for_people, 0, r#"(tombstone) 0/2 "" null"#)
        .await;
    let binary_key = r#"0/0 "/w==" (base64) "/gA=" (base64)"#;
    shell.expect(&for_people, 0, binary_key).await;
    let all_headers = r#"{"a":"1","a":null,"b":"/w==" (base64)}"#;
    shell.expect(&for_people, 0, all_headers).await;
    let exported = follow(&original).await;
    produce(&copy, &exported).await;
    let copied = follow(&copy).await;

    assert_eq!(copied.lines().count(), records.len(), "{copied}");
    for ((record, exported), copied) in records.iter().zip(exported.lines()).zip(copied.lines()) {
        let exported: Value = serde_json::from_str(exported).unwrap();
        let copied: Value = serde_json::from_str(copied).unwrap();
        assert_eq!(copied["timestamp"], exported["timestamp"]);
        for (field, value) in record.as_object().unwrap() {
            assert_eq!(&copied[field], value, "{copied}");
        }
    }
}

#[tokio::test]
async fn records_that_retention_would_delete_are_restored_only_with_the_current_time() {
    const TIME: i64 = 1_700_000_000_000;
    let shell = Shell(node().await, None);
    let topic = TestTopic::create_with(1, &[("retention.ms", "3600000")]).await;
    let export = format!("{}\n", json!({"value": "old", "timestamp": TIME}));
    let restore = format!("produce {} --json", topic.name());

    let (status, printed) = shell.pipe(&export, &restore).await;
    assert_eq!(status, 1, "{printed}");
    assert!(printed.contains("retention of 1h"), "{printed}");
    let (status, printed) = shell
        .pipe(&export, &format!("{restore} --current-time"))
        .await;
    assert_eq!(status, 0, "{printed}");

    let stored = topic.kafka().read_all(topic.name()).await.unwrap();
    assert_eq!(stored.len(), 1);
    assert!(stored[0].timestamp > Some(TIME), "{stored:?}");
}

#[tokio::test]
async fn a_record_that_clients_name_is_found_and_skipped() {
    let rules = "[role.app]\nread = ['*']\ngroups = ['*']\n[role.twin]\nread = ['*']\ngroups = ['*']\n\
                 [role.viewer]\nadmin = 'read'\n[role.operator]\nadmin = 'write'\nread = ['*']\ngroups = ['*']";
    let access = AccessFile::create(&["app", "twin", "viewer", "operator"], rules).unwrap();
    let node = TestNode::builder().kafka(TestKafka::shared().await);
    let node = node.env("SLUICE_METRICS__LAG_INTERVAL", "1s");
    let node = node.access(&access).start().await;
    let viewer = Shell(&node, Some(access.key("viewer")));
    viewer.expect("topics list", 0, "that you may read").await;
    let shell = Shell(&node, Some(access.key("operator")));
    let [app, twin] = ["app", "twin"].map(|it| access.client(it, &node.client()));
    let group = unique("g");
    let other = topic(20).await;
    let topic = topic(20).await;
    let close = |id: &str, topic: &str| {
        format!("/api/consumers/{id}?failed_topic={topic}&failed_partition=0&failed_offset=7")
    };
    for named in [&other, &topic, &topic, &topic] {
        let id = subscribe(&app, &group, &topic).await;
        let commit = json!({"offsets": {&topic: {"0": 7}}});
        app.commit(&id, commit).await.expect(200);
        let path = close(&id, named);
        twin.call(Method::DELETE, &path, ()).await.expect(404);
        let incomplete = path.replace("&failed_offset=7", "");
        let refused = app.call(Method::DELETE, &incomplete, ()).await;
        refused.expect_problem(422, "invalid_field");
        app.call(Method::DELETE, &path, ()).await.expect(204);
    }
    let detail = format!("The client has failed 3 times on offset 7 of {topic}[0].");
    let line = format!("warning crash_loop group {group}, principal app {detail}");
    assert_eq!(shell.wait_for("status", &line).await, 2);
    let status = shell.expect("status --json", 2, "").await;
    let status: Value = serde_json::from_str(&status).unwrap();
    let record = json!({"topic": topic, "partition": 0, "offset": 7});
    let mut alerts = status["alerts"].as_array().unwrap().iter();
    assert!(alerts.any(|it| it["failed_record"] == record), "{status}");
    shell.expect("status --no-alerts", 0, "is healthy").await;
    shell.expect("runbook crash_loop", 0, "skip").await;
    let show = format!("groups show {group}");
    let offsets = format!("{topic} 0 7 20 13");
    let shown = shell.expect(&show, 0, &offsets).await;
    assert!(shown.contains(&line) && !shown.contains(&other), "{shown}");
    let listed = format!("{group} 0 13");
    shell.wait_for("groups list", &listed).await;

    let skip = format!("groups reset-offsets {group} {topic} --offset 8");
    shell.expect(&skip, 64, "--partition").await;
    let skip = skip + " --partition 0";
    shell
        .expect(&skip, 64, "skipped: up to 1, repeated: up to 0")
        .await;
    shell.expect(&show, 0, &offsets).await;
    let skip = skip + " --yes";
    let new = unique("new");
    let mistyped = skip.replace(&group, &new);
    shell.expect(&mistyped, 1, "group_not_found").await;
    shell.expect(&(mistyped + " --create"), 0, "reset").await;
    // Only Kafka knows of this group, as of one whose sessions have ended days ago.
    let show_new = show.replace(&group, &new);
    let its_offsets = format!("{topic} 0 8 20 12");
    shell.expect(&show_new, 0, &its_offsets).await;
    assert!(!viewer.expect("groups list", 0, &group).await.contains(&new));
    let groups = shell.expect("groups list", 0, "OTHER GROUP").await;
    let (_, native) = groups.split_once("OTHER GROUP").unwrap();
    assert!(
        native.contains(&new) && !native.contains(&group),
        "{groups}"
    );
    shell.expect(&skip, 0, "0 7 8 1 0 reset").await;
    shell.expect("status --wait 50s", 0, "is healthy").await;
}

#[tokio::test]
async fn a_queue_is_created_changed_purged_and_deleted() {
    let shell = Shell(node().await, None);
    let topic = topic(3).await;
    let name = unique("q");
    let command = |verb: &str| format!("queues {verb} {name}");
    let takeover = command("create") + &format!(" {topic} --start-group {name}");
    shell.expect(&takeover, 64, "Add --order key").await;
    let create = command("create") + &format!(" {topic} --start-offsets {topic}/0/1");
    let settings = " --order key --max-deliveries 2 --backoff 2s --max-backoff 1min \
                    --rate-per-second 0.5 --max-in-flight 7 --tenant-max-in-flight 2 \
                    --tenant-header shop --dead-letter-topic ";
    let create = create + settings + &unique("letters");
    shell.expect(&create, 0, "Max deliveries 2").await;
    shell.expect(&create, 1, "already exists").await;
    shell.expect(&command("pause"), 0, "paused").await;
    shell.wait_for(&command("show"), " Depth 2 ").await;
    shell.wait_for(&command("show"), "TENANT WAITING - 2").await;

    let queue = TestQueue::named(&shell.0.client(), &name, &[&topic]);
    let before = queue.describe().await.expect(200);
    let change = command("change") + " --alert-after 1h --max-in-flight unlimited";
    shell.expect(&change, 0, "Alert after 60 min").await;
    let after = queue.describe().await.expect(200);
    let kept = "topics order start max_deliveries backoff_ms max_backoff_ms tenant_header \
                dead_letter_topic paused tenant_max_in_flight";
    assert_eq!(before["max_in_flight"], 7);
    assert!(after["max_in_flight"].is_null());
    assert_eq!(after["rate_per_second"], 0.5);
    for field in kept.split(' ') {
        assert_eq!(after[field], before[field], "{field}");
    }
    let refused = command("change") + " --max-deliveries never";
    shell.expect(&refused, 64, "unlimited").await;
    shell.expect(&command("resume"), 0, "continues").await;

    shell.expect(&command("purge"), 64, "--yes").await;
    shell.wait_for("queues list", &format!("{name} 2 ")).await;
    shell.expect(&command("purge --yes"), 0, "purged").await;
    shell.wait_for(&command("show"), " Depth 0 ").await;
    shell.expect(&command("delete"), 64, "--yes").await;
    shell.expect(&command("delete --yes"), 0, "deleted").await;
    shell.expect(&command("show"), 1, "queue_not_found").await;
}

#[tokio::test]
async fn a_queue_is_handed_over_once_no_job_prevents_it() {
    let shell = Shell(node().await, None);
    let topic = topic(2).await;
    let queue = TestQueue::new(&shell.0.client(), &[&topic]);
    let settings = json!({"backoff_ms": 3_600_000});
    queue.configure(settings).await.expect(200);
    let messages = queue.receive_count(2, json!({})).await;
    queue.finish("release", &messages[..1], json!({})).await;
    queue.ack(&messages[1..]).await;
    let name = queue.name();

    let hand_over = format!("queues hand-over {name}");
    shell.expect(&hand_over, 64, "--yes").await;
    let hand_over = hand_over + " --yes";
    let obstacle = format!("{topic}/0/0 is retrying, and due in");
    shell.expect(&hand_over, 1, &obstacle).await;
    shell.expect(&format!("queues retry {name}"), 0, "1").await;
    queue.ack(&queue.receive_count(1, json!({})).await).await;

    let committed = format!("{topic} 0 2 The queue is deleted");
    shell.expect(&hand_over, 0, &committed).await;
}

#[tokio::test]
async fn the_messages_of_a_queue_are_found_redriven_and_replayed() {
    let shell = Shell(node().await, None);
    let topic = topic(2).await;
    let name = unique("q");
    let command = |verb: &str, rest: &str| format!("queues {verb} {name} {rest}").trim().to_owned();
    let create = command("create", &format!("{topic} --backoff 1h --max-backoff 1h"));
    shell.expect(&create, 0, "Backoff 1h").await;
    let queue = TestQueue::named(&shell.0.client(), &name, &[&topic]);
    let receive = async |offset: u64| {
        let body = json!({"worker": "w1", "timeout_ms": 30_000});
        let received = queue.post("receive", body).await.expect(200);
        assert_eq!(received["messages"][0]["offset"], offset);
        received["messages"][0]["receipt"].clone()
    };
    let first = format!("{topic}/0/0");
    let second = format!("{topic}/0/1");

    receive(0).await;
    let failing = json!({"receipts": [receive(1).await], "reason": "busy"});
    queue.post("release", failing).await.expect(200);
    shell
        .expect(&command("show", ""), 0, "w1 127.0.0.1 - 2")
        .await;
    let retrying = command("messages", "--state retrying");
    shell.expect(&retrying, 0, "run,cancel,reject busy").await;
    shell
        .expect(&command("run", &first), 1, "is in flight")
        .await;
    shell.expect(&command("retry", ""), 0, "due now: 1.").await;
    shell
        .expect(&command("take-back", &first), 0, "delivered again")
        .await;
    for (position, reason) in [(&first, "damaged"), (&second, "late")] {
        let reject = command("reject", &format!("{position} --reason {reason}"));
        shell.expect(&reject, 0, "dead letter").await;
    }
    shell.wait_for(&command("show", ""), "Dead letters 2").await;
    shell
        .expect(&command("dead-letters", "--limit 1"), 0, "damaged")
        .await;

    let range = command("discard", &format!("{first} --until-offset 2"));
    shell.expect(&range, 64, "(number: 2)").await;
    let discard = command("discard", "--reason late");
    shell.expect(&discard, 64, "(number: 1)").await;
    shell
        .expect(&(discard + " --yes"), 0, "discarded: 1.")
        .await;
    shell
        .expect(&command("redrive", &first), 0, "redriven: 1.")
        .await;
    shell
        .expect(&command("cancel", &first), 0, "cancelled")
        .await;
    shell
        .expect(&command("cancel", "--key k"), 0, "cancelled: 0.")
        .await;

    let preview = command("replay", "--dry-run --from 2020-01-01T01:00:00+01:00");
    let printed = shell.expect(&preview, 0, "from 2020-01-01T00:00:00Z").await;
    assert!(printed.contains("those of the records"), "{printed}");
    let replay = command("replay", "--include-cancelled --from earliest");
    shell.expect(&replay, 64, "until latest: 2.").await;
    shell
        .expect(&command("stop-replay", ""), 1, "No replay")
        .await;
    let replay = replay + " --yes";
    shell.expect(&replay, 0, "has started").await;
    shell.expect(&replay, 0, "give it a new --id").await;
    let done = json!({"receipts": [receive(0).await]});
    queue.post("ack", done).await.expect(200);
    shell
        .wait_for(&command("replays", ""), "running up to 1")
        .await;
    shell.expect(&command("stop-replay", ""), 0, "stop").await;
    shell
        .expect(&command("replays", "--wait"), 0, "stopped")
        .await;
}
