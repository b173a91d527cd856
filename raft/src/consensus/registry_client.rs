//! Sends proposals and linearizable reads to the Raft leader, whichever member that is.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::ConsensusTiming;
use super::leader_handle::LeaderHandle;
use super::proposal_queue::ProposalResult;
use super::read_index::ReadIndex;
use crate::metrics::Counters;
use crate::net::frame::{RequestBody, Response};
use crate::net::{RaftClient, RequestError, RequestResult};
use crate::replica::Replica;
use crate::store::codec::{encoded_length, needed_version};
use crate::{Command, CommandOutcome, Error, ProtocolVersion, RaftId};

/// Time between two attempts, if no new leader appears before.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// How much earlier than the caller the leader gives up, so that its response arrives in time.
const RESPONSE_MARGIN: Duration = Duration::from_millis(200);

/// Minimum time for an attempt. If a shorter one were cut off, its outcome would be unknown, while
/// without it the caller knows that nothing has changed.
const MIN_ATTEMPT_TIME: Duration = Duration::from_millis(400);

/// Maximum size of a command in bytes. A frame has capacity for more.
const MAX_COMMAND_BYTES: usize = 4 << 20;

/// A client of the registry's leader.
#[derive(Clone)]
pub(crate) struct RegistryClient {
    leader_handle: LeaderHandle,
    raft_client: RaftClient,
    replica: Arc<Replica>,
    request_timeout: Duration,
    counters: Arc<Counters>,
}

impl fmt::Debug for RegistryClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RegistryClient").finish_non_exhaustive()
    }
}

impl RegistryClient {
    /// Creates the client that sends this member's requests to the leader.
    pub(crate) fn new(
        leader_handle: LeaderHandle,
        raft_client: RaftClient,
        replica: Arc<Replica>,
        timing: &ConsensusTiming,
        counters: Arc<Counters>,
    ) -> Self {
        Self {
            leader_handle,
            raft_client,
            replica,
            request_timeout: timing.request_timeout,
            counters,
        }
    }

    pub(crate) fn cluster_id(&self) -> Option<crate::ClusterId> {
        self.raft_client.cluster_id()
    }

    /// Proposes a command to the Raft leader. Afterwards this member's replica has applied it too,
    /// if it keeps up.
    ///
    /// An attempt that certainly had no effect is repeated until `request_timeout` has passed. An
    /// attempt with an unknown outcome is repeated as well, because a command takes effect only
    /// once. But if the repetition reports that nothing has changed, the first attempt may still
    /// have had an effect, and the outcome remains unknown.
    ///
    /// # Errors
    /// [`Error::NoQuorum`], [`Error::UpgradeInProgress`]: nothing has changed.
    /// [`Error::OutcomeUnknown`]: the command may or may not take effect.
    pub(crate) fn propose(&self, command: Command) -> BoxFuture<'_, Result<CommandOutcome, Error>> {
        Box::pin(async move {
            if !self.activate(needed_version(&command)).await? {
                return Err(Error::UpgradeInProgress);
            }
            let result = self.propose_with_retries(&command).await;
            match &result {
                Ok(outcome) => self.counters.count_moves(&command, outcome),
                Err(_) => self.counters.metrics.proposals_failed.inc(),
            }
            result
        })
    }

    /// Returns whether the cluster uses this protocol version, so that all nodes can read it.
    ///
    /// # Errors
    /// [`Error::NoQuorum`].
    pub(super) async fn activate(&self, to: ProtocolVersion) -> Result<bool, Error> {
        // In this order, because the version can be raised in between.
        let next = self.replica.read().next_version();
        if self.replica.read().active_version() >= to {
            return Ok(true);
        }
        if next < Some(to) {
            return Ok(false);
        }
        // The leader raises the version too, but possibly after the first request to a new cluster.
        let raise = Command::RaiseVersion { to };
        let raised = self.propose_with_retries(&raise).await;
        Ok(raised.map_err(|_| Error::NoQuorum)? == CommandOutcome::ClusterChanged)
    }

    async fn propose_with_retries(&self, command: &Command) -> Result<CommandOutcome, Error> {
        if !fits_in_log(command) {
            return Err(Error::NoQuorum);
        }
        let deadline = Instant::now() + self.request_timeout;
        let mut maybe_applied = false;
        loop {
            match self.try_propose(command.clone(), deadline).await {
                ProposalResult::Applied {
                    outcome,
                    next_index,
                } => {
                    self.replica.note_proposed(next_index);
                    if maybe_applied && !is_conclusive(&outcome) {
                        return Err(Error::OutcomeUnknown);
                    }
                    let _ = timeout_at(deadline, self.replica.wait_applied(next_index)).await;
                    return Ok(outcome);
                }
                ProposalResult::OutcomeUnknown => maybe_applied = true,
                ProposalResult::NotLeader(_) | ProposalResult::NoQuorum => {}
            }
            if !self.wait_for_retry(deadline).await {
                return Err(if maybe_applied {
                    Error::OutcomeUnknown
                } else {
                    Error::NoQuorum
                });
            }
        }
    }

    /// Waits until this member's replica has applied everything that was acknowledged before the
    /// call.
    ///
    /// # Errors
    /// [`Error::NoQuorum`] if that takes longer than `request_timeout`.
    pub(crate) fn catch_up(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let deadline = Instant::now() + self.request_timeout;
            loop {
                if let ReadIndex::Confirmed(next_index) = self.read_index(deadline).await {
                    let applied = timeout_at(deadline, self.replica.wait_applied(next_index)).await;
                    return applied.map_err(|_| Error::NoQuorum);
                }
                if !self.wait_for_retry(deadline).await {
                    return Err(Error::NoQuorum);
                }
            }
        })
    }

    async fn try_propose(&self, command: Command, deadline: Instant) -> ProposalResult {
        if self.leader_handle.is_leader() {
            return self.leader_handle.propose(command, deadline).await;
        }
        let body = RequestBody::Propose {
            command,
            timeout_ms: leader_timeout_ms(deadline),
        };
        match self.send_to_leader(body, deadline).await {
            Ok(Response::Proposed {
                outcome,
                next_index,
            }) => ProposalResult::Applied {
                outcome,
                next_index,
            },
            Ok(Response::NotLeader { leader }) => {
                ProposalResult::NotLeader(leader.map(|(id, member)| (id, member.into())))
            }
            Ok(Response::NoQuorum) => ProposalResult::NoQuorum,
            Err(RequestError::NotExecuted(_) | RequestError::Refused(_)) => {
                ProposalResult::NotLeader(None)
            }
            Ok(_) | Err(RequestError::OutcomeUnknown(_)) => ProposalResult::OutcomeUnknown,
        }
    }

    async fn read_index(&self, deadline: Instant) -> ReadIndex {
        if self.leader_handle.is_leader() {
            return self.leader_handle.read_index(deadline).await;
        }
        // A read can always be repeated, so one attempt does not get all the time.
        let attempt_deadline = deadline.min(Instant::now() + self.request_timeout / 4);
        let body = RequestBody::ReadIndex {
            timeout_ms: leader_timeout_ms(attempt_deadline),
        };
        match self.send_to_leader(body, attempt_deadline).await {
            Ok(Response::ReadIndex { next_index }) => ReadIndex::Confirmed(next_index),
            Ok(_) | Err(_) => ReadIndex::NoQuorum,
        }
    }

    /// Sends a request to the leader. Stops waiting for the response when there is another leader.
    async fn send_to_leader(&self, body: RequestBody, deadline: Instant) -> RequestResult {
        let Some((leader, member)) = self.leader_handle.leader() else {
            return Err(RequestError::NotExecuted("no leader is known".to_owned()));
        };
        let to = Some(leader);
        let mut metrics = self.leader_handle.raft().metrics();
        let is_other = |now: Option<RaftId>| now.is_some_and(|now| now != leader);
        tokio::select! {
            response = self.raft_client.send_request(&member.address, to, body, deadline) => response,
            _ = metrics.wait_until(|now| is_other(now.current_leader)) => {
                Err(RequestError::OutcomeUnknown("there is another leader now".to_owned()))
            }
        }
    }

    /// Waits for a short time, or until the leader changes. Returns false if there is no time for
    /// another attempt, or if Raft has stopped.
    async fn wait_for_retry(&self, deadline: Instant) -> bool {
        let mut metrics = self.leader_handle.raft().metrics();
        if metrics.borrow_and_update().running_state.is_err() {
            return false;
        }
        let leader = metrics.borrow_watched().current_leader;
        let until = deadline.min(Instant::now() + RETRY_DELAY);
        tokio::select! {
            () = sleep_until(until) => {}
            _ = metrics.wait_until(|now| now.current_leader != leader) => {}
        }
        Instant::now() + MIN_ATTEMPT_TIME < deadline
    }
}

fn leader_timeout_ms(deadline: Instant) -> u32 {
    let left = deadline.saturating_duration_since(Instant::now());
    let timeout = left.saturating_sub(RESPONSE_MARGIN).as_millis();
    u32::try_from(timeout).unwrap_or(u32::MAX)
}

/// Returns whether the outcome is certain although the command may have been applied before.
fn is_conclusive(outcome: &CommandOutcome) -> bool {
    match outcome {
        CommandOutcome::SessionChanged(_)
        | CommandOutcome::AlreadyExists(_)
        | CommandOutcome::ClusterChanged
        | CommandOutcome::GroupForgotten
        | CommandOutcome::QueueChanged(_) => true,
        // These may also result from an earlier attempt that was applied.
        CommandOutcome::NewEpochs(_)
        | CommandOutcome::Stale
        | CommandOutcome::NodeNotAlive
        | CommandOutcome::UnsupportedVersion
        | CommandOutcome::NodeFull
        | CommandOutcome::SessionLimitReached
        | CommandOutcome::QueueLimitReached => false,
    }
}

/// Returns whether the command fits in the log.
///
/// Commands that result from HTTP requests are far below the limit.
fn fits_in_log(command: &Command) -> bool {
    let length = encoded_length(command);
    let fits = length.is_some_and(|length| length <= MAX_COMMAND_BYTES);
    if !fits {
        tracing::error!(bytes = length, "command too large to be proposed");
    }
    fits
}
