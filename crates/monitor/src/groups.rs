//! Measures the lag of the consumer groups that Sluice has served recently, from their committed
//! offsets. So a group also has a lag when its last session has ended.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use prometheus::{GaugeVec, IntGaugeVec};
use prometheus_metric_storage::MetricStorage;
use serde::{Deserialize, Serialize};
use sluice_access_rules::needed_rights;
use sluice_api_types::admin::{Alert, AlertKind, GroupPartition, GroupReading, Severity};
use sluice_cluster::peers::Peers;
use sluice_kafka::admin::{Admin, MemberDescription};
use sluice_kafka::client::LogBounds;
use sluice_kafka::{Error, LogPosition};
use sluice_raft::Session;
use sluice_runtime::Deadline;
use sluice_types::{
    AssignmentMode, GroupId, KafkaIdentity, KafkaUserName, Offset, Offsets, PartitionMap,
    Partitions, TopicName, TopicPartition, counted,
};
use tokio::time::Instant;

use crate::alerts::{of_diagnosis, warning};
use crate::backlogs::{LARGE, SHRINK_TIME};
use crate::diagnosis::{PATIENCE, rounded};
use crate::lag_denials::find_unlisted;
use crate::log_ends::LogEnds;
use crate::measured::Measurement;
use crate::periods::adjust_alert;
use crate::record_ages::{Reader, ReaderPosition};
use crate::{Backlog, Monitor, OTHER, millis};

/// After this time, the lag of the remaining groups of a round is unknown.
const ROUND_TIMEOUT: Duration = Duration::from_secs(60);
/// For so many groups Kafka is asked at the same time.
const PARALLEL_GROUPS: usize = 4;
/// How long Kafka may take for each question.
const TIMEOUT: Duration = Duration::from_secs(10);
const PRODUCER_TIMEOUT: Duration = Duration::from_secs(2);
/// Why the end of a log is not known, if Kafka has left its partition out.
const NO_END: &str = "no broker reports its end";

pub(crate) fn reading_of_session(session: &Session) -> GroupReading {
    let topics = needed_rights(&session.spec, &session.mode).read;
    GroupReading {
        topics: topics.into_iter().cloned().collect(),
        subscribed: session.mode == AssignmentMode::Subscribed,
        kafka_user: session.spec.kafka_user.clone(),
        period: None,
    }
}

fn identity_of(reading: &GroupReading) -> KafkaIdentity {
    KafkaIdentity::shared(reading.kafka_user.clone())
}

/// A group's partitions before the ages of their next records are known, and the alerts that they show.
struct GroupOffsets {
    partitions: Vec<(ReaderPosition, GroupPartition)>,
    alerts: Vec<Alert>,
}

impl GroupOffsets {
    fn positions(&self) -> impl Iterator<Item = ReaderPosition> {
        self.partitions.iter().map(|(position, _)| position.clone())
    }
}

/// The lag of a group in one topic.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct TopicLag {
    records: i64,
    /// The highest age of a partition's next record, in milliseconds.
    age_ms: u64,
}

impl TopicLag {
    fn add(&mut self, other: Self) {
        self.records += other.records;
        self.age_ms = self.age_ms.max(other.age_ms);
    }
}

/// The lag of a group.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct GroupLag {
    /// `None` if Kafka has not told.
    topics: Option<BTreeMap<TopicName, TopicLag>>,
    /// What its partitions show.
    alerts: Vec<Alert>,
}

impl GroupLag {
    fn of(partitions: Vec<GroupPartition>, mut alerts: Vec<Alert>) -> Self {
        let mut topics = BTreeMap::<_, TopicLag>::new();
        for it in partitions {
            if let Some(error) = it.error {
                let topic = it.topic;
                let partition = it.partition;
                let detail = format!("Its lag in {topic}[{partition}] is not known: {error}.");
                alerts.push(warning(AlertKind::BacklogUnknown, detail));
                return Self {
                    alerts,
                    ..Self::default()
                };
            }
            topics.entry(it.topic).or_default().add(TopicLag {
                records: it.lag_records.unwrap_or(0),
                age_ms: it.lag_ms.unwrap_or(0),
            });
        }
        Self {
            topics: Some(topics),
            alerts,
        }
    }

    /// A group that has neither sessions nor rights is retired, and needs no action.
    fn unknown(error: &Error, has_sessions: bool) -> Self {
        let alert = warning(
            AlertKind::BacklogUnknown,
            format!("Its lag is not known: {error}."),
        );
        let lacks_rights = matches!(
            error,
            Error::AccessDenied(_) | Error::KafkaUserUnavailable { .. }
        );
        let alert = if lacks_rights && !has_sessions {
            alert.with_severity(Severity::Info)
        } else {
            alert
        };
        Self {
            alerts: vec![alert],
            ..Self::default()
        }
    }

    /// Returns what it adds to the lag of all groups. That of a retired group is nothing.
    fn part_of_total(&self) -> Option<u64> {
        let is_retired = self.alerts.iter().all(|it| it.severity == Severity::Info);
        let records = self.records().map(i64::unsigned_abs);
        records.or(is_retired.then_some(0))
    }

    pub fn records(&self) -> Option<i64> {
        Some(self.topics.as_ref()?.values().map(|lag| lag.records).sum())
    }

    pub fn millis(&self) -> Option<u64> {
        let ages = self.topics.as_ref()?.values().map(|lag| lag.age_ms);
        Some(ages.max().unwrap_or(0))
    }

    /// `is_large` says whether the lag has not fallen for long.
    fn alert(&self, has_sessions: bool, is_large: bool) -> Option<Alert> {
        let count = self.records()?.unsigned_abs();
        let records = counted(count, "record");
        let time = rounded(SHRINK_TIME);
        // A busy group always has many records between two commits.
        if self.millis()? < millis(PATIENCE) {
            return None;
        }
        // A client that crashes has no session most of the time, and the loop names the cause.
        let crashes = self.alerts.iter().any(|it| it.kind == AlertKind::CrashLoop);
        if !has_sessions && !crashes {
            let detail = format!("It has no session, and a lag of {records}.");
            let alert = warning(AlertKind::NoSessions, detail);
            // Some clients run only from time to time.
            return Some(if count > LARGE {
                alert
            } else {
                alert.with_severity(Severity::Info)
            });
        }
        let detail = format!("Its lag is {records}, and has not fallen in {time}.");
        is_large.then(|| warning(AlertKind::LagGrowing, detail))
    }
}

/// What Kafka has reported of a log.
pub(crate) struct ReportedLog {
    /// Zero if it is not known.
    first: Offset,
    /// The end including open transactions, or why it is not known.
    end: Result<Offset, String>,
}

impl ReportedLog {
    /// Combines the responses to the requests at `asked_at`, and notes them in `ends`.
    fn note(
        ends: &mut LogEnds,
        partition: &TopicPartition,
        bounds: Option<LogBounds>,
        watermark: Result<Offset, String>,
        asked_at: Instant,
    ) -> Self {
        let Some(LogBounds { first, end: stable }) = bounds else {
            return Self {
                first: Offset::ZERO,
                end: Err(NO_END.to_owned()),
            };
        };
        let reported = watermark.as_ref().ok().copied();
        // Also after an error: the lag of a session that is not polled grows only through this.
        let end = ends.set(partition, stable, reported, asked_at);
        // Without the watermark, any number of records may follow the stable offset.
        let end = watermark.and(Ok(end));
        Self { first, end }
    }
}

type Logs = PartitionMap<ReportedLog>;

pub(crate) type GroupLags = BTreeMap<GroupId, GroupLag>;

impl Monitor {
    /// Returns the groups that have sessions, or have had some recently.
    pub(crate) fn recent_groups(&self) -> BTreeMap<GroupId, GroupReading> {
        let mut groups = BTreeMap::<GroupId, GroupReading>::new();
        for session in self.recent_sessions(|_| true) {
            let group = groups.entry(session.group).or_default();
            group.add(&session.reading);
            // Only the owner of a session measures as its login.
            group.kafka_user.take_if(|user| user.is_login());
        }
        groups
    }

    /// Returns the last measured lag of the recent groups, and has it measured again.
    pub async fn group_lags(&self) -> Option<Arc<Measurement<BTreeMap<GroupId, GroupLag>>>> {
        self.group_lags.read(self.now()).await
    }

    fn admin(&self, identity: KafkaIdentity) -> Admin<'_> {
        Admin {
            kafka: &self.parts.kafka,
            identity,
            deadline: Deadline::after(TIMEOUT),
        }
    }

    /// Asks Kafka for the members of one group. Returns `None` if it has no such group.
    ///
    /// # Errors
    /// If Kafka refuses the request, or does not respond in time. [`Error::Unsupported`] with the embedded broker.
    pub async fn group_members(
        &self,
        group: &GroupId,
        reading: &GroupReading,
    ) -> Result<Option<Vec<MemberDescription>>, Error> {
        let admin = self.admin(identity_of(reading));
        let mut described = admin.describe_groups(vec![group.clone()]).await?;
        Ok(described.pop().map(|group| group.members))
    }

    /// Asks Kafka for all offsets that a group has committed. The embedded broker cannot list them.
    ///
    /// # Errors
    /// If Kafka refuses the request, or does not respond in time.
    pub async fn committed_offsets(
        &self,
        group: &GroupId,
        reading: &GroupReading,
    ) -> Result<Offsets, Error> {
        let admin = self.admin(identity_of(reading));
        match admin.committed(group.clone(), None).await {
            Ok(commits) => Ok(commits.map(|_, (offset, _)| *offset)),
            Err(Error::Unsupported(_)) => Ok(Offsets::new()),
            Err(error) => Err(error),
        }
    }

    /// Asks Kafka for the offsets of one group.
    ///
    /// # Errors
    /// If Kafka refuses the request, or does not respond in time.
    pub async fn group_partitions(
        &self,
        group: &GroupId,
        reading: &GroupReading,
    ) -> Result<Vec<GroupPartition>, Error> {
        let topics = reading.topics.clone();
        let user = reading.kafka_user.clone();
        let logs = self.log_bounds(topics, user).await?;
        let offsets = self.offsets_within(group, reading, &logs).await?;
        let positions = Vec::from_iter(offsets.positions());
        self.look_up_timestamps(&positions).await;
        Ok(self.with_ages(&offsets))
    }

    fn with_ages(&self, offsets: &GroupOffsets) -> Vec<GroupPartition> {
        let mut partitions = Vec::new();
        for (position, partition) in &offsets.partitions {
            let age = self.record_age(&position.reader, &position.at);
            partitions.push(GroupPartition {
                lag_ms: partition.end.and(Some(millis(age))),
                ..partition.clone()
            });
        }
        partitions
    }

    /// Asks Kafka where logs begin and end. The ends include open transactions.
    pub(crate) async fn log_bounds(
        &self,
        topics: BTreeSet<TopicName>,
        user: Option<KafkaUserName>,
    ) -> Result<Logs, Error> {
        if topics.is_empty() {
            return Ok(Logs::new());
        }
        let asked_at = Instant::now();
        let identity = KafkaIdentity::shared(user);
        let logs = self.admin(identity.clone()).topic_bounds(topics).await;
        let logs = logs.inspect_err(|error| tracing::debug!(%error, "no ends of logs"))?;
        let mut readable = Partitions::new();
        readable.extend(logs.iter().filter_map(|(at, log)| log.and(Some(at))));
        let watermarks = self.admin(identity).high_watermarks(readable).await;
        let mut reported = Logs::new();
        let mut held_back = Offsets::new();
        for (at, bounds) in logs.iter() {
            let watermark = match watermarks.as_ref().map(|all| all.get(&at)) {
                Ok(Some(Ok(offset))) => Ok(*offset),
                Ok(Some(Err(error))) | Err(error) => Err(error.to_string()),
                Ok(None) => Err(NO_END.to_owned()),
            };
            let mut ends = self.log_ends.lock();
            let log = ReportedLog::note(&mut ends, &at, *bounds, watermark, asked_at);
            reported.insert(&at, log);
            held_back.extend(ends.old_transaction(&at).map(|(start, _)| (at, start)));
        }
        for (at, producer) in self.producers_of_transactions(&held_back).await.iter() {
            self.log_ends.lock().set_producer(&at, producer.clone());
        }
        Ok(reported)
    }

    /// Asks Kafka which producers have opened the transactions that begin at these offsets. Those that
    /// it does not name within two seconds are left out.
    pub async fn producers_of_transactions(&self, starts: &Offsets) -> PartitionMap<String> {
        if starts.is_empty() || self.parts.kafka.config.has_embedded_broker {
            return PartitionMap::new();
        }
        let kafka = &*self.parts.kafka;
        let deadline = Deadline::after(PRODUCER_TIMEOUT);
        let admin = Admin {
            kafka,
            identity: KafkaIdentity::NODE,
            deadline,
        };
        let mut producers = PartitionMap::new();
        for (at, start) in starts
            .iter()
            .take_while(|_| !deadline.remaining().is_zero())
        {
            if let Some(name) = admin.producer_of_transaction(&at, *start).await {
                producers.insert(&at, name);
            }
        }
        producers
    }

    async fn offsets_within(
        &self,
        group: &GroupId,
        reading: &GroupReading,
        logs: &Logs,
    ) -> Result<GroupOffsets, Error> {
        let mut partitions = Partitions::new();
        for topic in &reading.topics {
            let logs = logs.topics().get(topic).into_iter().flatten();
            partitions.extend(logs.map(|(partition, _)| TopicPartition {
                topic: topic.clone(),
                partition: *partition,
            }));
        }
        let admin = self.admin(identity_of(reading));
        let asking = admin.committed(group.clone(), Some(partitions.clone()));
        let commits = asking.await?;
        let ends = self.log_ends.lock();
        let mut described = Vec::new();
        let mut alerts = Vec::new();
        let mut next = PartitionMap::new();
        for it in partitions.iter() {
            let Some(log) = logs.get(&it) else { continue };
            let committed = commits.get(&it).map(|it| it.0);
            // With manual assignment, the other partitions may be of no interest to the group.
            if committed.is_none() && !reading.subscribed {
                continue;
            }
            let done = committed.map_or(log.first, |it| it.max(log.first));
            alerts
                .extend(committed.and_then(|committed| deleted_unread(&it, committed, log.first)));
            let transaction = ends.open_transaction(&it, done);
            alerts.extend(transaction.map(|detail| warning(AlertKind::OpenTransaction, detail)));
            next.insert(&it, done);
            let end = log.end.as_ref().ok().map(|end| end.get());
            let position = ReaderPosition {
                reader: Reader::Group(group.clone()),
                kafka_user: reading.kafka_user.clone(),
                at: LogPosition {
                    partition: it.clone(),
                    offset: done,
                },
            };
            let partition = GroupPartition {
                committed: committed.map(i64::from),
                end,
                lag_records: end.map(|end| (end - done.get()).max(0)),
                lag_ms: None,
                error: log.end.as_ref().err().cloned(),
                partition: it.partition.get(),
                topic: it.topic,
            };
            described.push((position, partition));
        }
        drop(ends);
        // With the reset policy `latest`, a group can stop at a record before its first commit.
        let crash_loop = self
            .crash_loops
            .lock()
            .describe(group, |at| next.get(at).copied());
        alerts.extend(crash_loop.and_then(of_diagnosis));
        alerts.sort_by_key(|alert| alert.kind);
        alerts.dedup_by_key(|alert| alert.kind);
        Ok(GroupOffsets {
            partitions: described,
            alerts,
        })
    }

    /// Fails if Kafka has left one of a group's topics out of `logs` because of its ACLs. The lag would
    /// otherwise count as 0 there.
    async fn require_shown(
        &self,
        reading: &GroupReading,
        topics: &BTreeSet<TopicName>,
        logs: &Logs,
    ) -> Result<(), Error> {
        let missing = topics.iter().filter(|it| !logs.topics().contains_key(*it));
        let missing = Vec::from_iter(missing.cloned());
        if !missing.is_empty() {
            self.admin(identity_of(reading)).partitions(missing).await?;
        }
        Ok(())
    }

    /// Returns those groups of logins that the node would measure as its own user, and that Kafka does
    /// not list for that user.
    async fn unlisted_groups(
        &self,
        groups: &BTreeMap<GroupId, GroupReading>,
    ) -> BTreeMap<GroupId, Error> {
        let is_for_node = |id: &GroupId| groups.get(id).is_some_and(|it| it.kafka_user.is_none());
        let mut of_logins = BTreeMap::<_, BTreeSet<_>>::new();
        for session in self.recent_sessions(is_for_node) {
            let is_login = session.reading.kafka_user.is_some_and(|it| it.is_login());
            if is_login && !session.reading.topics.is_empty() {
                let topics = of_logins.entry(session.group).or_default();
                topics.extend(session.reading.topics);
            }
        }
        of_logins.retain(|id, _| self.lag_denials.lock().get(id).is_none());
        let admin = self.admin(KafkaIdentity::NODE);
        let sessions = self.sessions_of_logins();
        let has_login = |id: &GroupId| sessions.contains_key(id);
        // After an error, the groups are measured like all others.
        find_unlisted(&admin, of_logins, has_login)
            .await
            .unwrap_or_default()
    }

    /// Measures each of these groups as the Kafka user of its reading.
    pub(crate) async fn measure_lags(&self, groups: &BTreeMap<GroupId, GroupReading>) -> GroupLags {
        let read_now = self.topics_of_sessions();
        let deadline = Instant::now() + ROUND_TIMEOUT;
        let has_sessions = |group: &GroupId| read_now.contains_key(group);
        self.lag_denials.lock().expire(Instant::now(), has_sessions);
        let mut unlisted = self.unlisted_groups(groups).await;
        let mut still_denied = Vec::new();
        let mut by_user = HashMap::<_, Vec<_>>::new();
        for group in groups {
            if let Some(error) = unlisted.remove(group.0) {
                if !has_sessions(group.0) {
                    self.lag_denials
                        .lock()
                        .remember(group.0, &error, Instant::now());
                }
                still_denied.push((group.0, error));
                continue;
            }
            if let Some(error) = self.lag_denials.lock().get(group.0) {
                still_denied.push((group.0, error));
                continue;
            }
            let of_user = by_user.entry(group.1.kafka_user.clone()).or_default();
            of_user.push(group);
        }
        let mut measured: Vec<(&GroupId, Result<GroupOffsets, Error>)> = Vec::new();
        for (user, groups) in by_user {
            let topics = groups.iter().flat_map(|(_, reading)| &reading.topics);
            let topics = topics.cloned().collect();
            let logs = self.log_bounds(topics, user).await;
            for next in groups.chunks(PARALLEL_GROUPS) {
                let mut asking = Vec::new();
                for &(group, reading) in next {
                    let logs = &logs;
                    // A group that goes on without one of its topics may have lost the ACLs for it.
                    let topics = read_now.get(group).unwrap_or(&reading.topics);
                    asking.push(async move {
                        let offsets = match logs {
                            Ok(_) if Instant::now() > deadline => Err(Error::KafkaTimeout),
                            Ok(logs) => match self.require_shown(reading, topics, logs).await {
                                Ok(()) => self.offsets_within(group, reading, logs).await,
                                Err(error) => Err(error),
                            },
                            Err(error) => Err(error.clone()),
                        };
                        (group, offsets)
                    });
                }
                measured.extend(join_all(asking).await);
            }
        }
        for (group, offsets) in &measured {
            if let Err(error) = offsets
                && !read_now.contains_key(*group)
            {
                self.lag_denials.lock().note(group, error, Instant::now());
            }
        }
        for (group, error) in still_denied {
            measured.push((group, Err(error)));
        }
        let known = measured.iter().flat_map(|(_, offsets)| offsets);
        let positions = Vec::from_iter(known.flat_map(GroupOffsets::positions));
        self.look_up_timestamps(&positions).await;
        let mut lags = GroupLags::new();
        for (group, offsets) in measured {
            let mut lag = match offsets {
                Ok(offsets) => GroupLag::of(self.with_ages(&offsets), offsets.alerts),
                Err(error) => GroupLag::unknown(&error, read_now.contains_key(group)),
            };
            for alert in &mut lag.alerts {
                alert.note_topics(&groups[group].topics);
            }
            lags.insert(group.clone(), lag);
        }
        lags
    }

    pub(crate) async fn measure_groups(&self, peers: &impl Peers) -> GroupLags {
        let of_logins = self.collect_login_lags(peers).await;
        let mut groups = self.recent_groups();
        groups.retain(|id, _| !of_logins.known.contains_key(id));
        let mut lags = self.measure_lags(&groups).await;
        lags.extend(of_logins.known);
        for group in &of_logins.pending {
            // Without this, each new group would raise an alert for one round.
            if let Some(lag) = lags.get_mut(group).filter(|it| it.topics.is_none()) {
                lag.alerts.clear();
            }
        }
        let records = |lag: &GroupLag| lag.records().map(i64::unsigned_abs);
        let total = (
            Backlog::AllGroups,
            lags.values().map(GroupLag::part_of_total).sum(),
        );
        let each = lags
            .iter()
            .map(|(id, lag)| (Backlog::Group(id.clone()), records(lag)));
        self.backlogs
            .lock()
            .add(self.now().as_millis(), each.chain([total]));
        lags
    }

    /// Returns the groups that have sessions, with the topics that these read.
    fn topics_of_sessions(&self) -> BTreeMap<GroupId, BTreeSet<TopicName>> {
        let mut groups = BTreeMap::<_, BTreeSet<_>>::new();
        for session in self.registry().list(None, None, usize::MAX) {
            let topics = groups.entry(session.spec.group_id.clone()).or_default();
            topics.extend(reading_of_session(&session).topics);
        }
        groups
    }

    pub(crate) fn current_lags(&self) -> Option<Arc<Measurement<GroupLags>>> {
        let lags = self.group_lags.latest();
        lags.filter(|it| it.is_within(self.parts.max_age_ms(), self.now()))
    }

    pub(crate) fn alerts_of_groups(&self) -> Vec<Alert> {
        let Some(lags) = self.current_lags() else {
            // This node has just become the first one.
            self.group_lags.refresh();
            return Vec::new();
        };
        let served = self.topics_of_sessions();
        let groups = self.recent_groups();
        let now = self.now().as_millis();
        let backlogs = self.backlogs.lock();
        let mut found = Vec::new();
        for (id, lag) in &lags.value {
            let has_sessions = served.contains_key(id);
            // A queue that has taken the group over has alerts of its own.
            if !has_sessions && self.registry().queue_of_group(id).is_some() {
                continue;
            }
            let is_large = backlogs.is_not_shrinking(&Backlog::Group(id.clone()));
            let of_lag = lag.alert(has_sessions, is_large);
            let alerts = lag.alerts.iter().cloned().chain(of_lag);
            let alerts = alerts.map(|it| it.of_group(id));
            match groups.get(id).and_then(|reading| reading.period) {
                Some(period) if !has_sessions => {
                    found.extend(alerts.filter_map(|alert| adjust_alert(period, alert, now)));
                }
                _ => found.extend(alerts),
            }
        }
        found
    }
}

/// Finds records that retention has removed before the group has read them. That lowers its lag.
fn deleted_unread(partition: &TopicPartition, committed: Offset, first: Offset) -> Option<Alert> {
    let lost = u64::try_from(first.get() - committed.get()).ok()?;
    // The marker of a transaction follows the last record, and is never committed.
    (lost > 1).then(|| {
        let records = counted(lost, "record");
        let detail =
            format!("Kafka has deleted up to {records} of {partition} that it had not committed.");
        warning(AlertKind::RecordsDeleted, detail)
    })
}

/// The metrics for the lag of groups.
#[derive(MetricStorage)]
pub(crate) struct LagMetric {
    /// Records after the committed offsets of a group, reported by one node of the cluster
    #[metric(name = "sluice_group_lag_records", labels("group", "topic"))]
    records: IntGaugeVec,
    /// Age of the oldest record after the committed offsets of a group, reported by one node of the cluster
    #[metric(name = "sluice_group_lag_seconds", labels("group", "topic"))]
    seconds: GaugeVec,
}

impl LagMetric {
    /// Replaces all series with those of the lags that this node reports now.
    pub(crate) fn set(&self, lags: Option<&Measurement<GroupLags>>, max_groups: usize) {
        self.records.reset();
        self.seconds.reset();
        let Some(lags) = lags else { return };
        // No number of idle groups can take the series of one that lags.
        let mut groups: Vec<_> = lags.value.iter().collect();
        groups.sort_by_cached_key(|(_, lag)| Reverse(lag.records()));
        let mut series = HashMap::<_, TopicLag>::new();
        for (rank, (group, lag)) in groups.into_iter().enumerate() {
            for (topic, lag) in lag.topics.iter().flatten() {
                let labels = if rank < max_groups {
                    [group.as_str(), topic.as_str()]
                } else {
                    [OTHER, OTHER]
                };
                series.entry(labels).or_default().add(*lag);
            }
        }
        for (labels, lag) in series {
            let seconds = Duration::from_millis(lag.age_ms).as_secs_f64();
            self.records.with_label_values(&labels).set(lag.records);
            self.seconds.with_label_values(&labels).set(seconds);
        }
    }
}

#[cfg(test)]
mod tests {
    use sluice_types::Partition;

    use super::*;

    #[test]
    fn a_lag_is_an_alert_without_sessions_or_if_it_stays_and_an_unknown_one_has_no_value() {
        let found = |records, age_ms, has_sessions, is_large| {
            let lag = GroupLag {
                topics: Some([("t".parse().unwrap(), TopicLag { records, age_ms })].into()),
                alerts: Vec::new(),
            };
            let alert = lag.alert(has_sessions, is_large);
            alert.map_or(String::new(), |it| format!("{:?} {}", it.severity, it.kind))
        };
        assert_eq!(found(5_000, 60_000, true, false), "");
        assert_eq!(found(5_000, 60_000, true, true), "Warning lag_growing");
        assert_eq!(found(5_000, 5_000, true, true), "");
        assert_eq!(found(5_000, 1_000, false, false), "");
        assert_eq!(found(5_000, 60_000, false, true), "Warning no_sessions");
        assert_eq!(found(5, 60_000, false, false), "Info no_sessions");
        let crashing = GroupLag {
            topics: Some(
                [(
                    "t".parse().unwrap(),
                    TopicLag {
                        records: 5_000,
                        age_ms: 60_000,
                    },
                )]
                .into(),
            ),
            alerts: vec![warning(AlertKind::CrashLoop, "")],
        };
        assert!(crashing.alert(false, false).is_none());
        let unknown = GroupLag::unknown(&Error::KafkaTimeout, false);
        assert_eq!((unknown.records(), unknown.millis()), (None, None));
        assert_eq!(unknown.part_of_total(), None);
        let denied = Error::AccessDenied(sluice_kafka::Denial::Other(String::new()));
        let parts = [true, false].map(|it| GroupLag::unknown(&denied, it).part_of_total());
        assert_eq!(parts, [None, Some(0)]);
    }

    #[test]
    fn a_failed_watermark_request_hides_neither_the_stable_offset_nor_other_alerts() {
        let at = TopicPartition {
            topic: "t".parse().unwrap(),
            partition: Partition::new(0).unwrap(),
        };
        let [first, end] = [0, 7].map(|it| Offset::new(it).unwrap());
        let mut ends = LogEnds::default();
        let bounds = Some(LogBounds { first, end });
        let failed = Err(Error::KafkaTimeout.to_string());
        let log = ReportedLog::note(&mut ends, &at, bounds, failed, Instant::now());
        assert_eq!(ends.end(&at), Some(end));

        let partition = GroupPartition {
            topic: at.topic,
            partition: 0,
            committed: None,
            end: None,
            lag_records: None,
            lag_ms: None,
            error: log.end.err(),
        };
        let lag = GroupLag::of(
            vec![partition],
            vec![warning(AlertKind::CrashLoop, "It crashes.")],
        );
        assert_eq!((lag.records(), lag.part_of_total()), (None, None));
        let details = Vec::from_iter(lag.alerts.iter().map(|it| it.detail.as_str()));
        let unknown = "Its lag in t[0] is not known: kafka did not respond in time.";
        assert_eq!(details, ["It crashes.", unknown]);
    }

    #[test]
    fn records_that_were_deleted_unread_are_an_alert() {
        let partition = TopicPartition {
            topic: "t".parse().unwrap(),
            partition: Partition::new(0).unwrap(),
        };
        let first = Offset::new(100).unwrap();
        let found = [150, 100, 99, 40].map(|committed| {
            let committed = Offset::new(committed).unwrap();
            deleted_unread(&partition, committed, first).is_some()
        });
        assert_eq!(found, [false, false, false, true]);
    }
}
