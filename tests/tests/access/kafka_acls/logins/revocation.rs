//! Tests what ends a login while Kafka keeps its connections: a new password, the end of a token, and
//! a revoked ACL.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use reqwest::Method;
use serde_json::json;
use sluice_tests::kafka::{AclOperation, Resource};
use sluice_tests::{ApiClient, EventReader, TestKafka, TestTokenIssuer, eventually};
use sluice_types::{Clock, SystemClock};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{interval, timeout};

use super::super::{DEADLINE, expect_denied, kafka, kafka_with_scram};
use super::{PASSWORD_PREFIX, add_team, login, node_builder, produce, shared_node, whoami};

const MINUTE: Duration = Duration::from_secs(60);

async fn subscribe(client: &ApiClient, team: &str) {
    let subscription = json!({"consumer_id": "worker", "group_id": team, "topics": [team],
        "auto_offset_reset": "earliest", "session_timeout_ms": 600_000});
    client.subscribe(subscription).await.expect(200);
}

async fn open_stream(client: &ApiClient, topic: &str) -> EventReader {
    EventReader::open(client.request(Method::GET, &format!("/api/topics/{topic}/stream"))).await
}

/// Writes a record, and checks that the session returns it.
async fn write_and_read(client: &ApiClient, topic: &str, offset: i64) {
    produce(client, topic).await.expect(200);
    let polled = client
        .consume("worker", json!({"timeout_ms": 30_000}))
        .await;
    assert_eq!(polled.expect(200).records()[0]["offset"], offset);
}

/// The node itself uses SCRAM. The broker lets each connection end with its token.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_renews_its_token_keeps_its_session_and_the_old_token_ends() {
    let issuer = TestTokenIssuer::start().await.unwrap();
    let kafka = kafka_with_scram().tokens_of(&issuer);
    let kafka = kafka.property("sasl.enabled.mechanisms", "SCRAM-SHA-512,OAUTHBEARER");
    let kafka: TestKafka = kafka
        .property("connections.max.reauth.ms", 600_000)
        .start()
        .await;
    let node = node_builder(&kafka).await.start().await;
    let team = add_team(&kafka).await;
    let token = |user: &str, seconds: i64| {
        let end = SystemClock.now().as_millis() / 1_000 + seconds;
        issuer.token(json!({"sub": user, "exp": end}))
    };
    let client = |token: &str| node.client().with_key(token);
    let stranger = token("stranger", 600);
    expect_denied(produce(&client(&stranger), &team).await);

    let old_token = token(&team, 15);
    let old = client(&old_token);
    subscribe(&old, &team).await;
    write_and_read(&old, &team, 0).await;
    let stream = open_stream(&old, &team).await;
    let renewed = client(&token(&team, 600));
    write_and_read(&renewed, &team, 1).await;

    assert_eq!(stream.last().await.data["code"], "unauthorized");
    whoami(&old).await.expect_problem(401, "unauthorized");
    write_and_read(&renewed, &team, 2).await;

    let unsigned = token(&team, 601);
    let (claims, _) = unsigned.rsplit_once('.').unwrap();
    let (_, signature) = stranger.rsplit_once('.').unwrap();
    let forged = client(&format!("{claims}.{signature}"));
    whoami(&forged).await.expect_problem(401, "unauthorized");
    assert!(!node.log_contains(&old_token));
}

/// The broker makes each connection log in again every 2 s, so the session's own login is refused.
#[tokio::test(flavor = "multi_thread")]
async fn the_first_poll_with_a_new_token_or_password_works_after_kafka_has_refused_the_old_one() {
    let issuer = TestTokenIssuer::start().await.unwrap();
    let kafka = kafka_with_scram()
        .tokens_of(&issuer)
        .property("sasl.enabled.mechanisms", "SCRAM-SHA-512,OAUTHBEARER")
        .property("sasl.oauthbearer.clock.skew.seconds", 0)
        .property("connections.max.reauth.ms", 2_000)
        .start()
        .await;
    let node = node_builder(&kafka).await;
    let node = node.env("SLUICE_LOG", "info,sluice_actors=debug");
    let node = node.start().await;
    let wait_for_refusal = async |team: &str| {
        eventually(DEADLINE, "kafka refuses the session", async || {
            let log = node.log();
            let mut lines = log.lines();
            lines.any(|it| it.contains("waits for a new login") && it.contains(team))
        })
        .await;
    };
    let read_next = async |client: &ApiClient, team: &str| {
        kafka.fill(team, 1, 10).await.unwrap();
        let polled = client.consume("worker", json!({"timeout_ms": 30_000}));
        assert_eq!(polled.await.expect(200).records()[0]["offset"], 0);
        client.commit("worker", ()).await.expect(200);
    };

    let with_token = async {
        let team = add_team(&kafka).await;
        let end = SystemClock.now().as_millis() / 1_000 + 15;
        let old = issuer.token(json!({"sub": team, "exp": end}));
        subscribe(&node.client().with_key(&old), &team).await;
        wait_for_refusal(&team).await;
        let new = issuer.token(json!({"sub": team}));
        read_next(&node.client().with_key(&new), &team).await;
    };
    let with_password = async {
        let team = add_team(&kafka).await;
        let old = login(&node.client(), &team);
        subscribe(&old, &team).await;
        kafka.add_scram_user(&team, "changed").await.unwrap();
        wait_for_refusal(&team).await;
        // A client gives up after 403, but retries after 503, and asks for its password after 401.
        let status = produce(&old, &team).await.status();
        assert!(matches!(status, Some(401 | 503)), "{status:?}");
        read_next(&node.client().with_login(&team, "changed"), &team).await;
    };
    tokio::join!(with_token, with_password);
}

#[tokio::test]
#[ignore = "waits for a minute: make soak"]
async fn a_changed_password_ends_requests_and_streams_within_a_minute_but_not_the_session() {
    let kafka = kafka().await;
    let node = shared_node().await;
    let team = add_team(kafka).await;
    let old = login(&node.client(), &team);
    subscribe(&old, &team).await;
    write_and_read(&old, &team, 0).await;
    let stream = open_stream(&old, &team).await;

    kafka.add_scram_user(&team, "changed").await.unwrap();
    let poll = old.consume("worker", json!({"timeout_ms": 300_000}));
    let ended = timeout(MINUTE, async { tokio::join!(stream.last(), poll) });
    let (last, polled) = ended.await.unwrap();
    polled.expect_problem(401, "unauthorized");
    assert_eq!(last.data["code"], "unauthorized");
    produce(&old, &team)
        .await
        .expect_problem(401, "unauthorized");
    write_and_read(&node.client().with_login(&team, "changed"), &team, 1).await;
}

#[tokio::test]
#[ignore = "waits for half a minute: make soak"]
async fn a_revoked_acl_also_stops_records_that_the_node_has_already_fetched() {
    let kafka = kafka().await;
    let node = shared_node().await;
    let team = add_team(kafka).await;
    // More than a session fetches ahead.
    kafka.fill(&team, 20_000, 1_000).await.unwrap();
    let client = login(&node.client(), &team);
    subscribe(&client, &team).await;
    let poll = async || client.consume("worker", json!({"max_records": 1})).await;
    poll().await.expect(200);
    let stream = open_stream(&client, &team).await;

    let topic = Resource::Topic(&team);
    kafka
        .allow(&team, &[AclOperation::Describe], topic)
        .await
        .unwrap();
    kafka
        .revoke(&team, &[AclOperation::All], topic)
        .await
        .unwrap();
    let is_refused = async || poll().await.code() == Some("kafka_access_denied");
    eventually(MINUTE, "polls are refused", is_refused).await;
    assert_eq!(stream.last().await.data["code"], "kafka_access_denied");
    expect_denied(poll().await);

    kafka
        .allow(&team, &[AclOperation::Read], topic)
        .await
        .unwrap();
    let is_served = async || poll().await.status() == Some(200);
    eventually(DEADLINE, "the session continues", is_served).await;
}

/// Opens a stream on a connection whose receive buffer does not grow: no node can take back what the
/// client's system has received.
async fn open_with_small_buffer(client: &ApiClient, user: &str, path: &str) -> TcpStream {
    let address = client.base_url().trim_start_matches("http://");
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(8 << 10).unwrap();
    let mut connection = socket.connect(address.parse().unwrap()).await.unwrap();
    let credential = STANDARD.encode(format!("{user}:{PASSWORD_PREFIX}{user}"));
    let request = format!(
        "GET {path} HTTP/1.1\r\nhost: {address}\r\nauthorization: Basic {credential}\r\n\
         connection: close\r\n\r\n"
    );
    connection.write_all(request.as_bytes()).await.unwrap();
    let mut status = [0; 12];
    connection.read_exact(&mut status).await.unwrap();
    assert_eq!(&status, b"HTTP/1.1 200");
    connection
}

/// Reads 5 kB a second until the connection ends.
async fn read_slowly(mut connection: TcpStream) {
    let mut ticks = interval(Duration::from_millis(200));
    while connection.read_exact(&mut [0; 1_000]).await.is_ok() {
        ticks.tick().await;
    }
}

#[tokio::test]
#[ignore = "waits for a minute: make soak"]
async fn a_revoked_acl_ends_streams_that_are_read_slowly_within_a_minute() {
    let kafka = kafka().await;
    let node = shared_node().await;
    let team = add_team(kafka).await;
    kafka.fill(&team, 5_000, 1_000).await.unwrap();
    let client = login(&node.client(), &team);
    subscribe(&client, &team).await;
    let path = format!("/api/topics/{team}/stream?from=earliest");
    let of_topic = open_with_small_buffer(&client, &team, &path).await;
    let of_session = open_with_small_buffer(&client, &team, "/api/consumers/worker/stream").await;
    let reading = [of_topic, of_session].map(|it| tokio::spawn(read_slowly(it)));

    let topic = Resource::Topic(&team);
    kafka
        .allow(&team, &[AclOperation::Describe], topic)
        .await
        .unwrap();
    assert!(!reading.iter().any(|it| it.is_finished()));
    kafka
        .revoke(&team, &[AclOperation::All], topic)
        .await
        .unwrap();
    let ended = timeout(MINUTE, futures::future::try_join_all(reading)).await;
    ended.expect("the streams end").unwrap();
}
