//! Creates `server.properties` of a broker.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;

use sluice_local_kafka::settings::{small_cluster, to_text};

/// Lists the users of the SASL listener with their passwords. `admin` may do everything.
pub(crate) const USERS: [(&str, &str); 3] = [
    ("admin", "admin-secret"),
    ("alice", "alice-secret"),
    ("bob", "bob-secret"),
];

/// The node id of a controller that is not a broker.
pub(crate) const SEPARATE_CONTROLLER: usize = 0;

/// The properties that a separate controller does not get. Operators often set them only on the
/// brokers, although it is the controller that applies them to a new topic.
const BROKER_ONLY_PROPERTIES: [&str; 2] = ["default.replication.factor", "num.partitions"];

/// Names the broker property that contains [`jaas_config`].
pub(crate) const JAAS_CONFIG: &str = "listener.name.sasl.plain.sasl.jaas.config";

/// Returns the JAAS configuration with the users of the SASL listener and their passwords.
pub(crate) fn jaas_config(users: &[(&str, &str)]) -> String {
    let mut login = "org.apache.kafka.common.security.plain.PlainLoginModule required".to_owned();
    for (user, password) in users {
        let _ = write!(login, " user_{user}=\"{password}\"");
    }
    login + ";"
}

/// Names the broker property with the URL at which a token issuer publishes its keys.
pub(crate) const ISSUER_KEYS: &str = "sasl.oauthbearer.jwks.endpoint.url";

/// Returns the properties with which the SASL listener also accepts the tokens of this issuer.
pub(crate) fn token_properties(issuer: &str) -> [(&'static str, String); 6] {
    let classes = "org.apache.kafka.common.security.oauthbearer";
    [
        ("sasl.enabled.mechanisms", "PLAIN,OAUTHBEARER".into()),
        (
            "listener.name.sasl.oauthbearer.sasl.jaas.config",
            format!("{classes}.OAuthBearerLoginModule required;"),
        ),
        (
            "listener.name.sasl.oauthbearer.sasl.server.callback.handler.class",
            format!("{classes}.OAuthBearerValidatorCallbackHandler"),
        ),
        (ISSUER_KEYS, format!("{issuer}/keys")),
        ("sasl.oauthbearer.expected.issuer", issuer.to_owned()),
        ("sasl.oauthbearer.expected.audience", "sluice".into()),
    ]
}

/// Lists the ports on which a broker listens, all on 127.0.0.1.
#[derive(Debug, Clone)]
pub(crate) struct Listeners {
    /// For the harness, and for the other brokers unless there is `replication`.
    pub(crate) plain: u16,
    pub(crate) controller: u16,
    /// Requires a user and a password.
    pub(crate) sasl: Option<u16>,
    /// Advertises another port than its own: that of a proxy.
    pub(crate) proxied: Option<ProxiedListener>,
    /// For the other brokers, which reach it through a proxy.
    pub(crate) replication: Option<ProxiedListener>,
}

/// The port on which a broker listens behind a proxy, and the proxy's port, which the broker
/// advertises.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ProxiedListener {
    pub(crate) listens: u16,
    pub(crate) advertises: u16,
}

/// The settings that all brokers of a Kafka share.
#[derive(Debug, Clone)]
pub(crate) struct SharedSettings {
    /// `id@host:port` of each controller, separated by commas.
    pub(crate) voters: String,
    /// Whether the only controller is the node [`SEPARATE_CONTROLLER`].
    pub(crate) has_separate_controller: bool,
    /// If broker 1 is the only controller: its listener for each other broker, by broker id.
    pub(crate) controller_links: BTreeMap<usize, ProxiedListener>,
    pub(crate) brokers: usize,
    pub(crate) initial_rebalance_delay_ms: u128,
    pub(crate) acls: bool,
    /// Whether ZooKeeper listens at the controller's port.
    pub(crate) zookeeper: bool,
    /// Properties that the test has set. They replace the values of the harness.
    pub(crate) overrides: BTreeMap<String, String>,
}

impl SharedSettings {
    /// Returns whether this node is one of Kafka's own controllers.
    pub(crate) fn is_controller(&self, id: usize) -> bool {
        if self.has_separate_controller {
            return id == SEPARATE_CONTROLLER;
        }
        !self.zookeeper && !self.controller_links.contains_key(&id)
    }
}

/// Returns the text of `server.properties`.
pub(crate) fn server_properties(
    id: usize,
    listeners: &Listeners,
    common: &SharedSettings,
    data: &Path,
) -> String {
    let mut all = small_cluster(common.brokers);
    let mut set = |key: &str, value: String| all.insert(key.to_owned(), value);

    if common.zookeeper {
        set("broker.id", id.to_string());
        set(
            "zookeeper.connect",
            format!("127.0.0.1:{}", listeners.controller),
        );
        // ZooKeeper starts at the same time.
        set("zookeeper.connection.timeout.ms", "120000".into());
    } else if let Some(link) = common.controller_links.get(&id) {
        set("process.roles", "broker".into());
        set("node.id", id.to_string());
        let voter = format!("1@127.0.0.1:{}", link.advertises);
        set("controller.quorum.voters", voter);
        set("controller.listener.names", link_name(id));
    } else {
        let roles = match id {
            SEPARATE_CONTROLLER => "controller",
            _ if common.has_separate_controller => "broker",
            _ => "broker,controller",
        };
        set("process.roles", roles.into());
        set("node.id", id.to_string());
        set("controller.quorum.voters", common.voters.clone());
        let mut names = vec!["CONTROLLER".to_owned()];
        names.extend(common.controller_links.keys().copied().map(link_name));
        set("controller.listener.names", names.join(","));
    }
    set("log.dirs", data.display().to_string());
    if id == SEPARATE_CONTROLLER {
        let listener = format!("CONTROLLER://127.0.0.1:{}", listeners.controller);
        set("listeners", listener);
    } else {
        set_listeners(id, listeners, common, &mut set);
    }

    // Tests write records with old timestamps, which the broker would delete at a random moment.
    set("log.retention.ms", "-1".into());

    set(
        "group.initial.rebalance.delay.ms",
        common.initial_rebalance_delay_ms.to_string(),
    );

    // By default, an idle controller writes a record every 500 ms, which costs processor time.
    set("metadata.max.idle.interval.ms", "5000".into());

    // After a SIGKILL, a broker can join again only when its old session has ended. With the
    // defaults, that takes 5 s longer.
    set("broker.session.timeout.ms", "4000".into());
    set("broker.heartbeat.interval.ms", "500".into());

    if common.acls {
        set(
            "authorizer.class.name",
            "org.apache.kafka.metadata.authorizer.StandardAuthorizer".into(),
        );
        // On the listeners without a password, all clients are the harness or brokers.
        set("super.users", "User:ANONYMOUS;User:admin".into());
        set("allow.everyone.if.no.acl.found", "false".into());
    }
    if listeners.sasl.is_some() {
        set("sasl.enabled.mechanisms", "PLAIN".into());
        set(JAAS_CONFIG, jaas_config(&USERS));
    }
    all.extend(common.overrides.clone());
    if id == SEPARATE_CONTROLLER {
        all.retain(|key, _| !BROKER_ONLY_PROPERTIES.contains(&key.as_str()));
    }

    to_text(&all)
}

/// Returns the name of the listener at which this broker reaches the only controller. A controller
/// tells each broker the address of the listener that it uses, so each proxy needs its own listener.
fn link_name(broker: usize) -> String {
    format!("CONTROLLER{broker}")
}

fn set_listeners(
    id: usize,
    listeners: &Listeners,
    common: &SharedSettings,
    set: &mut impl FnMut(&str, String) -> Option<String>,
) {
    let at = |name: &str, port: u16| format!("{name}://127.0.0.1:{port}");
    let mut bound = vec![at("PLAINTEXT", listeners.plain)];
    let mut advertised = vec![at("PLAINTEXT", listeners.plain)];
    let mut protocols =
        "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,PROXIED:PLAINTEXT,SASL:SASL_PLAINTEXT".to_owned();
    let is_controller = common.is_controller(id);
    if is_controller {
        bound.push(at("CONTROLLER", listeners.controller));
    }
    for (broker, link) in &common.controller_links {
        let name = link_name(*broker);
        let _ = write!(protocols, ",{name}:PLAINTEXT");
        if is_controller {
            bound.push(at(&name, link.listens));
            advertised.push(at(&name, link.advertises));
        }
    }
    if let Some(port) = listeners.sasl {
        bound.push(at("SASL", port));
        advertised.push(at("SASL", port));
    }
    if let Some(proxied) = listeners.proxied {
        bound.push(at("PROXIED", proxied.listens));
        advertised.push(at("PROXIED", proxied.advertises));
    }
    if let Some(replication) = listeners.replication {
        protocols.push_str(",REPLICATION:PLAINTEXT");
        bound.push(at("REPLICATION", replication.listens));
        advertised.push(at("REPLICATION", replication.advertises));
        set("inter.broker.listener.name", "REPLICATION".into());
    } else {
        set("inter.broker.listener.name", "PLAINTEXT".into());
    }
    set("listeners", bound.join(","));
    set("advertised.listeners", advertised.join(","));
    set("listener.security.protocol.map", protocols);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn common(brokers: usize) -> SharedSettings {
        SharedSettings {
            voters: "1@127.0.0.1:2".into(),
            has_separate_controller: false,
            controller_links: BTreeMap::new(),
            brokers,
            initial_rebalance_delay_ms: 0,
            acls: false,
            zookeeper: false,
            overrides: BTreeMap::new(),
        }
    }

    fn listeners() -> Listeners {
        Listeners {
            plain: 1,
            controller: 2,
            sasl: None,
            proxied: None,
            replication: None,
        }
    }

    #[test]
    fn a_proxied_listener_advertises_the_proxy() {
        let proxied = ProxiedListener {
            listens: 3,
            advertises: 4,
        };
        let listeners = Listeners {
            proxied: Some(proxied),
            ..listeners()
        };
        let text = server_properties(1, &listeners, &common(1), Path::new("/data"));
        assert!(text.contains(",PROXIED://127.0.0.1:3\n"), "{text}");
        assert!(
            text.contains("advertised.listeners=PLAINTEXT://127.0.0.1:1,PROXIED://127.0.0.1:4\n"),
            "{text}"
        );
    }

    #[test]
    fn three_brokers_keep_three_copies_and_can_lose_one() {
        let text = server_properties(2, &listeners(), &common(3), Path::new("/data"));
        assert!(
            text.contains("\noffsets.topic.replication.factor=3\n"),
            "{text}"
        );
        assert!(text.contains("\nmin.insync.replicas=2\n"), "{text}");
    }

    #[test]
    fn properties_of_the_test_override_defaults() {
        let mut common = common(1);
        common
            .overrides
            .insert("log.retention.ms".into(), "5".into());
        let text = server_properties(1, &listeners(), &common, Path::new("/data"));
        assert!(text.contains("\nlog.retention.ms=5\n"), "{text}");
        assert!(!text.contains("log.retention.ms=-1"), "{text}");
    }

    #[test]
    fn a_separate_controller_does_not_know_the_default_replicas_of_the_brokers() {
        let common = SharedSettings {
            has_separate_controller: true,
            ..common(2)
        };
        let text_of = |id| server_properties(id, &listeners(), &common, Path::new("/data"));
        let controller = text_of(SEPARATE_CONTROLLER);
        assert!(controller.contains("roles=controller\n"), "{controller}");
        assert!(!controller.contains("default.replication"), "{controller}");
        let broker = text_of(1);
        assert!(broker.contains("roles=broker\n"), "{broker}");
        assert!(broker.contains("default.replication.factor=2"), "{broker}");
    }
}
