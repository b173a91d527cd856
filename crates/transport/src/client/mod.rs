//! Opens connections to other nodes when they are needed, and shares them among calls.

mod connection;

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, ThreadId};
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use uuid::Uuid;

pub use connection::{Connection, DeliveryAck, Response};

use crate::frame::{CallId, Report};
use crate::handshake::{FramedStream, framed};
use crate::{
    CallError, Credentials, Failure, HANDSHAKE_TIMEOUT, Lane, Outcome, REPORT_TIMEOUT,
    SILENCE_TIMEOUT, Stream,
};

/// The time between two attempts to send the reports of a failing connection.
const RESEND_DELAY: Duration = Duration::from_millis(200);

/// How long a connection of [`Lane::Raft`] may be unresponsive before calls use a spare one. A ping would
/// tell too late: followers start an election after about 800 ms.
const RAFT_RESPONSE_TIMEOUT: Duration = Duration::from_millis(200);

/// The source of streams to other nodes.
#[async_trait]
pub trait Connector: Send + Sync + 'static {
    /// Connects to `HOST:PORT`.
    ///
    /// # Errors
    /// If the node cannot be reached, or TLS fails.
    async fn connect(&self, address: &str) -> io::Result<Box<dyn Stream>>;
}

/// The calling side of a node's transport. Clones share its connections.
#[derive(Clone)]
pub struct Client(Arc<ClientState>);

struct ClientState {
    credentials: Credentials,
    connector: Box<dyn Connector>,
    runtime: Handle,
    pool: Mutex<HashMap<Destination, Arc<Connection>>>,
    /// The cancelled calls of failing connections, until their server has confirmed them or has closed
    /// those connections. Each new connection begins with them.
    cancelled: Mutex<HashMap<CallId, Destination>>,
    next_call: AtomicU64,
    /// Each task that may still have to send a delivery acknowledgement holds a receiver.
    unflushed: watch::Sender<()>,
}

/// What the calls on one connection have in common.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Destination {
    address: String,
    lane: Lane,
    /// `None` if all threads share the connection.
    thread: Option<ThreadId>,
    /// Whether the connection stands in for one that is unresponsive.
    is_spare: bool,
}

impl Client {
    /// Creates a client. `runtime` runs the connections that all threads share, and must outlive
    /// the threads that use [`Lane::Clients`].
    pub fn new(credentials: Credentials, connector: impl Connector, runtime: Handle) -> Self {
        // A random start keeps the ids of different nodes and runs apart.
        let (_, first_call) = Uuid::new_v4().as_u64_pair();
        Self(Arc::new(ClientState {
            credentials,
            connector: Box::new(connector),
            runtime,
            pool: Mutex::default(),
            cancelled: Mutex::default(),
            next_call: AtomicU64::new(first_call),
            unflushed: watch::Sender::new(()),
        }))
    }

    /// Returns the connection for the next call to `HOST:PORT`. If the future is dropped, a
    /// handshake continues, so that calls with short deadlines get through in the end.
    ///
    /// # Errors
    /// [`CallError::NotSent`], after 3 s at the latest.
    pub async fn connect(&self, address: &str, lane: Lane) -> Result<Arc<Connection>, CallError> {
        let destination = Destination {
            address: address.to_owned(),
            lane,
            thread: (lane == Lane::Clients).then(|| thread::current().id()),
            is_spare: false,
        };
        let connection = match lane {
            Lane::Raft => self.find_responsive(destination),
            Lane::Node | Lane::Clients => self.find_or_open(destination),
        };
        connection.ready().await.map_err(CallError::NotSent)?;
        Ok(connection)
    }

    /// Closes the connections of [`Lane::Clients`] when their calls have ended, and waits until all
    /// delivery acknowledgements have arrived or have expired.
    pub async fn flush(&self) {
        for (destination, connection) in self.0.pool.lock().iter() {
            if destination.lane == Lane::Clients {
                connection.retire();
            }
        }
        self.0.unflushed.closed().await;
    }

    /// Returns a spare connection while the usual one is unresponsive. That one is kept, because the other
    /// node may only be slow, and it may not be possible to open another.
    fn find_responsive(&self, destination: Destination) -> Arc<Connection> {
        let spare = Destination {
            is_spare: true,
            ..destination.clone()
        };
        let usual = self.find_or_open(destination);
        if usual.unresponsive_for() > RAFT_RESPONSE_TIMEOUT {
            return self.find_or_open(spare);
        }
        // Whatever silences the usual connection next would silence an old spare too.
        if let Some(unused) = self.0.pool.lock().remove(&spare) {
            unused.retire();
        }
        usual
    }

    fn find_or_open(&self, destination: Destination) -> Arc<Connection> {
        let mut pool = self.0.pool.lock();
        if let Some(connection) = pool.get(&destination)
            && connection.accepts_calls()
        {
            return Arc::clone(connection);
        }
        let lane = destination.lane;
        let connection = Connection::new(self.clone(), destination.clone());
        for (&call, made_to) in self.0.cancelled.lock().iter() {
            if *made_to == destination {
                connection.cancel_foreign(call);
            }
        }
        pool.insert(destination, Arc::clone(&connection));
        drop(pool);
        let task = ConnectionTask {
            connection: Arc::clone(&connection),
            _unflushed: (lane == Lane::Clients).then(|| self.0.unflushed.subscribe()),
        };
        match lane {
            Lane::Clients => tokio::spawn(task.run()),
            Lane::Raft | Lane::Node => self.0.runtime.spawn(task.run()),
        };
        connection
    }

    /// Removes a connection that has ended, unless another one has replaced it.
    fn forget(&self, destination: &Destination) {
        let mut pool = self.0.pool.lock();
        if let Some(connection) = pool.get(destination)
            && !connection.accepts_calls()
        {
            pool.remove(destination);
        }
    }

    async fn open_stream(&self, destination: &Destination) -> Result<FramedStream, Failure> {
        let opening = async {
            let mut stream = framed(self.0.connector.connect(&destination.address).await?);
            let credentials = &self.0.credentials;
            credentials.introduce(&mut stream, destination.lane).await?;
            Ok(stream)
        };
        let opened = timeout(HANDSHAKE_TIMEOUT, opening).await;
        opened.unwrap_or(Err(Failure::Silent))
    }

    fn next_call(&self) -> CallId {
        CallId(self.0.next_call.fetch_add(1, Ordering::Relaxed))
    }

    /// Sends the reports of a failing connection on another one, for as long as the other node waits
    /// for them. Otherwise it would deliver records again that a client already has.
    fn resend(&self, destination: &Destination, reports: Vec<Report>) {
        if destination.lane != Lane::Clients || reports.is_empty() {
            return;
        }
        self.cancel_before_next_call(destination, &reports);
        let is_ack = |report: &Report| report.outcome == Outcome::Delivered;
        let has_acks = reports.iter().any(is_ack);
        let unflushed = has_acks.then(|| self.0.unflushed.subscribe());
        let client = self.clone();
        let address = destination.address.clone();
        self.0.runtime.spawn(async move {
            let resending = async {
                while client.send_reports(&address, &reports).await.is_err() {
                    sleep(RESEND_DELAY).await;
                }
            };
            let is_confirmed = timeout(REPORT_TIMEOUT, resending).await.is_ok();
            drop(unflushed);
            if !is_confirmed {
                // The server closes the old connection only after it has been silent for this long.
                sleep(SILENCE_TIMEOUT).await;
            }
            let mut cancelled = client.0.cancelled.lock();
            for report in &reports {
                cancelled.remove(&report.call);
            }
        });
    }

    /// Puts cancellations in front of the next call to their destination, which may be a repetition.
    /// Otherwise the first attempt could begin after that, and undo what the client has done since.
    fn cancel_before_next_call(&self, destination: &Destination, reports: &[Report]) {
        let pool = self.0.pool.lock();
        let mut cancelled = self.0.cancelled.lock();
        for report in reports.iter().filter(|it| it.outcome == Outcome::Cancelled) {
            cancelled.insert(report.call, destination.clone());
            if let Some(connection) = pool.get(destination) {
                connection.cancel_foreign(report.call);
            }
        }
    }

    async fn send_reports(&self, address: &str, reports: &[Report]) -> Result<(), CallError> {
        let connection = self.connect(address, Lane::Node).await?;
        connection.send_reports(reports).await
    }
}

/// The task of a connection. It closes the connection even if it is dropped with its thread.
struct ConnectionTask {
    connection: Arc<Connection>,
    _unflushed: Option<watch::Receiver<()>>,
}

impl ConnectionTask {
    async fn run(self) {
        self.connection.run().await;
    }
}

impl Drop for ConnectionTask {
    fn drop(&mut self) {
        self.connection.close();
    }
}
