//! Tracks who uses a connection and how much memory it needs, and limits the requests in progress
//! on a port.
//!
//! ```text
//!   connections of a port  |<-- at most 3/4: requests with a permit ------>|<-- all others -->|
//!                               a principal can have as many                 idle, probes, TLS
//!                               as are still free                            handshakes, ...
//! ```
//! A request beyond the limit is refused, unless it is a probe or an acknowledgement. A full port
//! closes some of the other connections (`node/src/app/connections.rs`), so it always accepts new
//! ones. The client port has further connections for streams. Requests and streams also need capacity in
//! the open files of the process.

use std::cell::{Cell, OnceCell};
use std::net::IpAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};

use actix_http::{Payload, Request};
use actix_web::HttpResponse;
use actix_web::body::{BodySize, BoxBody, MessageBody};
use bytes::Bytes;
use futures::StreamExt;
use parking_lot::{Mutex, MutexGuard};
use sluice_calls::peer::CallPermit;
use sluice_config::LimitSettings;
use sluice_runtime::{Budget, Capacity, Count, Reservation};
use sluice_types::{Limit, PrincipalName};
use tokio::time::Instant;

use super::has_large_body;

/// The read buffer of a new connection. It doubles as needed, and does not shrink.
pub(super) const FIRST_READ_BYTES: usize = 8 << 10;
/// The HTTP server stops reading with 128 KiB that it has not parsed, and one read can add as much.
const MAX_READ_BYTES: usize = 256 << 10;
/// Behind a request in progress, it reads on until it has 16 pipelined ones.
const MAX_PIPELINED_BYTES: usize = MAX_READ_BYTES + 16 * (128 << 10);
/// More of an unsent response counts in the budget for responses.
const MAX_UNSENT_BYTES: usize = 80 << 10;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Client {
    /// The principal that has used the connection last.
    Principal(PrincipalName),
    /// The other end of a connection that no principal has used.
    Address(Option<IpAddr>),
}

/// What a full port needs to know to choose the connections that it closes.
pub struct UseSummary {
    pub client: Client,
    pub used_at: Instant,
    /// Whether none of its requests has a permit, and no other node uses it.
    pub is_unused: bool,
    /// Whether it has unsent or unprocessed data now, and not just the buffer of an earlier request.
    pub has_backlog: bool,
    pub bytes: u64,
}

/// Who uses a connection, and when. Clones share one state.
#[derive(Clone, Debug)]
pub struct ConnectionUse(Arc<Mutex<UseState>>);

#[derive(Debug)]
struct UseState {
    client: Client,
    used_at: Instant,
    /// The permits for requests on this port.
    permits: Budget<Count>,
    held_permits: usize,
    is_multiplexed: bool,
    files_per_request: u64,
    /// `None` after the port has closed the connection.
    memory: Option<Reservation>,
    /// The bytes that were read since the node last took a request or a part of a large body.
    received: usize,
    most_received: usize,
    unsent: usize,
    pipelined: usize,
}

impl UseState {
    fn count_memory(&mut self) {
        // Unsent bytes have a copy: the records of a stream, or the buffer of TLS.
        let buffers = 2 * (self.most_received - FIRST_READ_BYTES + self.unsent);
        if let Some(memory) = &mut self.memory {
            // A parsed request with the most headers needs about as much as a connection.
            let parts = 1 + self.pipelined as u64;
            memory.force_set(parts * LimitSettings::CONNECTION_BYTES + buffers as u64);
        }
    }

    fn principal(&self) -> Option<&PrincipalName> {
        match &self.client {
            Client::Principal(name) => Some(name),
            Client::Address(_) => None,
        }
    }
}

impl ConnectionUse {
    /// Begins to track a new connection to a port with these permits for requests. Its memory is
    /// counted even if there is no capacity: the port must close connections then. A request needs
    /// `files_per_request` of the open files of the process.
    pub fn new(
        address: Option<IpAddr>,
        permits: Budget<Count>,
        files_per_request: u64,
        memory: Budget,
    ) -> Self {
        let memory = memory.force_reserve(LimitSettings::CONNECTION_BYTES);
        Self(Arc::new(Mutex::new(UseState {
            client: Client::Address(address),
            used_at: Instant::now(),
            permits,
            held_permits: 0,
            is_multiplexed: false,
            files_per_request,
            memory: Some(memory),
            received: 0,
            most_received: FIRST_READ_BYTES,
            unsent: 0,
            pipelined: 0,
        })))
    }

    /// Notes that an authenticated node uses the connection for all its calls. They need no open
    /// files of their own, and a full port never closes the connection.
    pub(crate) fn set_multiplexed(&self) {
        let mut state = self.state();
        state.is_multiplexed = true;
        state.files_per_request = 0;
    }

    /// Notes that a request has arrived.
    pub fn note_request(&self) {
        let mut state = self.state();
        state.used_at = Instant::now();
        state.received = 0;
    }

    /// Notes that the HTTP server has read bytes.
    pub fn note_received(&self, bytes: usize) {
        let mut state = self.state();
        // The HTTP server discards the body of a refused request.
        let max = match state.held_permits {
            0 => MAX_READ_BYTES,
            _ => MAX_PIPELINED_BYTES,
        };
        state.received = max.min(state.received + bytes);
        if state.received > state.most_received {
            state.most_received = state.received;
            state.count_memory();
        }
    }

    /// Sets how many bytes wait for the client to read, and how many requests for their turn.
    pub fn set_backlog(&self, unsent: usize, pipelined: usize) {
        let mut state = self.state();
        state.unsent = unsent.min(MAX_UNSENT_BYTES);
        state.pipelined = pipelined;
        state.count_memory();
    }

    pub fn summary(&self) -> UseSummary {
        let state = self.state();
        UseSummary {
            client: state.client.clone(),
            used_at: state.used_at,
            is_unused: state.held_permits == 0 && !state.is_multiplexed,
            has_backlog: state.unsent + state.pipelined > 0 || state.received > FIRST_READ_BYTES,
            bytes: state.memory.as_ref().map_or(0, Reservation::amount),
        }
    }

    /// Ends the count of the memory at once, because the connection will be closed.
    pub fn release_memory(&self) {
        self.state().memory = None;
    }

    fn state(&self) -> MutexGuard<'_, UseState> {
        self.0.lock()
    }
}

/// The permit of a request on its port, if it has got one.
pub struct RequestPermit {
    connection: Option<ConnectionUse>,
    held: OnceCell<Cell<Option<Reservation<Count>>>>,
    open_files: Cell<Option<Reservation<Count>>>,
}

impl RequestPermit {
    /// Begins without a permit. Without a connection, nothing is limited.
    pub fn new(connection: Option<ConnectionUse>) -> Self {
        Self {
            connection,
            held: OnceCell::new(),
            open_files: Cell::new(None),
        }
    }

    /// Notes each part of a large body when it leaves the buffer of its connection.
    pub(crate) fn track_body(&self, http: &mut Request) {
        if let Some(connection) = self.connection.as_ref().filter(|_| has_large_body(http)) {
            let connection = connection.clone();
            let body = http
                .take_payload()
                .inspect(move |_| connection.state().received = 0);
            *http.payload() = Payload::from(body.boxed_local());
        }
    }

    /// Returns the principal in whose share the permit counts.
    pub(crate) fn principal(&self) -> Option<PrincipalName> {
        let held = self.held.get()?;
        let permit = held.take();
        let principal = permit
            .as_ref()
            .and_then(|permit| permit.principal().cloned());
        held.set(permit);
        principal
    }

    /// Frees the permit, because streams have a limit of their own. A full port still does not close
    /// the connection.
    pub(crate) fn release_for_stream(&self) {
        drop(self.held.get().map(Cell::take));
        if let Some(mut open_files) = self.open_files.take() {
            open_files.shrink_to(1);
            self.open_files.set(Some(open_files));
        }
    }

    /// Returns whether the connection must close after the response, to free a read buffer that has
    /// grown. So such buffers leave half of the port's memory to requests in progress.
    pub(crate) fn must_free_buffer(&self) -> bool {
        self.connection.as_ref().is_some_and(|connection| {
            let state = connection.state();
            let memory = state.memory.as_ref().map(Reservation::budget);
            state.most_received > FIRST_READ_BYTES
                && memory.is_some_and(|memory| memory.used() > memory.limit() / 2)
        })
    }

    /// Keeps the permit until the connection has taken the response.
    pub(crate) fn keep_for(
        self: Rc<Self>,
        response: HttpResponse<BoxBody>,
    ) -> HttpResponse<BoxBody> {
        response.map_body(|_, body| {
            BoxBody::new(BodyWithPermit {
                body,
                _permit: self,
            })
        })
    }
}

impl CallPermit for RequestPermit {
    fn take(&self, principal: Option<&PrincipalName>) -> Result<(), Limit> {
        let Some(connection) = &self.connection else {
            return Ok(());
        };
        let mut state = connection.state();
        if let Some(name) = principal.filter(|_| state.principal() != principal) {
            state.client = Client::Principal(name.clone());
        }
        let permit = state.permits.of(principal).try_reserve(1);
        let permit = permit.map_err(|_| Limit::RequestsInProgress)?;
        let capacity = Capacity::of_process();
        let mut open_files = capacity.open_files().of(principal).begin();
        // A few requests are always served, so that clients can delete their sessions.
        if state.files_per_request == 0 || state.permits.used() <= capacity.step() / 2 {
            open_files.force_set(state.files_per_request);
        } else {
            let reserved = open_files.try_grow(state.files_per_request);
            reserved.map_err(|_| Limit::OpenFiles)?;
        }
        self.open_files.set(Some(open_files));
        state.held_permits += usize::from(self.held.set(Cell::new(Some(permit))).is_ok());
        Ok(())
    }

    fn free_permits(&self, principal: Option<&PrincipalName>) -> u64 {
        let Some(connection) = &self.connection else {
            return u64::MAX;
        };
        let share = connection.state().permits.of(principal);
        share
            .free()
            .saturating_sub(share.used_in_share().unwrap_or(0))
    }
}

impl Drop for RequestPermit {
    fn drop(&mut self) {
        if let Some(connection) = self.held.get().and(self.connection.as_ref()) {
            let mut state = connection.state();
            state.held_permits -= 1;
            state.used_at = Instant::now();
        }
    }
}

struct BodyWithPermit {
    body: BoxBody,
    _permit: Rc<RequestPermit>,
}

impl MessageBody for BodyWithPermit {
    type Error = <BoxBody as MessageBody>::Error;

    fn size(&self) -> BodySize {
        self.body.size()
    }

    fn poll_next(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, Self::Error>>> {
        Pin::new(&mut self.body).poll_next(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_read_buffers_are_kept_only_while_half_of_the_memory_is_free() {
        let memory = Budget::bytes(1 << 20);
        let connect = |received| {
            let connection = ConnectionUse::new(None, Budget::count(1), 0, memory.clone());
            connection.note_received(received);
            connection.note_request();
            RequestPermit::new(Some(connection))
        };
        let small = connect(FIRST_READ_BYTES);
        let large = connect(128 << 10);
        assert!(!large.must_free_buffer());
        let other = connect(128 << 10);
        assert!(large.must_free_buffer() && !small.must_free_buffer());
        drop(other);
        assert!(!large.must_free_buffer());
    }
}
