//! Handles topics that were deleted and created again. Like a session
//! (`actors/src/session/rebalance.rs`), the consumer reads them from the beginning, with a new
//! `KafkaConsumer`.

use std::sync::Arc;
use std::time::Duration;

use sluice_kafka::Error;
use sluice_kafka::client::KafkaConsumer;
use sluice_kafka::member::{
    GroupConnection, TopicIdChanges, TopicIdsResult, leave_group, start_overrides_at,
};
use sluice_types::OverrideSource;
use tokio::time::Instant;

use super::ops::{ConsumerOp, OpFuture, op_future};
use super::worker::{LEAVE_TIMEOUT, Worker};

/// How often the ids of the topics are checked.
const TOPIC_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// A function that creates another `KafkaConsumer` with the same configuration. *Blocks* with TLS.
pub(crate) type ConnectFn = Arc<dyn Fn() -> Result<KafkaConsumer, Error> + Send + Sync>;

impl Worker {
    /// Queues a check of the topic ids if it is due.
    pub(crate) fn queue_topic_check(&mut self) {
        if self.member.begin_topic_check(TOPIC_CHECK_INTERVAL) {
            self.member.ops.push_user(ConsumerOp::CheckTopicIds);
        }
    }

    /// Fetches the ids of the consumer's topics from Kafka.
    pub(crate) fn fetch_topic_ids(&self, connection: &Arc<GroupConnection>) -> OpFuture {
        let topics = self.settings.topics.clone();
        let ids = self.member.finder().topic_ids(connection, topics);
        op_future(ids, Self::check_topic_ids)
    }

    /// Compares topic ids with the earlier ones.
    pub(crate) fn check_topic_ids(&mut self, ids: TopicIdsResult) {
        if let Some(changes) = ids.ok().and_then(|ids| self.member.check_topic_ids(&ids)) {
            self.restart_recreated(changes);
        }
    }

    /// Reads topics that were created again from their beginning.
    pub(crate) fn restart_recreated(&mut self, changes: TopicIdChanges) {
        let mut metadata = self.member.metadata().clone();
        metadata.known_topics.add_ids(&changes.new_ids);
        tracing::info!(topics = ?changes.recreated, "recreated topics are read from the start");
        changes.remove_recreated(&mut metadata);
        self.member.accept_metadata(metadata, changes.recreated);
        self.new_topic_ids.extend(changes.new_ids);
        // An assignment that is already queued must not start the new topics in the old consumer.
        self.member.ops.push_user_front(ConsumerOp::Reconnect);
    }

    /// Leaves the group and creates a new `KafkaConsumer`.
    pub(crate) fn reconnect(&self, old: Arc<GroupConnection>) -> OpFuture {
        let committing = self
            .has_group()
            .then(|| self.member.commit_before_reconnect(old.clone()));
        let blocking = self.blocking.clone();
        let connect = self.connect.clone();
        let creation_stamp = self.member.settings().creation_stamp;
        let connecting = async move {
            if let Some(committing) = committing {
                committing.await;
                leave_group(&old, true, Instant::now() + LEAVE_TIMEOUT).await;
            }
            let consumer = blocking.run(move || connect()).await??;
            let connection = GroupConnection::new(consumer, None, creation_stamp, None);
            Ok(Arc::new(connection))
        };
        op_future(connecting, Self::apply_reconnect)
    }

    /// Lets the other topics continue at their positions. Without a group, no commit has them.
    fn keep_positions(&mut self) {
        let mut positions = self.member.state.positions();
        positions.retain(|topic_partition, _| !self.member.is_recreated(topic_partition));
        let source = OverrideSource::Assign(self.member.state.seek_seq());
        let kept = start_overrides_at(&positions, source);
        let mut metadata = self.member.metadata().clone();
        let start_overrides = &mut metadata.start_overrides;
        // Those of an earlier reconnect are used up in the partitions that were assigned since.
        let state = &self.member.state;
        start_overrides.retain(|topic_partition, _| !state.has_partition(topic_partition));
        start_overrides.append(kept);
        self.member.accept_metadata(metadata, []);
    }

    /// Uses the new `KafkaConsumer` from now on, and waits for partitions as at the start.
    pub(crate) fn apply_reconnect(&mut self, connection: Result<Arc<GroupConnection>, Error>) {
        let subscribed = connection.and_then(|connection| {
            connection.note_topic_ids(&self.new_topic_ids);
            if self.has_group() {
                connection.consumer.subscribe(&self.settings.topics)?;
            }
            Ok(connection)
        });
        match subscribed {
            Ok(connection) if self.has_group() => self.member.replace_connection(connection),
            Ok(connection) => {
                self.keep_positions();
                self.member.replace_connection(connection);
                self.member.ops.push_user(ConsumerOp::CountPartitions);
            }
            Err(error) => {
                tracing::warn!(%error, "cannot create a new kafka consumer, retrying");
                self.member.ops.clear();
                self.member.ops.retry_user(ConsumerOp::Reconnect);
            }
        }
    }
}
