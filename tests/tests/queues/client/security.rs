//! Tests logins, TLS and ACLs.

use std::time::Duration;

use sluice_queues::Error;
use sluice_tests::certificates::TestCa;
use sluice_tests::kafka::{AclOperation, Resource, TestRecord};
use sluice_tests::{TestKafka, eventually};
use tokio::time::sleep;

use super::{DEADLINE, QueueClient, VISIBILITY, queue, topic};
use crate::queues::log_topic;

/// Lets a node that runs as this user use delivery logs.
async fn allow_delivery_logs(kafka: &TestKafka, user: &str) {
    let operations = [AclOperation::Read, AclOperation::Write];
    let logs = Resource::TopicsWithPrefix("__sluice-deliveries-");
    kafka.allow(user, &operations, logs).await.unwrap();
}

fn login<'a>(mechanism: &'a str, user: &'a str, password: &'a str) -> [(&'a str, &'a str); 4] {
    [
        ("security.protocol", "sasl_plaintext"),
        ("sasl.mechanisms", mechanism),
        ("sasl.username", user),
        ("sasl.password", password),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_login_is_renewed_on_the_same_connection() {
    // A broker closes connections that do not renew their login in time (KIP-368).
    let kafka = TestKafka::builder()
        .sasl()
        .property("connections.max.reauth.ms", 5000)
        .start()
        .await;
    let topic = topic(&kafka, 1).await;
    let servers = kafka.sasl_bootstrap();
    let mut properties = vec![("bootstrap.servers", servers.as_str())];
    properties.extend(login("PLAIN", "admin", "admin-secret"));
    let client = QueueClient::new(&kafka, queue(&topic), &properties);
    client.configure().await.unwrap();
    // If the connection is lost, the open message moves to the delivery log. After a pause of the
    // machine it does so too, but not in every round.
    let log = log_topic(client.queue.name.as_str());
    for (pause, work) in [(0, 7), (7, 1)] {
        eventually(2 * DEADLINE, "the connection lasts", async || {
            sleep(Duration::from_secs(pause)).await;
            let before = kafka.end_offsets(&log).await.unwrap();
            client.work_for(&kafka, Duration::from_secs(work)).await;
            kafka.end_offsets(&log).await.unwrap() == before
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn kafka_sees_the_user_and_refuses_what_it_may_not_do() {
    let kafka = TestKafka::builder().sasl().start().await;
    let topic = topic(&kafka, 1).await;
    kafka
        .produce(&topic, [TestRecord::value("a")])
        .await
        .unwrap();
    let servers = kafka.sasl_bootstrap();
    let with = |password| {
        let mut properties = vec![("bootstrap.servers", servers.as_str())];
        properties.extend(login("PLAIN", "alice", password));
        properties
    };
    let stranger = QueueClient::new(&kafka, queue(&topic), &with("wrong"));
    let refused = stranger.configure().await;
    assert!(
        matches!(refused, Err(Error::AccessDenied(_))),
        "{refused:?}"
    );

    let client = QueueClient::new(&kafka, queue(&topic), &with("alice-secret"));
    let refused = client.configure().await;
    assert!(
        matches!(refused, Err(Error::AccessDenied(_))),
        "{refused:?}"
    );
    // The node configures queues, and a user only reads them.
    let admin = QueueClient::new(&kafka, client.queue.clone(), &[]);
    admin.configure().await.unwrap();
    let refused = client.try_receive(1, DEADLINE, VISIBILITY).await;
    assert!(
        matches!(refused, Err(Error::AccessDenied(_))),
        "{refused:?}"
    );
    let read = &[AclOperation::Read, AclOperation::Describe];
    kafka
        .allow("alice", read, Resource::Topic(&topic))
        .await
        .unwrap();
    let group = Resource::Group(client.queue.name.as_str());
    kafka.allow("alice", read, group).await.unwrap();
    allow_delivery_logs(&kafka, "alice").await;
    eventually(DEADLINE, "alice may read", async || {
        let messages = client.try_receive(1, DEADLINE, VISIBILITY).await?;
        client.acknowledge(&messages).await;
        Ok::<_, Error>(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn scram_over_tls_needs_the_right_password_and_the_right_issuer() {
    let ca = TestCa::new();
    let own = ca.issue();
    // A line in a properties file.
    let pem = |text: &str| text.replace('\n', "\\n");
    let kafka = TestKafka::builder()
        .sasl()
        .property(
            "listener.security.protocol.map",
            "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL:SASL_SSL",
        )
        .property("sasl.enabled.mechanisms", "SCRAM-SHA-512")
        .property(
            "listener.name.sasl.scram-sha-512.sasl.jaas.config",
            "org.apache.kafka.common.security.scram.ScramLoginModule required;",
        )
        .property("listener.name.sasl.ssl.keystore.type", "PEM")
        .property(
            "listener.name.sasl.ssl.keystore.certificate.chain",
            pem(&own.certificate),
        )
        .property("listener.name.sasl.ssl.keystore.key", pem(&own.key))
        .start()
        .await;
    kafka.add_scram_user("carol", "carol-secret").await.unwrap();
    let admin = QueueClient::create(&kafka, 1, 1).await;
    let read = &[AclOperation::Read, AclOperation::Describe];
    kafka
        .allow("carol", read, Resource::Topic(admin.topic()))
        .await
        .unwrap();
    let group = Resource::Group(admin.queue.name.as_str());
    kafka.allow("carol", read, group).await.unwrap();
    allow_delivery_logs(&kafka, "carol").await;

    let servers = kafka.sasl_bootstrap();
    let issuer = ca.certificate();
    let client = |password, issuer| {
        let mut properties = login("SCRAM-SHA-512", "carol", password).to_vec();
        properties.extend([
            ("bootstrap.servers", servers.as_str()),
            ("security.protocol", "sasl_ssl"),
            ("ssl.ca.pem", issuer),
        ]);
        QueueClient::new(&kafka, admin.queue.clone(), &properties)
    };
    let refused = client("wrong", &issuer)
        .try_receive(1, DEADLINE, VISIBILITY)
        .await;
    assert!(
        matches!(refused, Err(Error::AccessDenied(_))),
        "{refused:?}"
    );
    let other_issuer = TestCa::new().certificate();
    let short = Duration::from_secs(1);
    let refused = client("carol-secret", &other_issuer)
        .try_receive(1, short, VISIBILITY)
        .await;
    assert!(
        matches!(refused, Err(Error::KafkaUnavailable(_))),
        "{refused:?}"
    );
    let client = client("carol-secret", &issuer);
    let messages = client.receive(1).await;
    client.acknowledge(&messages).await;
}
