//! Runs a TCP proxy that simulates network faults between any two processes.
//!
//! | fault | what client and server see |
//! |---|---|
//! | [`FaultProxy::reset_connections`] | all connections are reset once; new ones work |
//! | [`FaultProxy::refuse_connections`] | connections are reset and new ones refused, as by a dead process |
//! | [`FaultProxy::cut_client`] | the connections of one client are reset, and no new ones can be made |
//! | [`FaultProxy::stall`] | no data arrives; it is delivered after healing, as TCP does it |
//! | [`FaultProxy::drop_traffic`] | no data arrives; it is lost, and healing resets the connection |
//! | [`FaultProxy::delay`] | all data arrives later, in order |
//!
//! The last three work in one direction or in both. A fault lasts until [`FaultProxy::heal`].

mod accepting;
mod forwarding;
mod link_state;
#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::thread;
use std::time::Duration;

use tokio::sync::watch;

use crate::Error;
use crate::ports::ReservedPort;
pub(crate) use accepting::accept_connections;
pub(crate) use forwarding::forward;
pub use link_state::Direction;
pub(crate) use link_state::{LinkState, StreamFault};

/// Forwards TCP connections to a server and simulates network faults. It keeps its port during all
/// faults.
///
/// It runs in its own thread, so a test that blocks does not stop the traffic.
#[derive(Debug)]
pub struct FaultProxy {
    address: SocketAddr,
    state: watch::Sender<LinkState>,
    listening: watch::Receiver<bool>,
    connections: watch::Receiver<usize>,
    _port: ReservedPort,
}

impl FaultProxy {
    /// Starts a proxy for the server at `upstream` (`host:port`). The server need not run yet.
    ///
    /// # Errors
    /// If no port is free, or if no thread can be started.
    pub async fn start(upstream: &str) -> Result<Self, Error> {
        Self::start_at(ReservedPort::reserve()?, upstream).await
    }

    /// Starts a proxy like [`start`](Self::start), but listens on a port that was reserved before.
    ///
    /// # Errors
    /// If the proxy cannot be started.
    pub async fn start_at(port: ReservedPort, upstream: &str) -> Result<Self, Error> {
        let address = SocketAddr::from(([127, 0, 0, 1], port.number()));
        let (state, state_receiver) = watch::channel(LinkState::healthy(upstream));
        let (listens, listening) = watch::channel(false);
        let (counter, connections) = watch::channel(0);
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(Error::io("start a proxy"))?;
        thread::Builder::new()
            .name(format!("proxy-{}", port.number()))
            .spawn(move || runtime.block_on(serve(address, state_receiver, listens, counter)))
            .map_err(Error::io("start a proxy"))?;
        let proxy = Self {
            address,
            state,
            listening,
            connections,
            _port: port,
        };
        proxy.wait_until_listening(true).await;
        Ok(proxy)
    }

    /// Returns the address that clients connect to.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    pub fn connection_count(&self) -> usize {
        *self.connections.borrow()
    }

    /// Forwards new connections to another server.
    pub fn redirect(&self, upstream: &str) {
        self.change_state(|link_state| upstream.clone_into(&mut link_state.upstream));
    }

    /// Resets all open connections. New connections work, unless another fault is active.
    pub fn reset_connections(&self) {
        self.change_state(LinkState::reset_connections);
    }

    /// Resets all connections and refuses new ones. The fault is active when this returns.
    pub async fn refuse_connections(&self) {
        self.change_state(|link_state| {
            link_state.accepts_connections = false;
            link_state.reset_connections();
        });
        self.wait_until_listening(false).await;
    }

    /// Resets the connections whose first bytes contain this text, and refuses new ones. All other
    /// connections stay open. The first request of a Kafka client contains its `client.id`.
    pub async fn cut_client(&self, text: &str) {
        self.change_state(|link_state| {
            link_state.accepts_connections = false;
            link_state.cut_client = Some(text.to_owned());
        });
        self.wait_until_listening(false).await;
    }

    /// Holds back all data of the proxy's connections in this direction. It is delivered after
    /// healing.
    pub fn stall(&self, direction: Direction) {
        self.set_fault(direction, StreamFault::Stall);
    }

    /// Drops all data of the proxy's connections in this direction. A connection that has lost data
    /// is reset on healing, because a real TCP stream never has a gap.
    pub fn drop_traffic(&self, direction: Direction) {
        self.set_fault(direction, StreamFault::Drop);
    }

    /// Delays all data of the proxy's connections in this direction by `by`.
    pub fn delay(&self, direction: Direction, by: Duration) {
        self.set_fault(direction, StreamFault::Delay(by));
    }

    /// Ends all network faults of the proxy. New connections are accepted when this returns.
    pub async fn heal(&self) {
        self.change_state(|link_state| {
            link_state.accepts_connections = true;
            link_state.cut_client = None;
            link_state.set_fault(Direction::Both, StreamFault::None);
        });
        self.wait_until_listening(true).await;
    }

    fn set_fault(&self, direction: Direction, fault: StreamFault) {
        self.change_state(|link_state| link_state.set_fault(direction, fault));
    }

    fn change_state(&self, change: impl FnOnce(&mut LinkState)) {
        self.state.send_modify(change);
    }

    async fn wait_until_listening(&self, expected: bool) {
        self.listening
            .clone()
            .wait_for(|listening| *listening == expected)
            .await
            .expect("the proxy can listen on its reserved port");
    }
}

/// Accepts connections until the [`FaultProxy`] is dropped.
async fn serve(
    address: SocketAddr,
    state: watch::Receiver<LinkState>,
    listens: watch::Sender<bool>,
    connections: watch::Sender<usize>,
) {
    let accepts = |link_state: &LinkState| link_state.accepts_connections;
    accept_connections(address, state.clone(), accepts, listens, |client| {
        let connections = connections.clone();
        let forwarding = forward(client, state.clone());
        tokio::spawn(async move {
            connections.send_modify(|open| *open += 1);
            forwarding.await;
            connections.send_modify(|open| *open -= 1);
        });
    })
    .await;
}
