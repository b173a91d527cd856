//! Reads topics without a consumer group: forwards, page by page, or their newest records.
//!
//! ```text
//! topic_log.rs       describes the log of a topic, and reads it forwards
//! search.rs          finds the earliest or the newest records, for pages, `/messages` and `last=`
//!   selection.rs       orders records, and selects them (pure)
//!   range_reader.rs    fetches them, and keeps them for the next search
//!   response.rs        filters them, and writes them as JSON
//! group_lag.rs       finds out whether a group has records left
//! admission.rs       the limits and the Kafka consumers that these two share
//! record_reader.rs   reads and copies records for queues
//! fetch_progress.rs  how far it has come in each partition of a fetch (pure)
//! ```

mod admission;
mod fetch_progress;
mod group_lag;
mod range_reader;
mod record_reader;
mod response;
mod search;
mod selection;
mod topic_log;

pub use admission::TopicReader;
pub use fetch_progress::{Fetched, FetchedPartitions, WantedOffsets};
pub use group_lag::LagRequest;
pub use record_reader::{Followed, ReadPattern, Record, RecordReader};
pub use response::{Found, TailRecords};
pub use search::{REFUSED_DELAY, RecordSlice, Search};
pub use selection::{OffsetRanges, TimeRange};
pub use topic_log::{LogEvent, LogReader, TopicLog};
