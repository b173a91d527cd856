//! Runs libraries in child processes, where the kernel limits their memory and processor time.
//!
//! A client chooses schemas and values, and a few kilobytes of either can make a library need
//! gigabytes or hours. No library has limits of its own, and a thread cannot be stopped.
//!
//! | work | where |
//! |---|---|
//! | compiling an Avro or Protobuf schema | in a worker, and again in the node if it stayed within the limits |
//! | compiling a JSON Schema, and validating | only in a worker |
//! | encoding Avro and Protobuf, and all decoding | in the node, within a [`sluice_runtime::work::Allowance`] |
//!
//! ```text
//!   pool.rs      the node's side: starts workers, and repeats work whose worker has died
//!   protocol.rs  the messages on the socket between them
//!   process.rs   the worker's side
//! ```

mod pool;
mod process;
mod protocol;
#[cfg(test)]
mod tests;

pub use pool::WorkerConfig;
pub(crate) use pool::{Source, WorkerError, WorkerPermit, Workers};
pub use process::{WORKER_VARIABLE, run_worker};
pub(crate) use protocol::Encoding;
