//! Carries forwarded requests over the real transport, and through a proxy that resets connections.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::join;
use serde::{Deserialize, Serialize};
use sluice_transport::{
    CallError, Client, Connector, Credentials, Lane, Request as IncomingCall, Responder, Server,
    Stream,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, copy, duplex, sink, split};
use tokio::runtime::Handle;
use tokio::time::sleep;

use crate::chance;
use crate::network::{self, ConnectionError, address, network, number_at};
use crate::node::{Node, name};
use crate::requests::{Request, Response, serve};

const SOCKET_BYTES: usize = 64 << 10;
const MAX_CALLS: usize = 1_000;

/// How long the proxy holds a request back. It is shorter than the silence after which the owner
/// closes the connection.
const PROXY_DELAY: Duration = Duration::from_secs(4);

/// A forwarded request, as the head of its call.
#[derive(Serialize, Deserialize)]
struct Forwarded {
    entry: usize,
    request: Request,
    elapsed: Duration,
}

/// Both sides of a node's transport.
pub(crate) struct NodeTransport {
    number: usize,
    client: Client,
    server: Server,
}

impl NodeTransport {
    pub(crate) fn new(number: usize) -> Self {
        let credentials = Credentials::new("simulation".to_owned(), name(number), ["secret"]);
        Self {
            number,
            client: Client::new(credentials.clone(), Proxy, Handle::current()),
            server: Server::new(credentials, MAX_CALLS),
        }
    }

    /// Forwards a request that has already taken `elapsed`.
    pub(crate) async fn send(
        &self,
        to: usize,
        request: Request,
        elapsed: Duration,
    ) -> Result<Response, ConnectionError> {
        let forwarded = Forwarded {
            entry: self.number,
            request,
            elapsed,
        };
        let head = serde_json::to_vec(&forwarded).unwrap();
        let connection = self.client.connect(&address(to), Lane::Clients).await?;
        let response = connection.call(&head, Vec::new()).await?;
        Ok(serde_json::from_slice(response.head()).unwrap())
    }
}

impl From<CallError> for ConnectionError {
    fn from(error: CallError) -> Self {
        match error {
            CallError::NotSent(_) => Self::Refused,
            CallError::NoResponse(_) => Self::Reset,
        }
    }
}

async fn serve_connection(node: Arc<Node>, stream: DuplexStream) {
    let Some(connection) = node.peers.transport.server.accept(stream).await else {
        return;
    };
    let on_call = |call, responder| {
        tokio::spawn(serve_call(node.clone(), call, responder));
    };
    connection.serve(on_call, std::future::pending()).await;
}

async fn serve_call(node: Arc<Node>, call: IncomingCall, mut responder: Responder) {
    let forwarded: Forwarded = serde_json::from_slice(&call.head).unwrap();
    let entry = Some(forwarded.entry);
    let response = tokio::select! {
        biased;
        () = responder.cancelled() => return,
        response = serve(&node, forwarded.request, entry, forwarded.elapsed) => response,
    };
    let head = serde_json::to_vec(&response).unwrap();
    responder.respond(&head, Vec::new()).await;
}

/// A proxy between the nodes, such as a sidecar.
struct Proxy;

#[async_trait]
impl Connector for Proxy {
    async fn connect(&self, address: &str) -> io::Result<Box<dyn Stream>> {
        let node = network().nodes.get(&number_at(address)).cloned();
        let node = node.ok_or(io::ErrorKind::ConnectionRefused)?;
        let (at_entry, to_entry) = duplex(SOCKET_BYTES);
        let (to_owner, at_owner) = duplex(SOCKET_BYTES);
        network::spawn(relay(to_entry, to_owner));
        node.runtime.clone().spawn(serve_connection(node, at_owner));
        Ok(Box::new(at_entry))
    }
}

/// Passes bytes on. At some seeks, it resets the connection of the entry node, and later passes on
/// what it has already read.
async fn relay(entry: DuplexStream, owner: DuplexStream) {
    let (mut from_entry, mut to_entry) = split(entry);
    let (mut from_owner, mut to_owner) = split(owner);
    let requests = async {
        let mut buffer = vec![0; SOCKET_BYTES];
        loop {
            let length = from_entry.read(&mut buffer).await.ok()?;
            let packet = &buffer[..length];
            if has_seek(packet) && chance(2) {
                return Some(packet.to_vec());
            }
            if packet.is_empty() || to_owner.write_all(packet).await.is_err() {
                return None;
            }
        }
    };
    let held_back = tokio::select! {
        held_back = requests => held_back,
        _ = copy(&mut from_owner, &mut to_entry) => None,
    };
    drop((from_entry, to_entry));
    let Some(packet) = held_back else {
        return;
    };
    let passing_on = async {
        sleep(PROXY_DELAY).await;
        to_owner.write_all(&packet).await.unwrap();
        network().late_seeks += 1;
    };
    // The owner must not see the reset, or it would drop the call.
    let _ = join(passing_on, copy(&mut from_owner, &mut sink())).await;
}

fn has_seek(packet: &[u8]) -> bool {
    const SEEK: &[u8] = b"\"Seek\"";
    packet.windows(SEEK.len()).any(|bytes| bytes == SEEK)
}
