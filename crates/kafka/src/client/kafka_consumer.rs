//! Reads records from Kafka for a session, with rdkafka.
//!
//! Methods marked *blocking* wait for the network, and must run on a thread that may block. All
//! others return at once.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use rdkafka::client::ClientContext;
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerGroupMetadata, RebalanceProtocol};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::{ClientConfig, Offset as RawOffset, TopicPartitionList};
use sluice_runtime::Deadline;
use sluice_types::{
    Offset, OffsetAndMetadata, Offsets, Partition, PartitionMap, Partitions, TopicId, TopicName,
    TopicPartition,
};
use tokio::time::Instant;

use super::broker_watch::broker_of_round;
use super::context::{QueueEvent, auto_apply_rebalances, unassign_revoked};
use super::errors::code_to_error;
use super::ffi::{self, CommitQueue, RecordQueue, Request};
use super::offset_lookup::OffsetLookup;
use super::partition_lists::{CHUNK_LEN, ask_in_chunks, offset_list, partition_list};
use super::refusals::NeededAcl;
use super::topic_ids::topic_ids;
use super::{
    AccountLogin, CallbackContext, ClosedOnDrop, Closer, CommitEvent, KafkaEvent, LibrdkafkaClient,
    RawTopicPartition, base_config,
};
use crate::{AclOperation, Config, Error};

/// A part of the names of topics that do not exist.
pub(crate) const NONEXISTENT_TOPIC: &str = "sluice.no-such-topic";

/// The default of `session.timeout.ms` in librdkafka.
const LIBRDKAFKA_MEMBER_TIMEOUT: Duration = Duration::from_secs(45);

/// A consumer that reads records from Kafka and commits offsets for a session. When it is dropped,
/// the closer's threads close it, without leaving the group.
pub struct KafkaConsumer {
    /// Dropped first, so that the consumer does not join while it waits to be closed.
    join_permit: Option<Arc<dyn Fn() -> bool + Send + Sync>>,
    parts: ClosedOnDrop<ConsumerParts>,
    pub(crate) group_id: String,
    /// Its `session.timeout.ms`.
    member_timeout: Duration,
}

struct ConsumerParts {
    // The queues come before the consumer, because they must be dropped before the client is
    // destroyed.
    records: RecordQueue<CallbackContext>,
    commits: CommitQueue<CallbackContext>,
    consumer: LibrdkafkaClient<BaseConsumer<CallbackContext>>,
}

/// Dropping the parts closes the consumer, which *blocks*.
impl Drop for ConsumerParts {
    fn drop(&mut self) {
        auto_apply_rebalances(&self.consumer);
    }
}

impl KafkaConsumer {
    /// Creates a Kafka consumer. This *blocks* with TLS. librdkafka's threads call `wake` when
    /// `poll` or `next_commit` has something to return.
    ///
    /// # Errors
    /// If the login or a property is not valid, or the client cannot be created.
    pub fn create(
        config: &ClientConfig,
        closer: Closer,
        wake: impl Fn() + Send + Sync + Clone + 'static,
    ) -> Result<Self, Error> {
        let set_wake = |consumer: &mut BaseConsumer<CallbackContext>| {
            consumer.set_nonempty_callback(wake.clone());
        };
        let consumer = ffi::create_observed(config, CallbackContext::new, set_wake)?;
        let records = RecordQueue::new(consumer.shared())
            .ok_or_else(|| Error::Internal("kafka settings: no group.id".to_owned()))?;
        let commits = CommitQueue::new(consumer.shared(), Box::new(wake));
        let timeout_ms = config
            .get("session.timeout.ms")
            .and_then(|ms| ms.parse().ok());
        let parts = ConsumerParts {
            records,
            commits,
            consumer,
        };
        Ok(Self {
            join_permit: None,
            parts: ClosedOnDrop::new(parts, closer),
            group_id: config.get("group.id").unwrap_or_default().to_owned(),
            member_timeout: timeout_ms.map_or(LIBRDKAFKA_MEMBER_TIMEOUT, Duration::from_millis),
        })
    }

    /// Returns the underlying Kafka consumer of rdkafka.
    pub(super) fn consumer(&self) -> &BaseConsumer<CallbackContext> {
        &self.parts.consumer
    }

    /// Uses the password of this login, if it has one, for broker connections that are opened later.
    /// Certificates cannot be replaced.
    pub fn set_password(&self, config: &Config, login: &AccountLogin) {
        login.set_password(self.consumer().client(), base_config(config));
    }

    /// Checks whether the consumer has a valid token, if it logs in with one.
    ///
    /// # Errors
    /// [`Error::AccessDenied`], [`Error::KafkaUnavailable`]: the reason of the identity provider.
    pub(crate) fn check_token(&self) -> Result<(), Error> {
        self.parts.consumer.check_token()
    }

    /// Joins the group with a subscription to these topics.
    ///
    /// # Errors
    /// If librdkafka refuses the subscription.
    pub fn subscribe(&self, topics: &[TopicName]) -> Result<(), Error> {
        let names: Vec<&str> = topics.iter().map(TopicName::as_str).collect();
        Ok(self.consumer().subscribe(&names)?)
    }

    /// Joins the group again without any change. If this member leads the group, that makes it
    /// assign the partitions again. Call [`subscribe`](Self::subscribe) when this is done.
    ///
    /// The subscription also gets a topic that librdkafka does not know. So librdkafka requests
    /// metadata, and joins when it has them, even if nothing has changed
    /// (`rd_kafka_cgrp_modify_subscription`). The `JoinGroup` request does not contain topics that
    /// do not exist.
    ///
    /// # Errors
    /// If librdkafka refuses the subscription.
    pub fn enforce_rebalance(&self, topics: &[TopicName]) -> Result<(), Error> {
        // librdkafka also caches that a topic does not exist, so each name works only once.
        static NEXT_NUMBER: AtomicU64 = AtomicU64::new(0);
        let number = NEXT_NUMBER.fetch_add(1, Ordering::Relaxed);
        // A prefixed ACL for a real topic then covers the name, so that Kafka logs no denial.
        let prefix = topics.first().map_or("", TopicName::as_str);
        let unknown = format!("{prefix:.200}.{NONEXISTENT_TOPIC}.{number}");
        let names = topics.iter().map(TopicName::as_str);
        let names: Vec<&str> = names.chain([unknown.as_str()]).collect();
        Ok(self.consumer().subscribe(&names)?)
    }

    /// Begins to leave the group. From now on, rebalances are answered automatically, also one that
    /// was already posted as an event. The group is left when [`is_member`](Self::is_member)
    /// returns false.
    pub(crate) fn unsubscribe(&self) {
        self.consumer().unsubscribe();
        auto_apply_rebalances(self.consumer());
    }

    /// Returns whether the group coordinator knows this consumer as a member.
    pub fn is_member(&self) -> bool {
        !self.member_id().is_empty()
    }

    /// Returns the member id from the coordinator. It is empty before the join.
    pub fn member_id(&self) -> String {
        ffi::member_id(self.consumer())
    }

    /// Returns the id of the Kafka cluster. *Blocks* at most for `wait`, until the first metadata
    /// have arrived.
    pub fn cluster_id(&self, wait: Duration) -> Option<String> {
        Some(ffi::cluster_id(self.consumer().client(), wait)).filter(|id| !id.is_empty())
    }

    /// Returns the generation of the group, or -1 before the join.
    pub fn generation(&self) -> i32 {
        ffi::generation(self.consumer())
    }

    /// Returns the member id and the generation with which Kafka checks the offsets of a
    /// transaction. Returns `None` if the consumer has lost them, because Kafka would check nothing.
    pub(crate) fn group_metadata(&self) -> Option<ConsumerGroupMetadata> {
        let metadata = self.consumer().group_metadata()?;
        // A consumer that has lost them joins again only after its revocation was answered.
        (self.generation() >= 0 && self.is_member() && !self.assignment_lost()).then_some(metadata)
    }

    /// Sets how many records of a partition `poll` returns in a row.
    pub(crate) fn set_quantum(&self, records: usize) {
        self.parts.records.set_quantum(records);
    }

    /// Returns whether this consumer waits for memory before it can read the next batch.
    pub fn awaits_memory(&self) -> bool {
        self.parts.records.awaits_memory()
    }

    /// Takes the next record or event. Events are posted, see [`next_event`](Self::next_event).
    /// Returns `None` if there is nothing to take.
    pub(crate) fn poll(&self) -> Option<QueueEvent<'_>> {
        let context = self.consumer().context();
        let event = self.parts.records.poll(Duration::ZERO)?;
        match &event {
            QueueEvent::Failed { error, reason, .. } => {
                context.error(KafkaError::Global(*error), reason.trim());
            }
            QueueEvent::Rebalance { what, partitions } => {
                context.handle_rebalance(self.consumer(), *what, partitions);
            }
            QueueEvent::Record(_) | QueueEvent::Other => {}
        }
        Some(event)
    }

    /// Takes the next rebalance or error that `poll` has posted.
    pub fn next_event(&self) -> Option<KafkaEvent> {
        self.consumer().context().next_event()
    }

    /// Returns the error after which the consumer cannot continue, if there was one.
    pub fn fatal_error(&self) -> Option<(Code, String)> {
        self.consumer().client().fatal_error()
    }

    /// Returns whether the group has already taken the partitions away, so that commits are
    /// useless.
    pub(crate) fn assignment_lost(&self) -> bool {
        self.consumer().assignment_lost()
    }

    /// Returns whether the coordinator has not confirmed this member for `session.timeout.ms`. Other
    /// members may then have its partitions, so no records may be delivered.
    ///
    /// librdkafka checks this only between rebalances. A cooperative member that loses its coordinator
    /// during one, or begins one because a topic is deleted, goes on fetching for as long as that lasts.
    pub fn is_membership_in_doubt(&self) -> bool {
        let last_heartbeat = *self.consumer().context().last_heartbeat.lock();
        last_heartbeat.is_some_and(|at| at.elapsed() >= self.member_timeout)
    }

    /// *Blocking.* Returns the group's committed offsets. Partitions without a commit are left out.
    ///
    /// # Errors
    /// If Kafka refuses the request, or does not respond in time.
    pub fn committed(
        &self,
        partitions: &Partitions,
        wait: Duration,
    ) -> Result<PartitionMap<OffsetAndMetadata>, Error> {
        let listed = ask_in_chunks(partitions, wait, |list, wait| {
            let filled = self.consumer().committed_offsets(list, wait);
            filled.map(|list| ffi::read_list(&list))
        });
        let error = |code| self.error(code, partitions.topics().keys());
        let listed = listed.map_err(|failure| match failure.rdkafka_error_code() {
            Some(code) => error(code),
            None => failure.into(),
        })?;
        to_commits(listed).map_err(error)
    }

    /// Converts the error code of a request about the consumer's group and these topics. A consumer
    /// needs `Read` on all of them, which includes `Describe`.
    pub(crate) fn error<'a>(
        &self,
        code: Code,
        topics: impl IntoIterator<Item = &'a TopicName>,
    ) -> Error {
        let needed = [
            NeededAcl::group(AclOperation::Read, &self.group_id),
            NeededAcl::topics(AclOperation::Read, topics),
        ];
        self.parts.consumer.user.error(code, needed)
    }

    /// *Blocking.* Returns offsets like [`committed`](Self::committed), but only if all other
    /// brokers say that they are not the coordinator. A broker that is cut off from the controller
    /// goes on responding as one, with old offsets.
    ///
    /// A minority of the brokers may be silent. One of them could be the successor, so all others
    /// must then list the coordinator as alive: the controller fences a broker that is cut off.
    pub(crate) fn committed_at_only_coordinator(
        &self,
        partitions: &Partitions,
        wait: Duration,
    ) -> Result<PartitionMap<OffsetAndMetadata>, Error> {
        let Some(any) = partitions.iter().next() else {
            return Ok(PartitionMap::new());
        };
        let consumer = self.consumer();
        let deadline = Deadline::after(wait);
        let metadata = consumer.fetch_metadata(Some(any.topic.as_str()), wait)?;
        let unconfirmed = |why: String| {
            Error::KafkaUnavailable(format!("the group's coordinator is not confirmed: {why}"))
        };
        let client = consumer.client();
        let brokers = metadata.brokers();
        let max_silent = brokers.len().saturating_sub(1) / 2;
        let mut responses = Vec::new();
        let mut others = Vec::new();
        let mut silent = 0;
        for id in brokers.iter().map(|broker| broker.id()) {
            let may_be_silent = silent < max_silent;
            let wait = deadline.remaining() / if may_be_silent { 2 } else { 1 };
            let listed = ask_in_chunks(partitions, wait, |list, wait| {
                ffi::group_offsets(client, &self.group_id, &list, false, Some(id), wait)
            });
            match listed.and_then(to_commits) {
                Ok(commits) => responses.push((id, commits)),
                Err(Code::GroupIdNotFound) => responses.push((id, PartitionMap::new())),
                Err(Code::NotCoordinator) => others.push(id),
                Err(
                    Code::OperationTimedOut | Code::TimedOutQueue | Code::BrokerTransportFailure,
                ) if may_be_silent => silent += 1,
                Err(code) => return Err(unconfirmed(format!("broker {id}: {code}"))),
            }
        }
        let count = responses.len();
        let Some((coordinator, commits)) = responses.pop().filter(|_| count == 1) else {
            let why = format!("{count} brokers respond as coordinator");
            return Err(unconfirmed(why));
        };
        for id in others.into_iter().filter(|_| silent > 0) {
            let alive = ffi::brokers_known_to(client, id, deadline.remaining());
            let alive = alive.map_err(|code| unconfirmed(format!("broker {id}: {code}")))?;
            if !alive.contains_key(&coordinator) {
                let why = format!("broker {id} does not list broker {coordinator}");
                return Err(unconfirmed(why));
            }
        }
        Ok(commits)
    }

    /// Connects to the next of a few brokers or requests metadata from it, in the background. In a
    /// process without [`Kafka::watch_brokers`](crate::Kafka::watch_brokers), calls with successive
    /// rounds keep the consumer from staying with a broker that the controller has fenced.
    pub fn ask_next_broker(&self, round: usize) {
        /// Each takes a connection and a thread.
        const MAX_ASKED_BROKERS: usize = 3;
        let client = self.consumer().client();
        if let Some(broker) = broker_of_round(client, round, MAX_ASKED_BROKERS) {
            ffi::refresh_if_outdated(client, &[broker]);
        }
    }

    /// Returns whether more than one broker has responded to this consumer as its coordinator.
    pub(crate) fn has_changed_coordinator(&self) -> bool {
        let context = self.consumer().context();
        context.has_changed_coordinator.load(Ordering::Acquire)
    }

    /// Looks up offsets in the logs through this consumer. While it fetches records, a response may
    /// have to wait for the running fetch, up to half a second, or for a new connection.
    pub(crate) fn offset_lookup(&self) -> OffsetLookup<'_, CallbackContext> {
        OffsetLookup::new(self.consumer(), &self.parts.consumer.user)
    }

    /// Returns a function that gives the position in a partition of this topic, if the consumer has
    /// returned something from it. A position is after everything that `poll` has passed, including what
    /// it never returns, such as transaction markers.
    pub(crate) fn positions_in(
        &self,
        topic: &TopicName,
    ) -> impl FnMut(Partition) -> Option<Offset> {
        ffi::positions_in(self.consumer(), topic.as_str())
    }

    /// Returns the end of the log, as last seen by a fetch.
    pub fn cached_end(&self, topic_partition: &TopicPartition) -> Option<Offset> {
        let (_, end) = ffi::cached_watermarks(
            self.consumer(),
            topic_partition.topic.as_str(),
            topic_partition.partition.get(),
        )?;
        Offset::new(end).ok()
    }

    /// *Blocking.* Returns the number of partitions of a topic, or 0 if there is no such topic.
    ///
    /// # Errors
    /// If Kafka refuses the request, or does not respond in time.
    pub fn partition_count(&self, topic: &TopicName, wait: Duration) -> Result<i32, Error> {
        let metadata = self.consumer().fetch_metadata(Some(topic.as_str()), wait)?;
        let found = metadata.topics().first();
        let count = found.map_or(0, |topic| topic.partitions().len());
        Ok(i32::try_from(count).unwrap_or(i32::MAX))
    }

    /// *Blocking.* Returns the ids of those topics that exist.
    ///
    /// # Errors
    /// If Kafka refuses the request, or does not respond in time.
    pub fn topic_ids(
        &self,
        topics: &[TopicName],
        wait: Duration,
    ) -> Result<BTreeMap<TopicName, TopicId>, Error> {
        topic_ids(self.consumer().client(), topics, wait)
    }

    /// Fetches this topic only while it has this id, so that no position of the old topic is used in
    /// one that was created again.
    pub fn pin_topic_id(&self, topic: &TopicName, id: TopicId) {
        ffi::pin_topic_id(self.consumer().client(), topic, id);
    }

    /// *Blocking.* Returns whether any broker answers a request.
    pub fn probe(&self, topic: &TopicName, wait: Duration) -> bool {
        self.consumer()
            .fetch_metadata(Some(topic.as_str()), wait)
            .is_ok()
    }

    /// Sends a commit of these offsets. `next_commit` returns the result.
    ///
    /// # Errors
    /// If librdkafka cannot queue the commit.
    pub fn commit(
        &self,
        commits: &PartitionMap<OffsetAndMetadata>,
        number: u64,
    ) -> Result<(), Error> {
        let list = commit_list(commits)?;
        self.parts
            .commits
            .commit(&list, number)
            .map_err(code_to_error)
    }

    /// Lets librdkafka send or repeat a commit only while `permit` exists and returns true.
    pub(crate) fn require_commit_permit(&self, permit: Weak<dyn Fn() -> bool + Send + Sync>) {
        let context = self.consumer().context();
        context.permit.get_or_init(|| permit);
        ffi::guard_commits(self.consumer().client());
    }

    /// Lets librdkafka join as a new member only while `permit` returns true. A member that the group
    /// still has takes part in rebalances without it. Must precede [`subscribe`](Self::subscribe).
    pub fn require_join_permit(&mut self, permit: impl Fn() -> bool + Send + Sync + 'static) {
        let permit = Arc::downgrade(self.join_permit.insert(Arc::new(permit)));
        self.consumer().context().permit.get_or_init(|| permit);
        ffi::guard_joins(self.consumer().client());
    }

    /// *Blocking.* Removes the static member with this `group.instance.id` from the group, if it has
    /// one (KIP-345). librdkafka can remove only its own member.
    pub(crate) fn remove_member(&self, instance_id: &str, deadline: Deadline) -> Result<(), Code> {
        const FIND_COORDINATOR: i16 = 10;
        const LEAVE_GROUP: i16 = 13;
        let client = self.consumer().client();
        let find = Request::new(FIND_COORDINATOR, 0).text(&self.group_id);
        let mut found = find.send(client, None, deadline.remaining())?;
        if let Some(code) = found.error()? {
            return Err(code);
        }
        let coordinator = found.int32()?;

        let any_member_id = "";
        let leave = Request::new(LEAVE_GROUP, 3)
            .text(&self.group_id)
            .count(1)
            .text(any_member_id)
            .text(instance_id);
        let mut left = leave.send(client, Some(coordinator), deadline.remaining())?;
        let _throttle_time = left.int32()?;
        left.error()?.map_or(Ok(()), Err)
    }

    /// Returns whether a commit has got no response, so that it may still reach the coordinator.
    pub(crate) fn has_lost_commit(&self) -> bool {
        self.lost_commit_count() > 0
    }

    pub(crate) fn lost_commit_count(&self) -> u64 {
        let context = self.consumer().context();
        context.lost_commits.load(Ordering::Acquire)
    }

    /// Returns whether this consumer reaches no broker: all are down for it, or none has ever
    /// responded. Other clients of the process may still reach them.
    pub fn is_disconnected(&self) -> bool {
        let disconnected_at = *self.consumer().context().disconnected_at.lock();
        disconnected_at.is_some_and(|at| at <= Instant::now())
    }

    /// Takes the next result of a commit.
    pub(crate) fn next_commit(&self) -> Option<CommitEvent> {
        self.parts.commits.next()
    }

    /// Whether partitions are lost, and the group no longer has the member. Partitions of a deleted
    /// topic count as lost too.
    fn is_member_lost(&self) -> bool {
        self.assignment_lost() && (self.generation() < 0 || !self.is_member())
    }

    fn is_cooperative(&self) -> bool {
        matches!(
            self.consumer().rebalance_protocol(),
            RebalanceProtocol::Cooperative
        )
    }

    /// Accepts partitions that the group assigns. Reading starts at `starts`. Returns whether this
    /// replaces the earlier assignment.
    ///
    /// # Errors
    /// If librdkafka refuses the assignment.
    pub fn assign(&self, starts: &Offsets) -> Result<bool, Error> {
        let list = offset_list(starts)?;
        let is_cooperative = self.is_cooperative();
        if is_cooperative {
            self.consumer().incremental_assign(&list)?
        } else {
            self.consumer().assign(&list)?
        }
        self.consumer().context().clear_pending_rebalance();
        Ok(!is_cooperative)
    }

    /// Gives partitions back that the group revokes. Returns whether all partitions were revoked,
    /// so that the group must assign others.
    pub(crate) fn unassign(&self, partitions: &Partitions) -> Result<bool, Error> {
        // The following calls reset this state.
        let is_lost = self.is_member_lost();
        let is_cooperative = self.is_cooperative();
        unassign_revoked(self.consumer(), partitions)?;
        let has_revoked_all = if is_cooperative {
            // If the member is lost while only some partitions are revoked, librdkafka keeps the
            // others, and can join again with them.
            is_lost && self.consumer().assignment()?.count() == 0
        } else {
            true
        };
        self.consumer().context().clear_pending_rebalance();
        Ok(has_revoked_all)
    }

    /// Reads manually assigned partitions from these offsets. They replace all earlier ones.
    ///
    /// # Errors
    /// If librdkafka refuses the assignment.
    pub fn assign_manually(&self, starts: &Offsets) -> Result<(), Error> {
        Ok(self.consumer().assign(&offset_list(starts)?)?)
    }

    /// Stops fetching these partitions. Records that are already fetched are dropped.
    ///
    /// # Errors
    /// If librdkafka refuses the call.
    pub fn pause(&self, partitions: &Partitions) -> Result<(), Error> {
        Ok(self.consumer().pause(&partition_list(partitions))?)
    }

    /// Fetches these partitions again. They must be paused (librdkafka #4637).
    ///
    /// # Errors
    /// If librdkafka refuses the call.
    pub fn resume(&self, partitions: &Partitions) -> Result<(), Error> {
        Ok(self.consumer().resume(&partition_list(partitions))?)
    }

    /// *Blocking.* Seeks partitions to the offsets in `targets`.
    ///
    /// It fails while librdkafka has yet to start the fetcher of a partition, and must be repeated.
    /// Assigning the partition again is no way out: librdkafka would take that for the response to a
    /// pending rebalance, and the group would go on before the member has committed.
    pub(crate) fn reposition(&self, targets: &Offsets) -> Result<(), Error> {
        for chunk in targets.chunks(CHUNK_LEN) {
            let list = offset_list(&chunk)?;
            let sought = self
                .consumer()
                .seek_partitions(list, Duration::from_secs(1))?;
            if let Some(code) = ffi::read_list(&sought).iter().find_map(|it| it.error) {
                return Err(self.error(code, chunk.topics().keys()));
            }
        }
        Ok(())
    }
}

/// Converts the committed offsets in Kafka's response. Partitions without a commit are left out.
pub(crate) fn to_commits(
    list: Vec<RawTopicPartition>,
) -> Result<PartitionMap<OffsetAndMetadata>, Code> {
    let mut commits = PartitionMap::new();
    for listed in list {
        // An error here means "not known", never "nothing committed".
        if let Some(code) = listed.error {
            return Err(code);
        }
        if let Ok(offset) = Offset::new(listed.offset) {
            let metadata = listed.metadata;
            commits.insert(&listed.at, OffsetAndMetadata { offset, metadata });
        }
    }
    Ok(commits)
}

/// Converts offsets for a commit.
pub(crate) fn commit_list(
    commits: &PartitionMap<OffsetAndMetadata>,
) -> Result<TopicPartitionList, Error> {
    let mut list = TopicPartitionList::with_capacity(commits.len());
    for (at, commit) in commits.iter() {
        let mut element = list.add_partition(at.topic.as_str(), at.partition.get());
        element
            .set_offset(RawOffset::Offset(commit.offset.get()))
            .map_err(|error| Error::Internal(error.to_string()))?;
        element.set_metadata(&commit.metadata);
    }
    Ok(list)
}

#[cfg(test)]
mod tests {
    use rdkafka::types::{RDKafkaApiKey, RDKafkaRespErr};

    use super::*;
    use crate::mock_broker::{TOPIC, mock_broker};

    const TIMEOUT: Duration = Duration::from_secs(60);

    fn wait_for<T>(mut attempt: impl FnMut() -> Option<T>) -> T {
        let started = Instant::now();
        loop {
            if let Some(result) = attempt() {
                return result;
            }
            assert!(started.elapsed() < TIMEOUT, "nothing has happened in time");
            #[allow(clippy::disallowed_methods, reason = "Kafka must be polled")]
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    fn next_event(consumer: &KafkaConsumer) -> Option<KafkaEvent> {
        consumer.poll();
        consumer.next_event()
    }

    /// The group does not assign the kept partitions again. If the member forgot them, nobody
    /// would read them.
    #[test]
    fn a_member_that_loses_its_generation_keeps_the_partitions_that_are_not_revoked() {
        let broker = mock_broker(2);
        broker.create_topic("deleted", 1, 1).unwrap();
        let mut config = ClientConfig::new();
        config
            .set("bootstrap.servers", broker.bootstrap_servers())
            .set("group.id", "group")
            .set("partition.assignment.strategy", "cooperative-sticky")
            .set("heartbeat.interval.ms", "100")
            .set("topic.metadata.refresh.interval.ms", "100")
            .set("topic.metadata.propagation.max.ms", "0");
        let consumer = KafkaConsumer::create(&config, Closer::new(TIMEOUT), || {}).unwrap();
        let topics = [TOPIC, "deleted"].map(|name| name.parse().unwrap());
        consumer.subscribe(&topics).unwrap();
        let assigned = wait_for(|| match next_event(&consumer)? {
            KafkaEvent::Assign(partitions) => Some(partitions),
            _ => None,
        });
        assert_eq!(assigned.len(), 3);
        let starts = assigned.iter().map(|at| (at, Offset::ZERO));
        consumer.assign(&starts.collect()).unwrap();

        let unknown_topic = RDKafkaRespErr::RD_KAFKA_RESP_ERR_UNKNOWN_TOPIC_OR_PART;
        broker.topic_error("deleted", unknown_topic).unwrap();
        let revoked = wait_for(|| match next_event(&consumer)? {
            KafkaEvent::Revoke(partitions) => Some(partitions),
            _ => None,
        });
        assert_eq!(revoked.len(), 1);
        let illegal_generation = RDKafkaRespErr::RD_KAFKA_RESP_ERR_ILLEGAL_GENERATION;
        broker.request_errors(RDKafkaApiKey::Heartbeat, &[illegal_generation]);
        wait_for(|| consumer.is_member_lost().then_some(()));

        let has_revoked_all = consumer.unassign(&revoked).unwrap();
        assert_eq!(consumer.consumer().assignment().unwrap().count(), 2);
        assert!(!has_revoked_all);
    }
}
