//! Moves sessions to other nodes as planned, with their exact positions and without a rebalance.
//!
//! ```text
//!   the session stops     Move, with              the Kafka consumer is closed,
//!   and returns its  ---> the handover ---------> its member stays in the group
//!   positions                  |                          (the new owner joins as this member)
//!        ^                     |
//!        +---- continues <-----+ the new owner is gone, or there is no quorum
//! ```
//! Requests wait meanwhile. They continue on the new owner as soon as the registry names it.
//!
//! A handover needs Kafka. An excluded node therefore closes its sessions first, and moves them
//! without positions, as if it had died.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use prometheus::{Histogram, HistogramOpts, Registry};
use sluice_raft::rebalance::RequestedMove;
use sluice_raft::{Command, CommandOutcome, Move, NodeState, SessionView};
use sluice_runtime::Deadline;
use sluice_types::{AssignmentMode, ConsumerId, Handover, NodeId};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, MissedTickBehavior};

use super::Ownership;
use super::capacity::relieve;
use super::core::Core;
use super::host::{RunningSession, SessionHost};

/// How long a session may take to stop. It waits for a response that is being sent, and for a
/// rebalance.
pub(super) const QUIESCE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long it may take to pass the Kafka consumer to the thread that closes it.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an excluded node waits for a session to close. The session serves nothing meanwhile, but
/// may still wait for Kafka.
const ABANDON_TIMEOUT: Duration = Duration::from_millis(250);
/// The maximum number of concurrent handovers. Most of their time, they wait for Kafka.
const MAX_CONCURRENT_HANDOVERS: usize = 64;
/// The time before a failed handover is tried again.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// How often a node that has no capacity moves sessions away. A measurement shows the effect by then.
const RELIEF_INTERVAL: Duration = Duration::from_secs(2);

/// Registers the metric for the duration of handovers.
///
/// # Errors
/// If a metric with this name is already registered.
pub(super) fn register_metrics<H>(core: &Core<H>, registry: &Registry) -> prometheus::Result<()> {
    let seconds = Histogram::with_opts(
        HistogramOpts::new(
            "sluice_cluster_handover_seconds",
            "Time in which a session is not served while this node hands it over",
        )
        .buckets(vec![
            0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
        ]),
    )?;
    registry.register(Box::new(seconds.clone()))?;
    // This is set only once, because a second registration fails above.
    let _ = core.handover_seconds.set(seconds);
    Ok(())
}

/// The choice of the nodes to which sessions can move.
#[async_trait]
pub trait Destinations: Send + Sync + 'static {
    /// Returns a node for each of these sessions, balanced by load. Sessions for which no node has
    /// capacity are left out.
    async fn destinations(&self, sessions: &[ConsumerId]) -> BTreeMap<ConsumerId, NodeId>;
    /// The same, but only with nodes that can open sessions now.
    async fn ready_destinations(&self, sessions: &[ConsumerId]) -> BTreeMap<ConsumerId, NodeId>;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MoveOutcome {
    /// The session belongs to another node, or no longer exists.
    Moved,
    /// The session is being deleted. The task that deletes it also completes the deletion.
    Deleting,
    /// The session still belongs to this node.
    NotMoved,
}

/// Hands over all sessions while this node drains or is excluded, and at any time those that the
/// leader requests and those for which it has no capacity. Runs until the node stops.
pub(super) async fn run<H: SessionHost>(
    core: Arc<Core<H>>,
    destinations: Arc<dyn Destinations>,
    mut requested_moves: watch::Receiver<Vec<RequestedMove>>,
) {
    let mut changes = core.registry.watch_all();
    let mut relief = tokio::time::interval(RELIEF_INTERVAL);
    relief.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let moves_all = is_node_draining(&core) || is_node_excluded(&core);
        if moves_all {
            hand_over_all(&core, &*destinations).await;
        }
        tokio::select! {
            () = changes.changed() => {}
            Ok(()) = requested_moves.changed() => {
                let moves = requested_moves.borrow_and_update().clone();
                start_requested_moves(&core, moves);
            }
            () = tokio::time::sleep(RETRY_DELAY), if moves_all => {}
            _ = relief.tick(), if !moves_all => relieve(&core, &*destinations).await,
            () = core.wait_until_stopped() => return,
        }
    }
}

/// Starts the handovers that the leader requests. There are only a few at a time. The leader
/// requests failed ones again. A drain does not wait for them.
pub(super) fn start_requested_moves<H: SessionHost>(
    core: &Arc<Core<H>>,
    moves: Vec<RequestedMove>,
) {
    for RequestedMove { claim, to } in moves {
        let session = core.registry.lookup(&claim.id);
        let is_valid = |session: &SessionView| {
            session.claim() == claim
                && core.is_ours(session)
                && !core.supervisor().is_paused(session.creation_stamp)
        };
        if let Some(session) = session.filter(is_valid) {
            // The handover continues when its task handle is dropped.
            drop(spawn_handover(
                core,
                session,
                to,
                Deadline::after(QUIESCE_TIMEOUT),
            ));
        }
    }
}

/// Returns whether this node is draining: it hands all its sessions over to other nodes.
pub(super) fn is_node_draining<H: SessionHost>(core: &Core<H>) -> bool {
    let node = core.identity.node();
    let known = core.registry.node(&node.name);
    known.is_some_and(|known| known.id == node && known.state == NodeState::Draining)
}

fn is_node_excluded<H: SessionHost>(core: &Core<H>) -> bool {
    let node = core.identity.node();
    let known = core.registry.node(&node.name);
    known.is_some_and(|known| known.id == node && known.is_excluded)
}

/// Hands over every session for which another node has capacity.
async fn hand_over_all<H: SessionHost>(core: &Arc<Core<H>>, destination_source: &dyn Destinations) {
    let owned = core.registry.owned_by(&core.identity.node());
    let sessions: Vec<SessionView> = owned
        .into_iter()
        .filter(|session| !core.supervisor().is_paused(session.creation_stamp))
        .collect();
    if sessions.is_empty() {
        return;
    }
    let ids: Vec<ConsumerId> = sessions.iter().map(|session| session.id.clone()).collect();
    move_all(core, sessions, destination_source.destinations(&ids).await).await;
}

/// Hands over those of the sessions that have a destination.
pub(super) async fn move_all<H: SessionHost>(
    core: &Arc<Core<H>>,
    mut sessions: Vec<SessionView>,
    mut destinations: BTreeMap<ConsumerId, NodeId>,
) {
    sessions.retain(|session| destinations.contains_key(&session.id));
    if sessions.is_empty() {
        return;
    }
    tracing::info!(sessions = sessions.len(), "handing sessions over");
    let mut moving = FuturesUnordered::new();
    let mut moved = 0;
    for session in sessions {
        if moving.len() >= MAX_CONCURRENT_HANDOVERS
            && let Some(has_moved) = moving.next().await
        {
            moved += usize::from(has_moved);
        }
        if let Some(to) = destinations.remove(&session.id) {
            moving.push(move_session(core, session, to));
        }
    }
    while let Some(has_moved) = moving.next().await {
        moved += usize::from(has_moved);
    }
    tracing::info!(sessions = moved, "handed sessions over");
}

/// Hands one session over to a node. Returns whether it has moved. The handover continues if the
/// future is dropped.
pub(super) async fn move_session<H: SessionHost>(
    core: &Arc<Core<H>>,
    session: SessionView,
    to: NodeId,
) -> bool {
    let handover = spawn_handover(core, session, to, Deadline::after(QUIESCE_TIMEOUT));
    handover.await.unwrap_or(false)
}

/// Closes a session without a request to Kafka, and moves it as if its node had died. Returns whether
/// it has moved.
pub(super) async fn move_without_positions<H: SessionHost>(
    core: &Core<H>,
    session: &SessionView,
    to: NodeId,
) -> bool {
    let Some(running) = core.running_session(session) else {
        return false;
    };
    running.abandon(Deadline::after(ABANDON_TIMEOUT)).await;
    propose_move(core, session, to, None).await == MoveOutcome::Moved
}

/// Stores the positions of all running sessions in the registry, for the next owner. Used when a
/// node stops and no other node can take its sessions.
pub(super) async fn save_all_positions<H: SessionHost>(core: &Arc<Core<H>>, deadline: Deadline) {
    let node = core.identity.node();
    let ours = core.registry.owned_by(&node).into_iter();
    let running =
        ours.filter(|session| session.is_active() && core.running_session(session).is_some());
    let mut saving: FuturesUnordered<_> = running
        .map(|session| spawn_handover(core, session, node.clone(), deadline))
        .collect();
    while let Ok(Some(_)) = tokio::time::timeout_at(deadline.instant(), saving.next()).await {}
}

fn spawn_handover<H: SessionHost>(
    core: &Arc<Core<H>>,
    session: SessionView,
    to: NodeId,
    deadline: Deadline,
) -> JoinHandle<bool> {
    let reconcile_pause = core.pause_reconcile(session.creation_stamp);
    let span = tracing::info_span!(
        "handover",
        consumer_id = %session.id,
        epoch = %session.epoch,
        group = %session.spec.group_id,
        to = %to.name,
    );
    let shared = core.clone();
    core.spawn(span, async move {
        let has_moved = hand_over(&shared, &session, to, deadline).await;
        drop(reconcile_pause);
        has_moved
    })
}

async fn hand_over<H: SessionHost>(
    core: &Core<H>,
    session: &SessionView,
    to: NodeId,
    deadline: Deadline,
) -> bool {
    let Some(session) = &core.current_view(session) else {
        return false;
    };
    if session.is_active() {
        // If it is not open yet, it must not be opened after the move, when it would fence the new
        // owner. If the move fails, it gets a new epoch.
        core.supervisor().retire_epoch(session, Instant::now());
    }
    let Some(running) = core
        .running_session(session)
        .filter(|_| session.is_active())
    else {
        // The session does not run here, or only to leave its group. The new owner can do that too.
        return propose_move(core, session, to, None).await != MoveOutcome::NotMoved;
    };
    if is_node_excluded(core) {
        return move_without_positions(core, session, to).await;
    }
    let began = Instant::now();
    let handover = match running.hand_over(deadline).await {
        Ok(handover) => handover,
        Err(error) => {
            tracing::info!(%error, "the session cannot be handed over now");
            return false;
        }
    };
    // The session may have completed a manual assignment before it stopped.
    let stopped = core.current_view(session);
    match propose_move(core, stopped.as_ref().unwrap_or(session), to, handover).await {
        MoveOutcome::Moved => {
            if let Some(seconds) = core.handover_seconds.get() {
                seconds.observe(began.elapsed().as_secs_f64());
            }
            running
                .close_keeping_member(Deadline::after(CLOSE_TIMEOUT))
                .await;
            true
        }
        MoveOutcome::Deleting => false,
        MoveOutcome::NotMoved => {
            running.resume();
            false
        }
    }
}

impl<H: SessionHost> Ownership<H> {
    /// Waits until this draining node owns no sessions, or until no other node can take them.
    pub async fn wait_until_drained(&self) {
        let mut changes = self.core.registry.watch_all();
        while self.has_handover_target() && !self.owns_nothing() {
            changes.changed().await;
        }
    }

    /// Waits until the new owners have used the handovers of this node, at most for `within`. They
    /// need a leader for that.
    pub async fn wait_for_pending_handovers(&self, within: Duration) {
        let node = self.core.identity.node();
        let mut changes = self.core.registry.watch_all();
        let all_used = async {
            while self.core.registry.count_pending_handovers(&node) > 0 {
                changes.changed().await;
            }
        };
        if tokio::time::timeout(within, all_used).await.is_err() {
            tracing::info!("not all new owners have opened their sessions yet");
        }
    }

    /// Returns whether another node can take sessions.
    pub fn has_handover_target(&self) -> bool {
        let nodes = self.core.registry.nodes();
        nodes
            .iter()
            .any(|node| node.accepts_work() && !self.core.identity.is(&node.id))
    }

    fn owns_nothing(&self) -> bool {
        let node = self.core.identity.node();
        self.core.registry.owned_by(&node).is_empty()
    }
}

/// How long a subscribed session may be stopped while it is unknown whether it has moved. Then it
/// continues here. If it has moved, Kafka fences this consumer as soon as the new owner has joined.
const UNKNOWN_OUTCOME_TIMEOUT: Duration = Duration::from_secs(5);

/// Changes the owner of the session in the registry.
async fn propose_move<H: SessionHost>(
    core: &Core<H>,
    session: &SessionView,
    to: NodeId,
    handover: Option<Handover>,
) -> MoveOutcome {
    let planned = Move {
        epoch: session.epoch,
        assignment_revision: session.assignment_revision(),
        to,
        handover,
    };
    let moves = BTreeMap::from([(session.id.clone(), planned)]);
    let began = Instant::now();
    let mut is_outcome_unknown = false;
    loop {
        let command = Command::Move {
            moves: moves.clone(),
        };
        match core.registry.propose(command).await {
            Ok(CommandOutcome::NewEpochs(moved)) if !moved.is_empty() => return MoveOutcome::Moved,
            // The new owner is gone, or the session has changed, for example by an earlier attempt.
            Ok(_) => {
                if let Ok(now) = core.registry.lookup_linearizable(&session.id).await {
                    return move_outcome(session, now);
                }
            }
            Err(sluice_raft::Error::NoQuorum) if !is_outcome_unknown => {
                return MoveOutcome::NotMoved;
            }
            Err(_)
                if session.mode == AssignmentMode::Subscribed
                    && began.elapsed() >= UNKNOWN_OUTCOME_TIMEOUT =>
            {
                return MoveOutcome::NotMoved;
            }
            // Until the outcome is known, the session must not serve requests.
            Err(error) => tracing::debug!(%error, "unknown whether the session has moved"),
        }
        is_outcome_unknown = true;
        tokio::select! {
            () = tokio::time::sleep(RETRY_DELAY) => {}
            () = core.wait_until_stopped() => return MoveOutcome::Moved,
        }
    }
}

fn move_outcome(session: &SessionView, now: Option<SessionView>) -> MoveOutcome {
    match now {
        Some(now) if now.creation_stamp == session.creation_stamp && now.epoch == session.epoch => {
            MoveOutcome::NotMoved
        }
        Some(now) if now.creation_stamp == session.creation_stamp && now.is_deleting() => {
            MoveOutcome::Deleting
        }
        _ => MoveOutcome::Moved,
    }
}
