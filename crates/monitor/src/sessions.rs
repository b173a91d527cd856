//! Describes the sessions of this node, from what they report each second.

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::Ordering;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sluice_access_rules::needed_rights;
use sluice_actors::{PartitionStatus, SessionStatus};
use sluice_api_types::admin::{ClientRequests, LiveSession, SessionPartition};
use sluice_kafka::LogPosition;
use sluice_raft::Session;
use sluice_types::{
    AssignmentMode, ConsumerId, Epoch, Offset, Partitions, TopicName, TopicPartition,
};
use tokio::time::{Instant, sleep};

use crate::diagnosis::{PATIENCE, Symptoms, diagnose};
use crate::log_ends::LogEnds;
use crate::record_ages::{Reader, ReaderPosition};
use crate::{Monitor, millis};

/// For how many milliseconds a replaced poll points to a second client.
const RECENT_MS: i64 = 30_000;

/// All that the owner knows about a session.
#[derive(Debug, Serialize, Deserialize)]
pub struct SessionDetail {
    pub live: LiveSession,
    pub partitions: Vec<SessionPartition>,
    pub requests: Vec<ClientRequests>,
    /// The topics that its diagnosis names. The session may have others by the time that it is shown.
    #[serde(default)]
    pub named_topics: BTreeSet<TopicName>,
}

/// Since when a session has been as it is.
pub(crate) struct Tracked {
    epoch: Epoch,
    /// `None` before the first one.
    assignment: Option<Partitions>,
    is_running: bool,
    /// When one of these two changed.
    changed_at: Instant,
    /// A number that changes with each commit.
    commit_sum: i64,
    /// When that sum last changed.
    progressed_at: Instant,
    /// When a poll was last seen waiting.
    waited_at: Instant,
    /// When it last committed, or had nothing to commit.
    committed_at: Instant,
    /// The partitions with unread records: their positions, and since when they have had both.
    unread: HashMap<TopicPartition, (Offset, Instant)>,
}

impl Monitor {
    /// Returns the state of all sessions that run on this node.
    pub fn session_details(&self) -> impl Iterator<Item = (ConsumerId, SessionDetail)> {
        self.own_log_ends.refresh();
        let statuses = self.parts.sessions.statuses().into_iter();
        statuses.filter_map(move |(id, status)| {
            let detail = self.describe(&*self.registry().lookup(&id)?, &status);
            Some((id, detail))
        })
    }

    /// Returns the state of a session, if it runs on this node.
    pub fn session_detail(&self, id: &ConsumerId) -> Option<SessionDetail> {
        self.own_log_ends.refresh();
        let status = self.parts.sessions.statuses().remove(id)?;
        Some(self.describe(&*self.registry().lookup(id)?, &status))
    }

    pub(crate) fn describe(&self, session: &Session, status: &SessionStatus) -> SessionDetail {
        let now = Instant::now();
        let requests = self.clients().of(&session.id);
        let recent = self.now().as_millis() - RECENT_MS;
        let superseded = requests
            .iter()
            .filter(|it| it.error.as_deref() == Some("superseded") && it.last_at > recent);
        let login = session.spec.kafka_user.as_ref().filter(|it| it.is_login());
        let has_credentials = login.is_none() || self.parts.kafka.accounts.login(login).is_ok();
        let mut seen = Symptoms {
            // No client can renew its login while Kafka is unreachable.
            lacks_login: !has_credentials && self.reaches_kafka(),
            lacks_kafka: !status.reaches_kafka || !self.reaches_kafka(),
            kafka_error: status.kafka_error.as_deref(),
            superseded: superseded.map(|it| it.count).sum(),
            awaits_first_request: requests.is_empty(),
            idle_for: status.idle_time,
            is_near_expiry: status.idle_time >= session.spec.session_timeout * 2 / 3,
            is_link_broken: self.is_link_broken.load(Ordering::Relaxed),
            awaits_schema: status.awaits_schema,
            slow_client: status.slow_client,
            ..Symptoms::default()
        };
        let mut partitions = Vec::new();
        let reader = Reader::Session(session.id.clone());
        // Until it has rejoined, it holds partitions of former topics, which its viewers may not know.
        let topics = BTreeSet::from_iter(needed_rights(&session.spec, &session.mode).read);
        if !status.topics_in_error.iter().all(|it| topics.contains(it)) {
            seen.kafka_error = Some("it cannot read a topic that it no longer has");
        }
        let held = status.partitions.iter();
        let held = held.filter(|it| topics.contains(&it.partition.topic));
        for it in held.clone() {
            let age = self.record_age(&reader, &first_unfinished(it));
            seen.behind = seen.behind.max(age);
            let ends = self.log_ends.lock();
            let unread_for = ends.age(&it.partition, first_unread(it), now);
            seen.unread_for = seen.unread_for.max(unread_for);
            partitions.push(describe_partition(it, &ends, seen.lacks_kafka, age));
        }
        // Then the records cannot be read yet, for example those of an open transaction.
        if status.has_waiting_poll {
            seen.unread_for = Duration::ZERO;
        }
        partitions.sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
        seen.lag = partitions.iter().filter_map(|it| it.lag_records).sum();
        let position = |partition: &TopicPartition| {
            let mut all = held.clone();
            Some(all.find(|it| it.partition == *partition)?.committed)
        };
        let group = &session.spec.group_id;
        let owner = session.spec.owning_principal(&session.id);
        let owner = owner.map(|principal| &principal.name);
        seen.is_throttled = self.throttling.is_throttled(owner, group, self.now());
        seen.crash_loop = self.crash_loops.lock().describe(group, position);
        if let Some(tracked) = self.tracked.lock().get(&session.id) {
            let unchanged_for = now - tracked.changed_at;
            let is_member =
                session.mode == AssignmentMode::Subscribed && !session.spec.topics.is_empty();
            match (tracked.is_running, partitions.is_empty()) {
                (false, _) if is_member => seen.joining_for = unchanged_for,
                (true, true) if is_member => seen.without_partitions_for = unchanged_for,
                // It gets time to catch up with partitions that it has just got.
                _ if unchanged_for < PATIENCE => seen.unread_for = Duration::ZERO,
                _ => {}
            }
            if status.has_waiting_poll || status.was_empty || status.awaits_schema {
                let mut all = held.clone().map(|it| &it.partition);
                let since = |partition| Some(tracked.unread.get(partition)?.1);
                seen.blocked = all.find(|it| since(*it).is_some_and(|at| now - at >= PATIENCE));
            }
            let polled_at = tracked.waited_at.max(tracked.changed_at);
            if !status.has_waiting_poll {
                let polled_at = status.polled_at.map_or(polled_at, |it| it.max(polled_at));
                seen.not_polled_for = now - polled_at;
            }
            seen.no_commit_for = now - tracked.progressed_at;
            let interval = session.spec.auto_commit_interval * session.spec.auto_commit.into();
            seen.uncommitted_for = (now - tracked.committed_at).saturating_sub(interval);
        }
        let mut all = status.partitions.iter();
        if let Some(it) = all.find(|it| Some(&it.partition) == seen.blocked) {
            let ends = self.log_ends.lock();
            seen.open_transaction = ends.open_transaction(&it.partition, it.position);
        }
        let has_ends = partitions.iter().all(|it| it.end.is_some());
        let is_known = status.is_running && !seen.lacks_kafka && has_ends;
        let lag_ms = partitions.iter().filter_map(|it| it.lag_ms).max();
        let live = LiveSession {
            partitions: status.is_running.then_some(partitions.len()),
            lag_records: is_known.then_some(seen.lag),
            lag_ms: is_known.then_some(lag_ms.unwrap_or(0)),
            idle_ms: millis(status.idle_time),
            poll_waiting: status.has_waiting_poll,
            client_address: requests.first().and_then(|it| it.address),
            last_error: requests.iter().find(|it| it.error.is_some()).cloned(),
            diagnosis: diagnose(&seen),
        };
        let is_named = |topic: &&TopicName| {
            let diagnosis = live.diagnosis.as_ref();
            diagnosis.is_some_and(|it| it.detail.contains(topic.as_str()))
        };
        let named_topics = topics.iter().copied().filter(is_named).cloned().collect();
        SessionDetail {
            named_topics,
            live,
            partitions,
            requests,
        }
    }

    /// Notes each second what has changed in the sessions of this node.
    pub(crate) async fn track_sessions(&self) {
        loop {
            sleep(Duration::from_secs(1)).await;
            let statuses = self.parts.sessions.statuses();
            let now = Instant::now();
            let mut ends = self.log_ends.lock();
            for it in statuses.values().flat_map(|status| &status.partitions) {
                if let Some(end) = it.end {
                    ends.raise(&it.partition, end, now);
                }
            }
            ends.forget_unused(now);
            drop(ends);
            self.recorder.note_uncommitted(None);
            let sessions = &self.parts.sessions;
            self.clients()
                .retain(|id| statuses.contains_key(id) || sessions.get(id).is_some());
            let mut all = self.tracked.lock();
            all.retain(|id, it| statuses.get(id).is_some_and(|now| now.epoch == it.epoch));
            for (id, status) in statuses {
                let tracked = all.entry(id.clone()).or_insert_with(|| Tracked {
                    epoch: status.epoch,
                    assignment: None,
                    is_running: false,
                    changed_at: now,
                    commit_sum: 0,
                    progressed_at: now,
                    waited_at: now,
                    committed_at: now,
                    unread: HashMap::new(),
                });
                self.track(&id, tracked, &status, now);
            }
        }
    }

    fn track(&self, id: &ConsumerId, tracked: &mut Tracked, status: &SessionStatus, now: Instant) {
        let partitions = || status.partitions.iter();
        let commit_sum = partitions().fold(0, |sum, it| it.committed.get().wrapping_add(sum));
        if commit_sum != tracked.commit_sum {
            tracked.progressed_at = now;
        }
        if status.has_waiting_poll {
            tracked.waited_at = now;
        }
        if commit_sum != tracked.commit_sum || !partitions().any(|it| it.has_uncommitted) {
            tracked.commit_sum = commit_sum;
            tracked.committed_at = now;
        }
        let unread = partitions().filter(|it| Some(it.position) < it.end);
        let unread = unread.map(|it| {
            let known = tracked.unread.get(&it.partition);
            let known = known.filter(|(position, _)| *position == it.position);
            (it.partition.clone(), *known.unwrap_or(&(it.position, now)))
        });
        tracked.unread = unread.collect();
        if tracked.is_running != status.is_running {
            tracked.is_running = status.is_running;
            tracked.changed_at = now;
        }
        let is_same = tracked.assignment.as_ref().is_some_and(|known| {
            known.len() == partitions().len()
                && partitions().all(|it| known.contains(&it.partition))
        });
        if is_same || !status.is_running {
            return;
        }
        let assignment = partitions().map(|it| it.partition.clone()).collect();
        // With another epoch, the session has moved or ended meanwhile.
        let session = self.registry().lookup(id);
        if let Some(session) = session.filter(|session| session.epoch == status.epoch) {
            let before = tracked.assignment.as_ref();
            self.recorder.rebalanced(&session, before, &assignment);
        }
        tracked.assignment = Some(assignment);
        tracked.changed_at = now;
    }

    /// Asks Kafka where the logs of this node's sessions end. A session that is not polled stops
    /// fetching, and so does not know it. Then looks up the timestamps of their next records.
    pub(crate) async fn measure_own_log_ends(&self) {
        let mut by_user = HashMap::<_, Vec<_>>::new();
        for (id, status) in self.parts.sessions.statuses() {
            if let Some(session) = self.registry().lookup(&id) {
                let kafka_user = &session.spec.kafka_user;
                let positions = status.partitions.iter().map(|it| ReaderPosition {
                    reader: Reader::Session(id.clone()),
                    kafka_user: kafka_user.clone(),
                    at: first_unfinished(it),
                });
                by_user
                    .entry(kafka_user.clone())
                    .or_default()
                    .extend(positions);
            }
        }
        let mut visible = Vec::new();
        for (user, mut positions) in by_user {
            let topics = positions.iter().map(|it| it.at.partition.topic.clone());
            let topics = BTreeSet::from_iter(topics);
            if let Ok(logs) = self.log_bounds(topics, user).await {
                positions.retain(|it| logs.contains(&it.at.partition));
                visible.append(&mut positions);
            }
        }
        self.look_up_timestamps(&visible).await;
    }
}

/// After a takeover, the client may commit records that it got from the previous owner.
fn first_unread(status: &PartitionStatus) -> Offset {
    status.position.max(status.committed)
}

/// Returns where the lag begins. Transaction markers, and records that a filter has left out, need
/// no commit.
fn first_unfinished(status: &PartitionStatus) -> LogPosition {
    let offset = if status.has_uncommitted {
        status.committed
    } else {
        first_unread(status)
    };
    let partition = status.partition.clone();
    LogPosition { partition, offset }
}

fn describe_partition(
    status: &PartitionStatus,
    ends: &LogEnds,
    lacks_kafka: bool,
    age: Duration,
) -> SessionPartition {
    let done = first_unfinished(status).offset;
    let end = ends.end(&status.partition).max(status.end);
    let end = end
        .filter(|_| !lacks_kafka)
        .map(|end| end.max(first_unread(status)).get());
    SessionPartition {
        topic: status.partition.topic.clone(),
        partition: status.partition.partition.get(),
        committed: status.committed.get(),
        position: status.position.get(),
        end,
        lag_records: end.map(|end| end - done.get()),
        lag_ms: end.and(Some(millis(age))),
    }
}

#[cfg(test)]
mod tests {
    use sluice_types::Partition;

    use super::*;

    #[test]
    fn records_that_are_committed_beyond_the_position_are_no_lag() {
        let [position, committed, end] = [50, 70, 100].map(|it| Offset::new(it).unwrap());
        let status = PartitionStatus {
            partition: TopicPartition {
                topic: "orders".parse().unwrap(),
                partition: Partition::new(0).unwrap(),
            },
            position,
            committed,
            has_uncommitted: false,
            end: Some(end),
        };
        let described = describe_partition(&status, &LogEnds::default(), false, Duration::ZERO);
        assert_eq!(described.lag_records, Some(30));
    }
}
