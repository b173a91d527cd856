//! Tests TLS on the ports of a node and between nodes.
//!
//! Some tests of deliveries run over TLS too: see `TestTopic::create_without_and_with_tls`.

use std::fs;
use std::os::unix::fs::symlink;
use std::time::Duration;

use reqwest::Method;
use serde_json::json;
use sluice_tests::certificates::{PortFiles, TestCa, TestCertificate};
use sluice_tests::{
    ApiClient, TestCluster, TestClusterBuilder, TestKafka, TestNode, eventually, partition_offsets,
    unique,
};

/// The longest time to wait for a condition. Normally it takes far less, even on a busy machine.
const DEADLINE: Duration = Duration::from_secs(60);

/// The address of a Kafka that does not exist, for tests without sessions.
const NO_KAFKA: &str = "127.0.0.1:1";

/// The steps by which a running cluster changes to TLS. `None` is a cluster without TLS, the others
/// are values of `cluster.tls.migration`. At the end, that key is removed.
const MIGRATION: [Option<&str>; 4] = [None, Some("accept"), Some("connect"), Some(REMOVED)];
const REMOVED: &str = "";

/// Returns whether a client gets a response of a port.
async fn is_served(client: &ApiClient) -> bool {
    let response = client.call(Method::GET, "/livez", ()).await;
    response.status().is_some()
}

/// Kubernetes renews mounted files by replacing a link to the folder that they are in.
#[tokio::test]
async fn a_certificate_is_renewed_while_the_node_runs() {
    let old_ca = TestCa::new();
    let new_ca = TestCa::new();
    let old = PortFiles::create(&old_ca);
    let new = PortFiles::create(&new_ca);
    let mounted = old.path("mounted");
    symlink(old.path(""), &mounted).unwrap();
    let node = TestNode::builder()
        .bootstrap(NO_KAFKA)
        .env(
            "SLUICE_HTTP__TLS__CERT_FILE",
            mounted.join("tls.crt").display(),
        )
        .env(
            "SLUICE_HTTP__TLS__KEY_FILE",
            mounted.join("tls.key").display(),
        )
        .start()
        .await;
    let url = node.url().replace("http:", "https:");
    let client = |ca: &TestCa| ApiClient::with_tls(&url, ca.client(None));
    let open = client(&old_ca);
    let next = client(&new_ca);
    assert!(is_served(&open).await && !is_served(&next).await);

    let replacement = old.path("replacement");
    symlink(new.path(""), &replacement).unwrap();
    fs::rename(&replacement, &mounted).unwrap();
    let renewed = "the new certificate is used";
    eventually(DEADLINE, renewed, async || is_served(&next).await).await;
    assert!(is_served(&open).await, "the open connection continues");
    assert!(!is_served(&client(&old_ca)).await);
}

#[tokio::test]
async fn the_status_is_read_over_tls_with_a_client_certificate() {
    let ca = TestCa::new();
    let files = PortFiles::create(&ca);
    let operator = PortFiles::create(&ca);
    let node = TestNode::builder()
        .bootstrap(NO_KAFKA)
        .tls(&files)
        .env(
            "SLUICE_ADMIN__TLS__CLIENT_CA_FILE",
            files.path("ca.crt").display(),
        )
        .start()
        .await;
    let status = async |options: &[(&str, &str)]| {
        let command = TestNode::builder().subcommand("status");
        let command = command.arg("--url").arg(node.admin_url());
        let command = options.iter().fold(command, |command, (option, file)| {
            command.arg(*option).arg(operator.path(file))
        });
        let (status, printed) = command.run(DEADLINE).await.unwrap();
        (status.code(), printed)
    };
    let trust = ("--ca-file", "ca.crt");
    let own = [trust, ("--cert-file", "tls.crt"), ("--key-file", "tls.key")];
    let (code, printed) = status(&own).await;
    assert_eq!(code, Some(1), "{printed}");
    assert!(printed.contains("does not reach Kafka"), "{printed}");
    let (code, printed) = status(&[trust]).await;
    assert_eq!(code, Some(69), "{printed}");
}

/// The command has the variables that the chart sets in a pod.
#[tokio::test]
async fn a_command_beside_the_node_accepts_its_certificate_whatever_it_names_and_no_other() {
    let ca = TestCa::new();
    let files = PortFiles::create(&ca);
    files.replace(&ca.issue_for(&["sluice.shop.svc"]));
    let node = TestNode::builder()
        .bootstrap(NO_KAFKA)
        .env(
            "SLUICE_ADMIN__TLS__CERT_FILE",
            files.path("tls.crt").display(),
        )
        .env(
            "SLUICE_ADMIN__TLS__KEY_FILE",
            files.path("tls.key").display(),
        )
        .env(
            "SLUICE_ADMIN__TLS__CLIENT_CA_FILE",
            files.path("ca.crt").display(),
        )
        .start()
        .await;
    let status = async |server: &PortFiles| {
        let command = TestNode::builder()
            .subcommand("status")
            .env(
                "SLUICE_ADMIN_URL",
                node.admin_url().replace("http:", "https:"),
            )
            .env(
                "SLUICE_ADMIN__TLS__CERT_FILE",
                server.path("tls.crt").display(),
            )
            .env("SLUICE_CLIENT_CERT_FILE", files.path("tls.crt").display())
            .env("SLUICE_CLIENT_KEY_FILE", files.path("tls.key").display());
        let (_, printed) = command.run(DEADLINE).await.unwrap();
        printed
    };
    let printed = status(&files).await;
    assert!(printed.contains("does not reach Kafka"), "{printed}");
    let printed = status(&PortFiles::create(&ca)).await;
    assert!(printed.contains("another certificate"), "{printed}");
}

#[tokio::test]
async fn a_self_signed_certificate_in_the_ca_file_is_accepted_with_its_name_until_it_expires() {
    const ACCEPTED: &str = "does not reach Kafka";
    let status = async |(common_name, name, last_year): (&str, Option<&str>, i32), is_listed| {
        let files = PortFiles::create(&TestCa::new());
        files.replace(&TestCertificate::self_signed(
            common_name,
            name.as_slice(),
            last_year,
        ));
        let variables = files.variables("ADMIN").into_iter();
        let node = TestNode::builder().bootstrap(NO_KAFKA);
        let node = variables.fold(node, |node, (name, value)| node.env(&name, value));
        let node = node.start().await;
        let url = node.admin_url().replace("http:", "https:");
        let ca_file = files.path(if is_listed { "tls.crt" } else { "ca.crt" });
        let command = TestNode::builder().subcommand("status");
        let command = command.arg("--url").arg(url).arg("--ca-file").arg(ca_file);
        command.run(DEADLINE).await.unwrap().1
    };
    for (certificate, is_listed, expected) in [
        (("sluice", Some("127.0.0.1"), 2096), true, ACCEPTED),
        (("127.0.0.1", None, 2096), true, ACCEPTED),
        (
            ("127.0.0.1", Some("other"), 2096),
            true,
            "not valid for name",
        ),
        (("other", None, 2096), true, "not valid for name"),
        (("127.0.0.1", None, 2020), true, "Expired"),
        (("127.0.0.1", None, 2096), false, "invalid peer certificate"),
    ] {
        let printed = status(certificate, is_listed).await;
        assert!(printed.contains(expected), "{certificate:?}: {printed}");
    }
}

/// `helm test` runs this command. A certificate need not name the Service.
#[tokio::test]
async fn the_smoke_test_passes_over_tls_only_if_the_node_reaches_kafka() {
    let ca = TestCa::new();
    let files = PortFiles::create(&ca);
    files.replace(&ca.issue_for(&["sluice.example.com"]));
    let start = async |bootstrap: &str| {
        let variables = files.variables("HTTP").into_iter();
        let node = TestNode::builder().bootstrap(bootstrap);
        let node = variables.fold(node, |node, (name, value)| node.env(&name, value));
        node.start().await
    };
    let smoke_test = async |node: &TestNode, server: &PortFiles| {
        let command = TestNode::builder()
            .subcommand("smoke-test")
            .arg(node.url().replace("http:", "https:"))
            .arg("--server-cert-file")
            .arg(server.path("tls.crt"));
        let (status, printed) = command.run(DEADLINE).await.unwrap();
        (status.code(), printed)
    };
    let node = start(TestKafka::shared().await.bootstrap()).await;
    eventually(DEADLINE, "the smoke test passes", async || {
        smoke_test(&node, &files).await.0 == Some(0)
    })
    .await;
    let (code, printed) = smoke_test(&node, &PortFiles::create(&ca)).await;
    assert_eq!(code, Some(69), "{printed}");
    assert!(printed.contains("another certificate"), "{printed}");

    let (code, printed) = smoke_test(&start(NO_KAFKA).await, &files).await;
    assert_eq!(code, Some(1), "{printed}");
    assert!(printed.contains("does not reach Kafka"), "{printed}");
}

/// Configures certificates for the connections between nodes.
fn with_cluster_tls(
    cluster: TestClusterBuilder,
    node: usize,
    files: &PortFiles,
) -> TestClusterBuilder {
    let variables = files.variables("CLUSTER").into_iter();
    variables.fold(cluster, |cluster, (name, value)| {
        cluster.node_env(node, &name, value)
    })
}

/// Subscribes at a node, and reads the session through all nodes.
async fn read_through_all_nodes(cluster: &TestCluster) {
    let kafka = TestKafka::shared().await;
    let topic = unique("orders");
    kafka.create_topic(&topic, 1).await.unwrap();
    kafka.fill(&topic, 3, 10).await.unwrap();
    let spec = json!({"group_id": unique("group"), "topics": [topic],
                      "auto_offset_reset": "earliest"});
    let session = cluster.client(0).subscribe(spec).await.expect(200);
    let id = session.str_field("consumer_id");
    for (number, offset) in (0..3).zip(0..) {
        let body = json!({"timeout_ms": 30_000, "max_records": 1});
        let polled = cluster.client(number).consume(id, body).await.expect(200);
        assert_eq!(partition_offsets(polled.records()), [(0, offset)]);
    }
}

#[tokio::test]
async fn nodes_serve_each_other_over_tls_and_nobody_without_a_certificate() {
    let ca = TestCa::new();
    let foreign_ca = TestCa::new();
    let files = PortFiles::create(&ca);
    let builder = TestCluster::builder(TestKafka::shared().await.bootstrap());
    let builder = (0..3).fold(builder, |builder, node| {
        with_cluster_tls(builder, node, &files)
    });
    let cluster = builder.start().await;
    read_through_all_nodes(&cluster).await;

    let lines = cluster.node(0).log_lines();
    let listening = lines.iter().find(|line| line["message"] == "listening");
    let listening = listening.unwrap();
    assert_eq!(listening["internal_tls"], true);
    let address = listening["internal"].as_str().unwrap();
    let client = |own: Option<&TestCertificate>| {
        ApiClient::with_tls(format!("https://{address}"), ca.client(own))
    };
    let foreign = foreign_ca.issue();
    for stranger in [
        ApiClient::new(format!("http://{address}")),
        client(None),
        client(Some(&foreign)),
    ] {
        assert!(!is_served(&stranger).await);
    }
    // Only a client with a certificate of the CA gets as far as the handshake between nodes.
    let after_tls = "it does not speak the protocol between Sluice nodes";
    assert!(!cluster.node(0).log_contains(after_tls));
    assert!(!is_served(&client(Some(&ca.issue()))).await);
    cluster.node(0).wait_for_log(after_tls).await;
}

#[tokio::test]
#[ignore = "a variant of a faster test: make soak"]
async fn a_running_cluster_changes_to_tls_step_by_step() {
    let files = PortFiles::create(&TestCa::new());
    for steps in MIGRATION.windows(2) {
        let builder = TestCluster::builder(TestKafka::shared().await.bootstrap());
        let builder = (0..3).fold(builder, |builder, node| {
            // The first node is already one step further.
            match steps[usize::from(node == 0)] {
                None => builder,
                Some(REMOVED) => with_cluster_tls(builder, node, &files),
                Some(step) => with_cluster_tls(builder, node, &files).node_env(
                    node,
                    "SLUICE_CLUSTER__TLS__MIGRATION",
                    step,
                ),
            }
        });
        read_through_all_nodes(&builder.start().await).await;
    }
}
