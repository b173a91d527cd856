//! Connects the nodes of a test cluster. Each link between them can be broken separately.
//!
//! A *link* leads from one node to another and carries the connections that the first node opens.
//! So each pair of nodes has two links. The addresses that nodes know of each other belong to the
//! [`TestNetwork`]. It recognises the sender by the name in the first frame of a connection.
//!
//! ```text
//!   node 0 ──┐                    ┌─ link 0 → 2 ─┐
//!            ├── proxy of node 2 ─┤              ├── internal port of node 2
//!   node 1 ──┘                    └─ link 1 → 2 ─┘
//! ```

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::Error;
use crate::fault_proxy::{self, Direction, LinkState, StreamFault, accept_connections};
use crate::ports::ReservedPort;

/// The maximum size of the first frame.
const MAX_HEAD_BYTES: usize = 8 * 1024;

/// The first byte of a TLS connection.
const TLS_HANDSHAKE: u8 = 22;

/// The time between two attempts to read a first frame that is still incomplete.
const RETRY_INTERVAL: Duration = Duration::from_millis(2);

/// Connects all nodes of a cluster through links that tests can disrupt.
#[derive(Debug)]
pub struct TestNetwork {
    listeners: Vec<NodeListener>,
}

/// The proxy through which the other nodes reach one node.
#[derive(Debug)]
struct NodeListener {
    address: SocketAddr,
    accepts_connections: watch::Sender<bool>,
    listening: watch::Receiver<bool>,
    /// The links by the number of the sender. Connections of unknown senders use the node's own
    /// number.
    links: Arc<Vec<watch::Sender<LinkState>>>,
    _port: ReservedPort,
}

impl TestNetwork {
    /// Creates the links between nodes, given by name and listening address (`host:port`).
    ///
    /// # Errors
    /// If no port is free, or if no thread can be started.
    pub async fn between(nodes: &[(String, String)]) -> Result<Self, Error> {
        let names: Vec<String> = nodes.iter().map(|(name, _)| name.clone()).collect();
        let mut fronts = Vec::new();
        for (number, (_, listens)) in nodes.iter().enumerate() {
            fronts.push(NodeListener::start(number, listens, names.clone()).await?);
        }
        Ok(Self { listeners: fronts })
    }

    /// Returns the address at which the other nodes reach a node.
    pub fn address(&self, node: usize) -> String {
        self.listeners[node].address.to_string()
    }

    /// Returns a buffer that gets all traffic between the nodes from now on.
    pub fn record(&self) -> Arc<Mutex<Vec<u8>>> {
        let recording = Arc::<Mutex<Vec<u8>>>::default();
        for link in self.listeners.iter().flat_map(|it| it.links.iter()) {
            link.send_modify(|state| state.recording = Some(Arc::clone(&recording)));
        }
        recording
    }

    /// Drops all data on the connections that `from` opens to `to`, both existing and new ones.
    pub fn drop_traffic(&self, from: usize, to: usize) {
        self.change_link(from, to, |link_state| {
            link_state.set_fault(Direction::Both, StreamFault::Drop);
        });
    }

    /// Drops the responses of `to` to the requests of `from`. The requests still arrive.
    pub fn drop_responses(&self, from: usize, to: usize) {
        self.change_link(from, to, |link_state| {
            link_state.set_fault(Direction::ToClient, StreamFault::Drop);
        });
    }

    /// Delays the requests of `from` to `to`, and the responses to them.
    pub fn delay(&self, from: usize, to: usize, by: Duration) {
        self.change_link(from, to, |link_state| {
            link_state.set_fault(Direction::Both, StreamFault::Delay(by));
        });
    }

    /// Delays the requests of `from` to `to`, but not the responses.
    pub fn delay_requests(&self, from: usize, to: usize, by: Duration) {
        self.change_link(from, to, |link_state| {
            link_state.set_fault(Direction::ToServer, StreamFault::Delay(by));
        });
    }

    /// Resets each connection that `from` opens to `to` after this number of bytes of responses.
    pub fn reset_mid_response(&self, from: usize, to: usize, after: usize) {
        self.change_link(from, to, |link_state| {
            link_state.set_fault(Direction::ToClient, StreamFault::ResetAfter(after));
        });
    }

    /// Resets the open connections between all nodes. New ones work.
    pub fn reset_connections(&self) {
        self.change_all_links(LinkState::reset_connections);
    }

    /// Drops all further data of the open connections between all nodes, like a firewall that has lost
    /// its state. New ones work.
    pub fn silence_connections(&self) {
        self.change_all_links(LinkState::silence_connections);
    }

    /// Isolates a node from all others, in both directions.
    pub fn isolate(&self, node: usize) {
        self.drop_incoming(node);
        self.drop_outgoing(node);
    }

    /// Drops the requests of the other nodes to a node. The node's own requests still arrive.
    pub fn drop_incoming(&self, node: usize) {
        for other in self.other_nodes(node) {
            self.drop_traffic(other, node);
        }
    }

    /// Drops the requests of a node to the others. Their requests to the node still arrive.
    pub fn drop_outgoing(&self, node: usize) {
        for other in self.other_nodes(node) {
            self.drop_traffic(node, other);
        }
    }

    /// Drops all traffic between two groups of nodes.
    pub fn split(&self, some: &[usize], rest: &[usize]) {
        for one in some {
            for other in rest {
                self.drop_traffic(*one, *other);
                self.drop_traffic(*other, *one);
            }
        }
    }

    /// Resets the open connections to a node and refuses new ones, as if its process had ended. The
    /// fault is active when this returns.
    pub async fn refuse_connections(&self, node: usize) {
        let listener = &self.listeners[node];
        listener.accepts_connections.send_replace(false);
        listener.wait_until_listening(false).await;
        for link in listener.links.iter() {
            link.send_modify(LinkState::reset_connections);
        }
    }

    /// Accepts connections to a node again.
    pub async fn accept_connections(&self, node: usize) {
        let listener = &self.listeners[node];
        listener.accepts_connections.send_replace(true);
        listener.wait_until_listening(true).await;
    }

    /// Ends the faults of all links between the nodes. Nodes that refuse connections continue to do
    /// so.
    pub fn heal(&self) {
        self.change_all_links(|link_state| {
            link_state.set_fault(Direction::Both, StreamFault::None)
        });
    }

    fn change_all_links(&self, change: fn(&mut LinkState)) {
        for link in self
            .listeners
            .iter()
            .flat_map(|listener| listener.links.iter())
        {
            link.send_modify(change);
        }
    }

    fn change_link(&self, from: usize, to: usize, change: impl FnOnce(&mut LinkState)) {
        self.listeners[to].links[from].send_modify(change);
    }

    fn other_nodes(&self, node: usize) -> impl Iterator<Item = usize> + use<> {
        (0..self.listeners.len()).filter(move |other| *other != node)
    }
}

impl NodeListener {
    async fn start(number: usize, upstream: &str, names: Vec<String>) -> Result<Self, Error> {
        let port = ReservedPort::reserve()?;
        let address = SocketAddr::from(([127, 0, 0, 1], port.number()));
        let new_link = |_| watch::Sender::new(LinkState::healthy(upstream));
        let links: Arc<Vec<_>> = Arc::new((0..names.len()).map(new_link).collect());
        let accepts = watch::Sender::new(true);
        let (listens, listening) = watch::channel(false);
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(Error::io("start a network"))?;
        let seen: Vec<_> = links.iter().map(watch::Sender::subscribe).collect();
        let senders = LinkSelector {
            names,
            unknown_sender: number,
            links: seen,
        };
        let accepting = accepts.subscribe();
        thread::Builder::new()
            .name(format!("network-{}", port.number()))
            .spawn(move || runtime.block_on(serve(address, accepting, listens, senders)))
            .map_err(Error::io("start a network"))?;
        let listener = Self {
            address,
            accepts_connections: accepts,
            listening,
            links,
            _port: port,
        };
        listener.wait_until_listening(true).await;
        Ok(listener)
    }

    async fn wait_until_listening(&self, expected: bool) {
        self.listening
            .clone()
            .wait_for(|listening| *listening == expected)
            .await
            .expect("the proxy can listen on its reserved port");
    }
}

/// Selects the link of a connection by the sender's name.
struct LinkSelector {
    names: Vec<String>,
    unknown_sender: usize,
    links: Vec<watch::Receiver<LinkState>>,
}

impl LinkSelector {
    fn select_link(&self, head: &[u8]) -> watch::Receiver<LinkState> {
        let number = parse_sender(head).and_then(|name| self.names.iter().position(|n| *n == name));
        self.links[number.unwrap_or(self.unknown_sender)].clone()
    }
}

/// Accepts connections until the [`TestNetwork`] is dropped.
async fn serve(
    address: SocketAddr,
    is_open: watch::Receiver<bool>,
    listens: watch::Sender<bool>,
    senders: LinkSelector,
) {
    let senders = Arc::new(senders);
    let accepts = |is_open: &bool| *is_open;
    accept_connections(address, is_open.clone(), accepts, listens, |client| {
        let senders = senders.clone();
        let is_open = is_open.clone();
        tokio::spawn(async move {
            let Some(head) = peek_head(&client).await else {
                return;
            };
            let forwarding = fault_proxy::forward(client, senders.select_link(&head));
            // A connection that was accepted just before the node began to refuse them is closed.
            if *is_open.borrow() {
                forwarding.await;
            }
        });
    })
    .await;
}

/// Returns the first frame of a connection without consuming it, or `None` if the
/// connection ends first. With TLS, it cannot be read, and the sender stays unknown.
async fn peek_head(client: &TcpStream) -> Option<Vec<u8>> {
    let mut head = vec![0; MAX_HEAD_BYTES];
    loop {
        let length = client.peek(&mut head).await.ok()?;
        let so_far = &head[..length];
        let is_whole = parse_sender(so_far).is_some();
        let is_tls = so_far.first() == Some(&TLS_HANDSHAKE);
        if is_whole || is_tls || length == MAX_HEAD_BYTES {
            return Some(so_far.to_vec());
        }
        if length == 0 {
            return None;
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Returns the name in the hello of a node: four bytes with its length, and a JSON object.
fn parse_sender(head: &[u8]) -> Option<String> {
    let (length, rest) = head.split_first_chunk()?;
    let json = rest.get(..u32::from_be_bytes(*length) as usize)?;
    let hello: serde_json::Value = serde_json::from_slice(json).ok()?;
    hello["sender"].as_str().map(str::to_owned)
}

#[cfg(test)]
#[path = "network_tests.rs"]
mod tests;
