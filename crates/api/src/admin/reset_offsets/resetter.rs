//! Resets the committed offsets of a group. Kafka accepts a commit only from a member, or from
//! anybody while the group has none.
//!
//! ```text
//!   read the commits and the members ◄───────────────────────────────────────┐
//!     ├─ the group is not at `from` ──► outdated                             │
//!     ├─ a native member or several sessions hold the partition ──► refused  │
//!     ├─ a session holds it ──► the session seeks, then commits ──► reset    │
//!     ├─ the group is empty ──► this node commits ──► reset                  │
//!     └─ the group rebalances, or one of these two has failed ───────────────┘
//! ```
//! The targets are offsets, not distances, so repeating an attempt skips nothing more.

use std::time::Duration;

use futures::future::join_all;
use sluice_access_rules::needed_rights;
use sluice_api_types::admin::ResetResult;
use sluice_calls::problem::Applied;
use sluice_cluster::peers::PeerCall;
use sluice_cluster::sessions;
use sluice_kafka::admin::Admin;
use sluice_kafka::client::{LogBounds, require_all};
use sluice_kafka::{AclOperation, Error, LostCommits};
use sluice_raft::{Node, RegistryHandle};
use sluice_types::{Offsets, PartitionMap};
use tokio::time::{Instant, sleep, timeout_at};

use super::holders::Holders;
use super::seek::OperatorSeek;
use crate::admin::scope::Scope;
use crate::prelude::*;

const ROUND_DELAY: Duration = Duration::from_millis(250);
/// Each attempt can make a session deliver records again, so their number is limited.
const MAX_FAILED_ROUNDS: usize = 3;

/// Where the group was in each partition, and the result there.
pub(super) type ResetResults = PartitionMap<(Offset, ResetResult)>;

/// A request to a node for its [`LostCommits`] of a group.
#[derive(Serialize, Deserialize)]
pub(crate) struct LostCommitsQuery {
    group: GroupId,
    /// The time since the reset's last attempt began. Commits that were sent later follow the reset.
    min_age: Duration,
}

impl PeerCall for LostCommitsQuery {
    const NAME: &'static str = "lost-commits";

    type Response = Vec<Offsets>;
}

pub(crate) fn lost_commits(state: &AppState, query: &LostCommitsQuery) -> Vec<Offsets> {
    let lost = &state.kafka.lost_commits;
    lost.of_group(query.group.as_str(), query.min_age)
}

/// Returns the offset of the first record that a group has not committed.
pub(super) fn position(committed: Option<Offset>, log: &LogBounds) -> Offset {
    committed.unwrap_or(log.first).max(log.first)
}

/// Returns the bounds of all these partitions.
///
/// # Errors
/// If one does not exist or cannot be read.
pub(super) async fn log_bounds(
    admin: &Admin<'_>,
    partitions: &Partitions,
) -> Result<PartitionMap<LogBounds>, Error> {
    let mut missing = partitions.clone();
    missing.take(
        &admin
            .partitions_for(AclOperation::Read, partitions.topics().keys())
            .await?,
    );
    if !missing.is_empty() {
        return Err(Error::PartitionNotFound(missing));
    }
    require_all(admin.bounds(partitions.clone()).await?, partitions)
}

/// # Errors
/// If an offset is outside its log. A consumer would apply its reset policy, and skip or repeat
/// everything.
pub(super) fn require_within(
    targets: &Offsets,
    logs: &PartitionMap<LogBounds>,
) -> Result<(), Problem> {
    for (at, to) in targets.iter() {
        if let Some(log) = logs.get(&at).filter(|it| !(it.first..=it.end).contains(to)) {
            let (first, end) = (log.first, log.end);
            let detail = format!(
                "Offset {to} is outside the log of {at}. Choose one from {first} to {end}."
            );
            let mut problem = Problem::from(Error::OffsetOutOfRange {
                partition: at,
                position: Some(*to),
                first,
                end,
            });
            // The usual text gives advice for sessions.
            problem.detail = detail.into();
            return Err(problem);
        }
    }
    Ok(())
}

/// A consumer group, and the request that resets its offsets.
pub(super) struct OffsetResetter<'a> {
    pub(super) group: &'a GroupId,
    pub(super) request: &'a RequestContext,
    /// The sessions that the caller may know of, and act on.
    pub(super) scope: &'a Scope,
}

impl OffsetResetter<'_> {
    fn registry(&self) -> &RegistryHandle {
        self.request.state().monitor.registry()
    }

    /// Finds out who can commit in these partitions.
    ///
    /// # Errors
    /// `group_has_members` if a partition cannot be reset as long as the group has these members.
    pub(super) async fn find_holders(&self, partitions: &Partitions) -> Result<Holders, Problem> {
        let described = match self
            .request
            .admin()
            .describe_groups_for(AclOperation::Read, vec![self.group.clone()])
            .await
        {
            Ok(mut groups) => (groups.pop(), true),
            Err(Error::Unsupported(_)) => (None, false),
            Err(error) => return Err(error.into()),
        };
        let caught_up = self.registry().catch_up().await;
        caught_up.map_err(|_| sessions::Error::NoQuorum)?;
        if self.request.state().queues.uses_group(self.group) {
            let detail = "This is the group of a queue, which only shows its progress there. To deliver records again, start a replay of the queue. To skip a message, cancel it.";
            return Err(group_has_members(detail.to_owned()));
        }
        if self.has_hidden_reader(partitions) {
            let detail = "A session that you may not see reads this topic in the group: it also reads topics that you may not read, or has another Kafka user. Ask an operator, or wait until it has ended.";
            return Err(group_has_members(detail.to_owned()));
        }
        Holders::find(self.registry(), self.group, described, partitions).map_err(group_has_members)
    }

    fn has_hidden_reader(&self, partitions: &Partitions) -> bool {
        let sessions = self.registry().list(Some(self.group), None, usize::MAX);
        sessions.iter().any(|session| {
            let topics = needed_rights(&session.spec, &session.mode).read;
            let is_reset = |topic: &TopicName| partitions.topics().contains_key(topic);
            topics.into_iter().any(is_reset) && !self.scope.sees_session(session)
        })
    }

    /// Resets the group's offsets to `targets`; in the partitions of `expected`, only from there, and in
    /// those of `lowest`, not from an earlier offset. Returns the
    /// results, and the error that has stopped the other partitions. `audit` gets the results so far,
    /// because the future can be dropped.
    ///
    /// # Errors
    /// If an offset is outside its log, the reset is refused, or Kafka or a node fails. Nothing has
    /// changed then.
    pub(super) async fn run(
        &self,
        targets: &Offsets,
        expected: &Offsets,
        lowest: &Offsets,
        audit: &dyn Fn(&ResetResults),
    ) -> Result<(ResetResults, Option<Problem>), Problem> {
        let pending = targets.partitions();
        let logs = log_bounds(&self.request.admin(), &pending).await?;
        require_within(targets, &logs)?;
        let mut running = RunningReset {
            resetter: self,
            targets,
            expected,
            lowest,
            audit,
            logs,
            results: PartitionMap::new(),
            pending,
            attempted_at: Instant::now(),
        };
        let ended = timeout_at(self.request.times().remote_deadline, running.run_rounds()).await;
        let ended = ended.unwrap_or_else(|_| Err(outcome_unknown()));
        let ended = ended.and(running.check_late_commits().await.map_err(Problem::from));
        audit(&running.results);
        let has = |result| running.results.iter().any(|(_, it)| it.1 == result);
        match ended {
            Err(error) if !has(ResetResult::Reset) && !has(ResetResult::Unknown) => Err(error),
            Ok(()) if has(ResetResult::Unknown) => {
                let why = "the outcome of an attempt is unknown, and the group has moved on since";
                let error = Error::OutcomeUnknown(why.to_owned());
                Ok((running.results, Some(error.into())))
            }
            ended => Ok((running.results, ended.err())),
        }
    }

    /// Returns the commits that may still arrive, and whether those are all. A node that has ended
    /// abruptly or does not respond may have sent others.
    async fn late_commits(&self, sent_before: Instant) -> (Vec<Offsets>, bool) {
        let group = self.group.clone();
        let min_age = sent_before.elapsed();
        let query = LostCommitsQuery { group, min_age };
        let mut nodes = self.registry().nodes();
        nodes.retain(Node::may_commit);
        let step = RequestStep::FindLateCommits;
        let all = self
            .request
            .ask_nodes(&nodes, &query, lost_commits, step)
            .await;
        let window = self.request.state().config.admin.late_commit_window;
        let is_complete = all.iter().all(|(_, response)| response.is_some())
            && !self.registry().has_node_ended_within(window);
        let commits = all.into_iter().filter_map(|(_, it)| it).flatten();
        (commits.collect(), is_complete)
    }
}

fn group_has_members(detail: String) -> Problem {
    Problem::new(Code::GroupHasMembers, detail)
}

struct RunningReset<'a> {
    resetter: &'a OffsetResetter<'a>,
    targets: &'a Offsets,
    expected: &'a Offsets,
    lowest: &'a Offsets,
    audit: &'a dyn Fn(&ResetResults),
    logs: PartitionMap<LogBounds>,
    results: ResetResults,
    /// The partitions whose result is not final.
    pending: Partitions,
    /// When the last attempt began.
    attempted_at: Instant,
}

impl RunningReset<'_> {
    /// Takes back the result `reset` where a late commit could undo it.
    async fn check_late_commits(&mut self) -> Result<(), Error> {
        let (commits, is_complete) = self.resetter.late_commits(self.attempted_at).await;
        let mut checked = Ok(());
        for (at, target) in self.targets.iter() {
            let differs = |commit: &Offsets| commit.get(&at).is_some_and(|it| it != target);
            let commit = if commits.iter().any(differs) {
                "an earlier commit that has got no response"
            } else if !is_complete {
                "a late commit of a node that has just ended abruptly, has started without a volume, or does not respond"
            } else {
                continue;
            };
            if let Some((_, result @ ResetResult::Reset)) = self.results.get_mut(&at) {
                *result = ResetResult::Unknown;
                checked = Err(Error::OutcomeUnknown(format!(
                    "kafka has the new offsets, but {commit} could still overwrite them: check them in {} s, and reset them again only if that has happened",
                    LostCommits::MAX_DELAY.as_secs()
                )));
            }
        }
        checked
    }

    async fn run_rounds(&mut self) -> Result<(), Problem> {
        let deadline = self.resetter.request.times().work_deadline;
        let mut failures = 0;
        loop {
            let commits = self.compare_commits().await?;
            if self.pending.is_empty() {
                return Ok(());
            }
            let holders = self.resetter.find_holders(&self.pending).await?;
            self.attempted_at = Instant::now();
            let error = self.attempt(holders, &commits).await;
            if self.pending.is_empty() {
                return Ok(());
            }
            failures += usize::from(error.is_some());
            if failures == MAX_FAILED_ROUNDS || deadline.remaining() < 4 * ROUND_DELAY {
                return Err(error.unwrap_or_else(|| Error::Rebalancing.into()));
            }
            sleep(ROUND_DELAY).await;
        }
    }

    /// Reads where the group is, and concludes the partitions in which that is not as expected.
    /// Returns the commits of the other partitions with an expectation.
    async fn compare_commits(&mut self) -> Result<PartitionMap<Option<Offset>>, Error> {
        let admin = self.resetter.request.admin();
        let pending = self.pending.clone();
        let reading = admin.committed(self.resetter.group.clone(), Some(pending.clone()));
        let commits = reading.await?;
        let mut unchanged = PartitionMap::new();
        for (at, log) in self.logs.iter().filter(|(at, _)| pending.contains(at)) {
            let committed = commits.get(&at).map(|it| it.0);
            let now = position(committed, log);
            let expected = self.expected.get(&at);
            let is_outdated = expected.is_some_and(|it| *it != now)
                || self.lowest.get(&at).is_some_and(|lowest| now < *lowest);
            let result = match self.results.get(&at) {
                // An earlier attempt may be why the group is somewhere else.
                Some(&(from, ResetResult::Unknown)) => {
                    if is_outdated && self.targets.get(&at) == Some(&now) {
                        (from, ResetResult::Reset)
                    } else {
                        (from, ResetResult::Unknown)
                    }
                }
                _ if is_outdated => (now, ResetResult::Outdated),
                _ => (now, ResetResult::NotReset),
            };
            self.results.insert(&at, result);
            if is_outdated {
                self.pending.remove(&at);
            } else if expected.is_some() {
                unchanged.insert(&at, committed);
            }
        }
        Ok(unchanged)
    }

    /// Has all holders reset their partitions at the same time. Returns one of their errors.
    async fn attempt(
        &mut self,
        holders: Holders,
        commits: &PartitionMap<Option<Offset>>,
    ) -> Option<Problem> {
        let sessions = holders.sessions.iter().map(|(id, held)| (Some(id), held));
        let free = (!holders.free.is_empty()).then_some((None, &holders.free));
        let parts: Vec<_> = sessions.chain(free).collect();
        // The request can be dropped during the attempt.
        let before = self.results.clone();
        for at in parts.iter().flat_map(|(_, held)| held.iter()) {
            self.set_result(&at, ResetResult::Unknown);
        }
        (self.audit)(&self.results);
        let resetting = parts
            .iter()
            .map(|(id, held)| self.reset_part(*id, held, commits));
        let outcomes = join_all(resetting).await;
        self.results = before;
        let mut error = None;
        for ((_, held), outcome) in parts.iter().zip(outcomes) {
            match outcome {
                Ok(reset) => {
                    for at in self.pending.take(&reset).iter() {
                        self.set_result(&at, ResetResult::Reset);
                    }
                }
                Err(problem) => {
                    let is_unknown = problem.code.applied() != Applied::Refused;
                    for at in held.iter().filter(|_| is_unknown) {
                        if self.pending.contains(&at) {
                            self.set_result(&at, ResetResult::Unknown);
                        }
                    }
                    error = Some(problem);
                }
            }
        }
        (self.audit)(&self.results);
        error
    }

    fn set_result(&mut self, at: &TopicPartition, result: ResetResult) {
        if let Some(known) = self.results.get_mut(at) {
            known.1 = result;
        }
    }

    /// Resets partitions through a session, or from this node. Returns those that are reset.
    async fn reset_part(
        &self,
        session: Option<&ConsumerId>,
        partitions: &Partitions,
        commits: &PartitionMap<Option<Offset>>,
    ) -> Result<Partitions, Problem> {
        let mut targets = self.targets.clone();
        let mut expected = commits.clone();
        targets.retain(|at, _| partitions.contains(at));
        expected.retain(|at, _| partitions.contains(at));
        let resetter = self.resetter;
        let group = self.resetter.group.clone();
        let Some(id) = session.cloned() else {
            return match resetter.request.admin().commit(group, targets).await {
                Ok(()) => Ok(partitions.clone()),
                // One has joined meanwhile.
                Err(Error::GroupHasMembers) => Ok(Partitions::new()),
                Err(error) => Err(error.into()),
            };
        };
        let seek = OperatorSeek {
            group,
            targets,
            expected,
        };
        seek.send(resetter.request, id).await
    }
}
