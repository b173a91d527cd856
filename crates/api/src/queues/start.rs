//! Finds the offsets at which a queue starts.

use std::collections::BTreeSet;

use sluice_cluster::queues::PutMode;
use sluice_kafka::client::{LogBounds, require_all};
use sluice_kafka::{AclOperation, Error as KafkaError};
use sluice_types::{Offsets, PartitionMap, QueueGroup, QueueSpec, QueueStart, StartPoint};

use crate::prelude::*;

/// The most partitions that an error names.
const MAX_NAMED: usize = 5;

/// Finds and checks the offsets at which a queue starts in the topics that are new to it.
pub(super) async fn resolve(
    request: &RequestContext,
    name: &QueueName,
    spec: &mut QueueSpec,
    mode: PutMode,
) -> Result<(), Problem> {
    let QueueStart::At { point, offsets } = &mut spec.start else {
        return Ok(());
    };
    let current = request.state().queues.lookup_latest(name).await?;
    // A queue that has lost its log starts anew in all topics.
    let current = current.filter(|_| mode != PutMode::Recover);
    let current = current.map(|known| known.spec);
    let mut new_topics = spec.topics.clone();
    let mut earlier_offsets = None;
    if let Some(current) = &current {
        new_topics.retain(|topic| !current.topics.contains(topic));
        if let QueueStart::At {
            point: earlier_point,
            offsets: earlier,
        } = &current.start
            && earlier_point == point
        {
            earlier_offsets = Some(earlier.clone());
        }
    }
    let is_given = *point == StartPoint::Offsets;
    // The earlier offsets also have the empty partitions that the request has left out.
    let has_given = |earlier: &Offsets| {
        offsets
            .iter()
            .all(|(at, offset)| earlier.get(&at) == Some(offset))
    };
    let is_unchanged = earlier_offsets
        .as_ref()
        .is_some_and(|earlier| !is_given || has_given(earlier));
    if new_topics.is_empty() && !is_unchanged {
        return Err(invalid_field(
            "start",
            "cannot move a queue that already reads all of these topics: leave it out, and use a replay to deliver records again",
        ));
    }
    if let StartPoint::Group(group) = &*point
        && !new_topics.is_empty()
    {
        request.caller().check(&RequiredRights {
            group: Some(group),
            ..RequiredRights::default()
        })?;
        let is_own_recovery = group == name.group() && mode == PutMode::Recover;
        if request.state().queues.uses_group(group) && !is_own_recovery {
            let message = format!(
                "must be a consumer group, but {group} is a queue, whose offsets do not say which of the later messages are finished: choose another start for the new topics"
            );
            return Err(invalid_field("start.group", message));
        }
    }
    let given = offsets.clone();
    if !is_given || (is_unchanged && new_topics.is_empty()) {
        *offsets = earlier_offsets.unwrap_or_default();
        offsets.retain(|at, _| spec.topics.contains(&at.topic));
    }
    if !new_topics.is_empty() {
        let found = find_offsets(request, point, &given, &new_topics).await?;
        offsets.append(found);
    }
    let is_foreign = |topic: &&TopicName| !spec.topics.contains(*topic);
    if let Some(topic) = offsets.topics().keys().find(is_foreign) {
        let message = format!("must only have the queue's topics, not {topic}");
        return Err(invalid_field("start", message));
    }
    if matches!(point, StartPoint::Group(group) if group == name.group()) {
        spec.group = QueueGroup::TakenOver;
    }
    Ok(())
}

/// Returns an offset within the log of each partition of these topics.
async fn find_offsets(
    request: &RequestContext,
    point: &StartPoint,
    given: &Offsets,
    topics: &BTreeSet<TopicName>,
) -> Result<Offsets, Problem> {
    let admin = request.admin();
    let partitions = admin.partitions_for(AclOperation::Read, topics).await?;
    let mut given = given.clone();
    given.retain(|at, _| topics.contains(&at.topic));
    let unknown: Partitions = given
        .partitions()
        .iter()
        .filter(|at| !partitions.contains(at))
        .collect();
    if !unknown.is_empty() {
        return Err(KafkaError::PartitionNotFound(unknown).into());
    }
    let found = match point {
        StartPoint::Group(group) => offsets_of_group(request, group, &partitions).await?,
        StartPoint::Time(time) if *time > request.state().clock.now() => {
            return Err(invalid_field(
                "start.timestamp",
                "must not be in the future",
            ));
        }
        StartPoint::Time(time) => {
            let found = admin.offsets_at(partitions.clone(), *time).await?;
            require_all(found, &partitions)?
        }
        StartPoint::Offsets => Offsets::new(),
    };
    let ranges = admin
        .log_ranges(topics.iter().cloned().collect(), found.clone())
        .await?;
    let logs = ranges.iter().filter_map(|(at, log)| Some((at, (*log)?)));
    let logs = require_all(logs.collect(), &partitions)?;
    choose_offsets(&found, &given, &logs).map_err(|message| invalid_field("start", message))
}

/// Returns for each log the offset that Kafka has found, or else the given one. An empty log needs none.
fn choose_offsets(
    found: &Offsets,
    given: &Offsets,
    logs: &PartitionMap<LogBounds>,
) -> Result<Offsets, String> {
    let mut chosen = Offsets::new();
    let mut missing = Vec::new();
    for (at, &LogBounds { first, end }) in logs.iter() {
        let log = first..=end;
        let usable = found.get(&at).filter(|offset| log.contains(*offset));
        match usable.or(given.get(&at)).or(found.get(&at)) {
            Some(offset) if log.contains(offset) => {
                chosen.insert(&at, *offset);
            }
            Some(offset) => {
                return Err(format!(
                    "has the offset {offset} for {at}, whose log only has {first} to {end}: give one of these in start.offsets"
                ));
            }
            None if first == end => {
                chosen.insert(&at, first);
            }
            None => missing.push(format!("{first} to {end} for {at}")),
        }
    }
    if missing.is_empty() {
        return Ok(chosen);
    }
    let count = missing.len();
    missing.truncate(MAX_NAMED);
    Err(format!(
        "has no offset for {count} of the partitions with records: add one for each in start.offsets ({})",
        missing.join(", ")
    ))
}

/// Returns what a group has committed in these partitions, if nobody can commit for it any more.
async fn offsets_of_group(
    request: &RequestContext,
    group: &GroupId,
    partitions: &Partitions,
) -> Result<Offsets, Problem> {
    let state = request.state();
    let admin = request.admin();
    let described = match admin.describe_groups(vec![group.clone()]).await {
        Ok(mut found) => found.pop(),
        Err(KafkaError::Unsupported(_)) => None,
        Err(error) => return Err(error.into()),
    };
    // Kafka does not list a manually assigned session as a member.
    let sessions = state.monitor.registry().list(Some(group), None, 1);
    let has_members = match &described {
        Some(described) => !described.members.is_empty(),
        None if state.kafka.config.has_embedded_broker => false,
        // Kafka describes only consumer groups, but a Streams application commits too.
        None => match admin.has_members(group).await {
            Err(KafkaError::RequestUnsupported) => false,
            listed => listed?,
        },
    };
    if has_members || !sessions.is_empty() {
        let detail = format!(
            "The group {group} still has members or sessions, which would process the same records as the queue: stop them, and send the request again."
        );
        return Err(Problem::new(Code::GroupHasMembers, detail));
    }
    let committed = admin
        .committed(group.clone(), Some(partitions.clone()))
        .await?;
    if committed.is_empty() && described.is_none() {
        let detail = format!(
            "Kafka has no consumer group {group}: correct its name, or choose another start."
        );
        return Err(Problem::new(Code::GroupNotFound, detail));
    }
    Ok(committed.map(|_, (offset, _)| *offset))
}
