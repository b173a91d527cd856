//! Keeps the idle connections of a thread to other nodes.
//!
//! Each thread that serves requests has its own pool, because a response arrives in many parts, and
//! each part would otherwise have to pass from one thread to another.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;
use std::time::Duration;

use actix_http::ServiceConfig;
use sluice_raft::NodeAddress;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, sleep};

use super::PeerError;
use super::connection::PeerConnection;
use crate::tls::PeerConnector;

/// How long an unused connection stays open. This is less than the default of `http.keep_alive`, so
/// that the other node does not close it just when a request is sent.
const MAX_IDLE_TIME: Duration = Duration::from_secs(60);
/// How often connections are closed that are too old, or that the other node has closed.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(1);

/// The idle connections of one thread to other nodes.
pub(super) struct ConnectionPool {
    /// The last one of an address was used most recently.
    idle: RefCell<HashMap<NodeAddress, Vec<IdleConnection>>>,
    /// The task that closes unused connections. It runs only while there are idle ones.
    cleanup_task: RefCell<Option<JoinHandle<()>>>,
    config: ServiceConfig,
}

struct IdleConnection {
    connection: PeerConnection,
    since: Instant,
}

impl IdleConnection {
    fn is_usable(&mut self) -> bool {
        self.since.elapsed() < MAX_IDLE_TIME && self.connection.is_usable()
    }
}

impl ConnectionPool {
    /// Returns the connection pool of this thread, which must run an actix runtime.
    pub(super) fn of_thread() -> Rc<Self> {
        thread_local! {
            static POOL: Rc<ConnectionPool> = Rc::new(ConnectionPool {
                idle: RefCell::default(),
                cleanup_task: RefCell::default(),
                config: ServiceConfig::default(),
            });
        }
        POOL.with(Rc::clone)
    }

    /// Takes an idle connection to a node, or opens a new one.
    ///
    /// # Errors
    /// [`PeerError::Unreachable`].
    pub(super) async fn take(
        &self,
        address: &NodeAddress,
        connector: &PeerConnector,
    ) -> Result<PeerConnection, PeerError> {
        if let Some(connection) = self.take_idle(address) {
            return Ok(connection);
        }
        // Boxed, because the future is large, and most requests do not need it.
        let opening = Box::pin(PeerConnection::open(
            address,
            connector,
            self.config.clone(),
        ));
        // A busy node may accept no further connection in time, and still answer on those that it has.
        opening
            .await
            .or_else(|error| self.take_idle(address).ok_or(error))
    }

    fn take_idle(&self, address: &NodeAddress) -> Option<PeerConnection> {
        let mut idle = self.idle.borrow_mut();
        let connections = idle.get_mut(address)?;
        loop {
            let mut newest = connections.pop()?;
            if newest.is_usable() {
                return Some(newest.connection);
            }
        }
    }

    /// Keeps a connection for the next request to the same node.
    pub(super) fn put(self: &Rc<Self>, address: &NodeAddress, connection: PeerConnection) {
        let since = Instant::now();
        self.idle
            .borrow_mut()
            .entry(address.clone())
            .or_default()
            .push(IdleConnection { connection, since });
        let mut task = self.cleanup_task.borrow_mut();
        if task.as_ref().is_none_or(JoinHandle::is_finished) {
            *task = Some(spawn_local(Rc::clone(self).close_unused()));
        }
    }

    /// Closes connections that cannot be used any more, until none is left.
    async fn close_unused(self: Rc<Self>) {
        while !self.idle.borrow().is_empty() {
            sleep(CLEANUP_INTERVAL).await;
            self.idle.borrow_mut().retain(|_, connections| {
                connections.retain_mut(IdleConnection::is_usable);
                !connections.is_empty()
            });
        }
    }
}
