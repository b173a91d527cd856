//! Runs a proxy that changes the responses of a real broker or holds requests back, for faults that
//! a test cannot cause in the broker itself.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{fmt, io, iter, mem, thread};

use bytes::{Buf, Bytes, BytesMut};
use kacrab_protocol::ProtocolError;
use kacrab_protocol::frame::decode_response_envelope;
use kacrab_protocol::generated::produce_response::TopicProduceResponse;
use kacrab_protocol::generated::{
    ApiKey, ApiVersionsResponseData, FetchResponseData, FindCoordinatorResponseData,
    ListOffsetsResponseData, MetadataResponseData, ProduceResponseData,
};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::Instant;

use super::held_request::{HeldRequest, Hold, Trigger};
use super::produce_frame::{ProduceFrame, RecordedProduce};
use crate::Error;

/// How much of a request [`RewritingProxy::hold_within_request`] reads.
const REQUEST_START_BYTES: usize = 512;

/// A response of Kafka that a [`RewritingProxy`] can change.
pub trait KafkaResponse: Sized {
    /// The request to which it belongs.
    const KEY: ApiKey;

    /// Reads the body of a response.
    ///
    /// # Errors
    /// If it is not valid in this version.
    fn decode(body: &mut Bytes, version: i16) -> Result<Self, ProtocolError>;

    /// Writes the body of a response.
    ///
    /// # Errors
    /// If a field is set that this version does not have.
    fn encode(&self, buffer: &mut BytesMut, version: i16) -> Result<(), ProtocolError>;
}

macro_rules! kafka_responses {
    ($($key:ident: $response:ident,)*) => {$(
        impl KafkaResponse for $response {
            const KEY: ApiKey = ApiKey::$key;

            fn decode(body: &mut Bytes, version: i16) -> Result<Self, ProtocolError> {
                Self::read(body, version)
            }

            fn encode(&self, buffer: &mut BytesMut, version: i16) -> Result<(), ProtocolError> {
                self.write(buffer, version)
            }
        }
    )*};
}

kafka_responses! {
    ApiVersions: ApiVersionsResponseData,
    Fetch: FetchResponseData,
    FindCoordinator: FindCoordinatorResponseData,
    ListOffsets: ListOffsetsResponseData,
    Metadata: MetadataResponseData,
    Produce: ProduceResponseData,
}

/// Changes the frame of a response, given its API key and version.
type Rewrite = Box<dyn FnMut(i16, i16, Bytes) -> Result<Bytes, ProtocolError> + Send>;

#[derive(Default)]
struct Rewrites {
    /// Replace the broker's port with the proxy's.
    addresses: Vec<Rewrite>,
    faults: Vec<Rewrite>,
    triggers: Triggers,
    /// These see only the start of a request.
    start_triggers: Triggers,
    /// `None` until a test asks for them.
    produce_requests: Option<Vec<RecordedProduce>>,
    connection_attempts: usize,
    /// The shortest time between two accepted connections.
    connection_interval: Duration,
    last_accepted: Option<Instant>,
}

impl Rewrites {
    fn admit_connection(&mut self) -> bool {
        self.connection_attempts += 1;
        let is_admitted =
            (self.last_accepted).is_none_or(|at| at.elapsed() >= self.connection_interval);
        if is_admitted {
            self.last_accepted = Some(Instant::now());
        }
        is_admitted
    }

    fn record(&mut self, request: &Bytes) {
        if let Some(recorded) = &mut self.produce_requests {
            let produce = ProduceFrame::decode(request).expect("the request is valid");
            recorded.extend(produce.as_ref().map(ProduceFrame::record));
        }
    }
}

#[derive(Default)]
struct Triggers(Vec<Trigger>);

impl Triggers {
    fn fire(&mut self, request: &[u8]) -> Option<Hold> {
        self.0.retain(Trigger::is_armed);
        self.0.iter().find_map(|one| one.fire(request))
    }
}

/// A request to which the broker has not responded yet.
struct PendingRequest {
    key: i16,
    version: i16,
    /// The part of the response for the topics that the proxy has taken out of a Produce request.
    refusals: Vec<TopicProduceResponse>,
}

/// Stands in front of a Kafka with one broker and without TLS, also the shared one. A client that
/// starts at [`bootstrap`](Self::bootstrap) makes all its connections through the proxy.
pub struct RewritingProxy {
    port: u16,
    rewrites: Arc<Mutex<Rewrites>>,
    _stop_on_drop: oneshot::Sender<()>,
}

impl RewritingProxy {
    /// Starts a proxy, in its own thread, for the broker at `upstream` (`127.0.0.1:port`).
    ///
    /// # Errors
    /// If no port is free, or if no thread can be started.
    pub fn start(upstream: &str) -> Result<Self, Error> {
        Self::spawn(upstream.to_owned(), advertise).map_err(Error::io("start a proxy"))
    }

    /// Starts a proxy that leaves the addresses of brokers as they are.
    pub(super) fn start_transparent(upstream: &str) -> Result<Self, Error> {
        Self::spawn(upstream.to_owned(), |_| Vec::new()).map_err(Error::io("start a proxy"))
    }

    /// Starts a proxy that clients reach through another one, and gives them that one's `port`.
    pub(super) fn start_behind(port: u16, upstream: &str) -> Result<Self, Error> {
        let addresses = |_| {
            let mut rewrites = advertise(port.into());
            rewrites.extend(advertise_new_leaders(port.into()));
            rewrites
        };
        Self::spawn(upstream.to_owned(), addresses).map_err(Error::io("start a proxy"))
    }

    fn spawn(upstream: String, addresses: impl FnOnce(i32) -> Vec<Rewrite>) -> io::Result<Self> {
        let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
        listener.set_nonblocking(true)?;
        let port = listener.local_addr()?.port();
        let rewrites = Arc::new(Mutex::new(Rewrites {
            addresses: addresses(port.into()),
            ..Rewrites::default()
        }));
        let (stop, stopped) = oneshot::channel();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let shared = Arc::clone(&rewrites);
        let serve = async move {
            let listener = TcpListener::from_std(listener).expect("a runtime runs");
            while let Ok((client, _)) = listener.accept().await {
                if lock(&shared).admit_connection() {
                    tokio::spawn(forward(client, upstream.clone(), Arc::clone(&shared)));
                }
            }
        };
        thread::Builder::new()
            .name(format!("proxy-{port}"))
            .spawn(move || {
                runtime.spawn(serve);
                runtime.block_on(stopped)
            })?;
        Ok(Self {
            port,
            rewrites,
            _stop_on_drop: stop,
        })
    }

    /// Returns the address that clients connect to.
    pub fn bootstrap(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Calls `change` with every response of its type until [`heal`](Self::heal), after the changes
    /// that were added before.
    pub fn rewrite<A: KafkaResponse>(&self, change: impl FnMut(&mut A) + Send + 'static) {
        lock(&self.rewrites).faults.push(rewrite(change));
    }

    /// Holds back the next request that has this API key (any, if `None`) and contains this text,
    /// such as a client id, a group or a topic. Every request contains the empty text.
    pub fn hold_request(&self, key: impl Into<Option<ApiKey>>, containing: &str) -> HeldRequest {
        let held = HeldRequest::new(key.into(), containing);
        self.arm(&held);
        held
    }

    pub(super) fn arm(&self, held: &HeldRequest) {
        lock(&self.rewrites).triggers.0.push(held.trigger());
    }

    /// Holds a request like [`hold_request`](Self::hold_request), but stops reading after its first
    /// 512 bytes, which must contain the text. The client cannot send the end of a large request.
    pub fn hold_within_request(&self, key: ApiKey, containing: &str) -> HeldRequest {
        let held = HeldRequest::new(Some(key), containing);
        lock(&self.rewrites).start_triggers.0.push(held.trigger());
        held
    }

    /// Records the Produce requests from now on, and forgets earlier ones.
    pub fn record_produce_requests(&self) {
        lock(&self.rewrites).produce_requests = Some(Vec::new());
    }

    /// Returns the recorded requests, in the order in which they have reached the proxy.
    pub fn produce_requests(&self) -> Vec<RecordedProduce> {
        let recorded = lock(&self.rewrites).produce_requests.clone();
        recorded.unwrap_or_default()
    }

    /// Accepts this many new connections a second from now on, and closes the others at once.
    pub fn limit_connections(&self, per_second: u32) {
        lock(&self.rewrites).connection_interval = Duration::from_secs(1) / per_second;
    }

    /// Returns how often clients have connected, including the connections above the limit.
    pub fn connection_attempts(&self) -> usize {
        lock(&self.rewrites).connection_attempts
    }

    /// Removes all changes.
    pub fn heal(&self) {
        lock(&self.rewrites).faults.clear();
    }
}

impl fmt::Debug for RewritingProxy {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "RewritingProxy({})", self.port)
    }
}

fn advertise(port: i32) -> Vec<Rewrite> {
    let brokers = rewrite(move |response: &mut MetadataResponseData| {
        for broker in &mut response.brokers {
            broker.port = port;
        }
    });
    let coordinators = rewrite(move |response: &mut FindCoordinatorResponseData| {
        let listed = response
            .coordinators
            .iter_mut()
            .map(|found| &mut found.port);
        for advertised in listed.chain([&mut response.port]) {
            if *advertised > 0 {
                *advertised = port;
            }
        }
    });
    vec![brokers, coordinators]
}

/// With an error about a partition, a broker can send the address of its leader (KIP-951). A client
/// that got the real one would escape all faults of the proxy.
fn advertise_new_leaders(port: i32) -> Vec<Rewrite> {
    let of_fetch = rewrite(move |response: &mut FetchResponseData| {
        for leader in &mut response.node_endpoints {
            leader.port = port;
        }
    });
    let of_produce = rewrite(move |response: &mut ProduceResponseData| {
        for leader in &mut response.node_endpoints {
            leader.port = port;
        }
    });
    vec![of_fetch, of_produce]
}

fn rewrite<A: KafkaResponse>(mut change: impl FnMut(&mut A) + Send + 'static) -> Rewrite {
    Box::new(move |key, version, frame| {
        if key != A::KEY as i16 {
            return Ok(frame);
        }
        let mut body = decode_response_envelope(A::KEY, version, frame.clone())?.body;
        let mut changed = BytesMut::from(&frame[..frame.len() - body.len()]);
        let mut response = A::decode(&mut body, version)?;
        change(&mut response);
        response.encode(&mut changed, version)?;
        Ok(changed.freeze())
    })
}

/// Forwards a connection. Its two sides end separately, so that a held request can reach the broker
/// after the client has gone.
async fn forward(
    client: TcpStream,
    upstream: String,
    rewrites: Arc<Mutex<Rewrites>>,
) -> io::Result<()> {
    let broker = TcpStream::connect(upstream).await?;
    client.set_nodelay(true)?;
    broker.set_nodelay(true)?;
    let (request_sender, requests) = mpsc::channel(64);
    let (response_sender, responses) = mpsc::channel(1);
    let reset_client = Notify::new();
    let (client_end, broker_end) = tokio::join!(
        serve_client(client, request_sender, responses, &reset_client, &rewrites),
        serve_broker(broker, requests, response_sender, &reset_client, &rewrites),
    );
    client_end.and(broker_end)
}

async fn serve_client(
    mut client: TcpStream,
    requests: mpsc::Sender<Bytes>,
    mut responses: mpsc::Receiver<Bytes>,
    reset: &Notify,
    rewrites: &Mutex<Rewrites>,
) -> io::Result<()> {
    let (mut from_client, mut to_client) = client.split();
    let reading = async {
        loop {
            let request = read_request(&mut from_client, reset, rewrites).await?;
            lock(rewrites).record(&request);
            // After the broker has closed the connection, its last responses are still written.
            let _ = requests.send(request).await;
        }
    };
    let writing = async {
        while let Some(frame) = responses.recv().await {
            write_frame(&mut to_client, &frame).await?;
        }
        Ok(())
    };
    tokio::select! {
        biased;
        () = reset.notified() => {}
        ended = reading => return ended,
        ended = writing => return ended,
    }
    // Closing with a zero linger time sends RST.
    client.set_zero_linger()
}

async fn serve_broker(
    mut broker: TcpStream,
    mut requests: mpsc::Receiver<Bytes>,
    responses: mpsc::Sender<Bytes>,
    reset_client: &Notify,
    rewrites: &Mutex<Rewrites>,
) -> io::Result<()> {
    let (mut from_broker, mut to_broker) = broker.split();
    // By correlation id.
    let pending = watch::Sender::new(HashMap::<i32, PendingRequest>::new());
    let writing = async {
        while let Some(first) = requests.recv().await {
            let hold = lock(rewrites).triggers.fire(&first);
            let mut frames = vec![first];
            let mut refusals = Vec::new();
            if let Some(hold) = &hold {
                hold.wait_for_release(reset_client).await;
                frames.extend(iter::from_fn(|| requests.try_recv().ok()));
                if let Some(text) = hold.refused_topics() {
                    let decoded = ProduceFrame::decode(&frames[0]).map_err(io::Error::other)?;
                    let mut produce = decoded.expect("only a Produce request is refused");
                    refusals = produce.refuse_topics(text);
                    frames[0] = produce.encode().map_err(io::Error::other)?;
                }
            }
            for frame in frames {
                let mut header = frame.clone();
                let request = PendingRequest {
                    key: header.get_i16(),
                    version: header.get_i16(),
                    refusals: mem::take(&mut refusals),
                };
                pending.send_modify(|all| {
                    all.insert(header.get_i32(), request);
                });
                write_frame(&mut to_broker, &frame).await?;
            }
            if hold.is_some() {
                let _ = pending.subscribe().wait_for(HashMap::is_empty).await;
            }
        }
        Ok(())
    };
    let reading = async {
        loop {
            let mut frame = read_frame(&mut from_broker).await?;
            let mut request = None;
            pending.send_modify(|all| request = all.remove(&frame.clone().get_i32()));
            let PendingRequest {
                key,
                version,
                mut refusals,
            } = request.expect("the broker answers a request");
            if !refusals.is_empty() {
                let mut add_refusals = rewrite(move |response: &mut ProduceResponseData| {
                    response.responses.append(&mut refusals);
                });
                frame = add_refusals(key, version, frame).expect("the response is valid");
            }
            {
                let Rewrites {
                    addresses, faults, ..
                } = &mut *lock(rewrites);
                for rewrite in addresses.iter_mut().chain(faults) {
                    frame = rewrite(key, version, frame).expect("the response is valid");
                }
            }
            let _ = responses.send(frame).await;
        }
    };
    tokio::select! {
        ended = writing => ended,
        ended = reading => ended,
    }
}

/// Reads a frame, and pauses after its start if a test holds it there.
async fn read_request(
    from: &mut (impl AsyncRead + Unpin),
    reset_client: &Notify,
    rewrites: &Mutex<Rewrites>,
) -> io::Result<Bytes> {
    let length = from.read_u32().await? as usize;
    let mut frame = vec![0; length];
    let (start, rest) = frame.split_at_mut(length.min(REQUEST_START_BYTES));
    from.read_exact(start).await?;
    let hold = lock(rewrites).start_triggers.fire(start);
    if let Some(hold) = hold {
        hold.wait_for_release(reset_client).await;
    }
    from.read_exact(rest).await?;
    Ok(frame.into())
}

async fn read_frame(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Bytes> {
    let mut frame = vec![0; from.read_u32().await? as usize];
    from.read_exact(&mut frame).await?;
    Ok(frame.into())
}

async fn write_frame(to: &mut (impl AsyncWrite + Unpin), frame: &[u8]) -> io::Result<()> {
    let length = u32::try_from(frame.len()).map_err(io::Error::other)?;
    to.write_all(&[&length.to_be_bytes(), frame].concat()).await
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
