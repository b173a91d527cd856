//! Tests, one by one, the rules by which the leader declares nodes dead and moves their sessions.

use std::time::Duration;

use super::*;
use crate::liveness::{HeartbeatResponse, LivenessTiming, PreviousLeader, ProbeResult};
use crate::registry::tests::{
    claim, create_on, delete_of, id, make_assigned, move_to, node, node_id, register, registry_of,
};
use crate::{CommandOutcome, Move};

mod deaths;
mod leader_faults;
mod moves;
mod previous_leader;

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// A leader `l` and the nodes `a` and `b`. Every 250 ms, the nodes in `live_nodes` send a
/// heartbeat.
struct FailoverCluster {
    registry: Registry,
    liveness: Liveness,
    planner: FailoverPlanner,
    awaited_sessions: BTreeSet<ConsumerId>,
    now: u64,
    live_nodes: BTreeSet<NodeId>,
    unready: BTreeSet<NodeId>,
    has_quorum: bool,
}

impl FailoverCluster {
    /// At 100 s, when the leader has led for 10 s.
    fn new() -> Self {
        let mut cluster = Self::just_elected();
        cluster.run_for(ms(10_000), |_| panic!("nothing is to be done"));
        cluster
    }

    fn just_elected() -> Self {
        Self::with_previous_leader(None)
    }

    /// At 90 s, just elected in place of this leader.
    fn with_previous_leader(previous_leader: Option<PreviousLeader>) -> Self {
        let leader = "l".parse().unwrap();
        let now = 90_000;
        Self {
            registry: registry_of(&["l", "a", "b"]),
            liveness: Liveness::new(
                leader,
                LivenessTiming::default(),
                previous_leader,
                boot_instant(now),
            ),
            planner: FailoverPlanner::default(),
            awaited_sessions: BTreeSet::new(),
            now,
            live_nodes: [node("l"), node("a"), node("b")].into(),
            unready: BTreeSet::new(),
            has_quorum: true,
        }
    }

    #[track_caller]
    fn apply(&mut self, command: Command) {
        let outcome = self.registry.apply(command.clone());
        assert!(
            matches!(
                outcome,
                CommandOutcome::SessionChanged(_)
                    | CommandOutcome::NewEpochs(_)
                    | CommandOutcome::ClusterChanged
            ),
            "{command:?} led to {outcome:?}"
        );
    }

    fn instant(&self) -> BootInstant {
        boot_instant(self.now)
    }

    /// Advances the time by 50 ms, delivers heartbeats, and plans.
    fn step(&mut self) -> FailoverPlan {
        self.now += 50;
        let now = self.instant();
        if self.now.is_multiple_of(250) {
            if self.has_quorum {
                self.liveness.record_confirmation(now, now);
            }
            for node in &self.live_nodes {
                let is_ready = !self.unready.contains(node);
                self.liveness
                    .handle_heartbeat(&self.registry, node, is_ready, now);
            }
        }
        self.plan()
    }

    fn plan(&mut self) -> FailoverPlan {
        let now = self.instant();
        self.liveness.refresh(&self.registry, now);
        let stamp = Timestamp::from_millis(0);
        self.planner.plan(
            &self.registry,
            &self.liveness,
            &self.awaited_sessions,
            now,
            stamp,
        )
    }

    /// Applies the planned commands. Probes have no result.
    fn execute(&mut self, plan: &FailoverPlan) {
        for death in &plan.deaths {
            self.apply(death.clone());
        }
        if !plan.moves.is_empty() {
            let moves = plan.moves.clone();
            self.apply(Command::Move { moves });
        }
    }

    /// Lets time pass. `on_plan` gets each plan that contains more than probes.
    fn run_for(&mut self, time: Duration, mut on_plan: impl FnMut(&FailoverPlan)) {
        let end = self.instant() + time;
        while self.instant() < end {
            let plan = self.step();
            if !plan.deaths.is_empty() || !plan.moves.is_empty() {
                on_plan(&plan);
            }
            self.execute(&plan);
        }
    }

    /// Returns how long it takes until the condition is true.
    #[track_caller]
    fn time_until(&mut self, mut holds: impl FnMut(&Registry) -> bool) -> Duration {
        let start = self.instant();
        while !holds(&self.registry) {
            assert!(self.instant().since(start) < ms(20_000), "timed out");
            let plan = self.step();
            self.execute(&plan);
        }
        self.instant().since(start)
    }

    /// Ends the process of the node: its heartbeat stream breaks, and its address refuses
    /// connections.
    fn crash(&mut self, node: &NodeId) {
        self.live_nodes.remove(node);
        self.liveness.mark_disconnected(node);
        for _ in 0..2 {
            let now = self.instant();
            self.liveness
                .record_probe(node, Some(ProbeResult::Refused), now);
        }
    }

    fn restart(&mut self, name: &str, incarnation: u64) -> NodeId {
        self.live_nodes.remove(&node_id(name, incarnation - 1));
        self.apply(register(name, incarnation));
        let restarted = node_id(name, incarnation);
        self.live_nodes.insert(restarted.clone());
        restarted
    }

    fn owner(&self, name: &str) -> &NodeId {
        owner(&self.registry, name)
    }
}

fn boot_instant(millis: u64) -> BootInstant {
    BootInstant::from_origin(ms(millis))
}

fn owner<'a>(registry: &'a Registry, name: &str) -> &'a NodeId {
    &registry.session(&id(name)).expect("it is there").owner
}

fn is_dead(registry: &Registry, name: &str) -> bool {
    registry.node_state(&node(name)) == NodeState::Dead
}
