//! Decides how many records a session holds for polls that have not come yet. It pauses partitions,
//! so that records which no client reads do not fill the memory.
//!
//! While a client polls, librdkafka prefetches records up to its own limits, which allow many times
//! the size of a response. If no poll has been served for a while, the session moves the prefetched
//! records to its own buffer and fetches no more than one response needs.

use std::time::Duration;

use sluice_kafka::client::trim_memory_soon;
use sluice_kafka::member::{FetchSummary, GroupConnection};
use tokio::time::Instant;

use super::Member;
use super::conversions::Conversions;
use super::setup::Setup;

/// Most bytes in the buffer before partitions are paused: the default size limit of a response.
const MAX_BUFFERED_BYTES: u64 = 1024 * 1024;
/// Most records and bytes that are buffered between two polls of an active client. librdkafka keeps
/// the rest.
const MAX_BETWEEN_POLLS: (usize, u64) = (32, 64 * 1024);
/// How long records may take to arrive after fetching has resumed.
const REFETCH_TIME: Duration = Duration::from_secs(2);
/// How long after a poll the client counts as active.
const ACTIVE_AFTER_POLL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Prefetch {
    /// When the session last looked for records for a poll.
    polled_at: Option<Instant>,
}

impl Prefetch {
    pub(super) fn note_poll(&mut self) {
        self.polled_at = Some(Instant::now());
    }

    pub(super) fn polled_at(&self) -> Option<Instant> {
        self.polled_at
    }

    /// Moves records from the Kafka consumer to the buffer although no poll can take them. Events
    /// such as rebalances are queued behind them.
    pub(super) fn read_ahead(
        &self,
        setup: &Setup,
        member: &mut Member,
        connection: &GroupConnection,
        conversions: &Conversions,
    ) -> FetchSummary {
        pause_if_full(setup, member);
        let is_recent = |polled_at: Instant| polled_at.elapsed() < ACTIVE_AFTER_POLL;
        // Otherwise, the broker that responds first would fill the buffer alone.
        let is_active = self.polled_at.is_some_and(is_recent) || member.awaits_first_fetch();
        let limit = if is_active {
            MAX_BETWEEN_POLLS
        } else {
            (usize::MAX, MAX_BUFFERED_BYTES)
        };
        let buffer = &mut member.fetch_buffer;
        let summary = buffer.buffer_up_to(&connection.consumer, &mut member.state, limit);
        if conversions.is_idle() {
            buffer.evict_if_wanted(is_active);
        }
        if !is_active || buffer.has_evicted() {
            pause_if_full(setup, member);
        }
        summary
    }
}

/// Pauses all partitions if the buffer is full or was evicted. librdkafka then drops the records
/// that it has prefetched.
fn pause_if_full(setup: &Setup, member: &mut Member) {
    let buffer = &member.fetch_buffer;
    let is_full = buffer.memory_size() >= MAX_BUFFERED_BYTES || buffer.has_evicted();
    if is_full && member.pause_all() {
        trim_memory_soon(&setup.env.kafka.blocking);
    }
}

/// Returns how much longer the records that librdkafka had dropped may take to arrive again.
pub(super) fn remaining_refetch_time(member: &Member) -> Duration {
    let remaining = |resumed_at: Instant| REFETCH_TIME.saturating_sub(resumed_at.elapsed());
    member.fetch_resumed_at().map_or(Duration::ZERO, remaining)
}

/// Returns how many offsets Kafka is known to have beyond the positions.
pub(super) fn unread_offsets(member: &Member) -> i64 {
    let Some(connection) = member.connection() else {
        return 0;
    };
    let positions = member.state.positions();
    let unread = positions.iter().filter_map(|(topic_partition, position)| {
        let end = connection.consumer.cached_end(&topic_partition)?;
        Some(end.get() - position.get())
    });
    unread.sum()
}
