//! Holds this process's copy of the registry and notifies the tasks that wait for changes.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};
use sluice_types::{ConsumerId, NodeName};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::registry::AbruptEnds;
use crate::watch::Watchers;
use crate::{Command, CommandOutcome, Registry, RegistryWatch, SessionView, SessionWatch};

/// This node's copy of the registry. Commands are applied to it in the order of the log.
#[derive(Debug)]
pub(crate) struct Replica {
    registry: RwLock<Registry>,
    watchers: Watchers,
    /// How many log entries have been applied, which is also the index of the next one.
    applied: watch::Sender<u64>,
    /// The index after the log entry of the last command that this node is known to have committed.
    proposed: AtomicU64,
    /// When this replica learned of the last abrupt end of a node; `None` if all are settled.
    pub(crate) node_ended_at: Mutex<Option<Instant>>,
}

impl Replica {
    /// Creates an empty replica that has applied no log entry.
    pub(crate) fn new() -> Self {
        Self {
            registry: RwLock::default(),
            watchers: Watchers::new(),
            applied: watch::Sender::new(0),
            proposed: AtomicU64::new(0),
            node_ended_at: Mutex::default(),
        }
    }

    /// Applies a command to this replica of the registry, and notifies the watches of what has
    /// changed.
    pub(crate) fn apply(&self, command: Command) -> CommandOutcome {
        let mut registry = self.write();
        let is_removal = matches!(command, Command::Remove { .. });
        let node = affected_node(&command);
        let ends_before = registry.abrupt_ends();
        let outcome = registry.apply(command);
        self.note_ends(ends_before, registry.abrupt_ends());
        // The watches are notified under the lock, so that they see changes in the right order.
        match outcome {
            // Sessions may have lost their owner, although they are unchanged themselves. Their
            // watches must be notified too. Queues may have moved.
            CommandOutcome::ClusterChanged => {
                self.watchers.publish_all(
                    |id| registry.session(id).cloned(),
                    |session| node.as_ref() == Some(&session.owner.name),
                );
                self.watchers.publish_queues();
            }
            CommandOutcome::QueueChanged(_) => self.watchers.publish_queues(),
            _ => self
                .watchers
                .publish(changed_sessions(&outcome, is_removal)),
        }
        outcome
    }

    pub(crate) fn replace(&self, registry: Registry) {
        let mut held = self.write();
        self.note_ends(held.abrupt_ends(), registry.abrupt_ends());
        *held = registry;
        self.watchers
            .publish_all(|id| held.session(id).cloned(), |_| true);
        self.watchers.publish_queues();
    }

    fn note_ends(&self, before: AbruptEnds, now: AbruptEnds) {
        if now != before && now.settled == now.count {
            *self.node_ended_at.lock() = None;
        } else if now.count != before.count {
            *self.node_ended_at.lock() = Some(Instant::now());
        }
    }

    /// Records that all log entries before `next_index` have been applied.
    pub(crate) fn set_applied(&self, next_index: u64) {
        self.applied.send_replace(next_index);
    }

    /// Returns how many log entries have been applied.
    pub(crate) fn applied(&self) -> u64 {
        *self.applied.borrow()
    }

    /// Waits until all log entries before `next_index` have been applied.
    pub(crate) async fn wait_applied(&self, next_index: u64) {
        // `self` holds the sender, so it is not dropped during the wait.
        let _ = self
            .applied
            .subscribe()
            .wait_for(|n| *n >= next_index)
            .await;
    }

    /// Records that a command of this node is committed, in the log entry before `next_index`.
    pub(crate) fn note_proposed(&self, next_index: u64) {
        self.proposed.fetch_max(next_index, Ordering::SeqCst);
    }

    /// Waits until all commands that were [noted](Self::note_proposed) so far have been applied.
    pub(crate) async fn wait_proposed_applied(&self) {
        let next_index = self.proposed.load(Ordering::SeqCst);
        self.wait_applied(next_index).await;
    }

    /// Returns the session with this id, even if it is being deleted.
    pub(crate) fn lookup(&self, id: &ConsumerId) -> Option<SessionView> {
        self.read().session(id).cloned()
    }

    /// Watches a session, which does not have to exist yet.
    pub(crate) fn watch(&self, id: &ConsumerId) -> SessionWatch {
        let registry = self.read();
        self.watchers.watch(id, || registry.session(id).cloned())
    }

    /// Watches all sessions and nodes.
    pub(crate) fn watch_all(&self) -> RegistryWatch {
        self.watchers.watch_all()
    }

    pub(crate) fn watch_nodes(&self) -> RegistryWatch {
        self.watchers.watch_nodes()
    }

    pub(crate) fn watch_queues(&self) -> RegistryWatch {
        self.watchers.watch_queues()
    }

    pub(crate) fn read(&self) -> RwLockReadGuard<'_, Registry> {
        self.registry.read()
    }

    fn write(&self) -> RwLockWriteGuard<'_, Registry> {
        self.registry.write()
    }
}

fn affected_node(command: &Command) -> Option<NodeName> {
    match command {
        Command::RegisterNode(registration) => Some(registration.id.name.clone()),
        Command::DrainNode(drain) => Some(drain.node.name.clone()),
        Command::ChangeNode { node, .. }
        | Command::ExcludeNode { node, .. }
        | Command::StopNode { node, .. }
        | Command::RemoveNode { node, .. } => Some(node.name.clone()),
        Command::Create(_)
        | Command::Reopen { .. }
        | Command::Seek { .. }
        | Command::Assign { .. }
        | Command::RecordTopics { .. }
        | Command::Delete { .. }
        | Command::Remove { .. }
        | Command::Move { .. }
        | Command::HandoverUsed { .. }
        | Command::Resubscribe { .. }
        | Command::ChangeTopics { .. }
        | Command::LimitResponses { .. }
        | Command::RememberGroup { .. }
        | Command::ForgetGroup { .. }
        | Command::RaiseVersion { .. }
        | Command::Recover { .. }
        | Command::PutQueue { .. }
        | Command::MoveQueue { .. }
        | Command::DeleteQueue { .. }
        | Command::RemoveQueue { .. } => None,
        #[cfg(test)]
        Command::OfVersion2 => None,
    }
}

fn changed_sessions(
    outcome: &CommandOutcome,
    is_removal: bool,
) -> Vec<(ConsumerId, Option<SessionView>)> {
    let entry = |view: &SessionView| (view.id.clone(), (!is_removal).then(|| view.clone()));
    match outcome {
        CommandOutcome::SessionChanged(view) => vec![entry(view)],
        CommandOutcome::NewEpochs(views) => views.iter().map(entry).collect(),
        CommandOutcome::AlreadyExists(_)
        | CommandOutcome::Stale
        | CommandOutcome::NodeNotAlive
        | CommandOutcome::ClusterChanged
        | CommandOutcome::UnsupportedVersion
        | CommandOutcome::NodeFull
        | CommandOutcome::SessionLimitReached
        | CommandOutcome::GroupForgotten
        | CommandOutcome::QueueChanged(_)
        | CommandOutcome::QueueLimitReached => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NodeState;
    use crate::registry::tests::{change_node, node_id, register};

    #[test]
    fn only_an_abrupt_end_is_noted_and_only_until_it_is_settled() {
        let stop = |incarnation, settled_ends| Command::StopNode {
            node: node_id("a", incarnation),
            settled_ends,
        };
        let replica = Replica::new();
        for (command, is_noted) in [
            (register("a", 1), false),
            (stop(1, 0), false),
            (change_node(node_id("a", 1), 0, NodeState::Dead), false),
            (register("a", 2), false),
            (register("a", 3), true),
            (stop(3, 0), true),
            (register("a", 4), true),
            (stop(4, 1), false),
            (register("a", 5), false),
            (change_node(node_id("a", 5), 0, NodeState::Dead), true),
            (stop(5, 2), true),
        ] {
            replica.apply(command.clone());
            let restarted = Replica::new();
            restarted.replace(replica.read().clone());
            for copy in [&replica, &restarted] {
                assert_eq!(copy.node_ended_at.lock().is_some(), is_noted, "{command:?}");
            }
        }
    }
}
