//! Carries calls between nodes, on a few long-lived, multiplexed connections.
//!
//! ```text
//!   client/                                            server.rs
//!     ├──────────── handshake.rs: version, lane, proof of the secret ───────────▶│ once
//!     ├──────────── request: a head and a body ─────────────────────────────────▶│
//!     │◀─────────── response: a head and a body ─────────────────────────────────┤
//!     ├──────────── report: delivered, or cancelled at any time ────────────────▶│
//! ```
//! `frame.rs` has the format. `link.rs` is what both sides share: it writes all waiting frames at
//! once, interleaves large bodies, and closes a silent connection. Heads and bodies are bytes here;
//! `sluice-http` gives them their types, and provides sockets and TLS.
//!
//! # Guarantees
//! - A call is served at most once, and never after [`CallError::NotSent`].
//! - A call that was given up does not begin after its repetition, however late it arrives.
//! - A body above [`MAX_INLINE_BYTES`] stays with its sender until the receiver asks for it, so the
//!   receiver can reserve memory first. A body that nobody reads delays no other call.
//! - A response counts as delivered only after [`DeliveryAck::ack`].
//!
//! # Failures
//! - A connection that breaks ends its calls on both nodes. Delivery acknowledgements that may not have
//!   arrived are sent again on another connection, and the owner waits up to 7 s for them.
//! - The cancellation of a call also goes in front of the next call, and the owner remembers the last
//!   65,536 that came before their call.
//! - If Raft messages get no response for 200 ms, further ones use a second connection. This prevents
//!   an election.
//! - A ping is sent every 500 ms. If it is 1 s late, new calls use another connection. After 5 s of
//!   silence, the connection is closed.
//! - With TLS, a connection is replaced after an hour, or when its certificate expires. Its open calls
//!   continue.
//! - A node that stops refuses new calls as not sent, and gives the open ones 2 s.
//!
//! # Why not HTTP/2 or gRPC
//! The framing is that of tokio-util's length-delimited codec. The libraries that do more would not
//! remove the hard parts:
//!
//! - A delivery acknowledgement comes after the response, and must outlive its connection. Neither h2,
//!   tonic nor tarpc has such a message.
//! - With HTTP/2, responses that wait for memory use up the connection's window (RFC 9113, section
//!   5.2), unless that window is too large to bound anything. Here they stay with the owner.
//! - tarpc sends each message as one frame, so a large response delays all others.

#![forbid(unsafe_code)]

mod client;
mod error;
mod frame;
mod handshake;
mod link;
mod rejected_peers;
mod server;
#[cfg(test)]
mod tests;

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite};

pub use client::{Client, Connection, Connector, DeliveryAck, Response};
pub use error::{CallError, Failure};
pub use frame::{MAX_INLINE_BYTES, Outcome};
pub use handshake::Credentials;
pub use link::IncomingBody;
pub use server::{AcceptedConnection, Request, Responder, Server};

/// The time between two pings of a client.
const PING_INTERVAL: Duration = Duration::from_millis(500);

/// How long a connection may be silent before it is closed.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long after the last frame of a failed connection a server waits for its client's reports. A
/// client that gets no response can report that only when it has closed the connection.
const REPORT_TIMEOUT: Duration = SILENCE_TIMEOUT.saturating_add(Duration::from_secs(2));

/// The time for opening a connection, including TLS and authentication.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);

/// A class of calls with its own connections, so that it shares no buffer with the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Lane {
    /// Raft messages and heartbeats.
    Raft,
    /// Calls that a node makes on its own behalf.
    Node,
    /// Calls on behalf of clients. Each thread has its own connections, so a call wakes no other
    /// thread.
    Clients,
}

/// A byte stream between two nodes, with or without TLS.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}
