//! Holds what a session was opened with. Only a change of its topics alters this.

use std::sync::Arc;

use sluice_kafka::member::MemberSettings;
use sluice_kafka::{Cursor, Kafka, SessionMetadata};
use sluice_runtime::{Budget, Count, ResponseBudget};
use sluice_types::{
    AssignmentMode, Claim, Clock, CreationStamp, KafkaIdentity, KafkaUserName, SessionSpec,
    Timestamp,
};
use tokio::sync::Notify;

use super::{ChunkPool, Member};
use crate::metrics::Metrics;
use crate::status::{Statuses, Uncommitted};
use crate::{OpenRequest, SessionError, SessionRegistry};

/// The services that all sessions of a node share.
pub(crate) struct Environment {
    pub(crate) kafka: Arc<Kafka>,
    pub(crate) registry: Arc<dyn SessionRegistry>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) metrics: Metrics,
    /// The sessions that wait for their partitions. It has no limit, and only feeds their gauge.
    pub(crate) joining: Budget<Count>,
    pub(crate) statuses: Statuses,
    pub(crate) uncommitted: Uncommitted,
    pub(crate) response_budget: ResponseBudget,
    pub(crate) chunk_pool: ChunkPool,
}

/// A session's identity, the settings of its client, and the services of its node. Clones are cheap,
/// so that each operation can take one along.
#[derive(Clone)]
pub(super) struct Setup {
    pub(super) env: Arc<Environment>,
    pub(super) claim: Claim,
    pub(super) creation_stamp: CreationStamp,
    pub(super) created_at: Timestamp,
    pub(super) spec: Arc<SessionSpec>,
    pub(super) span: tracing::Span,
    /// The signal that wakes the actor, from any thread.
    pub(super) wake: Arc<Notify>,
}

impl Setup {
    pub(super) fn new(env: Arc<Environment>, request: &OpenRequest) -> Self {
        let span = tracing::info_span!(
            "session",
            consumer_id = %request.claim.id,
            group = %request.spec.group_id,
            epoch = %request.claim.epoch
        );
        Self {
            env,
            claim: request.claim.clone(),
            creation_stamp: request.creation_stamp,
            created_at: request.created_at,
            spec: Arc::new(request.spec.clone()),
            span,
            wake: Arc::default(),
        }
    }

    /// Creates the session's group member, without partitions and without a Kafka consumer.
    pub(super) fn create_member(&self, metadata: SessionMetadata) -> Member {
        let spec = &self.spec;
        let kafka = &self.env.kafka;
        let settings = MemberSettings {
            creation_stamp: self.creation_stamp,
            offset_reset: spec.auto_offset_reset,
            has_group: true,
            auto_commit_interval: spec.auto_commit.then_some(spec.auto_commit_interval),
        };
        // Another Kafka user may see other topics than the node's own.
        let node_kafka = spec.kafka_user.is_none().then(|| kafka.clone());
        let member = Member::new(
            settings,
            &spec.topics,
            metadata,
            kafka.blocking.clone(),
            node_kafka,
            self.span.clone(),
        );
        let registry = self.env.registry.clone();
        let group = spec.group_id.clone();
        member.with_remembered_partitions(Arc::new(move || registry.remembered_partitions(&group)))
    }

    pub(super) fn kafka_identity(&self) -> KafkaIdentity {
        KafkaIdentity::shared(self.spec.kafka_user.clone())
    }

    /// Returns the session's Kafka user, if its client sends the credentials.
    pub(super) fn login_user(&self) -> Option<&KafkaUserName> {
        self.spec.kafka_user.as_ref().filter(|user| user.is_login())
    }

    /// Returns whether the node has a lease, whether or not this session needs one.
    pub(super) fn node_has_lease(&self) -> bool {
        !self.env.registry.remaining_lease().is_zero()
    }

    /// Returns whether the session has nothing to read, and so no Kafka consumer.
    pub(super) fn has_no_topics(&self, member: &Member) -> bool {
        member.metadata().mode == AssignmentMode::Subscribed && self.spec.topics.is_empty()
    }

    /// Returns whether the session is a member of its group, or wants to become one.
    pub(super) fn is_of_group(&self, member: &Member) -> bool {
        member.metadata().mode == AssignmentMode::Subscribed && !self.spec.topics.is_empty()
    }

    pub(super) fn encode_cursor(&self, cursor: &Cursor) -> String {
        cursor.encode(&self.claim.id)
    }

    pub(super) fn decode_cursor(&self, text: &str) -> Result<Cursor, SessionError> {
        Cursor::decode(text, &self.claim.id).map_err(SessionError::InvalidCursor)
    }
}
