//! Reads topics without a consumer group: forwards, or their newest records.
//!
//! ```text
//! topic_log.rs       describes the log of a topic, and reads it forwards
//! topic_tail.rs      asks Kafka where the logs end, and reads their ends
//! partition_tail.rs  the records that were read from the end of one log
//! record_reader.rs   reads and copies records for queues
//! fetch_progress.rs  how far it has come in each partition of a fetch (pure)
//! selection.rs       selects the newest records (pure)
//! ```
//!
//! A few records are read from the end of each log first. The reader goes further back only in
//! partitions that may have more of the newest records. So the length of a log makes no difference.

mod fetch_progress;
mod partition_tail;
mod record_reader;
mod selection;
mod topic_log;
#[allow(clippy::module_inception, reason = "the file has the name of its type")]
mod topic_tail;

pub use fetch_progress::{Fetched, FetchedPartitions, WantedOffsets};
pub use record_reader::{Followed, ReadPattern, Record, RecordReader};
pub use topic_log::{LogEvent, LogReader, TopicLog};
pub use topic_tail::{TailBody, TailRecords, TailWriter, TopicTail};
