//! Serves responses that stay open and consist of events.
//!
//! ```text
//!   events.rs  the bytes of events
//!   body.rs    sends them, keeps an idle connection alive, and ends behind a whole event
//!   list.rs    who has which streams open
//!   waiting.rs a request with one response, which waits within the limits of streams
//! ```
//! `EventSource` gives up for good on any status but 200. So an error that is worth a retry is sent
//! as a stream with the one event `problem`.

mod body;
mod events;
mod list;
mod waiting;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use actix_http::Request;
use actix_web::http::header::{HeaderMap, HeaderName, HeaderValue};
use futures::future::LocalBoxFuture;
use futures::{FutureExt, Stream, StreamExt, TryStreamExt};
use prometheus::{IntCounter, IntCounterVec, IntGauge, Registry};
use prometheus_metric_storage::MetricStorage;
use sluice_runtime::{Budget, Capacity, Count, Reservation};
use sluice_types::{Limit, PrincipalName};
use tokio::sync::watch;
use tokio::time::{sleep, timeout_at};

pub(crate) use body::EventBody;
use body::OpenStream;
pub use events::{Events, Framing};
use list::StreamList;
use sluice_api_types::admin::ListedStream;

use crate::access::prefer_refusal_of_login;
use crate::connection::Cutoff;
use crate::reply::Reply;
use crate::reply::http_status;
use crate::request::context::RequestContext;
use crate::request::query::take_parameter;
use crate::routing::{Input, parse};
use sluice_calls::problem::{Code, Problem, node_excluded, shutting_down};

const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");

/// The shortest time after which `EventSource` reconnects, in milliseconds.
const RETRY_MILLIS: u32 = 1_000;

/// How long the client of a Kafka login has to take the last event after its access has ended.
const LAST_EVENT_TIMEOUT: Duration = Duration::from_secs(5);

/// The errors of all streams.
pub const STREAM_ERRORS: &[Code] = &[Code::TooManyStreams, Code::NodeExcluded, Code::ShuttingDown];

#[derive(Clone, Debug, MetricStorage)]
struct Metrics {
    /// Open streams of topics and of sessions, and waiting pages
    #[metric(name = "sluice_streams_open")]
    open: IntGauge,
    /// Maximum number of open streams
    #[metric(name = "sluice_streams_max")]
    max: IntGauge,
    /// Records that were sent in streams
    #[metric(name = "sluice_stream_records_total")]
    records: IntCounter,
    /// Streams that have ended, by reason: closed, complete, shutting_down, or an error code
    #[metric(name = "sluice_streams_ended_total", labels("reason"))]
    ended: IntCounterVec,
}

/// The open streams of a node, which are limited, and end when it stops. Clones share everything.
#[derive(Clone)]
pub struct OpenStreams {
    limit: usize,
    permits: Budget<Count>,
    list: Arc<StreamList>,
    /// The time within which all streams must end.
    ending: watch::Sender<Option<Duration>>,
    metrics: Metrics,
}

impl OpenStreams {
    /// # Errors
    /// If the metrics cannot be registered.
    pub fn register(limit: usize, registry: &Registry) -> Result<Self, prometheus::Error> {
        let metrics = Metrics::new(registry)?;
        metrics.max.set(i64::try_from(limit).unwrap_or(i64::MAX));
        metrics.ended.with_label_values(&[body::CLOSED]);
        Ok(Self {
            limit,
            permits: Budget::count(limit as u64).with_gauge(metrics.open.clone()),
            list: Arc::default(),
            ending: watch::Sender::new(None),
            metrics,
        })
    }

    /// Ends each stream at a random moment within `time`, so that the clients do not all reconnect
    /// at once. A later call replaces the time.
    pub fn end_within(&self, time: Duration) {
        self.ending.send_replace(Some(time));
    }

    /// Returns the share of the possible streams that are open, from 0 to 1.
    pub fn used_ratio(&self) -> f64 {
        self.metrics.open.get() as f64 / self.limit.max(1) as f64
    }

    /// Returns how many records the streams have sent since the process started.
    pub fn sent_records(&self) -> u64 {
        self.metrics.records.get()
    }

    /// Returns the newest `limit` streams that have this text in one of their names, and the number
    /// of all that do.
    pub fn search(&self, text: &str, limit: usize) -> (Vec<ListedStream>, usize) {
        self.list.search(text, limit)
    }

    fn take_permit(
        &self,
        principal: Option<&PrincipalName>,
    ) -> Result<Reservation<Count>, Problem> {
        if self.ending.borrow().is_some() {
            return Err(shutting_down());
        }
        if Capacity::of_process().free_files(principal) == 0 {
            return Err(Problem {
                code: Code::TooManyStreams,
                ..Limit::OpenFiles.into()
            });
        }
        self.permits
            .of(principal)
            .try_reserve(1)
            .map_err(|_| Problem::from(Limit::StreamsPerNode).with("limit", self.limit))
    }

    /// Waits until a stream must end because the node stops.
    pub(crate) fn wait_for_end(&self) -> impl Future<Output = ()> + use<> {
        let mut ending = self.ending.subscribe();
        let part = fastrand::f64();
        async move {
            loop {
                let time = *ending.borrow_and_update();
                let waiting = || Box::pin(sleep(time.unwrap_or_default().mul_f64(part)));
                tokio::select! {
                    () = async { waiting().await }, if time.is_some() => return,
                    changed = ending.changed() => if changed.is_err() { return },
                }
            }
        }
    }
}

impl RequestContext {
    /// Returns how the client of a stream wants its events.
    pub fn framing(&self) -> Framing {
        // A request that accepts none was refused.
        Framing::negotiate(self.headers()).unwrap_or(Framing::Sse)
    }

    /// Returns the id of the last event that a reconnecting client has received.
    pub fn last_event_id(&self) -> Option<&str> {
        last_event_id(self.headers())
    }
}

fn last_event_id(headers: &HeaderMap) -> Option<&str> {
    let id = headers.get(LAST_EVENT_ID)?.to_str().unwrap_or("?");
    Some(id).filter(|id| !id.is_empty())
}

/// Turns the parameter `lastEventId`, which polyfills of `EventSource` send, into the header.
pub(crate) fn accept_last_event_id_parameter(http: &mut Request) {
    if let Some(id) = take_parameter(http, "lastEventId")
        && last_event_id(&http.head().headers).is_none()
    {
        let id = id.parse().unwrap_or(HeaderValue::from_static("?"));
        http.headers_mut().insert(LAST_EVENT_ID, id);
    }
}

/// What a stream begins with, whatever its handler does.
pub(crate) struct StreamStart(Events, Framing);

impl StreamStart {
    pub(crate) fn new(headers: &HeaderMap) -> Self {
        let framing = Framing::negotiate(headers).unwrap_or(Framing::Sse);
        let mut events = Events::new(framing);
        if framing == Framing::Sse {
            events.push_retry(RETRY_MILLIS);
            // By the standard, a parser begins each connection with an empty id. Without this, a
            // first event that has none would erase the client's position.
            if let Some(id) = last_event_id(headers) {
                events.bytes.extend(format!("id: {id}\n").bytes());
            }
        }
        Self(events, framing)
    }

    /// Returns a stream that has only this error, if it is worth a retry.
    pub(crate) fn retry_reply(self, problem: &Problem) -> Option<Reply> {
        let Self(mut events, framing) = self;
        let status = http_status(problem.code);
        let is_temporary = status.is_server_error() && status != 501
            || status == 429 && problem.code != Code::TooManyStreams;
        (is_temporary && framing == Framing::Sse).then(|| {
            events.push_problem(problem);
            let mut reply = Reply::new(framing.content_type(), events.bytes);
            reply.code = Some(problem.code);
            reply
        })
    }
}

/// Adds a cutoff to the end of a stream's access. A body is polled only when the client has taken
/// what came before, and a slow client can need minutes for that.
fn with_cutoff(
    access_end: impl Future<Output = Problem> + 'static,
) -> (LocalBoxFuture<'static, Problem>, Option<Cutoff>) {
    let access_end = access_end.shared();
    let timeout = access_end.clone().then(|_| sleep(LAST_EVENT_TIMEOUT));
    (access_end.boxed_local(), Some(Cutoff::new(timeout)))
}

/// Serves a request whose response is a stream. `open` must return within the request's deadline;
/// the stream that it returns has no time limit. An error in it is sent as the last event.
///
/// # Errors
/// If the request is refused, a limit for streams is reached, or `open` fails.
pub async fn serve_stream<I: Input, S>(
    mut request: RequestContext,
    open: impl AsyncFnOnce(RequestContext, I) -> Result<S, Problem>,
) -> Result<Reply, Problem>
where
    S: Stream<Item = Result<Events, Problem>> + 'static,
{
    let input: I = parse(&mut request).await?;
    let state = Arc::clone(request.state());
    let permit = state
        .streams
        .take_permit(request.caller().sharing_principal())?;
    let StreamStart(first, framing) = StreamStart::new(request.headers());
    let is_file = framing == Framing::Ndjson && input.has_end();
    let is_head = request.method() == "HEAD";
    let audited = state.access.audit.is_on();
    let operation = audited.then(|| Box::new(request.end_of_stream()));
    let deadline = request.times().client_deadline;
    let timeout = request.timeout_problem();
    let stopping = state.streams.wait_for_end();
    let access_end = request.stream_access_end(&input.required_rights(), input.streamed_session());
    let login = request.caller().grant().and_then(|it| it.validity.login);
    let (access_end, cutoff) = match login {
        Some(_) => with_cutoff(access_end),
        None => (access_end.boxed_local(), None),
    };
    let excluded = state.member.wait_until_excluded();
    let reads_topics = !input.required_rights().read.is_empty();
    let end = async move {
        tokio::select! {
            problem = access_end => problem,
            () = stopping => shutting_down(),
            () = excluded, if reads_topics => node_excluded(),
        }
    };
    let listed = list::describe_stream(&request, &input.required_rights().read);
    let caller = request.caller().clone();
    let opening = pin!(open(request, input));
    let source = timeout_at(deadline, opening).await.map_err(|_| timeout)??;
    let reply = Reply::new(framing.content_type(), "");
    if is_head {
        return Ok(reply);
    }
    let node = Arc::clone(&state);
    let source = source.or_else(move |problem| {
        // Boxed, because the future would enlarge every stream.
        Box::pin(prefer_refusal_of_login(Arc::clone(&node), login, problem).map(Err))
    });
    let stream = OpenStream::new(state, caller, permit, operation, listed);
    let source = source.boxed_local();
    let end = end.boxed_local();
    let body = EventBody::new(framing, first, source, end, cutoff, stream, is_file);
    Ok(reply.with_events(body))
}
