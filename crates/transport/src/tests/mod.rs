//! Tests a client and a server on a paused clock, with connections in memory that can fail.

mod calls;
mod faults;
mod protocol;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf, duplex, split};
use tokio::runtime::Handle;
use tokio::sync::{SetOnce, mpsc};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::*;

const SOCKET_BYTES: usize = 64 << 10;
const MAX_CALLS: usize = 50;
const LARGE_BYTES: usize = 4 << 20;

/// The way to one server. Clones share it.
#[derive(Clone)]
struct Network {
    server: Server,
    runtime: Handle,
    calls: mpsc::Sender<(Request, Responder)>,
    wires: Arc<Mutex<Vec<Arc<Wire>>>>,
    /// If set, the connections of [`Lane::Node`] are not served.
    loses_node_lane: Arc<SetOnce<()>>,
}

/// The faults and the traffic of one connection.
#[derive(Default)]
struct Wire {
    silenced: SetOnce<()>,
    broken: SetOnce<()>,
    /// If set, the wire breaks for the client at its next call, which reaches the server this much later.
    breaks_with_delay: SetOnce<Duration>,
    retired: SetOnce<()>,
    closed: SetOnce<()>,
    bytes: AtomicUsize,
    packets: AtomicUsize,
}

impl Wire {
    async fn copy(&self, from: &mut ReadHalf<DuplexStream>, to: &mut WriteHalf<DuplexStream>) {
        let mut packet = vec![0; SOCKET_BYTES];
        loop {
            let length = from.read(&mut packet).await.unwrap();
            if self.silenced.initialized() {
                return std::future::pending().await;
            }
            if length == 0 || to.write_all(&packet[..length]).await.is_err() {
                return to.shutdown().await.unwrap();
            }
            if length > MAX_INLINE_BYTES {
                // The bandwidth is limited.
                sleep(Duration::from_millis(1)).await;
            }
            self.bytes.fetch_add(length, Ordering::Relaxed);
            self.packets.fetch_add(1, Ordering::Relaxed);
        }
    }

    async fn relay(self: Arc<Self>, client: DuplexStream, server: DuplexStream) {
        let (mut from_client, mut to_client) = split(client);
        let (mut from_server, mut to_server) = split(server);
        let requests = self.copy(&mut from_client, &mut to_server);
        let responses = self.copy(&mut from_server, &mut to_client);
        let delay = tokio::select! {
            biased;
            _ = self.broken.wait() => return,
            delay = self.breaks_with_delay.wait() => *delay,
            _ = futures::future::join(requests, responses) => return,
        };
        let mut packet = vec![0; SOCKET_BYTES];
        let length = from_client.read(&mut packet).await.unwrap();
        drop((from_client, to_client));
        sleep(delay).await;
        to_server.write_all(&packet[..length]).await.unwrap();
    }
}

impl Network {
    async fn serve(self, stream: DuplexStream, wire: Arc<Wire>) {
        if let Some(accepted) = self.server.accept(stream).await
            && !(accepted.lane() == Lane::Node && self.loses_node_lane.initialized())
        {
            let on_call = |request, responder| self.calls.try_send((request, responder)).unwrap();
            let retire = async { *wire.retired.wait().await };
            accepted.serve(on_call, retire).await;
        }
        wire.closed.set(()).unwrap();
    }
}

#[async_trait]
impl Connector for Network {
    async fn connect(&self, _: &str) -> io::Result<Box<dyn Stream>> {
        let (client, near) = duplex(SOCKET_BYTES);
        let (far, server) = duplex(SOCKET_BYTES);
        let wire = Arc::<Wire>::default();
        self.wires.lock().push(Arc::clone(&wire));
        self.runtime.spawn(Arc::clone(&wire).relay(near, far));
        self.runtime.spawn(self.clone().serve(server, wire));
        Ok(Box::new(client))
    }
}

fn credentials(cluster: &str, secrets: &[&str]) -> Credentials {
    let name = "entry".parse().unwrap();
    Credentials::new(cluster.to_owned(), name, secrets.iter().copied())
}

/// A client and a server.
struct Pair {
    client: Client,
    network: Network,
    served: mpsc::Receiver<(Request, Responder)>,
}

type Calling = JoinHandle<Result<Response, CallError>>;

impl Pair {
    fn new() -> Self {
        let same = credentials("sluice", &["key"]);
        Self::with_credentials(same.clone(), same)
    }

    fn with_credentials(of_client: Credentials, of_server: Credentials) -> Self {
        let (calls, served) = mpsc::channel(1_000);
        let network = Network {
            server: Server::new(of_server, MAX_CALLS),
            runtime: Handle::current(),
            calls,
            wires: Arc::default(),
            loses_node_lane: Arc::default(),
        };
        Self {
            client: Client::new(of_client, network.clone(), Handle::current()),
            network,
            served,
        }
    }

    fn first_wire(&self) -> Arc<Wire> {
        Arc::clone(&self.network.wires.lock()[0])
    }

    fn call(&self, lane: Lane, body: Bytes) -> Calling {
        let client = self.client.clone();
        tokio::spawn(async move {
            client
                .connect("owner", lane)
                .await?
                .call(b"head", vec![body])
                .await
        })
    }

    /// Makes a call, and waits until the server has it.
    async fn open_call(&mut self, lane: Lane) -> (Calling, Responder) {
        let calling = self.call(lane, Bytes::new());
        (calling, self.served.recv().await.unwrap().1)
    }

    /// Returns a tracked response of this size, and the outcome that the server gets for it.
    async fn tracked_response(&mut self, bytes: usize) -> (Response, JoinHandle<Outcome>) {
        let (calling, responder) = self.open_call(Lane::Clients).await;
        let outcome = tokio::spawn(responder.respond_tracked(b"", vec![vec![7; bytes].into()]));
        (calling.await.unwrap().unwrap(), outcome)
    }

    async fn unacknowledged(&mut self) -> (DeliveryAck, JoinHandle<Outcome>) {
        let (response, outcome) = self.tracked_response(10).await;
        (response.read().await.unwrap().1.unwrap(), outcome)
    }

    async fn assert_serves(&mut self, lane: Lane) {
        let (calling, responder) = self.open_call(lane).await;
        responder.respond(b"done", Vec::new()).await;
        assert_eq!(calling.await.unwrap().unwrap().head(), b"done");
    }
}
