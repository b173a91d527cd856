//! Reads and changes the settings of topics and brokers. A change leaves all other settings as they
//! are (KIP-339).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rdkafka::error::RDKafkaErrorCode as Code;
use sluice_runtime::Deadline;
use sluice_types::TopicName;

use super::changes::{METADATA_DELAY, change_error, check_texts};
use super::{AclOperation, Admin, MetadataScope};
use crate::Error;
use crate::client::ffi::{self, NamedResource, Request};
use crate::client::{NeededAcl, code_to_error};
use crate::inspect::BROKER_RESOURCE;

const INCREMENTAL_ALTER_CONFIGS: i16 = 44;
const TOPIC_RESOURCE: i8 = 2;
const SET: i8 = 0;
const DELETE: i8 = 1;

/// How long a change waits until a broker shows it. That may never happen, because Kafka rewrites
/// some values, such as `0.50`.
const MAX_VISIBILITY_WAIT: Duration = Duration::from_secs(2);

/// What has settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfigOwner {
    Topic(TopicName),
    Broker(i32),
    /// The dynamic defaults of all brokers.
    Cluster,
}

impl ConfigOwner {
    fn needed_acl(&self, operation: AclOperation) -> NeededAcl {
        match self {
            Self::Topic(topic) => NeededAcl::topic(operation, topic),
            Self::Broker(_) | Self::Cluster => NeededAcl::cluster(operation),
        }
    }

    /// Returns the source of the values that are set on it, and not inherited.
    fn source(&self) -> ConfigSource {
        match self {
            Self::Topic(_) => ConfigSource::Topic,
            Self::Broker(_) => ConfigSource::Broker,
            Self::Cluster => ConfigSource::Cluster,
        }
    }
}

/// Where a value is set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfigSource {
    Topic,
    Broker,
    Cluster,
    /// The broker's configuration file.
    BrokerFile,
    Default,
    Unknown,
}

#[derive(Clone, Debug)]
pub struct ConfigValue {
    pub name: String,
    /// `None` if there is none, or if it is sensitive.
    pub value: Option<String>,
    pub source: ConfigSource,
}

#[derive(Clone, Debug)]
pub struct ConfigEntry {
    /// The value in force.
    pub current: ConfigValue,
    pub is_read_only: bool,
    pub is_sensitive: bool,
    /// All places that set it, in the order of their precedence.
    pub synonyms: Vec<ConfigValue>,
}

/// Settings by their names.
pub type Configs = BTreeMap<String, ConfigEntry>;

/// New values by the names of their settings. `None` restores the inherited value.
pub type ConfigChanges = BTreeMap<String, Option<String>>;

impl Admin<'_> {
    /// # Errors
    /// If the topic does not exist, Kafka refuses the request or does not respond in time, or the
    /// broker is the embedded one.
    pub async fn configs(&self, owner: &ConfigOwner) -> Result<Configs, Error> {
        self.configs_for(owner, AclOperation::DescribeConfigs).await
    }

    /// Returns the settings before a change. A refusal names `AlterConfigs`, which includes
    /// `DescribeConfigs`.
    ///
    /// # Errors
    /// Those of [`configs`](Self::configs).
    pub async fn configs_to_alter(&self, owner: &ConfigOwner) -> Result<Configs, Error> {
        self.configs_for(owner, AclOperation::AlterConfigs).await
    }

    async fn configs_for(
        &self,
        owner: &ConfigOwner,
        operation: AclOperation,
    ) -> Result<Configs, Error> {
        self.require_real_broker("describe settings")?;
        let resource = match owner {
            ConfigOwner::Topic(topic) => NamedResource::topic(topic),
            ConfigOwner::Broker(id) => NamedResource::broker(*id),
            ConfigOwner::Cluster => {
                let brokers = self.metadata(MetadataScope::NoTopics).await?.brokers;
                let any = brokers.first().ok_or(Error::KafkaTimeout)?;
                NamedResource::broker(any.id)
            }
        };
        match (self.describe_one(resource).await?, owner) {
            (Ok(of_broker), ConfigOwner::Cluster) => Ok(cluster_defaults(of_broker)),
            (Err(Code::UnknownTopicOrPartition), ConfigOwner::Topic(topic)) => {
                Err(Error::TopicNotFound(vec![topic.clone()]))
            }
            (Ok(configs), _) => Ok(configs),
            (Err(code), _) => {
                let needed = owner.needed_acl(operation);
                Err(self.error(code, needed).await)
            }
        }
    }

    /// Returns the settings of those topics for which Kafka shows them, with one request.
    ///
    /// # Errors
    /// If Kafka does not respond in time.
    pub async fn config_entries_of_topics(
        &self,
        topics: &BTreeSet<TopicName>,
    ) -> Result<BTreeMap<TopicName, Configs>, Error> {
        if self.kafka.config.has_embedded_broker || topics.is_empty() {
            return Ok(BTreeMap::new());
        }
        let resources = topics.iter().map(NamedResource::topic).collect();
        let found = topics.iter().zip(self.describe_configs(resources).await?);
        let shown = found.filter_map(|(topic, configs)| Some((topic.clone(), configs.ok()?)));
        Ok(shown.collect())
    }

    /// Like [`config_entries_of_topics`](Self::config_entries_of_topics), but returns only the values.
    ///
    /// # Errors
    /// If Kafka does not respond in time.
    pub async fn configs_of_topics(
        &self,
        topics: &BTreeSet<TopicName>,
    ) -> Result<BTreeMap<TopicName, BTreeMap<String, String>>, Error> {
        let all = self.config_entries_of_topics(topics).await?.into_iter();
        Ok(all
            .map(|(topic, configs)| (topic, values(configs)))
            .collect())
    }

    /// Returns the values of a topic's settings; none if Kafka's ACLs hide them.
    ///
    /// # Errors
    /// If the topic does not exist, or Kafka does not respond in time.
    pub async fn topic_configs(&self, topic: TopicName) -> Result<BTreeMap<String, String>, Error> {
        if self.kafka.config.has_embedded_broker {
            return Ok(BTreeMap::new());
        }
        match self.describe_one(NamedResource::topic(&topic)).await? {
            Err(Code::TopicAuthorizationFailed) => Ok(BTreeMap::new()),
            Err(Code::UnknownTopicOrPartition) => Err(Error::TopicNotFound(vec![topic])),
            configs => configs.map(values).map_err(code_to_error),
        }
    }

    /// Returns whether Kafka shows this user that a topic is compacted. If the user may describe the
    /// topic but not its settings, Kafka logs no denial.
    ///
    /// # Errors
    /// Those of [`topic_configs`](Self::topic_configs).
    pub async fn is_compacted(&self, topic: &TopicName) -> Result<bool, Error> {
        if self.kafka.config.has_embedded_broker {
            return Ok(false);
        }
        let acls = self.topic_acls(&[topic]).await?;
        if !acls
            .iter()
            .all(|it| it.allows(AclOperation::DescribeConfigs))
        {
            return Ok(false);
        }
        let configs = self.topic_configs(topic.clone()).await?;
        let policy = configs.get("cleanup.policy");
        Ok(policy.is_some_and(|it| it.contains("compact")))
    }

    async fn describe_one(&self, resource: NamedResource) -> Result<Result<Configs, Code>, Error> {
        let found = self.describe_configs(vec![resource]).await?.pop();
        Ok(found.unwrap_or(Err(Code::BadMessage)))
    }

    async fn describe_configs(
        &self,
        resources: Vec<NamedResource>,
    ) -> Result<Vec<Result<Configs, Code>>, Error> {
        self.run(move |cluster, deadline| {
            ffi::describe_configs(cluster.native(), &resources, deadline.remaining())
                .map_err(code_to_error)
        })
        .await
    }

    /// Makes all of these changes or none, and returns when a broker shows them.
    ///
    /// # Errors
    /// [`Error::TopicNotFound`], [`Error::TopicRefused`], [`Error::OutcomeUnknown`].
    pub async fn alter_configs(
        &self,
        owner: &ConfigOwner,
        changes: &ConfigChanges,
        is_validate_only: bool,
    ) -> Result<(), Error> {
        self.require_real_broker("change settings")?;
        check_texts(changes.keys().chain(changes.values().flatten()))?;
        if changes.is_empty() {
            return Ok(());
        }
        let alter = async |resource: NamedResource, what: String| {
            let changes = changes.clone();
            let owner = owner.clone();
            self.run(move |cluster, deadline| {
                let client = cluster.native();
                let wait = deadline.remaining();
                let altered =
                    ffi::alter_configs(client, &resource, &changes, is_validate_only, wait);
                let needed = owner.needed_acl(AclOperation::AlterConfigs);
                altered.map_err(|refusal| match (refusal.0, owner) {
                    (Code::UnknownTopicOrPartition, ConfigOwner::Topic(topic)) => {
                        Error::TopicNotFound(vec![topic])
                    }
                    _ => change_error(cluster, &what, needed, refusal),
                })
            })
            .await
        };
        match owner {
            ConfigOwner::Topic(topic) => {
                alter(NamedResource::topic(topic), format!("the topic {topic}")).await?
            }
            ConfigOwner::Broker(id) => {
                alter(NamedResource::broker(*id), format!("the broker {id}")).await?
            }
            ConfigOwner::Cluster => self.alter_cluster(changes, is_validate_only).await?,
        }
        if !is_validate_only {
            self.wait_until_shown(owner, changes).await;
        }
        Ok(())
    }

    /// The defaults of all brokers have the empty name, which librdkafka refuses.
    async fn alter_cluster(
        &self,
        changes: &ConfigChanges,
        is_validate_only: bool,
    ) -> Result<(), Error> {
        let request = alter_request(BROKER_RESOURCE, "", changes, is_validate_only);
        let altering = self.call(None, request, |it| {
            let _throttle_time_ms = it.int32()?;
            let _responses = it.count()?;
            let error = it.error()?;
            let reason = it.text()?;
            Ok(error.map(|code| (code, reason)))
        });
        let refusal = match altering.await {
            Err(Error::KafkaTimeout | Error::KafkaUnavailable(_)) => {
                Some((Code::OperationTimedOut, String::new()))
            }
            refusal => refusal?,
        };
        let Some(refusal) = refusal else {
            return Ok(());
        };
        let cluster = self.kafka.accounts.get(&self.identity).await?.cluster();
        let needed = NeededAcl::cluster(AclOperation::AlterConfigs);
        Err(change_error(
            &cluster,
            "the brokers' defaults",
            needed,
            refusal,
        ))
    }

    /// The controller confirms a change before the brokers know of it.
    async fn wait_until_shown(&self, owner: &ConfigOwner, changes: &ConfigChanges) {
        // The rest of the time is for the response.
        let end = Deadline::after(MAX_VISIBILITY_WAIT.min(self.deadline.remaining() / 2));
        while let Ok(configs) = self.configs(owner).await {
            let is_shown = |(name, wanted): (&String, &Option<String>)| {
                let own = configs
                    .get(name)
                    .filter(|it| it.current.source == owner.source());
                match own {
                    Some(own) if own.is_sensitive => wanted.is_some(),
                    Some(own) => own.current.value == *wanted,
                    None => wanted.is_none(),
                }
            };
            if changes.iter().all(is_shown) || end.remaining().is_zero() {
                return;
            }
            tokio::time::sleep(METADATA_DELAY).await;
        }
    }

    /// Changes one setting of a topic. Unlike [`alter_configs`](Self::alter_configs), it waits neither
    /// for a controller nor for the brokers, so a queue can call it while it delivers.
    ///
    /// # Errors
    /// If Kafka refuses the request, or does not respond in time.
    pub async fn set_topic_config(
        &self,
        topic: &TopicName,
        (name, value): (&str, &str),
    ) -> Result<(), Error> {
        let changes = ConfigChanges::from([(name.to_owned(), Some(value.to_owned()))]);
        let request = alter_request(TOPIC_RESOURCE, topic.as_str(), &changes, false);
        let needed = NeededAcl::topic(AclOperation::AlterConfigs, topic);
        self.call_with_acl(None, request, Some(needed), |it| {
            let _throttle_time_ms = it.int32()?;
            let _responses = it.count()?;
            it.error()?.map_or(Ok(()), Err)
        })
        .await
    }
}

fn alter_request(kind: i8, name: &str, changes: &ConfigChanges, is_validate_only: bool) -> Request {
    let request = Request::new(INCREMENTAL_ALTER_CONFIGS, 0).count(1);
    let mut request = request.int8(kind).text(name).count(changes.len());
    for (name, value) in changes {
        let operation = if value.is_some() { SET } else { DELETE };
        request = request.text(name).int8(operation);
        request = request.nullable_text(value.as_deref());
    }
    request.boolean(is_validate_only)
}

fn values(configs: Configs) -> BTreeMap<String, String> {
    let entries = configs.into_iter();
    entries
        .map(|(name, entry)| (name, entry.current.value.unwrap_or_default()))
        .collect()
}

/// Finds the defaults of all brokers among the synonyms of one broker's settings. librdkafka cannot
/// ask for them.
fn cluster_defaults(of_broker: Configs) -> Configs {
    let mut defaults = Configs::new();
    for entry in of_broker.into_values() {
        let synonyms = entry.synonyms.into_iter();
        for current in synonyms.filter(|it| it.source == ConfigSource::Cluster) {
            let default = ConfigEntry {
                synonyms: vec![current.clone()],
                current,
                is_read_only: false,
                is_sensitive: entry.is_sensitive,
            };
            defaults.insert(default.current.name.clone(), default);
        }
    }
    defaults
}
