//! Takes a request to its handler, and connects the handler with `sluice-calls`.
//!
//! ```text
//! dispatch.rs     parses a request; serves one whose handler runs here, and may send commands
//! owner_calls.rs  serves one that becomes a call to an owner
//! admission.rs    has both kinds admitted
//! ```

#![allow(
    async_fn_in_trait,
    reason = "a request stays on the thread of its connection"
)]

mod admission;
mod dispatch;
mod owner_calls;

/// Serves a request whose handler can [wait like a stream](crate::request::context::RequestContext::wait_like_stream).
pub use dispatch::serve_write as serve_waiting;
pub use dispatch::{Input, NoParameters, parse, serve_here, serve_write};
pub use owner_calls::serve_routed;
