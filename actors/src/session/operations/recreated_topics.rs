//! The session detects topics that were deleted and created again under the same name, and is
//! opened again for them.
//!
//! ```text
//!   while the session runs: ids are compared once a second, ──► opened again ──┐
//!                           and when a position is outside its log             │
//!   while it has no owner, or all nodes are down ──────────────────────────────┤
//!                                                                              ▼
//!        the first assignment finds a topic id that is not recorded: what is known of the old
//!        topic is removed ──► the new start is recorded like a seek, which invalidates earlier
//!        cursors, commits and start overrides ──► the id is recorded ──► the topic is read
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::BoxFuture;
use sluice_kafka::SessionMetadata;
use sluice_kafka::member::{
    FoundStarts, RETRY_DELAY, TopicIdChanges, TopicIdsResult, compare_topic_ids, start_overrides_at,
};
use sluice_types::{KnownTopics, OverrideSource, Partitions, TopicId, TopicName};
use tokio::time::sleep;

use super::registry_outcome_unknown;
use crate::session::Member;
use crate::session::setup::Setup;
use crate::{EndReason, SessionError, SessionRegistryError};

/// How often a session asks for topic ids itself, because it has a Kafka user of its own. All
/// others share one request.
const OWN_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The current ids of the topics that a session reads.
pub(in crate::session) enum CurrentIds {
    Cached(BTreeMap<TopicName, TopicId>),
    Requested(BoxFuture<'static, TopicIdsResult>),
}

/// Returns the ids to compare with the known ones, if a check is due. Called about once a second.
pub(in crate::session) fn current_ids(setup: &Setup, member: &mut Member) -> Option<CurrentIds> {
    let kafka = &setup.env.kafka;
    if kafka.config.has_embedded_broker {
        return None;
    }
    let topics = member.state.partitions().topics().keys().cloned().collect();
    if setup.spec.kafka_user.is_none() {
        let ids = kafka.topic_id_cache.ids(topics);
        kafka.refresh_topic_ids();
        return Some(CurrentIds::Cached(ids));
    }
    let connection = member.connection().cloned()?;
    let is_due = member.begin_topic_check(OWN_CHECK_INTERVAL);
    is_due.then(|| CurrentIds::Requested(member.finder().topic_ids(&connection, topics)))
}

/// Records where recreated topics start, and then their ids. If the owner is lost in between, this
/// order makes the next owner do the same again. `overridden` are the partitions that had a start
/// override before.
pub(super) async fn save(
    setup: &Setup,
    id_changes: &TopicIdChanges,
    found: &FoundStarts,
    overridden: &Partitions,
    metadata: &mut SessionMetadata,
) -> Result<(), EndReason> {
    let registry = &setup.env.registry;
    let claim = &setup.claim;
    if !id_changes.recreated.is_empty() {
        let seq = metadata.seek_seq.next();
        let offset_reset = setup.spec.auto_offset_reset;
        let stored = found.starts_to_store(&id_changes.recreated, overridden, offset_reset);
        let stored = start_overrides_at(&stored, OverrideSource::seek(seq));
        let write = async || registry.record_seek(claim, seq, stored.clone()).await;
        write_registry(setup, write).await?;
        // This owner asks Kafka for the other starts when it can.
        let starts = found.recreated_starts(&id_changes.recreated);
        let start_overrides = start_overrides_at(&starts, OverrideSource::seek(seq));
        metadata.seek_seq = seq;
        metadata.start_overrides.append(start_overrides);
    }
    if !id_changes.new_ids.is_empty() {
        let mut known = metadata.known_topics.clone();
        known.add_ids(&id_changes.new_ids);
        let write = async || registry.record_topics(claim, known.clone()).await;
        write_registry(setup, write).await?;
        metadata.known_topics = known;
    }
    Ok(())
}

/// Fetches the topic ids of partitions that are about to be assigned manually, and records those of
/// topics that are new to the session. A recreated topic starts at its beginning. Its id is not
/// recorded, so that the regular check opens the session again.
pub(super) async fn record_topic_ids(
    setup: &Setup,
    partitions: &Partitions,
    metadata: &mut SessionMetadata,
) -> Result<BTreeMap<TopicName, TopicId>, SessionError> {
    let env = &setup.env;
    let claim = &setup.claim;
    let topics = partitions.topics().keys().cloned().collect();
    let ids = env.kafka.topic_ids(topics, &setup.kafka_identity()).await?;
    let changes = compare_topic_ids(&ids, &metadata.known_topics);
    changes.remove_recreated(metadata);
    let mut new_ids = changes.new_ids;
    new_ids.retain(|topic, _| !changes.recreated.contains(topic));
    if !new_ids.is_empty() {
        let mut new = KnownTopics::default();
        new.add_ids(&new_ids);
        match env.registry.record_topics(claim, new.clone()).await {
            Ok(()) => metadata.known_topics.merge(new),
            // The assignment is recorded next, with the same claim. That ends the session.
            Err(SessionRegistryError::StaleClaim) => {}
            Err(SessionRegistryError::Unavailable | SessionRegistryError::OutcomeUnknown) => {
                return Err(SessionError::NoQuorum);
            }
        }
    }
    Ok(ids)
}

/// Writes to the registry. If there is no quorum, it retries while this node has a lease.
async fn write_registry(
    setup: &Setup,
    write: impl AsyncFn() -> Result<(), SessionRegistryError>,
) -> Result<(), EndReason> {
    loop {
        match write().await {
            Ok(()) => return Ok(()),
            Err(SessionRegistryError::Unavailable) if setup.node_has_lease() => {
                sleep(RETRY_DELAY).await;
            }
            Err(SessionRegistryError::Unavailable) => return Err(EndReason::LeaseLost),
            Err(SessionRegistryError::OutcomeUnknown) => return Err(registry_outcome_unknown()),
            Err(SessionRegistryError::StaleClaim) => return Err(EndReason::Fenced),
        }
    }
}
