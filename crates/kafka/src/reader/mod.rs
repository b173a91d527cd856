//! Reads topics without a consumer group: forwards, page by page, or their newest records.
//!
//! ```text
//! topic_log.rs       describes the log of a topic, and reads it forwards
//! admission.rs       the limits and the Kafka consumers that the next three share
//! page.rs            reads a page of the earliest records
//! group_lag.rs       finds out whether a group has records left
//! topic_tail.rs      asks Kafka where the logs end, and reads their ends
//! partition_tail.rs  the records that were read from the end of one log
//! record_reader.rs   reads and copies records for queues
//! fetch_progress.rs  how far it has come in each partition of a fetch (pure)
//! selection.rs       selects the newest records (pure)
//! earliest.rs        selects the records of a page (pure)
//! ```
//!
//! For the newest records, a few are read from the end of each log first. The reader goes further back only in
//! partitions that may have more of the newest records. So the length of a log makes no difference.

mod admission;
mod earliest;
mod fetch_progress;
mod group_lag;
mod page;
mod partition_tail;
mod record_reader;
mod selection;
mod topic_log;
mod topic_tail;

pub use admission::{TailBody, TailRecords, TopicTail};
pub use earliest::TimeRange;
pub use fetch_progress::{Fetched, FetchedPartitions, WantedOffsets};
pub use group_lag::LagRequest;
pub use page::{PageRecords, PageRequest};
pub use record_reader::{Followed, ReadPattern, Record, RecordReader};
pub use topic_log::{LogEvent, LogReader, TopicLog};
pub use topic_tail::TailWriter;
