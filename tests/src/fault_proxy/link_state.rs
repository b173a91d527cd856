//! Describes the faults of the TCP connections between two processes.

use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Selects the direction of a connection in which a fault works.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// From the client, which connects, to the server.
    ToServer,
    ToClient,
    Both,
}

/// Whether the bytes in one direction of a connection are forwarded, delayed, held back or
/// dropped, or lead to a reset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StreamFault {
    None,
    Delay(Duration),
    Stall,
    Drop,
    /// Forwards this number of bytes of each connection, then resets the connection.
    ResetAfter(usize),
}

/// The faults that apply to the connections of one link.
#[derive(Debug, Clone)]
pub(crate) struct LinkState {
    pub(super) upstream: String,
    pub(super) accepts_connections: bool,
    /// The number of resets so far. A change resets all open connections.
    pub(super) resets: u64,
    /// A change of this number silences all open connections for good.
    pub(super) silences: u64,
    /// Connections whose first bytes contain this text are reset.
    pub(super) cut_client: Option<String>,
    /// Gets all bytes that pass, in both directions.
    pub(crate) recording: Option<Arc<Mutex<Vec<u8>>>>,
    fault_to_server: StreamFault,
    fault_to_client: StreamFault,
}

impl LinkState {
    /// Returns the state of a link without faults to the server at `upstream`.
    pub(crate) fn healthy(upstream: &str) -> Self {
        Self {
            upstream: upstream.to_owned(),
            accepts_connections: true,
            resets: 0,
            silences: 0,
            cut_client: None,
            recording: None,
            fault_to_server: StreamFault::None,
            fault_to_client: StreamFault::None,
        }
    }

    /// Resets all open connections.
    pub(crate) fn reset_connections(&mut self) {
        self.resets += 1;
    }

    pub(crate) fn silence_connections(&mut self) {
        self.silences += 1;
    }

    pub(crate) fn set_fault(&mut self, direction: Direction, fault: StreamFault) {
        if direction != Direction::ToClient {
            self.fault_to_server = fault;
        }
        if direction != Direction::ToServer {
            self.fault_to_client = fault;
        }
    }

    /// Returns the fault of the link's connections in this direction. For `Both`, it returns the
    /// fault towards the server.
    pub(super) fn fault(&self, direction: Direction) -> StreamFault {
        match direction {
            Direction::ToClient => self.fault_to_client,
            Direction::ToServer | Direction::Both => self.fault_to_server,
        }
    }

    /// Returns whether a connection that began with these bytes is reset.
    pub(super) fn cuts_client(&self, greeting: &[u8]) -> bool {
        let Some(text) = self.cut_client.as_deref() else {
            return false;
        };
        let mut parts = greeting.windows(text.len().max(1));
        parts.any(|part| part == text.as_bytes())
    }

    /// Returns whether the link drops the data of its connections in at least one direction.
    pub(super) fn drops_traffic(&self) -> bool {
        self.fault_to_server == StreamFault::Drop || self.fault_to_client == StreamFault::Drop
    }

    /// Returns whether new connections can be made. A TCP handshake needs both directions.
    pub(super) fn can_connect(&self) -> bool {
        let passes = |flow| !matches!(flow, StreamFault::Stall | StreamFault::Drop);
        passes(self.fault_to_server) && passes(self.fault_to_client)
    }
}
