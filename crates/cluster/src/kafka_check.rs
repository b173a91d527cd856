//! Finds out which features of Sluice work with a Kafka cluster and the node's Kafka user, and what
//! the others need. It changes nothing in Kafka.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use sluice_config::KafkaSettings;
use sluice_kafka::AclOperation::{self, AlterConfigs, Delete, Read, Write};
use sluice_kafka::admin::{Admin, MetadataScope, TopicSettings};
use sluice_kafka::transaction::{TRANSACTION_TIMEOUT, keys_topic, writers_topic};
use sluice_kafka::{Error, Feature, Kafka, NoKafkaUsers};
use sluice_queues::{LOG_SETTINGS, log_topic};
use sluice_runtime::Deadline;
use sluice_types::{GroupId, KafkaIdentity, QueueName, TopicName};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

const MIN_SESSION_TIMEOUT: &str = "group.min.session.timeout.ms";
const MAX_SESSION_TIMEOUT: &str = "group.max.session.timeout.ms";
const MAX_TRANSACTION_TIMEOUT: &str = "transaction.max.timeout.ms";

/// The topics that Kafka creates on first use, each with the setting for its number of replicas.
const OFFSETS: (&str, &str) = ("__consumer_offsets", "offsets.topic.replication.factor");
const TRANSACTION_STATE: (&str, &str) = (
    "__transaction_state",
    "transaction.state.log.replication.factor",
);

/// The resources whose ACLs are checked, besides Sluice's own.
#[derive(Clone, Debug)]
pub struct Resources {
    pub topics: Vec<TopicName>,
    pub groups: Vec<GroupId>,
    pub queues: Vec<QueueName>,
}

/// What is missing for a purpose, such as an ACL.
type Missing = Result<Vec<String>, Unchecked>;

/// Why it is not known whether something is missing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unchecked {
    /// The text for the operator.
    pub reason: String,
    /// Whether a request has failed. Otherwise, another attempt would have the same result.
    pub has_failed: bool,
}

impl From<Error> for Unchecked {
    fn from(error: Error) -> Self {
        let has_failed = !matches!(error, Error::AccessDenied(_) | Error::RequestUnsupported);
        Self {
            reason: error.to_string(),
            has_failed,
        }
    }
}

fn lacks(is_allowed: Result<bool, Error>, what: String) -> Missing {
    Ok(Vec::from_iter((!is_allowed?).then_some(what)))
}

/// The result for one feature of Sluice.
#[derive(Clone, Debug)]
pub struct Report {
    pub feature: &'static str,
    /// What the feature needs and does not have.
    pub missing: Vec<String>,
    /// What could not be checked, and why.
    pub unchecked: Vec<Unchecked>,
}

impl Report {
    fn new(feature: &'static str, results: impl IntoIterator<Item = Missing>) -> Self {
        let mut missing = Vec::new();
        let mut unchecked = Vec::new();
        for result in results {
            match result {
                Ok(found) => missing.extend(found),
                Err(reason) if unchecked.contains(&reason) => {}
                Err(reason) => unchecked.push(reason),
            }
        }
        Self {
            feature,
            missing,
            unchecked,
        }
    }

    /// Returns whether a request has failed, so that it is not known whether the feature works.
    pub fn has_failed(&self) -> bool {
        self.unchecked.iter().any(|it| it.has_failed)
    }
}

/// Returns a report for each feature.
///
/// # Errors
/// If no broker responds, or if Kafka refuses the login.
pub async fn run(settings: &KafkaSettings, resources: &Resources) -> Result<Vec<Report>, Error> {
    let metrics = prometheus::Registry::new();
    let kafka = Kafka::start(settings.client_config(), Arc::new(NoKafkaUsers), &metrics)?;
    let admin = Admin {
        kafka: &kafka,
        identity: KafkaIdentity::NODE,
        deadline: Deadline::after(CONNECT_TIMEOUT),
    };
    let brokers = match admin.metadata(MetadataScope::NoTopics).await {
        Ok(metadata) => Vec::from_iter(metadata.brokers.iter().map(|it| it.id)),
        // The check knows why the last connection has failed.
        Err(error) => return Err(kafka.check().await.err().unwrap_or(error)),
    };
    let names = [
        MIN_SESSION_TIMEOUT,
        MAX_SESSION_TIMEOUT,
        MAX_TRANSACTION_TIMEOUT,
        OFFSETS.1,
        TRANSACTION_STATE.1,
    ];
    let check = Check {
        broker_settings: admin
            .broker_settings(*brokers.first().unwrap_or(&0), &names)
            .await
            .map_err(Unchecked::from),
        prefix: &settings.transaction_prefix,
        kafka,
        brokers,
        resources,
    };
    Ok(vec![
        Report::new("brokers", [check.connections().await]),
        Report::new("produce", check.produce().await),
        Report::new("sessions", check.sessions().await),
        Report::new("takeover", [check.feature(Feature::StaticMembers)]),
        Report::new("transactions", check.transactions("node").await),
        Report::new("writers", check.writers("writers").await),
        Report::new("keys", check.keys().await),
        Report::new("queues", check.queues().await),
    ])
}

struct Check<'a> {
    kafka: Arc<Kafka>,
    brokers: Vec<i32>,
    broker_settings: Result<BTreeMap<String, String>, Unchecked>,
    /// `kafka.transaction_prefix`.
    prefix: &'a str,
    resources: &'a Resources,
}

impl Check<'_> {
    fn admin(&self) -> Admin<'_> {
        let identity = KafkaIdentity::NODE;
        let deadline = Deadline::after(CONNECT_TIMEOUT);
        Admin {
            kafka: &self.kafka,
            identity,
            deadline,
        }
    }

    /// Connects to each broker at the address that it advertises.
    async fn connections(&self) -> Missing {
        let connecting = self.brokers.iter().map(async |broker| {
            let error = self.admin().reach_broker(*broker).await.err()?;
            Some(format!("a connection to broker {broker}: {error}"))
        });
        Ok(join_all(connecting).await.into_iter().flatten().collect())
    }

    async fn group(&self, group: &str) -> Missing {
        lacks(
            self.admin().may_read_group(group).await,
            format!("the ACL Read on the group {group}"),
        )
    }

    /// Checks the ACLs of a topic, and that it exists. With `configs`, it is enough if the user could
    /// create it with them.
    async fn topic(
        &self,
        topic: &TopicName,
        operations: &[AclOperation],
        configs: Option<&[(&str, &str)]>,
    ) -> Missing {
        let acls = self.admin().topic_acls(&[topic]).await?[0];
        if acls.are_unknown() {
            let reason = format!("Kafka does not report the ACLs of {topic}");
            return Err(Unchecked {
                reason,
                has_failed: false,
            });
        }
        let denied = operations.iter().filter(|it| !acls.allows(**it));
        let mut missing =
            Vec::from_iter(denied.map(|it| format!("the ACL {it:?} on the topic {topic}")));
        match (configs, acls.exists) {
            (_, Some(true)) | (None, None) => {}
            (None, Some(false)) => missing.push(format!("the topic {topic}")),
            (Some(configs), _) => {
                let configs = configs
                    .iter()
                    .map(|(name, value)| ((*name).into(), (*value).into()))
                    .collect();
                let settings = TopicSettings {
                    configs,
                    is_validate_only: true,
                    ..TopicSettings::default()
                };
                match self.admin().create_topic(topic, settings).await {
                    Ok(_) | Err(Error::TopicExists(_)) => {}
                    Err(error @ (Error::AccessDenied(_) | Error::TopicRefused(_))) => {
                        missing.push(format!("the right to create {topic}: {error}"));
                    }
                    Err(error) => return Err(error.into()),
                }
            }
        }
        Ok(missing)
    }

    async fn produce(&self) -> Vec<Missing> {
        let mut results = self.topics(Write).await;
        results.push(self.feature(Feature::IdempotentProducers));
        results
    }

    async fn sessions(&self) -> Vec<Missing> {
        let timeout = self.kafka.member_timeout().as_millis();
        let mut results = self.topics(Read).await;
        for group in &self.resources.groups {
            results.push(self.group(group.as_str()).await);
        }
        if self.resources.groups.is_empty() {
            results.push(unnamed("groups", "--group"));
        }
        results.extend([
            self.at_most(MIN_SESSION_TIMEOUT, timeout),
            self.at_least(MAX_SESSION_TIMEOUT, timeout),
            self.internal_topic(OFFSETS).await,
        ]);
        results
    }

    /// `kind` follows the prefix in the transactional ids.
    async fn transactions(&self, kind: &str) -> Vec<Missing> {
        let feature = self.feature(Feature::Transactions);
        if feature != Ok(Vec::new()) {
            return vec![feature];
        }
        let id = format!("{}:{kind}:check", self.prefix);
        vec![
            lacks(
                self.admin().may_use_transactional_id(&id).await,
                format!("the ACL Write on the transactional id {id}"),
            ),
            self.at_least(MAX_TRANSACTION_TIMEOUT, TRANSACTION_TIMEOUT.as_millis()),
            self.internal_topic(TRANSACTION_STATE).await,
        ]
    }

    /// `kind` is that of [`transactions`](Self::transactions).
    async fn writers(&self, kind: &str) -> Vec<Missing> {
        let topic = writers_topic();
        let group = format!("{}:writer:check", self.prefix);
        let mut results = self.transactions(kind).await;
        results.extend([
            self.group(&group).await,
            self.topic(&topic, &[Read], Some(&[])).await,
            self.internal_topic(OFFSETS).await,
        ]);
        results
    }

    /// Idempotency keys need the same as writers, and their log.
    async fn keys(&self) -> Vec<Missing> {
        let operations = [Read, Write, AlterConfigs];
        let mut results = self.writers("keys").await;
        results.push(self.topic(&keys_topic(), &operations, Some(&[])).await);
        results
    }

    async fn queues(&self) -> Vec<Missing> {
        let queues = &self.resources.queues;
        let any = "check".parse().expect("the name is valid");
        let mut results = self.topics(Read).await;
        for queue in queues {
            results.push(self.group(queue.as_str()).await);
        }
        for queue in queues.iter().chain(queues.is_empty().then_some(&any)) {
            results.push(
                self.topic(
                    &log_topic(queue),
                    &[Read, Write, Delete],
                    Some(&LOG_SETTINGS),
                )
                .await,
            );
        }
        results.extend(queues.is_empty().then(|| unnamed("groups", "--queue")));
        results.extend([
            self.feature(Feature::IdempotentProducers),
            self.internal_topic(OFFSETS).await,
        ]);
        results
    }

    fn feature(&self, feature: Feature) -> Missing {
        let missing = self.kafka.require(feature).err();
        Ok(Vec::from_iter(missing.map(|_| feature.to_string())))
    }

    async fn topics(&self, operation: AclOperation) -> Vec<Missing> {
        let mut results = Vec::new();
        for topic in &self.resources.topics {
            results.push(self.topic(topic, &[operation], None).await);
        }
        if results.is_empty() {
            results.push(unnamed("topics", "--topic"));
        }
        results
    }

    /// Checks that Kafka has one of its own topics, or enough brokers to create it.
    async fn internal_topic(&self, (topic, replicas): (&str, &str)) -> Missing {
        let topic = topic.parse().expect("the name is valid");
        match self.admin().topic_acls(&[&topic]).await?[0].exists {
            Some(true) => Ok(Vec::new()),
            _ => self.at_most(replicas, self.brokers.len() as u128),
        }
    }

    fn at_most(&self, name: &str, limit: u128) -> Missing {
        self.setting(name, &format!("at most {limit}"), |value| value <= limit)
    }

    fn at_least(&self, name: &str, limit: u128) -> Missing {
        self.setting(name, &format!("at least {limit}"), |value| value >= limit)
    }

    /// A setting that the broker does not have passes.
    fn setting(&self, name: &str, allowed: &str, is_allowed: impl Fn(u128) -> bool) -> Missing {
        let settings = self.broker_settings.as_ref().map_err(|error| Unchecked {
            reason: format!("the broker settings: {}", error.reason),
            has_failed: error.has_failed,
        })?;
        let value = settings.get(name).and_then(|value| value.parse().ok());
        let wrong = value.filter(|value| !is_allowed(*value));
        let describe = |value| format!("the broker setting {name} of {allowed}, not {value}");
        Ok(Vec::from_iter(wrong.map(describe)))
    }
}

fn unnamed(resources: &str, option: &str) -> Missing {
    Err(Unchecked {
        reason: format!("the ACLs of {resources}: name one with {option}"),
        has_failed: false,
    })
}
