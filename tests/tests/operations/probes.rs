//! Tests a node's health endpoints `/livez` and `/readyz`.

use std::sync::{Arc, Mutex, mpsc};
use std::thread;

use reqwest::Method;
use serde_json::json;
use sluice_config::{Config, Flags};
use sluice_node::app::{App, Options};
use sluice_tests::{AccessFile, ApiClient, TestKafka, TestNode, eventually};
use sluice_types::{Clock, SystemClock, Timestamp};
use tokio::runtime::Builder;

use crate::operations::{DEADLINE, node};

#[tokio::test]
async fn both_ports_serve_probes() {
    let node = node().await;
    for client in [node.client(), node.admin()] {
        let live = client.call(Method::GET, "/livez", ()).await.expect(200);
        assert_eq!(live["status"], "ok");
        let ready = eventually(DEADLINE, "the state of kafka is known", async || {
            let ready = client.call(Method::GET, "/readyz", ()).await.expect(200);
            (ready["kafka"] == "ok").then_some(ready)
        })
        .await;
        let mut expected = json!({"status": "ready", "registry": "ok",
                                  "kafka": "ok", "access": "off"});
        expected["node"] = live["node"].clone();
        assert_eq!(ready.json, expected);
        let head = client.call(Method::HEAD, "/readyz", ()).await.expect(200);
        assert_eq!(head.text, "");
    }
}

#[tokio::test]
async fn probes_do_not_depend_on_kafka() {
    // Port 1 refuses connections.
    let node = TestNode::builder()
        .bootstrap("127.0.0.1:1")
        .env("SLUICE_CLUSTER__NODE_NAME", "probed-0")
        .start()
        .await;
    for client in [node.client(), node.admin()] {
        let live = client.call(Method::GET, "/livez", ()).await.expect(200);
        assert_eq!(live.json, json!({"status": "ok", "node": "probed-0"}));
        let ready = client.call(Method::GET, "/readyz", ()).await.expect(200);
        assert_eq!(ready["status"], "ready");
        assert_eq!(ready["kafka"], "degraded");
    }
    // Probes of several load balancers at the same time do not wait for each other's request to
    // Kafka.
    let client = node.client();
    let probes = (0..50).map(|_| client.call(Method::GET, "/readyz", ()));
    for reply in futures::future::join_all(probes).await {
        reply.expect(200);
    }
}

#[tokio::test]
async fn a_stopped_node_ends_in_order() {
    let node = TestNode::builder()
        .kafka(TestKafka::shared().await)
        .start()
        .await;
    let client = node.client();
    client.call(Method::GET, "/readyz", ()).await.expect(200);
    node.sigterm();
    let status = node.wait_exit(DEADLINE).await.unwrap();
    assert_eq!(status.code(), Some(0), "{}", node.log());
    let refused = client.call(Method::GET, "/livez", ()).await;
    assert!(refused.into_result().is_err());
}

#[tokio::test]
async fn a_node_whose_volume_is_nearly_full_is_not_ready_and_serves_all_the_same() {
    let kafka = TestKafka::shared().await;
    // This is more than any volume has free.
    let node = TestNode::builder()
        .kafka(kafka)
        .env("SLUICE_CLUSTER__DATA_DIR", "registry")
        .env("SLUICE_CLUSTER__MIN_FREE_BYTES", "1PiB")
        .start()
        .await;
    let client = node.client();
    let refused = eventually(DEADLINE, "the node has joined its cluster", async || {
        let ready = client.call(Method::GET, "/readyz", ()).await;
        (ready.code() != Some("no_quorum")).then_some(ready)
    })
    .await;
    let problem = refused.expect_problem(503, "volume_nearly_full");
    assert_eq!(problem["needed_bytes"], 1_u64 << 50);
    assert!(problem["free_bytes"].as_u64() < Some(1 << 50));
    eventually(DEADLINE, "there is an alert", async || {
        let listed = node.admin().call(Method::GET, "/api/alerts", ()).await;
        let kind = r#""kind":"volume_nearly_full""#;
        listed.expect(200).text.contains(kind)
    })
    .await;
    client
        .position("unknown")
        .await
        .expect_problem(404, "consumer_not_found");
}

/// Blocks the next HTTP worker that reads it, until the sender is dropped.
#[derive(Default)]
struct BlockingClock(Mutex<Option<mpsc::Receiver<()>>>);

impl Clock for BlockingClock {
    fn now(&self) -> Timestamp {
        let is_worker = thread::current()
            .name()
            .is_some_and(|it| it.starts_with("actix"));
        let release = self.0.lock().unwrap().take_if(|_| is_worker);
        if let Some(release) = release {
            let _ = release.recv();
        }
        SystemClock.now()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_client_port_is_blocked_is_not_ready() {
    let access = AccessFile::create(&["alice"], "[role.alice]\nread = ['*']").unwrap();
    let flags = Flags {
        access_file: Some(access.path().display().to_string()),
        ..flags_without_kafka()
    };
    let config = Config::parse("", &Default::default(), &flags).unwrap();
    let clock = Arc::new(BlockingClock::default());
    let options = Options {
        clock: clock.clone(),
        ..Options::default()
    };
    let node = App::start(config, options).await.unwrap();
    let [client, admin] =
        [node.http[0], node.admin].map(|it| ApiClient::new(format!("http://{it}")));
    let ready = async || admin.call(Method::GET, "/readyz", ()).await;
    ready().await.expect(200);

    let (release, blocked) = mpsc::channel();
    *clock.0.lock().unwrap() = Some(blocked);
    let alice = access.client("alice", &client);
    let checking = async {
        let is_blocked = async || clock.0.lock().unwrap().is_none();
        eventually(DEADLINE, "the check of the key reads the clock", is_blocked).await;
        let is_noticed = async || ready().await.code() == Some("thread_blocked");
        eventually(DEADLINE, "the node is not ready", is_noticed).await;
        let live = admin.call(Method::GET, "/livez", ()).await;
        live.expect_problem(503, "thread_blocked");
        drop(release);
    };
    let (response, ()) = tokio::join!(alice.call(Method::GET, "/api/whoami", ()), checking);
    response.expect(200);
    let is_ready = async || ready().await.status() == Some(200);
    eventually(DEADLINE, "the node is ready again", is_ready).await;
    node.shutdown().await;
}

/// The main runtime runs only during its `block_on`.
#[test]
fn raft_and_the_probes_work_while_the_main_runtime_is_blocked() {
    let volume = tempfile::tempdir().unwrap();
    let flags = Flags {
        data_dir: Some(volume.path().display().to_string()),
        ..flags_without_kafka()
    };
    let config = Config::parse("", &Default::default(), &flags).unwrap();
    let new_runtime = || Builder::new_current_thread().enable_all().build().unwrap();
    let main = new_runtime();
    let node = main
        .block_on(App::start(config, Options::default()))
        .unwrap();
    let probe = async |path: &str| {
        let admin = ApiClient::new(format!("http://{}", node.admin));
        admin.call(Method::GET, path, ()).await
    };
    let is_ready = async || probe("/readyz").await.status() == Some(200);
    main.block_on(eventually(DEADLINE, "the node is ready", is_ready));

    new_runtime().block_on(async {
        let is_noticed = async || probe("/livez").await.code() == Some("thread_blocked");
        eventually(DEADLINE, "the probe fails", is_noticed).await;
        let agent = &node.state.member.membership().unwrap().agent;
        assert_eq!(agent.drain_to_stop().await, Ok(()));
    });
    main.block_on(node.shutdown());
}

fn flags_without_kafka() -> Flags {
    Flags {
        http_bind: Some("127.0.0.1:0".to_owned()),
        admin_bind: Some("127.0.0.1:0".to_owned()),
        bootstrap_servers: Some("127.0.0.1:1".to_owned()),
        ..Flags::default()
    }
}
