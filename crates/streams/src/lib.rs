//! Lets many clients follow a topic through one Kafka consumer.
//!
//! ```text
//!           feed.rs            buffer.rs                 stream.rs
//!   Kafka ─▶ shared reader ──▶ the newest records ──┬──▶ one client: filter, cursor ──▶ events
//!     │                            ▲ what fits      │
//!     └────▶ catch-up readers ─────┴────────────────┘
//!           catch_up.rs        for clients that are behind the buffer
//!
//!   record.rs  a record, and its JSON in each format     cursor.rs  the text of a position
//!   convert.rs filters and encodes records, within limits line.rs    keeps JSON on one line
//!   page.rs    reads a page instead, with the same start and cursor, and can wait for it
//!   refill.rs  puts records back into the buffer for waiting pages
//!   compaction.rs  tells whether a topic is compacted
//! ```
//! A client's whole state is its cursor. It pulls what follows that cursor when its connection has
//! capacity, so nothing is queued for it, and nobody waits for it.

#![forbid(unsafe_code)]

mod buffer;
mod catch_up;
mod compaction;
mod convert;
mod cursor;
mod feed;
mod line;
mod metrics;
mod page;
mod record;
mod refill;
mod start;
mod stream;

pub use cursor::{Cursor, Selection};
pub use feed::{StreamsConfig, TopicStreams};
pub use line::remove_line_breaks;
pub use page::{Page, PageSpec};
pub use start::{Start, StreamSpec};
pub use stream::{EventWriter, Notice, TopicStream};

/// Why a stream cannot begin or go on.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Kafka(#[from] sluice_kafka::Error),
    /// The node reads as many topics as it can, in all or for this principal.
    #[error("this node reads too many topics for streams; the limit is {limit}")]
    TooManyTopics { limit: usize },
    /// The cursor would not fit into the header of a request.
    #[error("the stream has too many partitions")]
    TooManyPartitions,
    /// The cursor of a page is from an earlier topic with the same name.
    #[error("the topic was deleted and created again")]
    TopicRecreated,
}
