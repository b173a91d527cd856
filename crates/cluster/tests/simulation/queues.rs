//! Creates queues in the registry, and reads their owners.

use std::collections::BTreeSet;
use std::sync::Arc;

use sluice_raft::{Command, CommandOutcome, QueueRevision, RegistryHandle};
use sluice_types::{NodeName, QueueName, QueueSpec};

use crate::cluster::Cluster;
use crate::network::network;
use crate::node::name;

const QUEUES: usize = 12;

fn queue_name(queue: usize) -> QueueName {
    format!("q{queue}").parse().unwrap()
}

fn registry_of(number: usize) -> RegistryHandle {
    network().nodes[&number].member.registry()
}

fn change(cluster: &mut Cluster, command: Command) {
    let outcome = cluster.call(0, |node| async move {
        node.member.registry().propose(command).await
    });
    assert!(
        matches!(outcome, Ok(CommandOutcome::QueueChanged(_))),
        "{outcome:?}"
    );
}

pub(crate) fn create(cluster: &mut Cluster) {
    let topics = ["jobs".parse().unwrap()].into();
    let spec = QueueSpec::new(topics, "dead-letters".parse().unwrap());
    for queue in 0..QUEUES {
        put(cluster, queue_name(queue), spec.clone());
    }
}

pub(crate) fn put(cluster: &mut Cluster, name: QueueName, spec: QueueSpec) {
    let command = Command::PutQueue {
        name,
        revision: QueueRevision::default(),
        spec: Arc::new(spec),
        principal: None,
    };
    change(cluster, command);
}

/// Moves a queue as an operator does.
pub(crate) fn pin(cluster: &mut Cluster, queue: usize, to: usize) {
    let registry = registry_of(0);
    let command = Command::MoveQueue {
        name: queue_name(queue),
        replaces: registry.queue(&queue_name(queue)).placement.unwrap().number,
        to: registry.node(&name(to)).unwrap().id,
        is_pinned: true,
    };
    change(cluster, command);
}

/// The owner of each queue, by its number.
#[derive(Debug, PartialEq)]
pub(crate) struct Owners(Vec<NodeName>);

impl Owners {
    /// Reads the registry of a node, in which every queue must have an owner.
    pub(crate) fn seen_by(number: usize) -> Self {
        let registry = registry_of(number);
        let owner = |queue| registry.queue_owner(&queue_name(queue)).unwrap().id.name;
        Self((0..QUEUES).map(owner).collect())
    }

    pub(crate) fn queues_of(&self, number: usize) -> BTreeSet<usize> {
        (0..QUEUES)
            .filter(|queue| self.0[*queue] == name(number))
            .collect()
    }

    pub(crate) fn moved_since(&self, earlier: &Self) -> BTreeSet<usize> {
        (0..QUEUES)
            .filter(|queue| self.0[*queue] != earlier.0[*queue])
            .collect()
    }

    pub(crate) fn check_even(&self, size: usize) -> Result<(), String> {
        let share = QUEUES / size..=QUEUES.div_ceil(size);
        if (0..size).all(|number| share.contains(&self.queues_of(number).len())) {
            Ok(())
        } else {
            Err(format!("the queues are spread unevenly: {self:?}"))
        }
    }
}
