//! Takes a request to its handler, on this node or on another one.
//!
//! ```text
//! dispatch.rs    parses a request and checks its rights; serves one that every node can serve
//! at_owner.rs    serves one that only one node can serve, with the same handler on that node
//! calls.rs       gives handlers the typed calls of `sluice-cluster`, and serves those of other nodes
//! ```
//! Both kinds of forwarding use [`route`](sluice_cluster::operations::route), which decides about
//! further attempts, and `peer/`, which makes the calls.

#![allow(
    async_fn_in_trait,
    reason = "a request stays on the thread of its connection"
)]

mod at_owner;
mod calls;
mod dispatch;

pub use at_owner::{HandlerError, RoutedInput, serve_at_owner};
pub use calls::{SEEK_ROUTE, peer_route, poll_route, queue_route, serve_query};
pub use dispatch::{Input, NoParameters, parse, serve_here};
