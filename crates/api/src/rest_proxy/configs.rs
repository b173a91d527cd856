//! Reads and changes the settings of topics, of brokers and of all brokers together, in version 3.

use std::collections::{BTreeMap, BTreeSet};

use actix_web::http::{Method, StatusCode};
use sluice_kafka::admin::{
    ConfigChanges, ConfigOwner, ConfigSource, ConfigValue, Configs, MetadataScope,
};
use sluice_types::AdminRight;

use super::cluster::{Cluster, encoded, extend_long_list, is_named};
use super::cluster_admin::{ClusterQuery, ClusterRight, own_admin};
use super::errors::v3_body;
use super::input::{Bounded, Lenient, Path, parameter, read};
use crate::prelude::*;
use crate::topic_admin::{TopicAdmin, TopicChange, managing_rights, require_settings};

/// The most topics whose settings one request changes. Each takes several requests to Kafka.
const MAX_TOPICS: usize = 100;

fn describe_value(value: &ConfigValue) -> Value {
    let source = match value.source {
        ConfigSource::Topic => "DYNAMIC_TOPIC_CONFIG",
        ConfigSource::Broker => "DYNAMIC_BROKER_CONFIG",
        ConfigSource::Cluster => "DYNAMIC_DEFAULT_BROKER_CONFIG",
        ConfigSource::BrokerFile => "STATIC_BROKER_CONFIG",
        ConfigSource::Default => "DEFAULT_CONFIG",
        ConfigSource::Unknown => "UNKNOWN",
    };
    json!({"name": value.name, "value": value.value, "source": source})
}

/// Describes all settings, or the one that the path names.
fn describe(cluster: &Cluster<'_>, owner: &ConfigOwner, configs: &Configs) -> Vec<Value> {
    let (kind, list, member, value) = match owner {
        ConfigOwner::Topic(topic) => (
            "TopicConfig",
            format!("/topics/{topic}/configs"),
            "topic_name",
            json!(topic),
        ),
        ConfigOwner::Broker(id) => (
            "BrokerConfig",
            format!("/brokers/{id}/configs"),
            "broker_id",
            json!(id),
        ),
        ConfigOwner::Cluster => (
            "ClusterConfig",
            "/broker-configs".to_owned(),
            "config_type",
            json!("BROKER"),
        ),
    };
    let named = configs
        .iter()
        .filter(|(name, _)| is_named(cluster.request, "config", name));
    let described = named.map(|(name, entry)| {
        let mut members = describe_value(&entry.current);
        members[member] = value.clone();
        members["is_default"] = (entry.current.source == ConfigSource::Default).into();
        members["is_read_only"] = entry.is_read_only.into();
        members["is_sensitive"] = entry.is_sensitive.into();
        members["synonyms"] = entry.synonyms.iter().map(describe_value).collect();
        cluster.resource(kind, &format!("{list}/{}", encoded(name)), members)
    });
    described.collect()
}

pub(super) async fn of_topics(request: &RequestContext, path: Path) -> Result<Reply, Problem> {
    let cluster = Cluster::with_topics(request, &path).await?;
    let admin = request.admin();
    let all = if let Some(topic) = &path.topic {
        let configs = admin.configs(&ConfigOwner::Topic(topic.clone())).await?;
        BTreeMap::from([(topic.clone(), configs)])
    } else {
        let topics = BTreeSet::from_iter(cluster.metadata.topics.keys().cloned());
        admin.config_entries_of_topics(&topics).await?
    };
    let mut items = Vec::new();
    for (topic, configs) in all {
        let described = describe(&cluster, &ConfigOwner::Topic(topic), &configs);
        extend_long_list(&mut items, described).await?;
    }
    let topic = path.topic.as_ref().map_or("-", TopicName::as_str);
    let list = format!("/topics/{topic}/configs");
    cluster.respond("config", "TopicConfig", &list, items.into_iter())
}

pub(super) async fn of_brokers(
    request: &RequestContext,
    _: ClusterQuery,
) -> Result<Reply, Problem> {
    let cluster = Cluster::find(request, MetadataScope::NoTopics).await?;
    let named = cluster.named_broker()?;
    let brokers = cluster.metadata.brokers.iter().map(|broker| broker.id);
    let mut items = Vec::new();
    for id in brokers.filter(|id| named.is_none_or(|named| named == *id)) {
        let owner = ConfigOwner::Broker(id);
        let configs = request.admin().configs(&owner).await?;
        items.extend(describe(&cluster, &owner, &configs));
    }
    let broker = named.map_or("-".to_owned(), |id| id.to_string());
    let list = format!("/brokers/{broker}/configs");
    cluster.respond("config", "BrokerConfig", &list, items.into_iter())
}

pub(super) async fn of_cluster(
    request: &RequestContext,
    _: ClusterQuery,
) -> Result<Reply, Problem> {
    let cluster = Cluster::find(request, MetadataScope::NoTopics).await?;
    let configs = request.admin().configs(&ConfigOwner::Cluster).await?;
    let items = describe(&cluster, &ConfigOwner::Cluster, &configs);
    cluster.respond(
        "config",
        "ClusterConfig",
        "/broker-configs",
        items.into_iter(),
    )
}

#[derive(Deserialize)]
struct SentValue {
    value: Lenient<String>,
}

#[derive(Deserialize)]
struct SentChange {
    name: String,
    value: Option<Lenient<String>>,
    operation: Option<Operation>,
}

#[derive(Deserialize)]
#[serde(rename_all = "UPPERCASE")]
enum Operation {
    Set,
    Delete,
}

#[derive(Deserialize)]
struct SentBatch<T> {
    data: Bounded<T>,
    validate_only: Option<Lenient<bool>>,
}

impl<T> SentBatch<T> {
    fn is_validate_only(&self) -> bool {
        self.validate_only.is_some_and(|it| it.0)
    }
}

/// If a setting is named more than once, the last one counts.
fn collect_changes(sent: Bounded<SentChange>) -> Result<ConfigChanges, Problem> {
    let changes = sent.0.into_iter().map(|it| match (it.operation, it.value) {
        (Some(Operation::Delete), _) => Ok((it.name, None)),
        (_, Some(value)) => Ok((it.name, Some(value.0))),
        (_, None) => Err(invalid_field(
            "value",
            "is required, unless operation is DELETE",
        )),
    });
    changes.collect()
}

/// Reads the `PUT` or `DELETE` of one setting, or a batch. Also returns whether Kafka shall only
/// validate the changes.
async fn read_changes(request: &mut RequestContext) -> Result<(ConfigChanges, bool), Problem> {
    let Some(name) = parameter::<String>(request, "config")? else {
        let batch: SentBatch<SentChange> = read(request).await?;
        let is_validate_only = batch.is_validate_only();
        return Ok((collect_changes(batch.data)?, is_validate_only));
    };
    let value = if request.method() == Method::PUT {
        Some(read::<SentValue>(request).await?.value.0)
    } else {
        request.read_json().await?;
        None
    };
    Ok((ConfigChanges::from([(name, value)]), false))
}

pub(super) struct AlterTopic {
    topic: TopicName,
    change: TopicChange,
}

impl Input for AlterTopic {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        let (configs, is_validate_only) = read_changes(request).await?;
        Ok(Self {
            topic: request.path_topic()?,
            change: TopicChange {
                partitions: None,
                configs,
                is_validate_only,
            },
        })
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        managing_rights(&self.topic)
    }
}

pub(super) async fn alter_topic(
    request: &RequestContext,
    input: AlterTopic,
) -> Result<Reply, Problem> {
    let admin = TopicAdmin::new(request, &input.topic)?;
    Cluster::find(request, MetadataScope::NoTopics).await?;
    admin.change(&input.change).await?;
    Ok(Reply::no_content())
}

pub(super) struct AlterTopics(Vec<AlterTopic>);

impl Input for AlterTopics {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        #[derive(Deserialize)]
        struct SentTopic {
            topic_name: TopicName,
            configs: Bounded<SentChange>,
        }
        let batch: SentBatch<SentTopic> = read(request).await?;
        let is_validate_only = batch.is_validate_only();
        if batch.data.0.len() > MAX_TOPICS {
            return Err(invalid_field(
                "data",
                format!("must have at most {MAX_TOPICS} topics"),
            ));
        }
        let mut topics = Vec::new();
        for sent in batch.data.0 {
            topics.push(AlterTopic {
                topic: sent.topic_name,
                change: TopicChange {
                    partitions: None,
                    configs: collect_changes(sent.configs)?,
                    is_validate_only,
                },
            });
        }
        Ok(Self(topics))
    }

    /// These rights name only one topic. The handler checks them all before it changes any.
    fn required_rights(&self) -> RequiredRights<'_> {
        self.0
            .first()
            .map(Input::required_rights)
            .unwrap_or_default()
    }
}

/// Responds with 207 and the `failures` if some topics are not changed.
pub(super) async fn alter_topics(
    request: &RequestContext,
    AlterTopics(topics): AlterTopics,
) -> Result<Reply, Problem> {
    let mut admins = Vec::new();
    for input in &topics {
        request.check_rights(&input.required_rights())?;
        admins.push(TopicAdmin::new(request, &input.topic)?);
    }
    Cluster::find(request, MetadataScope::NoTopics).await?;
    let mut failures = Vec::new();
    let mut audited = Vec::new();
    for (input, admin) in topics.iter().zip(admins) {
        let problem = admin.change(&input.change).await.err();
        audited.push(json!({
            "topic": input.topic,
            "configs": input.change.configs,
            "validate_only": input.change.is_validate_only,
            "code": problem.as_ref().map(|it| it.code.info().code),
        }));
        if let Some(problem) = problem {
            let mut failure = v3_body(&problem);
            failure["topic_name"] = json!(input.topic);
            failures.push(failure);
        }
    }
    request.note_change(|| audited.into());
    if failures.is_empty() {
        return Ok(Reply::no_content());
    }
    Ok(Reply::json(&json!({"failures": failures}))?.with_status(StatusCode::MULTI_STATUS))
}

pub(super) struct AlterBrokers {
    changes: ConfigChanges,
    is_validate_only: bool,
    right: ClusterRight,
}

impl Input for AlterBrokers {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        let (changes, is_validate_only) = read_changes(request).await?;
        Ok(Self {
            changes,
            is_validate_only,
            right: ClusterRight::new(request, AdminRight::Write),
        })
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        self.right.required()
    }
}

/// Changes the broker of the path, or else the defaults of all.
pub(super) async fn alter_brokers(
    request: &RequestContext,
    input: AlterBrokers,
) -> Result<Reply, Problem> {
    let admin = own_admin(request)?;
    let cluster = Cluster::find(request, MetadataScope::NoTopics).await?;
    let broker = cluster.named_broker()?;
    // The values can be passwords.
    let names = Vec::from_iter(input.changes.keys());
    request.note_change(
        || json!({"broker": broker, "configs": names, "validate_only": input.is_validate_only}),
    );
    let first_broker = cluster.metadata.brokers.first().map(|it| it.id);
    if let Some(id) = broker.or(first_broker) {
        let listed = admin.configs_to_alter(&ConfigOwner::Broker(id)).await?;
        // Kafka lists the settings of a listener only if they are set.
        let names = names
            .into_iter()
            .filter(|it| !it.starts_with("listener.name."));
        require_settings(names, &listed)?;
    }
    let owner = broker.map_or(ConfigOwner::Cluster, ConfigOwner::Broker);
    admin
        .alter_configs(&owner, &input.changes, input.is_validate_only)
        .await?;
    Ok(Reply::no_content())
}
