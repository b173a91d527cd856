//! Waits until the registry changes.

use std::collections::HashMap;

use parking_lot::Mutex;
use sluice_types::ConsumerId;
use tokio::sync::watch;

use crate::SessionView;

/// A handle to wait for changes of one session. Created by
/// [`RegistryHandle::watch`](crate::RegistryHandle::watch).
#[derive(Debug)]
pub struct SessionWatch {
    receiver: watch::Receiver<Option<SessionView>>,
}

impl SessionWatch {
    /// Returns the session, or `None` if there is no session with this id.
    pub fn current(&mut self) -> Option<SessionView> {
        self.receiver.borrow_and_update().clone()
    }

    /// Waits until the session, or the node of its owner, has changed since the last call of
    /// [`current`](Self::current). A node changes when it registers, drains, dies or is removed.
    ///
    /// No change is missed between two calls, but several changes may be reported as one. If the
    /// registry no longer exists, this waits forever. No change is lost if the future is dropped.
    pub async fn changed(&mut self) {
        if self.receiver.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// A handle to wait for changes of all sessions and nodes, or of all queues. Created by
/// [`RegistryHandle::watch_all`](crate::RegistryHandle::watch_all) and
/// [`RegistryHandle::watch_queues`](crate::RegistryHandle::watch_queues).
#[derive(Clone, Debug)]
pub struct RegistryWatch {
    receiver: watch::Receiver<u64>,
}

impl RegistryWatch {
    /// Waits until any watched session, node or queue has changed since the last call. If the
    /// registry no longer exists, this waits forever. No change is lost if the future is dropped.
    pub async fn changed(&mut self) {
        if self.receiver.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// The watchers that are notified when sessions or queues change in the registry.
#[derive(Debug)]
pub(crate) struct Watchers {
    sessions: Mutex<HashMap<ConsumerId, watch::Sender<Option<SessionView>>>>,
    change_count: watch::Sender<u64>,
    node_change_count: watch::Sender<u64>,
    queue_change_count: watch::Sender<u64>,
}

impl Watchers {
    /// Creates the state of a registry that nobody watches yet.
    pub(crate) fn new() -> Self {
        Self {
            sessions: Mutex::default(),
            change_count: watch::Sender::new(0),
            node_change_count: watch::Sender::new(0),
            queue_change_count: watch::Sender::new(0),
        }
    }

    /// Creates a watch of the session. `current` reads the session under the lock that keeps the
    /// order with [`publish`](Self::publish).
    pub(crate) fn watch(
        &self,
        id: &ConsumerId,
        current: impl FnOnce() -> Option<SessionView>,
    ) -> SessionWatch {
        let mut sessions = self.sessions.lock();
        let receiver = match sessions.get(id) {
            Some(sender) => sender.subscribe(),
            None => {
                // Unused entries go before the map grows, so its size follows the number of waiting
                // requests.
                if sessions.len() == sessions.capacity() {
                    sessions.retain(|_, sender| !sender.is_closed());
                }
                let (sender, receiver) = watch::channel(current());
                sessions.insert(id.clone(), sender);
                receiver
            }
        };
        SessionWatch { receiver }
    }

    /// Notifies the watches of these sessions, and the watches of the whole registry.
    pub(crate) fn publish(&self, changed: Vec<(ConsumerId, Option<SessionView>)>) {
        if changed.is_empty() {
            return;
        }
        {
            let sessions = self.sessions.lock();
            for (id, view) in changed {
                if let Some(sender) = sessions.get(&id) {
                    sender.send_replace(view);
                }
            }
        }
        self.change_count.send_modify(|count| *count += 1);
    }

    /// Notifies the watches that any node or session may have changed. `current` returns a session as
    /// it is now. A watch is also notified if its session is unchanged but `is_affected` returns `true`.
    pub(crate) fn publish_all(
        &self,
        current: impl Fn(&ConsumerId) -> Option<SessionView>,
        is_affected: impl Fn(&SessionView) -> bool,
    ) {
        {
            let sessions = self.sessions.lock();
            for (id, sender) in sessions.iter() {
                sender.send_if_modified(|known| {
                    let view = current(id);
                    let is_changed = *known != view || view.as_ref().is_some_and(&is_affected);
                    *known = view;
                    is_changed
                });
            }
        }
        self.change_count.send_modify(|count| *count += 1);
        self.node_change_count.send_modify(|count| *count += 1);
    }

    /// Notifies the watches that a queue may have changed.
    pub(crate) fn publish_queues(&self) {
        self.queue_change_count.send_modify(|count| *count += 1);
    }

    /// Creates a watch of all sessions and nodes.
    pub(crate) fn watch_all(&self) -> RegistryWatch {
        RegistryWatch {
            receiver: self.change_count.subscribe(),
        }
    }

    pub(crate) fn watch_nodes(&self) -> RegistryWatch {
        RegistryWatch {
            receiver: self.node_change_count.subscribe(),
        }
    }

    pub(crate) fn watch_queues(&self) -> RegistryWatch {
        RegistryWatch {
            receiver: self.queue_change_count.subscribe(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_watches_in_use_are_kept_even_if_the_registry_never_changes() {
        let watchers = Watchers::new();
        let watched = ConsumerId::random();
        let _in_use = watchers.watch(&watched, || None);
        for _ in 0..1_000 {
            watchers.watch(&ConsumerId::random(), || None);
        }
        let sessions = watchers.sessions.lock();
        assert!(sessions.len() < 10);
        assert!(sessions.contains_key(&watched));
    }
}
