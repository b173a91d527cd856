//! Tracks the nodes to which the clients of a test send their requests.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::ApiClient;

/// Chooses the node for each request in rotation, as a load balancer does. All clones share one
/// state.
#[derive(Debug, Clone)]
pub struct EntryNodes {
    clients: Arc<[ApiClient]>,
    rotation: Arc<Rotation>,
    /// Set for a client that stays on one node, as behind a load balancer of connections.
    connection: Option<Arc<KeptConnection>>,
}

/// The node to which a client is connected, if any.
#[derive(Debug, Default)]
struct KeptConnection(Mutex<Option<usize>>);

impl KeptConnection {
    fn node(&self) -> MutexGuard<'_, Option<usize>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug)]
struct Rotation {
    in_rotation: Vec<AtomicBool>,
    turn: AtomicUsize,
}

impl EntryNodes {
    /// Creates a rotation with the nodes of all these HTTP clients.
    pub(crate) fn new(clients: Vec<ApiClient>) -> Self {
        let in_rotation = clients.iter().map(|_| AtomicBool::new(true)).collect();
        let turn = AtomicUsize::new(0);
        Self {
            clients: clients.into(),
            rotation: Arc::new(Rotation { in_rotation, turn }),
            connection: None,
        }
    }

    /// Returns the same rotation for a client that sends this API key.
    pub(crate) fn with_key(&self, key: &str) -> Self {
        let clients = self.clients.iter().cloned();
        Self {
            clients: clients.map(|client| client.with_key(key)).collect(),
            ..self.clone()
        }
    }

    /// Returns the same rotation for a client that stays on its node, until a request fails or
    /// the node leaves the rotation.
    pub(crate) fn with_kept_connection(&self) -> Self {
        Self {
            connection: Some(Arc::default()),
            ..self.clone()
        }
    }

    /// Lets a client that keeps its connection change to this node.
    pub(crate) fn connect_to(&self, number: usize) {
        if let Some(connection) = &self.connection {
            *connection.node() = Some(number);
        }
    }

    /// Lets a client that keeps its connection change to the next node of the rotation.
    pub(crate) fn disconnect(&self) {
        if let Some(connection) = &self.connection {
            *connection.node() = None;
        }
    }

    pub fn remove(&self, number: usize) {
        self.rotation.in_rotation[number].store(false, Ordering::Relaxed);
    }

    /// Adds a node to those that get the requests of clients in turn.
    pub fn add(&self, number: usize) {
        self.rotation.in_rotation[number].store(true, Ordering::Relaxed);
    }

    pub fn in_rotation(&self) -> Vec<usize> {
        let open = |number: &usize| self.rotation.in_rotation[*number].load(Ordering::Relaxed);
        (0..self.rotation.in_rotation.len()).filter(open).collect()
    }

    /// Returns the node for the next request and its number.
    pub fn next_client(&self) -> (usize, &ApiClient) {
        let kept = self.connection.as_ref().and_then(|it| *it.node());
        let kept = kept.filter(|number| self.in_rotation().contains(number));
        let number = kept.unwrap_or_else(|| self.next_in_rotation());
        self.connect_to(number);
        (number, &self.clients[number])
    }

    /// If the rotation is empty, all nodes are used.
    fn next_in_rotation(&self) -> usize {
        let in_rotation = self.in_rotation();
        let turn = self.rotation.turn.fetch_add(1, Ordering::Relaxed);
        match in_rotation.len() {
            0 => turn % self.clients.len(),
            many => in_rotation[turn % many],
        }
    }
}
