//! Runs one step of the cluster model: each node acts every 50 ms, and then the rules are checked.

use std::collections::BTreeSet;

use sluice_types::{ConsumerId, Epoch, NodeId, Timestamp};

use super::network::ModelMessage;
use super::process::ProcessModel;
use super::world::{ClusterModel, NODES, SESSIONS, STEP, node_name, session_name};
use crate::liveness::ProbeResult;
use crate::registry::tests::id;
use crate::{Command, NodeState};

impl ClusterModel {
    /// Advances the cluster by one step: delivers messages, holds an election if one is due, and
    /// lets the nodes act.
    pub(super) fn step(&mut self) {
        self.now += STEP;
        self.deliver();
        if self.has_leader() {
            self.leaderless_ms = 0;
        } else {
            self.leaderless_ms += STEP;
            if self.leaderless_ms > 500 {
                let node = self.random_below(NODES as u64) as usize;
                self.elect(node);
            }
        }
        for node in 0..NODES {
            if self.processes[node].as_ref().is_some_and(|p| !p.is_frozen) {
                self.run_process(node);
            }
        }
        (0..SESSIONS).for_each(|session| self.assert_served_once(&id(&session_name(session))));
    }

    fn run_process(&mut self, node: usize) {
        self.receive_leader_message(node);
        self.catch_up(node);
        self.reconcile(node);
        if self.now.is_multiple_of(250) {
            self.send_heartbeat(node);
            self.confirm_quorum(node);
        }
        if self.now.is_multiple_of(100) {
            self.plan(node);
        }
        // The end of a leadership is noticed at some time.
        let term = self.term;
        let is_noticed = self.is_fault_free || self.random_below(60) == 0;
        if let Some(process) = &mut self.processes[node] {
            process
                .leadership
                .take_if(|lead| lead.term != term && is_noticed);
        }
    }

    /// Receives a message from the leader, in most steps.
    fn receive_leader_message(&mut self, node: usize) {
        let is_led = self.has_leader() && self.leader != node && self.takes_part(node);
        if is_led && (self.is_fault_free || self.random_below(4) > 0) {
            let leader = node_name(self.leader);
            let term = self.term;
            let now = self.now;
            if let Some(process) = &mut self.processes[node] {
                process.record_leader_contact(leader, term, now);
            }
        }
    }

    fn catch_up(&mut self, node: usize) {
        if self.is_isolated[node] || self.is_raft_isolated[node] {
            return;
        }
        let more = if self.is_lagging[node] {
            usize::from(self.random_below(20) == 0)
        } else {
            usize::MAX
        };
        if let Some(process) = &mut self.processes[node] {
            let up_to = process.applied.saturating_add(more).min(self.log.len());
            process.apply(&self.log, up_to);
        }
    }

    /// Opens and closes Kafka consumers so that they match the replica.
    fn reconcile(&mut self, node: usize) {
        let Some(process) = self.processes[node].clone() else {
            return;
        };
        if process.registry.node_state(&process.id) == NodeState::Dead {
            let known = process.registry.node(&process.id.name);
            if known.is_some_and(|known| known.id == process.id) {
                self.renew_incarnation(node);
            } else if self.random_below(4) == 0 {
                self.propose(process.register_command());
            }
            return;
        }
        let registry = &process.registry;
        let stale = |handle: &ConsumerId, epoch: Epoch| {
            let session = registry.session(handle);
            session.is_none_or(|s| s.owner != process.id || s.epoch != epoch)
        };
        if let Some(own) = &mut self.processes[node] {
            own.open_handles
                .retain(|handle, epoch| !stale(handle, *epoch));
        }
        for session in registry.owned_by(&process.id) {
            let key = (session.id.clone(), session.epoch);
            if session.is_deleting() {
                let at = Timestamp::from_millis(0);
                let claim = session.claim();
                if self.random_below(5) == 0 {
                    self.propose_sometimes(Command::Remove { claim, at });
                }
            } else if process.opened_epochs.contains(&key) {
                if !process.open_handles.contains_key(&session.id) {
                    let owner = process.id.clone();
                    let claims = [key].into();
                    self.propose_sometimes(Command::Reopen { owner, claims });
                }
            } else if process.lease.is_valid(process.clock(self.now)) {
                self.open(node, key);
            }
        }
    }

    /// Opens a Kafka consumer, and checks the rules for it.
    fn open(&mut self, node: usize, key: (ConsumerId, Epoch)) {
        let Some(process) = &mut self.processes[node] else {
            return;
        };
        let opener = process.id.clone();
        process.opened_epochs.insert(key.clone());
        process.open_handles.insert(key.0.clone(), key.1);
        let earlier = self.openings.insert(key.clone(), opener.clone());
        assert_eq!(earlier, None, "{key:?} is opened a second time");
        if !self.assigned.contains(&key) {
            return;
        }
        let before = self
            .openings
            .iter()
            .filter(|(opened, by)| opened.0 == key.0 && **by != opener);
        self.assert_served_once(&key.0);
        self.coverage.takeovers_of_assigned += usize::from(before.count() > 0);
    }

    /// Checks that at most one process may serve an assigned session. Crashed processes count too,
    /// since nobody can know that they have ended.
    fn assert_served_once(&self, id: &ConsumerId) {
        let all = self.processes.iter().flatten().chain(&self.crashed);
        let servers: Vec<(&NodeId, Epoch)> = all
            .filter_map(|process| Some((&process.id, process.may_serve(id, self.now)?)))
            .filter(|(_, epoch)| self.assigned.contains(&(id.clone(), *epoch)))
            .collect();
        assert!(servers.len() < 2, "{id:?} is served by {servers:?}");
    }

    /// Gives a node a new incarnation, if its process runs.
    pub(super) fn renew_incarnation(&mut self, node: usize) {
        self.coverage.incarnations += 1;
        if let Some(process) = &mut self.processes[node] {
            process.renew_incarnation(self.coverage.incarnations);
        }
    }

    fn send_heartbeat(&mut self, node: usize) {
        let leader = self.leader;
        let learns = self.is_fault_free || self.random_below(12) == 0;
        if let Some(process) = self.processes[node].as_mut().filter(|_| learns) {
            process.known_leader = leader;
        }
        let is_registered =
            |process: &&ProcessModel| process.registry.node_state(&process.id) != NodeState::Dead;
        if let Some(process) = self.processes[node].as_ref().filter(is_registered) {
            let from = process.id.clone();
            let to = process.known_leader;
            let sent_at = process.clock(self.now);
            self.send(ModelMessage::Heartbeat { from, to, sent_at });
        }
    }

    fn confirm_quorum(&mut self, node: usize) {
        let is_led = self.has_leader();
        let Some(process) = &self.processes[node] else {
            return;
        };
        let Some(leadership) = &process.leadership else {
            return;
        };
        if is_led && self.leader == node && leadership.term == self.term {
            let confirmed = ModelMessage::QuorumConfirmed {
                to: node,
                term: leadership.term,
                asked_at: process.clock(self.now),
                index: self.log.len(),
            };
            self.send(confirmed);
        }
    }

    fn plan(&mut self, node: usize) {
        let Some(mut process) = self.processes[node].take() else {
            return;
        };
        let clock = process.clock(self.now);
        if let Some(leadership) = &mut process.leadership {
            let stamp = Timestamp::from_millis(0);
            leadership.liveness.refresh(&process.registry, clock);
            for other in process.registry.nodes() {
                let runs = self.processes.iter().flatten().any(|p| p.id == other.id);
                if !runs && other.id != process.id
                    || !self.is_fault_free && self.random_below(20) == 0
                {
                    leadership.liveness.mark_disconnected(&other.id);
                }
            }
            let awaited_sessions = BTreeSet::new();
            let plan = leadership.failover.plan(
                &process.registry,
                &leadership.liveness,
                &awaited_sessions,
                clock,
                stamp,
            );
            for probed in plan.probes {
                leadership.liveness.record_probe(&probed, None, clock);
                let result = self.probe(&probed);
                leadership
                    .liveness
                    .record_probe(&probed, Some(result), clock);
            }
            let term = Some(leadership.term);
            for death in plan.deaths {
                let command = Box::new(death);
                self.send(ModelMessage::Proposal { command, term });
            }
            if !plan.moves.is_empty() {
                let command = Box::new(Command::Move { moves: plan.moves });
                self.send(ModelMessage::Proposal { command, term });
            }
        }
        self.processes[node] = Some(process);
    }

    fn probe(&self, probed: &NodeId) -> ProbeResult {
        let node = (0..NODES).find(|node| node_name(*node) == probed.name);
        match node {
            Some(node) if self.is_firewalled[node] => ProbeResult::Refused,
            Some(node) if self.is_isolated[node] => ProbeResult::Unknown,
            Some(node) if self.processes[node].is_none() => ProbeResult::Refused,
            _ => ProbeResult::Connected,
        }
    }
}
