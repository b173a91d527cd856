//! Decides which partitions of a session's topics have appeared since its *group* began to read. They
//! start at their beginning, whatever `auto_offset_reset` says, and whichever member notices them.
//!
//! Kafka does not say when a topic was created. So the first of these that applies decides:
//!
//! | | new partitions |
//! |---|---|
//! | the group has committed in the topic, and no session reads it with `latest` | all without a commit |
//! | a reader of the group has the topic | those that are new to that reader |
//! | a reader of the group waits for the topic, by name or by pattern | all |
//! | the group has no reader, but has committed in another topic that the pattern matches | all |
//! | otherwise | none |
//!
//! A *reader* is a session, or the subscription that the registry has kept of an earlier one. A group
//! with commits has none if the registry was only in memory, was imported, or has reached its limit.
//! [`GroupHistory`] decides which commits count.

use std::collections::{BTreeMap, BTreeSet};

use sluice_kafka::Error;
use sluice_kafka::member::GroupHistory;
use sluice_raft::{FormerSubscription, SessionView};
use sluice_runtime::Deadline;
use sluice_types::{
    KafkaIdentity, KnownTopics, OffsetReset, Partitions, SessionSpec, TopicName, TopicSelector,
};

use super::core::Core;
use super::host::SessionHost;
use super::topic_selection::matching;

type PartitionCounts = BTreeMap<TopicName, i32>;

/// The topics that a session is about to read.
#[derive(Clone, Debug, Default)]
pub(super) struct DescribedTopics {
    /// The topics as they are now.
    pub(super) known: KnownTopics,
    /// For the topics that the group knows or has waited for: how many of their partitions are not new.
    pub(super) group_partition_counts: PartitionCounts,
}

/// Describes `topics` for a session with this specification.
///
/// # Errors
/// [`Error::TopicNotFound`], or if Kafka does not respond.
pub(super) async fn describe<H: SessionHost>(
    core: &Core<H>,
    spec: &SessionSpec,
    topics: &[TopicName],
    identity: &KafkaIdentity,
    deadline: Deadline,
) -> Result<DescribedTopics, Error> {
    let host = &core.host;
    let known = host
        .describe_topics_with_ids(topics, identity, deadline)
        .await?;
    let is_missing = |topic: &&TopicName| known.partition_count(topic).is_none();
    let missing: Vec<TopicName> = topics.iter().filter(is_missing).cloned().collect();
    if !missing.is_empty() {
        return Err(Error::TopicNotFound(missing));
    }
    let mut sessions = core.registry.list(Some(&spec.group_id), None, usize::MAX);
    sessions.retain(|it| !it.spec.topics.is_empty() || it.spec.options.selector.is_some());
    let mut former = core
        .registry
        .former_subscriptions(&spec.group_id, core.clock.now());
    former.retain(|subscription| continues(spec, subscription));
    let mut readers: Vec<Reader> = sessions.iter().map(Reader::of_session).collect();
    readers.extend(former.iter().map(|it| Reader::of_former(it)));
    let mut counts = counts_of_readers(&readers, topics, &known)?;
    let read_with_latest: BTreeSet<&TopicName> = sessions
        .iter()
        .filter(|it| it.spec.auto_offset_reset == OffsetReset::Latest)
        .flat_map(|it| &it.spec.topics)
        .collect();
    let mut others = Vec::from_iter(topics);
    others.retain(|topic| !read_with_latest.contains(topic));
    // With the other policies, it makes no difference whether a partition is new.
    if spec.auto_offset_reset == OffsetReset::Latest && !others.is_empty() {
        let partitions = Partitions::all_of(&PartitionCounts::from_iter(known.partition_counts()));
        let remembered = core.registry.remembered_group(&spec.group_id);
        let history = GroupHistory {
            committed: host
                .committed_partitions(&spec.group_id, partitions, identity, deadline)
                .await?,
            remembered: remembered.map(|it| it.partitions).unwrap_or_default(),
            // The topics of such sessions are not among `others`.
            begun_with_latest: Partitions::new(),
        };
        let committed = history.continued_topics();
        let is_all_new = readers.is_empty() && has_read_pattern(spec, &committed)?;
        for topic in others {
            if is_all_new || committed.contains(topic) {
                counts.insert(topic.clone(), 0);
            }
        }
    }
    Ok(DescribedTopics {
        known,
        group_partition_counts: counts,
    })
}

/// What a present or an earlier session of the group knows of its topics.
struct Reader<'a> {
    selector: Option<&'a TopicSelector>,
    initial_partition_counts: &'a sluice_raft::PartitionCounts,
    known: &'a KnownTopics,
}

impl<'a> Reader<'a> {
    fn of_session(session: &'a SessionView) -> Self {
        Self {
            selector: session.spec.options.selector.as_ref(),
            initial_partition_counts: &session.initial_partition_counts,
            known: &session.known_topics,
        }
    }

    fn of_former(subscription: &'a FormerSubscription) -> Self {
        Self {
            selector: Some(&subscription.selector),
            initial_partition_counts: &subscription.initial_partition_counts,
            known: &subscription.known_topics,
        }
    }

    /// Returns whether the topic was deleted and created again since this reader first saw it.
    fn has_seen_predecessor(&self, topic: &TopicName, current: &KnownTopics) -> bool {
        let Some(current_id) = current.ids(topic).first() else {
            return false;
        };
        self.known.ids(topic).iter().any(|id| id != current_id)
    }
}

/// Returns whether a session goes on waiting for topics as the former subscription did. If a client has
/// replaced a pattern with names, those follow `auto_offset_reset`.
fn continues(spec: &SessionSpec, former: &FormerSubscription) -> bool {
    match &spec.options.selector {
        Some(TopicSelector::Pattern(_)) => true,
        Some(TopicSelector::Names(_)) => matches!(former.selector, TopicSelector::Names(_)),
        None => false,
    }
}

/// Returns the initial partition counts of those `topics` that one of the readers has or waits for.
fn counts_of_readers(
    readers: &[Reader],
    topics: &[TopicName],
    current: &KnownTopics,
) -> Result<PartitionCounts, Error> {
    let wanted: BTreeSet<&TopicName> = topics.iter().collect();
    let mut counts = PartitionCounts::new();
    let mut selectors: Vec<&TopicSelector> = Vec::new();
    for reader in readers {
        for (topic, count) in PartitionCounts::from(reader.initial_partition_counts) {
            if !wanted.contains(&topic) {
                continue;
            }
            if reader.has_seen_predecessor(&topic, current) {
                counts.insert(topic, 0);
            } else {
                let lowest = counts.entry(topic).or_insert(count);
                *lowest = count.min(*lowest);
            }
        }
        if let Some(selector) = reader.selector
            && !selectors.contains(&selector)
        {
            selectors.push(selector);
        }
    }
    for selector in selectors {
        for topic in matching(selector, topics.iter())? {
            counts.entry(topic).or_insert(0);
        }
    }
    Ok(counts)
}

/// Returns whether the session has a pattern that matches one of the `committed` topics.
fn has_read_pattern(spec: &SessionSpec, committed: &BTreeSet<TopicName>) -> Result<bool, Error> {
    match &spec.options.selector {
        Some(pattern @ TopicSelector::Pattern(_)) => {
            Ok(!matching(pattern, committed.iter())?.is_empty())
        }
        Some(TopicSelector::Names(_)) | None => Ok(false),
    }
}
