//! Writes records in Kafka transactions (KIP-98). A transaction begins and ends within one call.
//!
//! ```text
//!   transactions.rs  checks and serializes all records first; has a pool for each Kafka user
//!   writer.rs        stores the sequence number of a writer together with its records
//!   writer_queue.rs  serves the writers that have the same transactional id
//!   keys/            writes a request with an idempotency key once
//!   queue.rs         lets the waiting requests of writers or keys share a transaction
//!   known_topics.rs  the limits of a queue's topics
//!   limits.rs        what a topic accepts, so that no request aborts the records of another
//!   pool.rs          lends a producer to each transaction, repeats it, replaces failed producers
//!   conditional.rs   runs a transaction only if the committed offsets of groups allow it
//!   producer.rs      runs one transaction with librdkafka
//! ```
//! `member/transaction.rs` decides whether a group member may commit its offsets in a transaction.
//!
//! The transactional ids of a node are `<prefix>:node:<Kafka user>:<node>:<number>`. Those of
//! writers are `<prefix>:writers:<principal>:<number>`, and those of keys
//! `<prefix>:keys:<principal>:<lane>`. Both belong to no node.

mod conditional;
mod keys;
mod known_topics;
mod limits;
mod pool;
mod producer;
mod queue;
mod transactions;
mod writer;
mod writer_queue;

pub(crate) use conditional::Commits;
pub use conditional::{ConditionalCommit, ConditionalResult};
pub use keys::{
    Fingerprint, KeyHash, KeyedRequest, KeyedResult, Keys, KeysConfig, LaneName, keys_topic,
};
pub use pool::{ProducerPool, TransactionalId};
pub use producer::{TRANSACTION_TIMEOUT, TransactionRecord};
pub use transactions::{PreparedTransaction, TransactionRequest, Transactions, UsedId};
pub use writer::{Writer, writers_topic};

use super::RecordMetadata;

/// How a transaction has ended that is safe to repeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransactionOutcome {
    /// This call has written the records. It has the position of each, in their order.
    Written(Vec<RecordMetadata>),
    /// An earlier call has written the records, and this one has written nothing.
    Repeated,
    /// Nothing was written: the input was committed by another call, or its partitions have moved
    /// to another member. Reading continues at the committed offsets.
    Superseded,
}

impl TransactionOutcome {
    /// Returns the name of the outcome in responses and metrics.
    pub fn as_str(&self) -> &'static str {
        match self {
            Self::Written(_) => "written",
            Self::Repeated => "repeated",
            Self::Superseded => "superseded",
        }
    }
}
