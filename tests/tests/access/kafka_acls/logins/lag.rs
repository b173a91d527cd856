//! Tests the lag of a login's group on nodes whose own Kafka user has no ACLs.

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::kafka::{AclOperation, Resource};
use sluice_tests::{TestCluster, eventually, unique};

use super::super::{DEADLINE, kafka};
use super::{PASSWORD_PREFIX, SETTINGS, add_team, add_user, login};

#[tokio::test(flavor = "multi_thread")]
async fn a_lag_is_measured_as_the_user_of_a_session_and_is_otherwise_not_known() {
    let kafka = kafka().await;
    let user = unique("node");
    add_user(kafka, &user).await;
    let builder = TestCluster::builder(&kafka.sasl_bootstrap()).nodes(2);
    let cluster = SETTINGS
        .iter()
        .fold(builder, |it, (name, value)| it.env(name, value))
        .env("SLUICE_KAFKA__PROPERTIES__SASL_USERNAME", &user)
        .env(
            "SLUICE_KAFKA__PROPERTIES__SASL_PASSWORD",
            format!("{PASSWORD_PREFIX}{user}"),
        )
        .env("SLUICE_METRICS__LAG_INTERVAL", "1s")
        .long_leases()
        .start()
        .await;
    let admin = cluster.node(0).admin();
    let find = async |list: &str, group: &str| {
        let path = format!("/api/{list}");
        let listed = admin.call(Method::GET, &path, ()).await.expect(200);
        let mut all = listed[list].as_array().unwrap().iter();
        all.find(|it| it["group_id"] == group)
            .cloned()
            .unwrap_or_default()
    };

    // Each node gets one login, and the node that measures all groups lacks the other.
    let mut teams = Vec::new();
    for node in 0..2 {
        let team = add_team(kafka).await;
        kafka.fill(&team, 48, 10).await.unwrap();
        let client = login(&cluster.client(node), &team);
        let subscription = json!({"consumer_id": "worker", "group_id": team, "topics": [team],
            "auto_offset_reset": "earliest", "session_timeout_ms": 600_000});
        client.subscribe(subscription).await.expect(200);
        teams.push((team, client));
    }
    for (team, _) in &teams {
        eventually(DEADLINE, "the lag is measured", async || {
            let lag = find("groups", team).await["lag_records"].clone();
            assert_ne!(lag, 0);
            lag == 48
        })
        .await;
    }

    // The node's own user sees the topic of the second team, but not its group.
    let visible = Resource::Topic(&teams[1].0);
    let allowed = kafka.allow(&user, &[AclOperation::Describe], visible).await;
    allowed.unwrap();
    for (_, client) in &teams {
        client.delete("worker").await.expect(204);
    }
    for ((team, _), kind) in teams.iter().zip(["topic", "group"]) {
        let missing = format!(
            "the user {user} lacks the ACL Describe on the {kind} {team}, or it does not exist."
        );
        let alert = eventually(DEADLINE, "the lag is not known", async || {
            let alert = find("alerts", team).await;
            let detail = alert["detail"].as_str().unwrap_or_default();
            if detail.ends_with(&missing) {
                Ok(alert)
            } else {
                Err(alert)
            }
        })
        .await;
        assert_eq!(alert["kind"], "backlog_unknown");
        assert_eq!(find("groups", team).await["lag_records"], Value::Null);
    }
    let log = std::fs::read_to_string(kafka.brokers()[0].log_file()).unwrap();
    let denied = format!("User:{user} is Denied");
    assert_eq!(log.lines().find(|line| line.contains(&denied)), None);
}
