//! Takes a request to its handler, on this node or on another one.
//!
//! ```text
//! dispatch.rs     parses a request and checks its rights; serves one that every node can serve
//! owner_calls.rs  serves one that becomes a call to an owner
//! calls.rs        gives handlers the other calls of `sluice-cluster`, and converts their errors
//! ```
//! [`route`](sluice_cluster::operations::route) decides where a call runs and whether it is repeated,
//! and `peer/` takes it there.

#![allow(
    async_fn_in_trait,
    reason = "a request stays on the thread of its connection"
)]

mod calls;
mod dispatch;
mod owner_calls;

pub(crate) use dispatch::refuse_reserved;
pub use dispatch::{Input, NoParameters, parse, serve_here};
pub(crate) use owner_calls::route_and_count;
pub use owner_calls::{NodePart, serve_routed};
