//! Holds the cluster of the model: its log, network and processes, and the committed registry.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use sluice_types::{AssignmentMode, ConsumerId, Epoch, Handover, NodeId, NodeName, Timestamp};

use super::ModelAction;
use super::network::ModelMessage;
use super::process::{ProcessModel, node};
use crate::placement::ClusterLoad;
use crate::registry::tests::{
    change_node, claim, create_on, id, make_assigned, node_id, registry_of,
};
use crate::{Command, Move, NodeState, Registry};

pub(super) const NODES: usize = 3;
/// How many session ids the model uses.
pub(super) const SESSIONS: usize = 4;
/// How many milliseconds pass in one step of the cluster model.
pub(super) const STEP: u64 = 50;

/// How often the model has reached the cases that it tests, such as dead nodes and elections.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Coverage {
    pub(super) deaths: usize,
    pub(super) elections: usize,
    /// Elections of a node that had followed the previous leader.
    pub(super) elected_followers: usize,
    pub(super) incarnations: u64,
    pub(super) takeovers_of_assigned: usize,
}

/// A model of a cluster: its nodes, their Raft log, and the faults of the network between them.
pub(super) struct ClusterModel {
    pub(super) now: u64,
    pub(super) rng_state: u64,
    pub(super) is_fault_free: bool,
    pub(super) log: Vec<Command>,
    pub(super) committed_registry: Registry,
    pub(super) processes: Vec<Option<ProcessModel>>,
    /// Processes that have crashed. Nobody can know that they no longer serve sessions.
    pub(super) crashed: Vec<ProcessModel>,
    /// What a node finds on its disk when it starts.
    pub(super) disks: Vec<(usize, Registry)>,
    pub(super) is_isolated: [bool; NODES],
    pub(super) is_raft_isolated: [bool; NODES],
    pub(super) is_firewalled: [bool; NODES],
    pub(super) is_lagging: [bool; NODES],
    pub(super) leader: usize,
    pub(super) term: u64,
    pub(super) leaderless_ms: u64,
    pub(super) in_flight: Vec<(u64, ModelMessage)>,
    pub(super) owners: BTreeMap<(ConsumerId, Epoch), NodeId>,
    pub(super) openings: BTreeMap<(ConsumerId, Epoch), NodeId>,
    pub(super) assigned: BTreeSet<(ConsumerId, Epoch)>,
    pub(super) last_creation_stamp: u64,
    pub(super) coverage: Coverage,
}

impl ClusterModel {
    /// Creates a cluster in which node 0 is the leader and half of the sessions exist.
    pub(super) fn new(seed: u64) -> Self {
        let committed_registry = registry_of(&["a", "b", "c"]);
        let process = |index: usize| {
            let origin = 1_000_000 * (index as u64 + 1);
            ProcessModel::new(node(index), origin, 0, committed_registry.clone())
        };
        let mut model = Self {
            now: 0,
            rng_state: seed | 1,
            is_fault_free: false,
            log: Vec::new(),
            processes: (0..NODES).map(|index| Some(process(index))).collect(),
            crashed: Vec::new(),
            disks: vec![(0, committed_registry.clone()); NODES],
            committed_registry,
            is_isolated: [false; NODES],
            is_raft_isolated: [false; NODES],
            is_firewalled: [false; NODES],
            is_lagging: [false; NODES],
            leader: 0,
            term: 0,
            leaderless_ms: 0,
            in_flight: Vec::new(),
            owners: BTreeMap::new(),
            openings: BTreeMap::new(),
            assigned: BTreeSet::new(),
            last_creation_stamp: 0,
            coverage: Coverage {
                incarnations: 1,
                ..Coverage::default()
            },
        };
        model.elect(0);
        // Half of the sessions exist from the start. They are assigned ones, which are the harder
        // case.
        for session in 0..SESSIONS / 2 {
            model.last_creation_stamp += 1;
            let name = session_name(session);
            model.commit(create_on(
                node(session + 1),
                &name,
                model.last_creation_stamp,
            ));
            model.commit(make_assigned(&name, 1));
        }
        model
    }

    /// Returns how often elections, deaths of nodes and other events have occurred in this run.
    pub(super) fn coverage(&self) -> Coverage {
        self.coverage
    }

    /// Performs one action on the cluster, such as the crash of a node.
    pub(super) fn perform(&mut self, action: &ModelAction) {
        match *action {
            ModelAction::Pass(steps) => (0..steps).for_each(|_| self.step()),
            ModelAction::Crash(node) => {
                if let Some(process) = self.processes[node].take() {
                    self.disks[node] = (process.applied, process.registry.clone());
                    self.crashed.push(process);
                }
            }
            ModelAction::Start(node) => self.start(node),
            ModelAction::Freeze(node) => self.set_frozen(node, true),
            ModelAction::Thaw(node) => self.set_frozen(node, false),
            ModelAction::Isolate(node) => self.is_isolated[node] = true,
            ModelAction::IsolateRaft(node) => self.is_raft_isolated[node] = true,
            ModelAction::Lag(node) => self.is_lagging[node] = true,
            ModelAction::Heal(node) => {
                self.is_isolated[node] = false;
                self.is_raft_isolated[node] = false;
                self.is_firewalled[node] = false;
                self.is_lagging[node] = false;
            }
            ModelAction::Elect(node) => self.elect(node),
            ModelAction::Firewall(node) => self.is_firewalled[node] = true,
            ModelAction::Create(session) => {
                let Ok(owner) = ClusterLoad::of(&self.committed_registry, |_| true).place_new(None)
                else {
                    return;
                };
                self.last_creation_stamp += 1;
                self.propose(create_on(
                    owner,
                    &session_name(session),
                    self.last_creation_stamp,
                ));
            }
            ModelAction::Assign(session) => {
                if let Some((_, epoch)) = self.running_node(session) {
                    self.propose(make_assigned(&session_name(session), epoch.get()));
                }
            }
            ModelAction::Delete(session) => {
                if let Some((_, epoch)) = self.running_node(session) {
                    self.propose(Command::Delete {
                        claim: claim(&session_name(session), epoch.get()),
                        at: Timestamp::from_millis(0),
                        lost_rights: Vec::new(),
                    });
                }
            }
            ModelAction::CrashWhileAssigning(session) => {
                (0..3).for_each(|_| self.perform(&ModelAction::Assign(session)));
                if let Some((owner, _)) = self.running_node(session) {
                    self.perform(&ModelAction::Crash(owner));
                }
            }
            ModelAction::HandOver(session, to) => self.hand_over(session, to),
            ModelAction::FailHandle(session) => {
                if let Some((owner, _)) = self.running_node(session)
                    && let Some(process) = &mut self.processes[owner]
                {
                    process.open_handles.remove(&id(&session_name(session)));
                }
            }
            ModelAction::Drain(node) => self.change_node_state(node, NodeState::Draining),
            ModelAction::Undrain(node) => self.change_node_state(node, NodeState::Alive),
        }
    }

    /// Stops the network faults: from now on, no message is lost or repeated, and delays are short.
    pub(super) fn stop_faults(&mut self) {
        self.is_fault_free = true;
    }

    /// Ends all faults and lets the cluster settle. One node may stay dead, frozen or isolated.
    pub(super) fn recover(&mut self, keeps_one_fault: bool) {
        self.stop_faults();
        self.is_raft_isolated = [false; NODES];
        self.is_firewalled = [false; NODES];
        self.is_lagging = [false; NODES];
        let kept = (0..NODES).find(|node| keeps_one_fault && !self.takes_part(*node));
        for node in (0..NODES).filter(|node| Some(*node) != kept) {
            self.perform(&ModelAction::Heal(node));
            self.perform(&ModelAction::Thaw(node));
            self.start(node);
        }
        for step in 0..400 {
            if step % 20 == 0 {
                (0..NODES).for_each(|node| self.change_node_state(node, NodeState::Alive));
            }
            self.step();
        }
    }

    /// Asserts that every session in the registry is active and runs on its owner, in its current
    /// epoch.
    #[track_caller]
    pub(super) fn assert_all_sessions_run(&self) {
        for session in self.committed_registry.sessions_after(None) {
            assert!(session.is_active(), "it was not removed: {session:?}");
            let runs = self.processes.iter().flatten().any(|process| {
                process.id == session.owner
                    && process.open_handles.get(&session.id) == Some(&session.epoch)
            });
            assert!(
                runs,
                "no process runs {session:?} of {:?}",
                self.committed_registry.nodes().collect::<Vec<_>>()
            );
        }
    }

    /// Appends a command to the log, and checks the rules for the registry.
    pub(super) fn commit(&mut self, command: Command) {
        let before = self.committed_registry.clone();
        self.committed_registry.apply(command.clone());
        let once = self.committed_registry.clone();
        self.committed_registry.apply(command.clone());
        assert_eq!(self.committed_registry, once, "{command:?} acted twice");
        let is_death = matches!(
            &command,
            Command::ChangeNode {
                to: NodeState::Dead,
                ..
            }
        );
        self.coverage.deaths += usize::from(is_death && once != before);
        self.log.push(command);
        for session in self.committed_registry.sessions_after(None) {
            let key = (session.id.clone(), session.epoch);
            if session.mode != AssignmentMode::Subscribed {
                self.assigned.insert(key.clone());
            }
            let owner = self
                .owners
                .entry(key)
                .or_insert_with(|| session.owner.clone());
            assert_eq!(*owner, session.owner, "two owners of one epoch");
        }
    }

    // Actions of nodes and people.

    /// Starts a crashed node from its disk, with a new incarnation.
    pub(super) fn start(&mut self, node: usize) {
        if self.processes[node].is_some() {
            return;
        }
        self.coverage.incarnations += 1;
        let id = node_id(node_name(node).as_str(), self.coverage.incarnations);
        let (applied, registry) = self.disks[node].clone();
        // A machine that restarts has a new clock.
        let origin = self.random_below(1_000_000);
        self.processes[node] = Some(ProcessModel::new(id, origin, applied, registry));
    }

    /// Suspends or resumes the process of a node.
    pub(super) fn set_frozen(&mut self, node: usize, is_frozen: bool) {
        if let Some(process) = &mut self.processes[node] {
            process.is_frozen = is_frozen;
        }
    }

    /// Makes a node the leader of a new term, if it is part of a connected majority.
    pub(super) fn elect(&mut self, node: usize) {
        if !self.takes_part(node) || !self.has_majority() {
            return;
        }
        self.coverage.elections += 1;
        self.leader = node;
        self.term += 1;
        let term = self.term;
        let now = self.now;
        if let Some(process) = &mut self.processes[node] {
            self.coverage.elected_followers += usize::from(process.become_leader(term, now));
        }
    }

    /// Hands a session over: the owner closes its Kafka consumer, then proposes the move.
    pub(super) fn hand_over(&mut self, session: usize, to: usize) {
        let Some((owner, epoch)) = self.running_node(session) else {
            return;
        };
        let Some(process) = self.processes[owner].as_mut().filter(|p| !p.is_frozen) else {
            return;
        };
        let Some(destination) = process.registry.node(&node_name(to)) else {
            return;
        };
        let id = id(&session_name(session));
        let Some(known) = process.registry.session(&id) else {
            return;
        };
        process.open_handles.remove(&id);
        let handover = Handover {
            start_overrides: Default::default(),
            client_positions: Default::default(),
            first_uncommitted: Default::default(),
            held_since: Default::default(),
            idle_time: Duration::ZERO,
        };
        let planned = Move {
            epoch,
            assignment_revision: known.assignment_revision(),
            to: destination.id.clone(),
            handover: Some(handover),
        };
        let moves = BTreeMap::from([(id, planned)]);
        self.propose(Command::Move { moves });
    }

    /// Proposes a new state for a node, unless it is dead or already has that state.
    pub(super) fn change_node_state(&mut self, node: usize, to: NodeState) {
        let Some(known) = self.committed_registry.node(&node_name(node)) else {
            return;
        };
        if known.state != NodeState::Dead && known.state != to {
            self.propose(change_node(known.id.clone(), known.revision, to));
        }
    }

    /// Sends a command to the leader as a proposal.
    pub(super) fn propose(&mut self, command: Command) {
        self.send(ModelMessage::Proposal {
            command: command.into(),
            term: None,
        });
    }

    /// Sends a command to the leader in one of four calls, at random.
    pub(super) fn propose_sometimes(&mut self, command: Command) {
        if self.random_below(4) == 0 {
            self.propose(command);
        }
    }

    // The state of the cluster.

    /// Returns the node that has a Kafka consumer of the session open under its current epoch.
    pub(super) fn running_node(&self, session: usize) -> Option<(usize, Epoch)> {
        let id = id(&session_name(session));
        let epoch = self.committed_registry.session(&id)?.epoch;
        let has_handle = |process: &ProcessModel| process.open_handles.get(&id) == Some(&epoch);
        let node = self
            .processes
            .iter()
            .position(|p| p.as_ref().is_some_and(has_handle))?;
        Some((node, epoch))
    }

    /// Returns the index of the node whose process runs as this incarnation, if there is one.
    pub(super) fn process_of(&self, id: &NodeId) -> Option<usize> {
        let is_it = |process: &Option<ProcessModel>| process.as_ref().is_some_and(|p| p.id == *id);
        self.processes.iter().position(is_it)
    }

    /// Returns whether this incarnation of a node has no process or is isolated.
    pub(super) fn is_unreachable(&self, id: &NodeId) -> bool {
        self.process_of(id)
            .is_none_or(|node| self.is_isolated[node])
    }

    /// Returns whether a node takes part in Raft: it runs, and is neither frozen nor isolated.
    pub(super) fn takes_part(&self, node: usize) -> bool {
        let is_isolated = self.is_isolated[node] || self.is_raft_isolated[node];
        !is_isolated && self.processes[node].as_ref().is_some_and(|p| !p.is_frozen)
    }

    /// Returns whether a majority of the nodes takes part in Raft.
    pub(super) fn has_majority(&self) -> bool {
        (0..NODES).filter(|node| self.takes_part(*node)).count() > NODES / 2
    }

    /// Returns whether commands are committed: the leader knows that it leads, and a majority
    /// follows it.
    pub(super) fn has_leader(&self) -> bool {
        let process = self.processes[self.leader].as_ref();
        let leads = process
            .and_then(|p| p.leadership.as_ref())
            .is_some_and(|lead| lead.term == self.term);
        leads && self.takes_part(self.leader) && self.has_majority()
    }

    /// Returns a random number below `limit`.
    pub(super) fn random_below(&mut self, limit: u64) -> u64 {
        self.rng_state ^= self.rng_state << 13;
        self.rng_state ^= self.rng_state >> 7;
        self.rng_state ^= self.rng_state << 17;
        (self.rng_state >> 16) % limit
    }
}

pub(super) fn node_name(index: usize) -> NodeName {
    node(index).name
}

pub(super) fn session_name(index: usize) -> String {
    format!("s{index}")
}
