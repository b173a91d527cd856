//! Decides whether a caller may learn of a topic that the node knows by itself: from the registry, an
//! event or a delivery log. Kafka has not checked the caller's user for such a name, so it is asked.

use std::cell::RefCell;
use std::collections::BTreeMap;

use sluice_access_rules::Caller;
use sluice_kafka::AclOperation;
use sluice_kafka::admin::{Admin, MemberDescription};
use sluice_runtime::Deadline;

use super::{ACL_TIMEOUT, Scope, rules};
use crate::prelude::*;

/// What Kafka's ACLs let a user do with a topic. Only Kafka's response in this file creates one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum TopicAcl {
    Hidden,
    Describe,
    Read,
}

/// What Kafka has said about topics during one request.
#[derive(Default)]
pub(super) struct TopicAcls(RefCell<BTreeMap<TopicName, TopicAcl>>);

/// The topics that a request names and the rules hide. They serve only to have it refused.
pub(crate) struct HiddenTopics(Vec<TopicName>);

impl HiddenTopics {
    /// For a request that describes a topic, for which any right to it is enough.
    pub(crate) fn for_description(caller: &Caller, topic: Option<&TopicName>) -> Self {
        let hidden = topic.filter(|it| it.is_reserved() || rules(caller).hide_topic(it));
        Self(hidden.into_iter().cloned().collect())
    }

    /// For a request that counts records, for which the right to read some of them is enough.
    pub(crate) fn for_lag<'a>(scope: &Scope, topics: impl Iterator<Item = &'a TopicName>) -> Self {
        let hidden = topics.filter(|it| !scope.may_ask_kafka_about(it));
        Self(hidden.cloned().collect())
    }

    /// Returns `other` with the right to read these topics, which the caller lacks.
    pub(crate) fn add_to<'a>(&'a self, mut other: RequiredRights<'a>) -> RequiredRights<'a> {
        other.read.extend(&self.0);
        other
    }
}

impl Scope {
    /// Returns whether a topic may go into a request that Kafka gets from the caller's user, or may be
    /// shown from the response to one.
    pub(super) fn may_ask_kafka_about(&self, topic: &TopicName) -> bool {
        let team = self.team.as_ref();
        team.is_none_or(|team| !rules(team).hide_records(topic))
    }

    /// # Errors
    /// A text for the response, if the rules hide all records of the topic that the request names.
    pub(crate) fn refuse_hidden_records(&self, topic: &TopicName) -> Result<(), String> {
        if topic.is_reserved() || !self.may_ask_kafka_about(topic) {
            return Err("you may not read this topic".to_owned());
        }
        Ok(())
    }

    /// # Errors
    /// If Kafka is reachable, but cannot check the ACLs of the team's Kafka user.
    pub(super) async fn may_describe_all(&self, topics: Vec<&TopicName>) -> Result<bool, Problem> {
        self.ask_about(&topics).await?;
        Ok(topics.iter().all(|topic| self.may_describe(topic)))
    }

    /// Returns whether a caller may delete a group's offsets in these topics. The rules must allow reading,
    /// also on the admin port. For its Kafka user, `Describe` is enough.
    ///
    /// # Errors
    /// Those of [`may_describe_all`](Self::may_describe_all).
    pub(crate) async fn may_delete_offsets(
        &self,
        caller: &Caller,
        topics: Vec<&TopicName>,
    ) -> Result<bool, Problem> {
        let is_refused = topics.iter().any(|it| rules(caller).refuse_reading(it));
        Ok(!is_refused && self.may_describe_all(topics).await?)
    }

    /// Returns whether a caller that sees a queue may know that it has had these topics. Its description
    /// shows those that it still has.
    ///
    /// # Errors
    /// Those of [`may_describe_all`](Self::may_describe_all).
    pub(crate) async fn sees_topics_in_queue<'a>(
        &self,
        queue: &QueueName,
        topics: impl IntoIterator<Item = &'a TopicName>,
    ) -> Result<bool, Problem> {
        let known = self.state.queues.lookup(queue);
        let is_shown = |topic: &TopicName| {
            known
                .as_ref()
                .is_some_and(|it| it.spec.topics.contains(topic))
        };
        let former = topics.into_iter().filter(|topic| !is_shown(topic));
        self.may_describe_all(former.collect()).await
    }

    pub(super) async fn may_read_all(&self, topics: Vec<&TopicName>) -> Result<bool, Problem> {
        self.ask_about(&topics).await?;
        Ok(topics
            .iter()
            .all(|topic| self.allows(topic, TopicAcl::Read)))
    }

    /// Kafka shows the assignments of a classic group to all who may describe the group.
    ///
    /// # Errors
    /// Those of [`may_describe_all`](Self::may_describe_all).
    pub(crate) async fn ask_about_members(
        &self,
        members: &[MemberDescription],
    ) -> Result<(), Problem> {
        let topics = members.iter().flat_map(|it| it.partitions.topics().keys());
        self.ask_about(&Vec::from_iter(topics)).await
    }

    pub(super) fn may_describe(&self, topic: &TopicName) -> bool {
        self.allows(topic, TopicAcl::Describe)
    }

    /// The one check that knows both the rules and the ACLs.
    fn allows(&self, topic: &TopicName, needed: TopicAcl) -> bool {
        let Some(team) = &self.team else {
            return true;
        };
        let rules_refuse = if needed == TopicAcl::Read {
            rules(team).refuse_reading(topic)
        } else {
            rules(team).hide_topic(topic)
        };
        let known = self.topic_acls.0.borrow().get(topic).copied();
        let kafka_allows = team.kafka_user().is_none() || known.is_some_and(|it| it >= needed);
        !rules_refuse && kafka_allows
    }

    /// While Kafka is unreachable, the topics stay hidden. The team must still get the rest.
    async fn ask_about(&self, topics: &[&TopicName]) -> Result<(), Problem> {
        let Some(team) = self.team.as_ref().filter(|it| it.kafka_user().is_some()) else {
            return Ok(());
        };
        let mut unknown = topics.to_vec();
        unknown.retain(|topic| !self.topic_acls.0.borrow().contains_key(*topic));
        unknown.sort();
        unknown.dedup();
        if unknown.is_empty() || !self.state.monitor.reaches_kafka() {
            return Ok(());
        }
        let admin = Admin {
            kafka: &self.state.kafka,
            identity: team.kafka_identity(),
            deadline: Deadline::after(ACL_TIMEOUT),
        };
        let all = admin.topic_acls(&unknown).await?;
        let mut known = self.topic_acls.0.borrow_mut();
        for (topic, acls) in unknown.into_iter().zip(all) {
            let acl = if acls.allows(AclOperation::Read) {
                TopicAcl::Read
            } else if acls.exists.is_some() {
                TopicAcl::Describe
            } else {
                TopicAcl::Hidden
            };
            known.insert(topic.clone(), acl);
        }
        Ok(())
    }
}
