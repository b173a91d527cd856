//! Sends the requests of one client to any node.

use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::timeout;

use super::received::Received;
use super::window::{Counts, SharedCounts, Window};
use crate::common::{DirectCluster, KeepAliveConnection};
use crate::queue::texts_of;

/// How long a client waits for a response before it closes its connection.
const PATIENCE: Duration = Duration::from_secs(2);

/// The end of a request, as its client sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Served {
        records: usize,
    },
    /// Status 429. A refused receive still finishes the jobs that it acknowledges.
    Refused {
        finished: usize,
    },
    /// Another status, or no response in time.
    Failed,
}

/// The body of a client's requests.
#[derive(Debug, Clone)]
pub(super) enum Body {
    /// That of a poll or a write, whose response has an offset for each record.
    Fixed(Rc<str>),
    /// That of a `POST /consume`, with the records that all clients of its group have got.
    SharedPoll(Rc<str>, Rc<Received>),
    /// That of a receive, which acknowledges the messages of the previous one.
    Receive { batch: usize, receipts: Vec<String> },
}

impl Body {
    fn text(&self) -> Rc<str> {
        match self {
            Self::Fixed(text) | Self::SharedPoll(text, _) => Rc::clone(text),
            Self::Receive { batch, receipts } => {
                format!(r#"{{"max_records":{batch},"ack":{receipts:?}}}"#).into()
            }
        }
    }

    /// Prepares the next request. Returns the records or finished jobs of a response.
    fn advance(&mut self, response: &str) -> usize {
        match self {
            Self::Fixed(_) => response.matches(r#""offset":"#).count(),
            Self::SharedPoll(_, received) => received.add(response),
            Self::Receive { receipts, .. } => {
                let received = texts_of(response, "receipt");
                *receipts = received.into_iter().map(str::to_owned).collect();
                response.matches(r#""confirmed""#).count()
            }
        }
    }
}

/// A client that repeats one kind of request, with a connection to each node that it uses.
#[derive(Debug)]
pub(super) struct LoadClient {
    path: String,
    body: Body,
    /// The number of the node that serves it without forwarding.
    pub(super) owner: usize,
    /// The number of the node that it uses with [`Route::KeptConnection`]. At first, the owner.
    pub(super) kept_node: usize,
    connections: BTreeMap<usize, KeepAliveConnection>,
}

impl LoadClient {
    pub(super) fn new(path: String, body: Body, owner: usize) -> Self {
        Self {
            path,
            body,
            owner,
            kept_node: owner,
            connections: BTreeMap::new(),
        }
    }

    /// Returns a new client of the same session, queue or topic.
    pub(super) fn sibling(&self) -> Self {
        Self::new(self.path.clone(), self.body.clone(), self.owner)
    }

    /// Sends one request to the node with this number.
    pub(super) async fn request(&mut self, cluster: &DirectCluster, node: usize) -> Outcome {
        match timeout(PATIENCE, self.exchange(cluster, node)).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) | Err(_) => Outcome::Failed,
        }
    }

    async fn exchange(&mut self, cluster: &DirectCluster, node: usize) -> io::Result<Outcome> {
        // The future owns the connection meanwhile, so a timeout closes it.
        let mut connection = match self.connections.remove(&node) {
            Some(connection) => connection,
            None => KeepAliveConnection::try_open(&cluster.clients()[node]).await?,
        };
        let status = connection.send_post(&self.path, &self.body.text()).await?;
        let status = status.to_owned();
        let response = str::from_utf8(connection.body()).map_err(io::Error::other)?;
        let outcome = match status.as_slice() {
            b"200" => Outcome::Served {
                records: self.body.advance(response),
            },
            b"429" if response.contains("ack_results") => Outcome::Refused {
                finished: self.body.advance(response),
            },
            b"429" => Outcome::Refused { finished: 0 },
            _ => Outcome::Failed,
        };
        if connection.stays_open() {
            self.connections.insert(node, connection);
        }
        Ok(outcome)
    }
}

/// The nodes to which a client sends its requests.
#[derive(Debug, Clone, Copy)]
pub(super) enum Route {
    /// Each request goes to the next node, as behind an Ingress.
    RoundRobin,
    /// Each client stays on one node, as behind a Kubernetes Service.
    KeptConnection,
}

/// Lets each client send one request after another until the end of the window.
pub(super) async fn run_without_pause(
    cluster: &DirectCluster,
    clients: &mut [LoadClient],
    route: Route,
    window: Window,
) -> Counts {
    let counts = SharedCounts::default();
    let run = async |(number, client): (usize, &mut LoadClient)| {
        let mut turn = number;
        while !window.has_ended() {
            turn += 1;
            let node = match route {
                Route::RoundRobin => turn,
                Route::KeptConnection => client.kept_node,
            };
            let outcome = client.request(cluster, node % cluster.nodes().len()).await;
            if window.is_open() {
                counts.borrow_mut().add(outcome);
            }
        }
        client.connections.clear();
    };
    let running: FuturesUnordered<_> = clients.iter_mut().enumerate().map(run).collect();
    running.count().await;
    counts.into_inner()
}
