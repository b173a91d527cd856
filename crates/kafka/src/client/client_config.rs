//! Sets the librdkafka properties of all Kafka consumers.

use std::time::Duration;

use rdkafka::ClientConfig;
use rdkafka::error::KafkaError;
use rdkafka::types::RDKafkaConfRes;
use sluice_types::{ConsumerId, IsolationLevel, SessionSpec};

use super::oauth;
use super::properties::{self, Order, RECONNECT_ORDER};
use crate::Config;

/// How a Kafka consumer takes part in its group.
#[derive(Clone, Copy, Debug)]
pub enum GroupMembership<'a> {
    /// As a static member with this id (KIP-345). If another consumer joins with the same id, it
    /// gets the same partitions, and the broker fences this one.
    Member(&'a ConsumerId),
    /// Not as a member. It can commit to the group only while the group has no members.
    Standalone,
}

/// The group id of consumers without a group, because librdkafka requires one for every assignment.
/// No consumer joins this group or commits to it, and `29-no-coordinator.patch` keeps it from Kafka.
pub const UNUSED_GROUP_ID: &str = "sluice-no-group";

/// Sluice's own settings. Comments explain the numbers that differ from librdkafka's defaults.
const DEFAULT_PROPERTIES: &[(&str, &str)] = &[
    ("enable.auto.commit", "false"),
    ("enable.auto.offset.store", "false"),
    // The session decides where a partition starts, not librdkafka.
    ("auto.offset.reset", "error"),
    ("enable.partition.eof", "false"),
    ("group.protocol", "classic"),
    // When a member leaves, the others notice it at their next heartbeat.
    ("heartbeat.interval.ms", "1000"),
    ("session.timeout.ms", "30000"),
    // A coordinator that is cut off from the controller goes on accepting heartbeats.
    ("coordinator.query.interval.ms", "10000"),
    // A rebalance also waits this long for a member. The consumer is polled once per second.
    ("max.poll.interval.ms", "60000"),
    // New partitions are noticed only at the next refresh.
    ("topic.metadata.refresh.interval.ms", "10000"),
    ("reconnect.backoff.ms", "50"),
    ("reconnect.backoff.max.ms", "1000"),
    ("socket.timeout.ms", "10000"),
    ("socket.keepalive.enable", "true"),
    ("log.connection.close", "false"),
    ("enable.metrics.push", "false"),
    ("statistics.interval.ms", "0"),
    // An unread session may hold about 6 MB instead of 24. This is also what is fetched while a
    // response is written and read: with less, a client that reads without a pause would wait for
    // fetches. A session without a backlog holds nothing.
    ("queued.max.messages.kbytes", "4096"),
    ("queued.min.messages", "15000"),
    ("fetch.message.max.bytes", "524288"),
    ("fetch.max.bytes", "2097152"),
    // librdkafka's default, which must go down with `fetch.max.bytes`.
    ("message.max.bytes", "1000000"),
    // Small queues become full and empty often. With the default of 1000, a client that empties
    // them would have to wait.
    ("fetch.queue.backoff.ms", "5"),
    ("fetch.error.backoff.ms", "100"),
    ("fetch.wait.max.ms", "500"),
];

/// The rules that the operator's properties could break together with the defaults.
const ORDERS: [Order; 4] = [
    RECONNECT_ORDER,
    Order {
        lower: "session.timeout.ms",
        upper: "max.poll.interval.ms",
        gap: 0,
    },
    Order {
        lower: "message.max.bytes",
        upper: "fetch.max.bytes",
        gap: 0,
    },
    Order {
        lower: "fetch.max.bytes",
        upper: "receive.message.max.bytes",
        gap: 512,
    },
];

/// Returns the properties of a session's Kafka consumer. The operator's properties override
/// Sluice's settings, except for the few that sessions depend on.
pub fn consumer_config(
    config: &Config,
    spec: &SessionSpec,
    membership: GroupMembership<'_>,
) -> ClientConfig {
    let mut client = base_config(config);
    client
        .set("group.id", spec.group_id.as_str())
        .set("client.id", &spec.client_id)
        .set(
            "partition.assignment.strategy",
            spec.assignment_strategy.as_str(),
        )
        .set(
            "isolation.level",
            match spec.isolation_level {
                IsolationLevel::ReadCommitted => "read_committed",
                IsolationLevel::ReadUncommitted => "read_uncommitted",
            },
        );
    match membership {
        // The embedded broker does not support static members.
        GroupMembership::Member(id) if !config.has_embedded_broker => {
            client.set("group.instance.id", id.group_instance_id());
        }
        GroupMembership::Member(_) | GroupMembership::Standalone => {}
    }
    client
}

/// Checks that librdkafka knows a property and accepts its value. The properties for tokens (SASL
/// mechanism `OAUTHBEARER`) are checked together by [`check_login`](crate::check_login).
///
/// # Errors
/// Returns the reason, as a text that follows the name of the property. A value that may be secret
/// is not repeated.
pub fn check_property(name: &str, value: &str) -> Result<(), String> {
    if oauth::is_own_property(name) {
        return Ok(());
    }
    let checked = ClientConfig::new().set(name, value).create_native_config();
    match checked {
        Ok(_) => Ok(()),
        Err(KafkaError::ClientConfig(RDKafkaConfRes::RD_KAFKA_CONF_UNKNOWN, ..)) => {
            Err("is not a property of librdkafka".to_owned())
        }
        Err(_) if name.starts_with("sasl.oauthbearer.") => Err(
            "is not supported: Sluice gets its tokens with sasl.oauthbearer.client.id and \
             sasl.oauthbearer.client.secret"
                .to_owned(),
        ),
        Err(_) if may_be_secret(name) => {
            Err("has a value that librdkafka does not accept".to_owned())
        }
        Err(_) => Err(format!(
            "has the value {value:?}, which librdkafka does not accept"
        )),
    }
}

fn may_be_secret(name: &str) -> bool {
    let parts = ["password", "secret", "pem", "oauthbearer", "jaas"];
    parts.iter().any(|part| name.contains(part))
}

/// Returns how long Kafka keeps a group member without heartbeats.
pub fn member_timeout(config: &Config) -> Duration {
    let client = base_config(config);
    // librdkafka has already checked the value.
    let millis = client
        .get("session.timeout.ms")
        .and_then(|ms| ms.parse().ok());
    Duration::from_millis(millis.unwrap_or(30_000))
}

/// Returns the properties that all clients of this node share.
pub fn base_config(config: &Config) -> ClientConfig {
    let mut client = ClientConfig::new();
    for (key, value) in DEFAULT_PROPERTIES {
        client.set(*key, *value);
    }
    client.set("bootstrap.servers", &config.bootstrap_servers);
    let chosen = config.properties.iter().chain(&config.consumer_properties);
    properties::apply(&mut client, chosen, &ORDERS);
    client
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_defaults_give_way_to_the_operators_properties() {
        for (name, value, adapted, expected) in [
            (
                "message.max.bytes",
                "3000000",
                "fetch.max.bytes",
                Some("3000000"),
            ),
            (
                "message.max.bytes",
                "2000000",
                "fetch.max.bytes",
                Some("2097152"),
            ),
            (
                "fetch.max.bytes",
                "500000",
                "message.max.bytes",
                Some("500000"),
            ),
            (
                "receive.message.max.bytes",
                "100512",
                "message.max.bytes",
                Some("100000"),
            ),
            (
                "session.timeout.ms",
                "90000",
                "max.poll.interval.ms",
                Some("90000"),
            ),
            (
                "max.poll.interval.ms",
                "20000",
                "session.timeout.ms",
                Some("20000"),
            ),
            (
                "reconnect.backoff.ms",
                "5000",
                "reconnect.backoff.max.ms",
                Some("5000"),
            ),
            (
                "reconnect.backoff.max.ms",
                "20",
                "reconnect.backoff.ms",
                Some("20"),
            ),
            (
                "max.partition.fetch.bytes",
                "7000",
                "fetch.message.max.bytes",
                None,
            ),
        ] {
            let client = base_config(&Config {
                properties: [(name.to_owned(), value.to_owned())].into(),
                ..Config::default()
            });
            assert_eq!(client.get(name), Some(value), "{name}");
            assert_eq!(client.get(adapted), expected, "{adapted} with {name}");
        }
    }

    #[test]
    fn properties_are_checked_by_name_and_value() {
        assert_eq!(check_property("fetch.wait.max.ms", "100"), Ok(()));
        let unknown = check_property("fetch.wait.max", "100").unwrap_err();
        assert_eq!(unknown, "is not a property of librdkafka");
        let refused = check_property("security.protocol", "SSLL").unwrap_err();
        assert_eq!(
            refused,
            "has the value \"SSLL\", which librdkafka does not accept"
        );
        let refused = check_property("enable.sasl.oauthbearer.unsecure.jwt", "hunter2");
        let expected = "has a value that librdkafka does not accept";
        assert_eq!(refused, Err(expected.to_owned()));
        assert_eq!(check_property("sasl.oauthbearer.method", "oidc"), Ok(()));
        let refused = check_property("sasl.oauthbearer.assertion.file", "/file").unwrap_err();
        assert!(refused.starts_with("is not supported"), "{refused}");
    }
}
