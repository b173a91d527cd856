//! Decides whether a caller may learn of a topic that the node knows by itself: from the registry, an
//! event or a delivery log. Kafka has not checked the caller's user for such a name, so it is asked.

use std::cell::RefCell;
use std::collections::BTreeMap;

use sluice_kafka::AclOperation;
use sluice_kafka::admin::{Admin, MemberDescription};
use sluice_runtime::Deadline;

use super::{ACL_TIMEOUT, Scope};
use crate::prelude::*;

/// What Kafka has said about topics during one request.
#[derive(Default)]
pub(super) struct TopicAcls(RefCell<BTreeMap<TopicName, TopicAcl>>);

impl TopicAcls {
    fn of(&self, topic: &TopicName) -> TopicAcl {
        let known = self.0.borrow().get(topic).copied();
        known.unwrap_or(TopicAcl::Hidden)
    }
}

impl Scope {
    /// Returns whether a topic may go into a request that Kafka gets from the caller's user, or may be
    /// shown from the response to one.
    pub(crate) fn may_ask_kafka_about(&self, topic: &TopicName) -> bool {
        let team = self.team.as_ref();
        team.is_none_or(|team| team.can_read_some(topic, TopicAcl::LeftToKafka))
    }

    /// # Errors
    /// If Kafka is reachable, but cannot check the ACLs of the team's Kafka user.
    pub(crate) async fn may_describe_all(&self, topics: Vec<&TopicName>) -> Result<bool, Problem> {
        self.ask_about(&topics).await?;
        Ok(topics.iter().all(|topic| self.may_describe(topic)))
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
        let Some(team) = &self.team else {
            return Ok(true);
        };
        self.ask_about(&topics).await?;
        let may_read = |topic: &&TopicName| team.can_read(topic, self.topic_acls.of(topic));
        Ok(topics.iter().all(may_read))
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
        let team = self.team.as_ref();
        team.is_none_or(|team| team.can_describe(topic, self.topic_acls.of(topic)))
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
