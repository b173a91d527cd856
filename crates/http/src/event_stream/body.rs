//! Passes the events of a stream to its connection.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use std::{fmt, io};

use actix_web::body::{BodySize, MessageBody};
use bytes::Bytes;
use futures::future::LocalBoxFuture;
use futures::stream::LocalBoxStream;
use futures::{FutureExt, StreamExt};
use sluice_access::audit::{Counts, Operation};
use sluice_access::usage::RecordCounts;
use sluice_access_rules::Caller;
use sluice_api_types::admin::ListedStream;
use sluice_runtime::{Count, Reservation};
use tokio::time::{Instant, Sleep, sleep};
use tracing::Span;

use super::events::{Events, Framing};
use super::list::Entry;
use crate::connection::{Cutoff, SendState};
use crate::state::AppState;
use sluice_calls::problem::{Code, Problem};

/// The interval of keep-alive messages. Proxies close connections that are idle for 30 to 60 s.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);

/// Why a stream has ended if its connection was closed.
pub(super) const CLOSED: &str = "closed";

/// Why it has ended if its source has.
const COMPLETE: &str = "complete";

/// A guard that counts a stream while it is open, and records its end.
pub(super) struct OpenStream {
    state: Arc<AppState>,
    caller: Caller,
    _permit: Reservation<Count>,
    /// For the audit log, if there is one.
    operation: Option<Box<Operation>>,
    span: Span,
    listed: Arc<Entry>,
    bytes: u64,
    end_reason: &'static str,
}

impl OpenStream {
    pub(super) fn new(
        state: Arc<AppState>,
        caller: Caller,
        permit: Reservation<Count>,
        operation: Option<Box<Operation>>,
        listed: ListedStream,
    ) -> Self {
        Self {
            listed: state.streams.list.add(listed),
            state,
            caller,
            _permit: permit,
            operation,
            span: Span::current(),
            bytes: 0,
            end_reason: CLOSED,
        }
    }

    fn count(&mut self, events: &Events) {
        self.listed.records.fetch_add(events.records, Relaxed);
        self.bytes += events.size() as u64;
        self.state.streams.metrics.records.inc_by(events.records);
        if events.records > 0 {
            let read = RecordCounts {
                records: events.records,
                bytes: events.size() as u64,
            };
            self.state.usage.count_read(&self.caller, read);
        }
    }
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        self.state.streams.list.remove(&self.listed);
        let ended = &self.state.streams.metrics.ended;
        ended.with_label_values(&[self.end_reason]).inc();
        if let Some(operation) = self.operation.take() {
            let counts = Counts {
                requests: 1,
                records: Some(self.listed.records.load(Relaxed)),
                bytes: Some(self.bytes),
            };
            self.state.access.audit.summarize(*operation, counts);
        }
    }
}

/// The body of a stream. The HTTP server polls it only while its buffer has capacity, so a slow client
/// slows its source down.
pub(crate) struct EventBody {
    framing: Framing,
    /// The events that are being sent.
    current: Events,
    /// `None` after the last event.
    source: Option<LocalBoxStream<'static, Result<Events, Problem>>>,
    /// A future that ends the stream, whatever its source does.
    end: LocalBoxFuture<'static, Problem>,
    keep_alive: Pin<Box<Sleep>>,
    cutoff: Option<Cutoff>,
    sending: Option<SendState>,
    stream: OpenStream,
    /// Whether clients such as curl take the end of the response to mean that they have all records.
    is_file: bool,
}

impl EventBody {
    pub(super) fn new(
        framing: Framing,
        first: Events,
        source: LocalBoxStream<'static, Result<Events, Problem>>,
        end: LocalBoxFuture<'static, Problem>,
        cutoff: Option<Cutoff>,
        stream: OpenStream,
        is_file: bool,
    ) -> Self {
        Self {
            framing,
            current: first,
            source: Some(source),
            end,
            keep_alive: Box::pin(sleep(KEEP_ALIVE_INTERVAL)),
            cutoff,
            sending: None,
            stream,
            is_file,
        }
    }

    pub(crate) fn set_connection(&mut self, sending: Option<SendState>) {
        if let Some((sending, cutoff)) = sending.as_ref().zip(self.cutoff.as_ref()) {
            sending.set_cutoff(cutoff);
        }
        self.sending = sending;
    }

    /// Ends the response. An error closes the connection without the last chunk, and discards what the
    /// HTTP server has buffered.
    fn poll_end(&self) -> Poll<Option<io::Result<Bytes>>> {
        let reason = self.stream.end_reason;
        if !self.is_file || reason == COMPLETE {
            return Poll::Ready(None);
        }
        if let Some(sending) = &self.sending {
            ready!(sending.poll_sent());
        }
        Poll::Ready(Some(Err(io::Error::other(reason))))
    }

    fn poll_events(&mut self, cx: &mut Context<'_>) -> Poll<Option<Events>> {
        if let (Some(_), Some(sending)) = (&self.current.on_sent, &self.sending) {
            ready!(sending.poll_sent());
        }
        if let Some(on_sent) = self.current.on_sent.take() {
            on_sent();
        }
        let Some(source) = &mut self.source else {
            return Poll::Ready(None);
        };
        let next = match self.end.poll_unpin(cx) {
            Poll::Ready(problem) => Some(Err(problem)),
            Poll::Pending => ready!(source.poll_next_unpin(cx)),
        };
        let mut last = Events::new(self.framing);
        self.stream.end_reason = match next {
            Some(Ok(events)) => return Poll::Ready(Some(events)),
            None => COMPLETE,
            Some(Err(problem)) => {
                let code = problem.code.info().code;
                if problem.code == Code::ShuttingDown {
                    last.push_end(code, None);
                } else {
                    self.stream.span.in_scope(|| problem.log());
                    last.push_problem(&problem);
                }
                code
            }
        };
        self.source = None;
        Poll::Ready(Some(last))
    }
}

impl MessageBody for EventBody {
    type Error = io::Error;

    fn size(&self) -> BodySize {
        BodySize::Stream
    }

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<io::Result<Bytes>>> {
        let this = self.get_mut();
        loop {
            if let Some(chunk) = this.current.take_chunk() {
                if let Some(sending) = &this.sending {
                    sending.add_unsent();
                }
                return Poll::Ready(Some(Ok(chunk)));
            }
            match this.poll_events(cx) {
                Poll::Ready(Some(events)) => this.current = events,
                Poll::Ready(None) => return this.poll_end(),
                Poll::Pending => break,
            }
            this.stream.count(&this.current);
        }
        // Also sent between events: that costs less than to set the timer for each of them.
        ready!(this.keep_alive.poll_unpin(cx));
        let next = Instant::now() + KEEP_ALIVE_INTERVAL;
        this.keep_alive.as_mut().reset(next);
        Poll::Ready(Some(Ok(Bytes::from_static(this.framing.keep_alive()))))
    }
}

impl fmt::Debug for EventBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("EventBody").field(&self.framing).finish()
    }
}
