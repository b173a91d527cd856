//! Tests the configuration: all errors are reported before the node opens a port, and the
//! settings take effect.

use std::fs;
use std::net::TcpListener;

use reqwest::Method;
use serde_json::json;
use sluice_tests::ports::ReservedPort;
use sluice_tests::{ApiClient, TestKafka, TestNode, TestNodeBuilder, unique};

use crate::operations::DEADLINE;

/// A configuration with errors of every kind.
const INVALID_CONFIG: &str = r#"
[http]
bind = ["nowhere"]
port = 8080
[limits]
body_bytes = "much"
[drain]
timeout = 25
[shoes]
size = 43
[kafka]
assignment_strategy = "sticky"
[kafka.properties]
"group.id" = "mine"
"no.such.property" = "1"
"sasl.password" = "not-to-be-shown"
"#;

const REPORTED_KEYS: [&str; 9] = [
    "http.bind",
    "http.port",
    "limits.body_bytes",
    "drain.timeout",
    "shoes",
    "kafka.assignment_strategy",
    "group.id",
    "no.such.property",
    "SLUICE_LIMITS__SESSIONS_PER_NODE",
];

#[track_caller]
fn check_reported(log: &str) {
    for key in REPORTED_KEYS {
        let lines = log.lines().filter(|line| line.contains(key)).count();
        assert_eq!(lines, 1, "{key} in:\n{log}");
    }
    assert!(!log.contains("not-to-be-shown"), "{log}");
    assert!(
        !log.contains("listening") && !log.contains("panic"),
        "{log}"
    );
}

#[tokio::test]
async fn all_errors_are_reported_before_a_port_is_opened() {
    // This port is in use: a node that tried to open it would fail in another way.
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let (status, log) = TestNode::builder()
        .bootstrap("127.0.0.1:1")
        .env("SLUICE_ADMIN__BIND", taken.local_addr().unwrap())
        .env("SLUICE_HTTP__BIND", "nowhere")
        .env("SLUICE_LIMITS__SESSIONS_PER_NODE", "0")
        .config(&INVALID_CONFIG.replace("bind = [\"nowhere\"]\n", ""))
        .run(DEADLINE)
        .await
        .unwrap();
    assert_eq!(status.code(), Some(64), "{log}");
    check_reported(&log.replace("SLUICE_HTTP__BIND", "http.bind"));
}

#[tokio::test]
async fn without_kafka_s_address_nothing_starts() {
    let (status, log) = TestNode::builder().run(DEADLINE).await.unwrap();
    assert_eq!(status.code(), Some(64), "{log}");
    assert!(log.contains("kafka.bootstrap_servers"), "{log}");
    assert!(log.contains("KAFKA_BOOTSTRAP_SERVERS"), "{log}");
}

#[tokio::test]
async fn a_command_line_that_is_wrong_ends_with_the_usage() {
    for (command, argument) in [("serve", "--colour"), ("sevre", "--help"), ("serve", "x")] {
        let wrong = TestNode::builder().subcommand(command).arg(argument);
        let (status, log) = wrong.run(DEADLINE).await.unwrap();
        assert_eq!(status.code(), Some(64), "{log}");
        assert!(log.contains("Usage:"), "{log}");
    }
    let help = TestNode::builder().subcommand("--help");
    let (status, log) = help.run(DEADLINE).await.unwrap();
    assert_eq!(status.code(), Some(0), "{log}");
    for command in ["serve", "dev", "config"] {
        assert!(log.contains(command), "{log}");
    }
}

#[tokio::test]
async fn an_address_in_use_has_its_own_exit_code() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap();
    let (status, log) = TestNode::builder()
        .bootstrap("127.0.0.1:1")
        .env("SLUICE_HTTP__BIND", address)
        .run(DEADLINE)
        .await
        .unwrap();
    assert_eq!(status.code(), Some(70), "{log}");
    assert!(log.contains(&address.to_string()), "{log}");
    assert!(!log.contains("\"listening\""), "{log}");
}

#[tokio::test]
async fn a_certificate_that_is_not_there_is_named_where_it_is_needed() {
    let text = "[kafka]\nbootstrap_servers = 'kafka:9092'\n[kafka.properties]\n\
                'security.protocol' = 'ssl'\n'ssl.ca.location' = '/no/such/ca.pem'\n";
    let (code, log) = run_config_check(text, |node| node).await;
    assert_eq!(
        code,
        Some(0),
        "the file may exist on another machine: {log}"
    );
    let serving = TestNode::builder().config(text);
    let (status, log) = serving.run(DEADLINE).await.unwrap();
    assert_eq!(status.code(), Some(64), "{log}");
    let expected = "kafka.properties.ssl.ca.location: /no/such/ca.pem cannot be read";
    assert!(log.contains(expected), "{log}");
}

/// Runs `sluice config check` on this text.
async fn run_config_check(
    text: &str,
    adjust: impl FnOnce(TestNodeBuilder) -> TestNodeBuilder,
) -> (Option<i32>, String) {
    let folder = tempfile::tempdir().expect("a folder can be created");
    let file = folder.path().join("sluice.toml");
    fs::write(&file, text).expect("the file can be written");
    let checking = TestNode::builder()
        .subcommand("config")
        .arg("check")
        .arg(&file);
    let (status, log) = adjust(checking)
        .run(DEADLINE)
        .await
        .expect("the command ends");
    (status.code(), log)
}

#[tokio::test]
async fn a_file_is_checked_without_starting_anything() {
    let right = "[kafka]\nbootstrap_servers = \"kafka-0:9092\"\n";
    let (code, log) = run_config_check(right, |node| node).await;
    assert_eq!(code, Some(0), "{log}");
    assert!(log.contains("is valid"), "{log}");

    let limit = |node: TestNodeBuilder| node.env("SLUICE_LIMITS__SESSIONS_PER_NODE", "0");
    let wrong = |node: TestNodeBuilder| limit(node).env("SLUICE_HTTP__BIND", "nowhere");
    let (code, log) =
        run_config_check(INVALID_CONFIG, |node| wrong(node).bootstrap("kafka:9092")).await;
    assert_eq!(code, Some(64), "{log}");
    check_reported(&log.replace("SLUICE_HTTP__BIND", "http.bind"));

    let (code, log) = run_config_check("[http\nbind = 1", |node| node).await;
    assert_eq!(code, Some(64), "{log}");
    assert!(log.contains("line 1, column"), "{log}");
    let missing = TestNode::builder()
        .subcommand("config")
        .arg("check")
        .arg("no-such-file");
    let (status, log) = missing.run(DEADLINE).await.unwrap();
    assert_eq!(status.code(), Some(64), "{log}");
    assert!(log.contains("no-such-file"), "{log}");
}

#[tokio::test]
async fn the_reference_is_a_file_that_is_taken() {
    let printed = TestNode::builder().subcommand("config").arg("reference");
    let (status, reference) = printed.run(DEADLINE).await.unwrap();
    assert_eq!(status.code(), Some(0), "{reference}");
    assert!(
        reference.contains("\n# Allowed: a number from 1 to 100000.\nsessions_per_node = 2000\n"),
        "{reference}"
    );
    let (code, log) = run_config_check(&reference, |node| node.bootstrap("kafka-0:9092")).await;
    assert_eq!(code, Some(0), "{log}");
}

async fn accepts_body_of(client: &ApiClient, bytes: usize) -> bool {
    let request = client
        .request(Method::POST, "/api/consumers/nobody/consume")
        .body(format!("{{}}{}", " ".repeat(bytes - 2)));
    let reply = client.send(request).await;
    match reply.status() {
        Some(413) => false,
        _ => {
            reply.expect_problem(404, "consumer_not_found");
            true
        }
    }
}

#[tokio::test]
async fn the_environment_wins_over_the_file_and_flags_over_both() {
    let kafka = TestKafka::shared().await;
    let by_file = ReservedPort::reserve().unwrap();
    let by_flag = ReservedPort::reserve().unwrap();
    let file = format!(
        "[http]\nbind = [\"{}\"]\n[admin]\nbind = \"{}\"\n[limits]\nbody_bytes = \"2KiB\"\n\
         sessions_per_node = 1\n[cluster]\nnode_name = \"of-the-file\"\n\
         [kafka]\nbootstrap_servers = [\"127.0.0.1:1\"]\n",
        by_file.address(),
        by_file.address(),
    );
    let node = TestNode::builder()
        .config(&file)
        .env("SLUICE_LIMITS__BODY_BYTES", 4096)
        .env("SLUICE_HTTP__BIND", by_file.address())
        .arg("--http")
        .arg(by_flag.address())
        .arg("--kafka")
        .arg(kafka.bootstrap())
        .start()
        .await;
    assert_eq!(node.url(), format!("http://{}", by_flag.address()));
    assert!(
        !node.admin_url().ends_with(&by_file.address()),
        "the environment's port 0"
    );
    let client = node.client();
    let live = client.call(Method::GET, "/livez", ()).await.expect(200);
    assert_eq!(live["node"], "of-the-file");
    assert!(accepts_body_of(&client, 4096).await);
    assert!(!accepts_body_of(&client, 4097).await);

    let topic = unique("orders");
    kafka.create_topic(&topic, 1).await.unwrap();
    let body = || json!({"group_id": unique("g"), "topics": [topic]});
    client.subscribe(body()).await.expect(200);
    let second = client.subscribe(body()).await;
    second.expect_problem(429, "too_many_sessions");
}

#[tokio::test]
async fn kafka_s_own_variable_is_enough() {
    let kafka = TestKafka::shared().await;
    let node = TestNode::builder()
        .env("KAFKA_BOOTSTRAP_SERVERS", kafka.bootstrap())
        .start()
        .await;
    let client = node.client();
    let topic = unique("orders");
    kafka.create_topic(&topic, 1).await.unwrap();
    let body = json!({"group_id": unique("g"), "topics": [topic]});
    client.subscribe(body).await.expect(200);
}

#[tokio::test]
async fn the_settings_for_managed_kafka_pass_the_check_and_other_mechanisms_do_not() {
    let page = include_str!("../../../docs/operate/kafka.md");
    let blocks = page.split("```toml\n").skip(1);
    let blocks = blocks.filter_map(|block| block.split("```").next());
    let blocks = Vec::from_iter(blocks.filter(|block| block.starts_with("[kafka]")));
    assert_eq!(blocks.len(), 4);
    let check = async |config: &str| run_config_check(config, |node| node).await;
    for block in &blocks {
        let (code, printed) = check(block).await;
        assert_eq!(code, Some(0), "{block}{printed}");
    }
    for mechanism in ["GSSAPI", "AWS_MSK_IAM"] {
        let (code, printed) = check(&blocks[2].replace("PLAIN", mechanism)).await;
        assert_eq!(code, Some(64), "{printed}");
        assert!(
            printed.contains("kafka.properties.sasl.mechanisms"),
            "{printed}"
        );
    }
}
