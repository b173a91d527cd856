//! Holds what belongs to one request, from its arrival to its end.
//!
//! ```text
//! context.rs          the request as parsers and handlers see it
//! times.rs            the headers that set its time limits
//! span.rs             its id (unique_id.rs), and its spans for the log and for traces
//! query.rs            parameters that stand in for headers
//! record.rs           records it when it has ended, with its sender (client_address.rs)
//! ```

pub(crate) mod client_address;
pub mod context;
pub(crate) mod query;
pub mod record;
pub(crate) mod span;
pub mod times;
pub(crate) mod unique_id;
