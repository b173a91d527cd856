//! Defines the operations on local sessions that the ownership code needs. The simulation has
//! its own implementation.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use sluice_actors::{
    GroupMembershipOperation, OpenRequest, ReadySession, ResumeFrom, SessionError, SessionHandle,
    SessionSnapshot, Sessions,
};
use sluice_kafka::admin::Admin;
use sluice_kafka::member::RETRY_DELAY;
use sluice_kafka::{Error, Kafka};
use sluice_runtime::{Admission, Deadline};
use sluice_types::{
    Claim, ConsumerId, GroupId, Handover, KafkaIdentity, KnownTopics, Partitions, TopicName,
};

/// Access to the sessions on this node: [`Sessions`]. Each method calls the method of the same name
/// there.
pub trait SessionHost: Clone + Send + Sync + 'static {
    type Session: RunningSession;

    /// Returns the number of partitions of each topic, and the topic ids, which change if a topic
    /// is deleted and created again.
    fn describe_topics_with_ids(
        &self,
        topics: &[TopicName],
        identity: &KafkaIdentity,
        deadline: Deadline,
    ) -> impl Future<Output = Result<KnownTopics, Error>> + Send;
    /// Returns those of the partitions in which the group has a commit.
    fn committed_partitions(
        &self,
        group: &GroupId,
        partitions: Partitions,
        identity: &KafkaIdentity,
        deadline: Deadline,
    ) -> impl Future<Output = Result<Partitions, Error>> + Send;
    /// Returns whether a broker responds now.
    fn is_kafka_reachable(&self) -> impl Future<Output = bool> + Send;
    /// Returns how long Kafka keeps a member that sends no heartbeats.
    fn member_timeout(&self) -> Duration;
    fn open(
        &self,
        request: OpenRequest,
        admission: Admission,
    ) -> Result<Self::Session, SessionError>;
    /// Returns the session with this id if it runs here.
    fn get(&self, id: &ConsumerId) -> Option<Self::Session>;
    /// Returns the claims of all running sessions.
    fn claims(&self) -> Vec<Claim>;
    /// Drops all sessions without leaving their groups. New ones can be opened afterwards. Returns
    /// how many Kafka consumers were not closed before the deadline.
    fn abandon_all(&self, deadline: Deadline) -> impl Future<Output = usize> + Send;
    /// Ends all sessions. Returns how many Kafka consumers were not closed before the deadline.
    fn shutdown(
        &self,
        departure: GroupMembershipOperation,
        deadline: Deadline,
    ) -> impl Future<Output = usize> + Send;
}

/// Access to a running session: [`SessionHandle`]. Each method calls the method of the same name
/// there.
pub trait RunningSession: Clone + Send + Sync + 'static {
    /// Returns the claim under which the session runs.
    fn claim(&self) -> &Claim;
    /// Waits until the session has partitions and their start positions. Renews the session.
    fn wait_until_ready(
        &self,
        from: ResumeFrom,
        deadline: Deadline,
    ) -> impl Future<Output = Result<ReadySession, SessionError>> + Send;
    /// Returns the state of the session. Does not renew it.
    fn snapshot(
        &self,
        deadline: Deadline,
    ) -> impl Future<Output = Result<SessionSnapshot, SessionError>> + Send;
    /// Stops the session and returns its positions: the first step of a planned move.
    fn hand_over(
        &self,
        deadline: Deadline,
    ) -> impl Future<Output = Result<Option<Handover>, SessionError>> + Send;
    /// Continues the session after a failed move.
    fn resume(&self);
    /// Closes the session but keeps its member in the group: the last step of a planned move.
    fn close_keeping_member(&self, deadline: Deadline) -> impl Future<Output = bool> + Send;
    /// Ends the session at once, without any request to Kafka, and keeps its member in the group.
    fn abandon(&self, deadline: Deadline) -> impl Future<Output = bool> + Send;

    /// Stops the session and makes its final commit: the first step of a delete.
    fn finish(&self, deadline: Deadline) -> impl Future<Output = ()> + Send;
    /// Stops the session without a final commit, because it may no longer use its group.
    fn finish_without_commit(&self, deadline: Deadline) -> impl Future<Output = ()> + Send;
    /// Leaves the group and closes the session: the last step of a delete.
    fn leave(&self, deadline: Deadline) -> impl Future<Output = bool> + Send;
}

/// The host of real sessions.
#[derive(Clone)]
pub struct LocalHost {
    pub sessions: Sessions,
    pub kafka: Arc<Kafka>,
}

impl SessionHost for LocalHost {
    type Session = SessionHandle;

    async fn describe_topics_with_ids(
        &self,
        topics: &[TopicName],
        identity: &KafkaIdentity,
        deadline: Deadline,
    ) -> Result<KnownTopics, Error> {
        self.kafka
            .describe_topics_with_ids(topics, identity, deadline)
            .await
    }

    async fn committed_partitions(
        &self,
        group: &GroupId,
        partitions: Partitions,
        identity: &KafkaIdentity,
        deadline: Deadline,
    ) -> Result<Partitions, Error> {
        let admin = Admin {
            kafka: &self.kafka,
            identity: identity.clone(),
            deadline,
        };
        loop {
            match admin
                .committed(group.clone(), Some(partitions.clone()))
                .await
            {
                Ok(commits) => return Ok(commits.partitions()),
                // The coordinator may be loading its offsets.
                Err(
                    error @ (Error::KafkaUnavailable(_) | Error::KafkaTimeout | Error::Rebalancing),
                ) => {
                    self.kafka.check_circuit_breaker()?;
                    if deadline.remaining() <= RETRY_DELAY {
                        return Err(error);
                    }
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                // Kafka does not have the request, or refuses the group. The join reports the latter.
                Err(
                    Error::RequestUnsupported
                    | Error::AccessDenied(_)
                    | Error::InconsistentProtocol,
                ) => return Ok(Partitions::new()),
                Err(error) => return Err(error),
            }
        }
    }

    async fn is_kafka_reachable(&self) -> bool {
        self.kafka.is_reachable().await
    }

    fn member_timeout(&self) -> Duration {
        self.kafka.member_timeout()
    }

    fn open(
        &self,
        request: OpenRequest,
        admission: Admission,
    ) -> Result<SessionHandle, SessionError> {
        self.sessions.open(request, admission)
    }

    fn get(&self, id: &ConsumerId) -> Option<SessionHandle> {
        self.sessions.get(id)
    }

    fn claims(&self) -> Vec<Claim> {
        self.sessions.claims()
    }

    async fn abandon_all(&self, deadline: Deadline) -> usize {
        self.sessions.abandon_all(deadline).await
    }

    async fn shutdown(&self, departure: GroupMembershipOperation, deadline: Deadline) -> usize {
        self.sessions.shutdown(departure, deadline).await
    }
}

impl RunningSession for SessionHandle {
    fn claim(&self) -> &Claim {
        self.claim()
    }

    async fn wait_until_ready(
        &self,
        from: ResumeFrom,
        deadline: Deadline,
    ) -> Result<ReadySession, SessionError> {
        self.wait_until_ready(from, deadline).await
    }

    async fn snapshot(&self, deadline: Deadline) -> Result<SessionSnapshot, SessionError> {
        self.snapshot(deadline).await
    }

    async fn hand_over(&self, deadline: Deadline) -> Result<Option<Handover>, SessionError> {
        self.hand_over(deadline).await
    }

    fn resume(&self) {
        self.resume();
    }

    async fn close_keeping_member(&self, deadline: Deadline) -> bool {
        self.close(GroupMembershipOperation::RemainInGroup, deadline)
            .await
    }

    async fn abandon(&self, deadline: Deadline) -> bool {
        self.abandon(deadline).await
    }

    async fn finish(&self, deadline: Deadline) {
        self.finish(deadline).await;
    }

    async fn finish_without_commit(&self, deadline: Deadline) {
        self.finish_without_commit(deadline).await;
    }

    async fn leave(&self, deadline: Deadline) -> bool {
        self.leave(deadline).await
    }
}
