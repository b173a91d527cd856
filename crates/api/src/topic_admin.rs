//! Creates, changes and deletes topics for all APIs that can, so that none of them can forget the
//! bounds of the caller's roles or the queues that use a topic, or confirm a change too early.

use sluice_access_rules::{OutOfBounds, PreviousValue, TopicBounds};
use sluice_kafka::Error as KafkaError;
use sluice_kafka::admin::{
    Admin, ConfigChanges, ConfigOwner, ConfigSource, Configs, MetadataScope, PartitionMetadata,
    TopicSettings,
};
use sluice_types::{QueueSpec, TopicId};

use crate::precondition::{Precondition, entity_tag, precondition_failed};
use crate::prelude::*;
use crate::topic_notice::tell_all_nodes;

/// The member of a [`Problem`] that names a setting which does not exist.
pub(crate) const UNKNOWN_SETTING: &str = "unknown_setting";
/// The most queues that an error names.
const MAX_NAMED_QUEUES: usize = 10;

/// What is left out stays as it is.
#[derive(Default)]
pub(crate) struct TopicChange {
    /// The number of partitions afterwards.
    pub(crate) partitions: Option<usize>,
    pub(crate) configs: ConfigChanges,
    pub(crate) is_validate_only: bool,
}

/// Manages one topic for the caller of a request.
pub(crate) struct TopicAdmin<'a> {
    request: &'a RequestContext,
    admin: Admin<'a>,
    topic: &'a TopicName,
    precondition: Precondition,
}

pub(crate) fn topic_etag(id: TopicId) -> String {
    entity_tag(String::from(id))
}

fn topic_replaced() -> Problem {
    precondition_failed("The topic that you have read is deleted. Another one may have its name.")
}

/// Describes the error of a request that was only for the topic with this id, if there is one.
fn deletion_error(error: KafkaError, expected: Option<TopicId>) -> Problem {
    match error {
        KafkaError::TopicNotFound(_) if expected.is_some() => topic_replaced(),
        error => error.into(),
    }
}

pub(crate) fn managing_rights(topic: &TopicName) -> RequiredRights<'_> {
    RequiredRights {
        manage_topic: Some(topic),
        ..RequiredRights::default()
    }
}

impl<'a> TopicAdmin<'a> {
    /// # Errors
    /// If the caller does not have the right. If no rules are enforced that could give it, and the
    /// configuration does not give it to everybody. For Kafka's own topics.
    pub(crate) fn new(request: &'a RequestContext, topic: &'a TopicName) -> Result<Self, Problem> {
        let caller = request.caller();
        let settings = &request.state().config.access;
        if caller.check(&managing_rights(topic)).is_err() {
            return Err(Problem::internal(
                "the required rights of a request leave out the topic that it manages",
            ));
        }
        let detail = if !caller.has_enforced_rules() && !settings.anyone_manages_topics {
            "Nobody may create, change or delete topics here: give a role the right manage_topics, or set access.anyone_manages_topics."
        } else if topic.is_internal() {
            "Topics whose names begin with __ or with kafka.internal_topic_prefix are internal, and cannot be created, changed or deleted."
        } else {
            return Ok(Self {
                request,
                admin: request.admin(),
                topic,
                precondition: Precondition::default(),
            });
        };
        Err(Problem::new(Code::TopicManagementDisabled, detail))
    }

    /// Makes changing, emptying and deleting depend on the request's `If-Match` and `If-None-Match`.
    pub(crate) fn with_precondition(mut self) -> Result<Self, Problem> {
        self.precondition = Precondition::of(self.request)?;
        Ok(self)
    }

    /// Returns the id of the topic, if there is a precondition and Kafka reports ids.
    async fn check_precondition(&self) -> Result<Option<TopicId>, Problem> {
        if !self.precondition.is_given() {
            return Ok(None);
        }
        let id = self.admin.topic_id(self.topic).await?;
        if id.is_none() {
            // This fails if the topic is missing or hidden. Otherwise only `*` matches it.
            self.count_partitions().await?;
        }
        let etag = id.map(topic_etag).unwrap_or_default();
        if !self.precondition.holds_for(Some(&etag)) {
            return Err(topic_replaced());
        }
        Ok(id)
    }

    /// Returns the partitions of the new topic; none if the settings were only validated, or if Kafka
    /// hides them.
    pub(crate) async fn create(
        &self,
        settings: TopicSettings,
    ) -> Result<Vec<PartitionMetadata>, Problem> {
        // Kafka takes -1 for its default, and refuses other negative numbers.
        let count = |number: Option<i32>| usize::try_from(number?).ok();
        let (partitions, replicas) = match settings.assignment.iter().map(Vec::len).min() {
            Some(fewest) => (Some(settings.assignment.len()), Some(fewest)),
            None => (count(settings.partitions), count(settings.replicas)),
        };
        self.request.note_change(|| {
            json!({
                "partitions": partitions,
                "replication_factor": replicas,
                "configs": settings.configs,
                "validate_only": settings.is_validate_only,
            })
        });
        if let Some(partitions) = partitions {
            self.check(|bounds| bounds.check_partitions(partitions))?;
        }
        for (name, value) in &settings.configs {
            self.check(|bounds| bounds.check_config(name, PreviousValue::NewTopic, Some(value)))?;
        }
        if let Some(replicas) = replicas {
            let brokers = self.admin.metadata(MetadataScope::NoTopics).await?.brokers;
            self.check(|bounds| bounds.check_replicas(replicas, brokers.len()))?;
        }
        if settings.is_validate_only {
            return Ok(self.admin.create_topic(self.topic, settings).await?);
        }
        self.wait_for_predecessor(&settings).await?;
        let created = self.admin.create_topic(self.topic, settings).await?;
        self.confirm_partitions(0, created.len()).await?;
        Ok(created)
    }

    /// Returns how many partitions were added. A repeated change adds none.
    pub(crate) async fn change(&self, change: &TopicChange) -> Result<usize, Problem> {
        self.request.note_change(|| {
            json!({
                "partitions": change.partitions,
                "configs": change.configs,
                "validate_only": change.is_validate_only,
            })
        });
        // The ACL `AlterConfigs` does not include `Describe`, which counting needs.
        let has_only_configs = change.partitions.is_none() && !change.configs.is_empty();
        let before = if has_only_configs {
            0
        } else {
            self.count_partitions().await?
        };
        let total = change.partitions.unwrap_or(before);
        if total < before {
            let reason = format!("the topic has {before} partitions, and none can be removed");
            return Err(KafkaError::TopicRefused(reason).into());
        }
        self.check_configs(&change.configs).await?;
        if total > before {
            self.check(|bounds| bounds.check_partitions(total))?;
            // These are two requests to Kafka. If it refuses the second, the first must not be made.
            self.admin.add_partitions(self.topic, total, true).await?;
        }
        // Kafka's requests take no id, so this is the last step before them.
        self.check_precondition().await?;
        let owner = ConfigOwner::Topic(self.topic.clone());
        self.admin
            .alter_configs(&owner, &change.configs, change.is_validate_only)
            .await?;
        if change.partitions.is_none() || change.is_validate_only {
            return Ok(0);
        }
        if total == before {
            // This may repeat a request that could not confirm them.
            self.confirm_partitions(total.saturating_sub(1), total)
                .await?;
            return Ok(0);
        }
        match self.admin.add_partitions(self.topic, total, false).await {
            Ok(()) => {
                self.confirm_partitions(before, total).await?;
                Ok(total - before)
            }
            Err(error) if change.configs.is_empty() => Err(error.into()),
            Err(error) => Err(KafkaError::OutcomeUnknown(format!(
                "the settings were changed, but adding partitions has failed: {error}"
            ))
            .into()),
        }
    }

    /// Deletes the topic. If a queue uses it, that must be forced.
    pub(crate) async fn delete(&self, is_forced: bool) -> Result<(), Problem> {
        let expected = self.check_deletion(is_forced).await?;
        let topic = self.topic.clone();
        let id = if let Some(id) = expected {
            let deleted = self.admin.delete_topic_by_id(topic, id).await;
            deleted.map_err(|error| deletion_error(error, expected))?;
            expected
        } else {
            let id = self.admin.topic_id(self.topic).await?;
            self.admin.delete_topic(topic).await?;
            id
        };
        self.confirm(async || self.admin.is_gone(self.topic, id).await)
            .await
    }

    /// Deletes the records of the topic. If a queue uses it, that must be forced.
    pub(crate) async fn empty(&self, is_forced: bool) -> Result<(), Problem> {
        let expected = self.check_deletion(is_forced).await?;
        let emptied = self.admin.empty_topic(self.topic, expected).await;
        emptied.map_err(|error| deletion_error(error, expected))?;
        let deadline = self.admin.deadline.instant();
        Ok(tell_all_nodes(self.request.state(), self.topic, deadline).await?)
    }

    /// Returns the id for which the precondition holds.
    async fn check_deletion(&self, is_forced: bool) -> Result<Option<TopicId>, Problem> {
        self.request.note_change(|| json!({"force": is_forced}));
        // Only a caller to whom Kafka shows the topic may learn that a queue uses it.
        self.count_partitions().await?;
        let expected = self.check_precondition().await?;
        if is_forced {
            return Ok(expected);
        }
        let is_user = |queue: &QueueSpec| {
            queue.topics.contains(self.topic) || queue.dead_letter_topic == *self.topic
        };
        let advice = "Deleting its records loses unfinished messages or dead letters. Delete or change the queue first, or force the deletion.";
        self.refuse_if_used(is_user, advice).await?;
        Ok(expected)
    }

    /// Waits until no broker lists a deleted topic of this name, whose log would take the first writes.
    async fn wait_for_predecessor(&self, settings: &TopicSettings) -> Result<(), KafkaError> {
        let is_gone = async || {
            if self.admin.is_gone(self.topic, None).await? {
                return Ok(true);
            }
            // Only the controller knows whether the topic is deleted. If not, this fails.
            let trial = TopicSettings {
                is_validate_only: true,
                ..settings.clone()
            };
            self.admin.create_topic(self.topic, trial).await?;
            Ok(false)
        };
        self.admin.wait_until(is_gone).await
    }

    async fn confirm_partitions(&self, before: usize, total: usize) -> Result<(), Problem> {
        let [before, total] = [before, total].map(|it| i32::try_from(it).unwrap_or(i32::MAX));
        self.confirm(async || self.admin.are_ready(self.topic, before..total).await)
            .await
    }

    /// Waits until the brokers have applied a change that Kafka has accepted, and all nodes know it.
    async fn confirm(
        &self,
        is_applied: impl AsyncFn() -> Result<bool, KafkaError>,
    ) -> Result<(), Problem> {
        self.admin.wait_until(is_applied).await.map_err(|error| {
            KafkaError::OutcomeUnknown(format!(
                "kafka has accepted the change, but not all brokers have confirmed it: {error}"
            ))
        })?;
        let deadline = self.admin.deadline.instant();
        Ok(tell_all_nodes(self.request.state(), self.topic, deadline).await?)
    }

    async fn count_partitions(&self) -> Result<usize, Problem> {
        let scope = MetadataScope::Topic(self.topic.clone());
        let metadata = self.admin.metadata(scope).await?;
        Ok(metadata.topics.values().flatten().count())
    }

    async fn check_configs(&self, changes: &ConfigChanges) -> Result<(), Problem> {
        if changes.is_empty() {
            return Ok(());
        }
        let owner = ConfigOwner::Topic(self.topic.clone());
        let configs = self.admin.configs_to_alter(&owner).await?;
        for (name, wanted) in changes {
            let previous = previous_value(&configs, name);
            self.check(|bounds| bounds.check_config(name, previous, wanted.as_deref()))?;
        }
        require_settings(changes.keys(), &configs)?;
        let policy = changes.get("cleanup.policy").and_then(Option::as_deref);
        if policy.is_some_and(|it| it.contains("compact")) {
            let is_user = |queue: &QueueSpec| queue.dead_letter_topic == *self.topic;
            let advice = "Compacting it would delete dead letters.";
            self.refuse_if_used(is_user, advice).await?;
        }
        Ok(())
    }

    /// Applies the bounds of the caller's roles. Rules that are only observed refuse nothing.
    fn check(
        &self,
        check: impl FnOnce(&TopicBounds) -> Result<(), OutOfBounds>,
    ) -> Result<(), Problem> {
        let caller = self.request.caller();
        let bounds = caller.topic_bounds();
        let Some(Err(exceeded)) = bounds.as_ref().map(check) else {
            return Ok(());
        };
        caller.note_exceeded(exceeded.key);
        if !caller.has_enforced_rules() {
            return Ok(());
        }
        Err(Problem::new(
            Code::TopicChangeNotAllowed,
            exceeded.to_string(),
        ))
    }

    /// Fails if there is such a queue. The error names only those that the caller may view.
    async fn refuse_if_used(
        &self,
        is_user: impl Fn(&QueueSpec) -> bool,
        advice: &str,
    ) -> Result<(), Problem> {
        let queues = &self.request.state().queues;
        let mut users = queues.list_latest().await?;
        users.retain(|(_, spec)| is_user(spec));
        if users.is_empty() {
            return Ok(());
        }
        let caller = self.request.caller();
        let mut names = Vec::new();
        for (name, _) in users.iter().take(MAX_NAMED_QUEUES) {
            if queues.may_view(name, caller, self.admin.deadline).await? {
                names.push(name.as_str());
            }
        }
        let which = match names.as_slice() {
            [] => "a queue that you may not view".to_owned(),
            [name] => format!("the queue {name}"),
            names => format!("the queues {}", names.join(", ")),
        };
        let detail = format!("The topic {} is used by {which}. {advice}", self.topic);
        Err(Problem::new(Code::TopicInUse, detail))
    }
}

/// Refuses a name that Kafka does not list. Kafka itself confirms any setting of a broker, and the reset
/// of any setting, so a typo would go unnoticed.
pub(crate) fn require_settings<'a>(
    mut names: impl Iterator<Item = &'a String>,
    listed: &Configs,
) -> Result<(), Problem> {
    let Some(name) = names.find(|name| !listed.contains_key(*name)) else {
        return Ok(());
    };
    let detail = format!("There is no setting \"{name:.200}\", and nothing has changed.");
    Err(Problem::new(Code::TopicRefused, detail).with(UNKNOWN_SETTING, format!("{name:.200}")))
}

fn previous_value<'a>(configs: &'a Configs, name: &str) -> PreviousValue<'a> {
    let Some(entry) = configs.get(name) else {
        return PreviousValue::Unknown;
    };
    match (entry.current.value.as_deref(), entry.current.source) {
        (Some(value), ConfigSource::Topic) => PreviousValue::Own(value),
        (Some(value), _) => PreviousValue::Inherited(value),
        (None, _) => PreviousValue::Unknown,
    }
}
