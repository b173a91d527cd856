//! Tests the API of consumer sessions.
//!
//! ```text
//! subscribe.rs     new sessions
//! assignment.rs    manual assignments
//! topic_changes.rs topics and partitions come and go
//! slow_client.rs   a client that needs longer for a response than its session lasts
//! consume.rs       polls
//! caught_up.rs     polls that say whether the group has records left
//! stream.rs        polls as a stream
//! filter.rs        filters, also of `GET /messages`
//! cursor/          polls with `after`
//! fairness.rs      partitions advance evenly
//! fetch_buffer.rs  what a session fetches while it is not polled
//! fetch_errors.rs  partitions for which the broker responds with an error
//! fetch_sizes.rs   how much a fetch asks of each partition
//! commit/          commits
//! seek.rs          seeks
//! retention.rs     Kafka deletes the records or the commits of a stopped group
//! expiry.rs        the same, on a broker that really lets commits expire
//! groups/          sessions as members of consumer groups
//! fencing.rs       a session is fenced by another member
//! lifecycle/       how sessions are described, deleted and expire
//! panics.rs        a session panics
//! ```

mod assignment;
mod caught_up;
mod commit;
mod consume;
mod cursor;
mod expiry;
mod fairness;
mod fencing;
mod fetch_buffer;
mod fetch_errors;
mod fetch_sizes;
mod filter;
mod groups;
mod lifecycle;
mod panics;
mod retention;
mod seek;
mod slow_client;
mod stream;
mod subscribe;
mod subscription;
mod topic_changes;
