//! Monitors all nodes while this member is the leader, and gives the sessions of dead nodes new
//! owners.
//!
//! ```text
//!   every 250 ms                            every 50 ms
//!   leadership check ──▶ confirm_leadership   Liveness::update ──▶ FailoverPlanner::plan
//!                           │                                        │
//!   a heartbeat ────────────┴──▶ lease                probes, deaths, moves: one batch at a time
//! ```
//!
//! When the leadership ends, everything that this leader knew and planned is dropped. The next
//! leader only knows when it had its last contact with this one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, OptionFuture, join_all};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use openraft::async_runtime::WatchReceiver;
use sluice_types::{Clock, ConsumerId, NodeId, NodeName};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout_at};

use super::clock::MonotonicClock;
use super::heartbeat_receiver::{HeartbeatReceiver, TermGuard};
use super::leader_view::LeaderView;
use super::maintenance;
use super::probe::Prober;
use crate::consensus::{LastLeaderContact, LeaderHandle, ProposalResult, ReadIndex};
use crate::failover::{FailoverPlan, FailoverRate};
use crate::liveness::{LivenessTiming, PreviousLeader, ProbeResult};
use crate::metrics::Counters;
use crate::placement::RebalancePolicy;
use crate::replica::Replica;
use crate::{BootInstant, Command, CommandOutcome, Node, NodeAddress, NodeState, RaftId};

/// Time between two leadership checks.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(250);

/// Time limit for a leadership check. An older confirmation is hardly enough for a lease.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);

/// Time between two checks of the nodes.
const PLAN_INTERVAL: Duration = Duration::from_millis(50);

/// Time limit for a proposal. After that, the next steps are decided again.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the leader waits after a failed proposal.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// A loop that runs as long as its process, and acts while this member is the leader.
pub(super) struct LeaderLoop {
    pub(super) name: NodeName,
    pub(super) leader_handle: LeaderHandle,
    pub(super) last_leader_contact: Arc<LastLeaderContact>,
    pub(super) replica: Arc<Replica>,
    pub(super) heartbeat_receiver: Arc<HeartbeatReceiver>,
    pub(super) monotonic_clock: Arc<dyn MonotonicClock>,
    pub(super) wall_clock: Arc<dyn Clock>,
    pub(super) prober: Arc<dyn Prober>,
    pub(super) timing: LivenessTiming,
    pub(super) failover_rate: FailoverRate,
    pub(super) rebalance_policy: RebalancePolicy,
    /// How long a dead node stays in the registry.
    pub(super) forget_after: Duration,
    pub(super) counters: Arc<Counters>,
}

impl LeaderLoop {
    /// Runs until Raft has stopped.
    pub(super) async fn run(&self) {
        let mut last_led_term = 0;
        while let Some(term_number) = self.wait_until_elected().await {
            tracing::info!(term = term_number, "leading the cluster");
            let view = self.new_view(last_led_term, term_number);
            last_led_term = term_number;
            let term_guard = self
                .heartbeat_receiver
                .begin_term(view, self.monotonic_clock.clone());
            tokio::select! {
                () = self.run_confirmations(&term_guard) => {}
                () = self.run_plans(&term_guard) => {}
                is_running = self.wait_for_term_end(term_number) => {
                    if !is_running {
                        return;
                    }
                }
            }
            tracing::info!(term = term_number, "no longer leading the cluster");
        }
    }

    /// Returns the leader's state at the beginning of the term.
    fn new_view(&self, last_led_term: u64, term_number: u64) -> LeaderView {
        let previous_leader = self.previous_leader(last_led_term, term_number);
        let name = self.name.clone();
        let now = self.monotonic_clock.now();
        let timing = self.timing;
        let failover_rate = self.failover_rate;
        let rebalance_policy = self.rebalance_policy;
        LeaderView::new(
            term_number,
            name,
            timing,
            failover_rate,
            rebalance_policy,
            previous_leader,
            now,
        )
    }

    /// Returns the leader that this member has followed since it last led itself, if that node is
    /// not dead.
    fn previous_leader(&self, last_led_term: u64, term_number: u64) -> Option<PreviousLeader> {
        let contact = self
            .last_leader_contact
            .between_terms(last_led_term, term_number)?;
        // The clock is read after the age of the contact. However long this takes, the previous
        // leader does not seem to have been silent for longer than it was.
        let silence = contact.age();
        let heard_at = self.monotonic_clock.now() - silence;
        let registry = self.replica.read();
        let is_leader =
            |node: &&Node| node.raft_id == contact.leader && node.state != NodeState::Dead;
        let node = registry.nodes().find(is_leader)?.id.clone();
        tracing::debug!(%node, ?silence, "previous leader");
        Some(PreviousLeader {
            node,
            last_contact_at: heard_at,
        })
    }

    /// Waits until this member is the leader, and returns the term; `None` if Raft has stopped.
    async fn wait_until_elected(&self) -> Option<u64> {
        let mut metrics = self.leader_handle.raft().metrics();
        let elected = metrics.wait_until(|now| now.running_state.is_err() || now.state.is_leader());
        let metrics = elected.await.ok()?;
        metrics
            .running_state
            .is_ok()
            .then_some(metrics.current_term)
    }

    /// Waits until this member is not the leader of this term any more. Returns false if openraft's
    /// task has panicked: its last metrics then show this member as the leader forever.
    async fn wait_for_term_end(&self, term_number: u64) -> bool {
        let mut metrics = self.leader_handle.raft().metrics();
        let is_over = metrics.wait_until(|now| {
            let leads = now.state.is_leader() && now.current_term == term_number;
            !leads || now.running_state.is_err()
        });
        is_over.await.is_ok()
    }

    async fn run_confirmations(&self, term_guard: &TermGuard<'_>) {
        let mut ticks = interval(CONFIRM_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            self.confirm_term(term_guard).await;
        }
    }

    /// Lets a majority confirm the term, and waits until the registry has applied all that was
    /// committed before.
    async fn confirm_term(&self, term_guard: &TermGuard<'_>) {
        let deadline = Instant::now() + CONFIRM_TIMEOUT;
        let asked_at = self.monotonic_clock.now();
        let ReadIndex::Confirmed(next) = self.leader_handle.read_index(deadline).await else {
            return;
        };
        let applied = timeout_at(deadline, self.replica.wait_applied(next)).await;
        // The confirmation is for the present term. If that is a later one, a leader in between may
        // have granted leases too.
        let is_of_term =
            self.leader_handle.is_leader() && self.leader_handle.term() == term_guard.term_number();
        if applied.is_ok() && is_of_term {
            term_guard.with_view(|view, _, now| view.confirm_leadership(asked_at, now));
        }
    }

    async fn run_plans(&self, term_guard: &TermGuard<'_>) {
        let mut probes = FuturesUnordered::new();
        let mut proposals: Option<BoxFuture<'_, ()>> = None;
        loop {
            let may_plan = proposals.is_none();
            let plan = self.next_actions(term_guard, may_plan);
            for (node, address) in plan.probes {
                probes.push(self.probe_node(node, address));
            }
            if !plan.proposals.is_empty() {
                proposals = Some(
                    self.propose_all(plan.proposals, plan.ownerless_since)
                        .boxed(),
                );
            }
            tokio::select! {
                () = sleep(PLAN_INTERVAL) => {}
                Some((node, result)) = probes.next() => {
                    term_guard.with_view(|view, _, now| view.record_probe(&node, result, now));
                }
                _ = OptionFuture::from(proposals.as_mut()), if proposals.is_some() => {
                    proposals = None;
                }
            }
        }
    }

    /// Updates the leader's state, and returns the next steps if `may_plan` is true.
    fn next_actions(&self, term_guard: &TermGuard<'_>, may_plan: bool) -> LeaderActions {
        let at = self.wall_clock.now();
        let members = self.member_ids();
        let actions = term_guard.with_view(|view, registry, now| {
            view.update(registry, now);
            if !may_plan {
                return LeaderActions::default();
            }
            let plan = view.plan_steps(registry, now, at);
            let address = |id: &NodeId| {
                let node = registry.node(&id.name)?;
                Some((id.clone(), node.address.clone()))
            };
            let probes = plan.probes.iter().filter_map(address).collect();
            let ownerless_since = plan.moves.keys().filter_map(|id| {
                let session = registry.session(id)?;
                Some((id.clone(), view.ownerless_since(&session.owner)?))
            });
            let ownerless_since = ownerless_since.collect();
            let mut proposals = plan_commands(plan);
            if proposals.is_empty() && view.has_quorum(now) {
                proposals = maintenance::due_commands(registry, &members, self.forget_after, at);
                proposals.extend(view.plan_queue_move(registry, now));
            }
            LeaderActions {
                probes,
                proposals,
                ownerless_since,
            }
        });
        let actions = actions.unwrap_or_default();
        actions
            .proposals
            .iter()
            .for_each(|next| self.log_proposal(next));
        actions
    }

    /// Returns all members: voters and learners.
    fn member_ids(&self) -> BTreeSet<RaftId> {
        let metrics = self.leader_handle.raft().metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.membership_config.membership().nodes();
        members.map(|(id, _)| *id).collect()
    }

    async fn probe_node(&self, node: NodeId, address: NodeAddress) -> (NodeId, ProbeResult) {
        let result = self.prober.probe(&address).await;
        tracing::debug!(%node, %address, ?result, "probed");
        (node, result)
    }

    /// Proposes all commands at once, each with a time limit. Whatever their results, the next
    /// steps are decided from the registry as it is then. After a failure, this waits for a while
    /// first.
    async fn propose_all(
        &self,
        commands: Vec<Command>,
        ownerless_since: BTreeMap<ConsumerId, BootInstant>,
    ) {
        let deadline = Instant::now() + PROPOSE_TIMEOUT;
        let proposals = commands.iter();
        let proposals =
            proposals.map(|command| self.leader_handle.propose(command.clone(), deadline));
        let mut all_applied = true;
        for (command, result) in commands.iter().zip(join_all(proposals).await) {
            match result {
                ProposalResult::Applied { outcome, .. } => {
                    self.count_result(command, &outcome, &ownerless_since)
                }
                ProposalResult::NotLeader(_)
                | ProposalResult::NoQuorum
                | ProposalResult::OutcomeUnknown => {
                    tracing::warn!(?result, "a command of the leader was not confirmed");
                    self.counters.metrics.proposals_failed.inc();
                    all_applied = false;
                }
            }
        }
        if !all_applied {
            sleep(RETRY_DELAY).await;
        }
    }
}

impl LeaderLoop {
    fn count_result(
        &self,
        command: &Command,
        outcome: &CommandOutcome,
        ownerless_since: &BTreeMap<ConsumerId, BootInstant>,
    ) {
        let is_death = matches!(command, Command::ChangeNode { to, .. } if *to == NodeState::Dead);
        if is_death && *outcome == CommandOutcome::ClusterChanged {
            self.counters.metrics.deaths.inc();
        }
        self.counters.count_moves(command, outcome);
        if let CommandOutcome::NewEpochs(moved) = outcome {
            let now = self.monotonic_clock.now();
            for since in moved
                .iter()
                .filter_map(|session| ownerless_since.get(&session.id))
            {
                self.counters.observe_failover(now.since(*since));
            }
        }
    }
}

/// The next steps of the leader.
#[derive(Default)]
struct LeaderActions {
    probes: Vec<(NodeId, NodeAddress)>,
    proposals: Vec<Command>,
    /// Since when the sessions that are to be moved have been without an owner.
    ownerless_since: BTreeMap<ConsumerId, BootInstant>,
}

fn plan_commands(plan: FailoverPlan) -> Vec<Command> {
    let moves = plan.moves;
    let moves = (!moves.is_empty()).then_some(Command::Move { moves });
    plan.deaths.into_iter().chain(moves).collect()
}

impl LeaderLoop {
    fn log_proposal(&self, proposal: &Command) {
        match proposal {
            Command::ChangeNode { node, .. } if self.is_leaving(node) => {
                tracing::info!(%node, "a node has left");
            }
            Command::ChangeNode { node, to, .. } => {
                tracing::warn!(%node, ?to, "declaring a node dead");
            }
            Command::Move { moves } => {
                tracing::info!(sessions = moves.len(), "giving sessions new owners");
            }
            Command::MoveQueue { name, to, .. } => {
                tracing::info!(queue = %name, %to, "moving a queue to a node with fewer queues");
            }
            Command::RemoveNode { node, .. } => tracing::info!(%node, "removing a dead node"),
            Command::RaiseVersion { to } => {
                tracing::info!(version = %to, "raising the protocol version");
            }
            other => tracing::debug!(?other, "proposing a command"),
        }
    }

    /// Returns whether the node stops and does not vote any more. If it dies, it has
    /// [left](super::report::has_left).
    fn is_leaving(&self, id: &NodeId) -> bool {
        let metrics = self.leader_handle.raft().metrics();
        let metrics = metrics.borrow_watched();
        let mut voters = metrics.membership_config.membership().voter_ids();
        let registry = self.replica.read();
        let node = registry.node(&id.name).filter(|node| node.id == *id);
        node.is_some_and(|node| node.is_stopping() && voters.all(|voter| voter != node.raft_id))
    }
}
