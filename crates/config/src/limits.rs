//! Defines `[limits]`: the limits of one node, and how its memory is divided.

use std::num::NonZeroUsize;
use std::time::Duration;

use sluice_kafka::ProduceRequest;

use crate::key::Key;
use crate::section::{SectionParser, section};
use crate::value::{duration, number, size};

/// The memory of the program itself, of the registry, of the node's own Kafka clients, and of the
/// connections of the admin port.
const PROGRAM_BYTES: u64 = 64 << 20;

section! {
    /// The limits of one node. With access control, [principals share them](../operate/teams.md#limits).
    ["limits"]
    pub struct LimitSettings {
        /// The memory that the node may use. Set it to the limit of its container. The other
        /// budgets are [derived from it](../operate/sizing.md).
        pub memory_bytes: u64 = size("512MiB"..="1TiB").default("4GiB"),
        /// The maximum number of sessions. A node accepts fewer if it lacks the
        /// [memory, threads or open files](../operate/sizing.md): the default needs about 4 GiB.
        pub sessions_per_node: NonZeroUsize = number(1..=100_000).default(2_000),
        /// The maximum number of open streams. By default 4,096 per GiB of `memory_bytes`.
        pub streams_per_node: Option<usize> = number(1..=10_000_000).optional(20_000),
        /// The maximum number of topics that streams read. A topic counts once for each Kafka user. One
        /// principal can use half of them.
        pub stream_topics: usize = number(1..=10_000).default(200),
        /// The memory for the records of streams.
        pub stream_buffer_bytes: u64 = budget("1MiB", "1/32 of memory_bytes"),
        /// The maximum size of a request that writes records.
        pub body_bytes: usize = size("1KiB"..="1GiB").default("16MiB"),
        /// The maximum number of records in a produce request. `ingest` and REST Proxy v2 split
        /// larger requests into parts of this size.
        pub produce_records: usize = number(1..=1_000_000).default(10_000),
        /// The maximum size of a produced record: key, value and headers. Kafka has its own limit.
        pub record_bytes: usize = size("1KiB"..="512MiB").default("1MiB"),
        /// The memory for records that Kafka has not acknowledged yet. The default grows if the
        /// largest request would not fit.
        pub produce_buffer_bytes: u64 = budget("1MiB", "1/16 of memory_bytes"),
        /// The memory for the results of asynchronous produce requests.
        pub async_result_bytes: u64 = budget("64KiB", "1/32 of memory_bytes"),
        /// How long an [idempotency key](../guides/produce.md#retry-without-duplicates) is remembered.
        /// It must be the same on all nodes.
        pub idempotency_window: Duration = duration("1s"..="7days").default("1h"),
        /// The memory for idempotency keys, at 64 bytes each. The same amount is reserved for keys
        /// taken over from other nodes.
        pub idempotency_bytes: u64 = budget("64KiB", "1/64 of memory_bytes"),
        /// The memory for responses that are being sent. When it runs short, polls return fewer
        /// records.
        pub inflight_response_bytes: u64 = budget("1MiB", "1/16 of memory_bytes"),
        /// The maximum number of waiting receive requests, for all queues together.
        pub queue_receives: usize = number(1..=1_000_000).default(10_000),
        /// The memory for the queues that the node owns: 3/8 for records, 3/8 for the state of
        /// unfinished messages, and 1/4 for the requests of push.
        pub queue_bytes: u64 = budget("2MiB", "1/16 of memory_bytes"),
        /// The memory of each process that [compiles schemas and checks
        /// records](../guides/topics.md#limits).
        pub schema_bytes: u64 = budget("16MiB", "1/32 of memory_bytes, from 64MiB to 128MiB"),
    }
}

/// Declares a budget, which is 0 until [`parse`] has calculated its default.
fn budget(min: &'static str, default: &'static str) -> Key<u64> {
    let key = size(min..="1TiB").computed(default, "256MiB");
    key.map(|bytes, _| bytes.unwrap_or(0))
}

impl LimitSettings {
    /// The memory of an open connection that has no large request or response.
    pub const CONNECTION_BYTES: u64 = 16 << 10;

    /// Returns the budget for the bodies of requests that are neither writes nor acknowledgements.
    pub fn other_body_bytes(&self) -> u64 {
        self.memory_bytes / 64
    }

    /// Returns the budget for the bodies of acknowledgements from clients, and that for those from other
    /// nodes.
    pub fn acknowledgement_bytes(&self) -> u64 {
        self.memory_bytes / 128
    }

    pub(crate) fn schema_cache_bytes(&self) -> u64 {
        (self.memory_bytes / 64).max(self.schema_bytes / 4)
    }

    pub(crate) fn schema_workers(&self) -> u64 {
        (self.memory_bytes / 16 / self.schema_bytes).max(1)
    }

    /// Returns the memory that the node's own process can have in use.
    pub fn process_bytes(&self, has_schemas: bool) -> u64 {
        let workers = u64::from(has_schemas) * self.schema_workers() * self.schema_bytes;
        // The rest is for what it allocates between two measurements.
        self.memory_bytes.saturating_sub(workers) / 8 * 7
    }

    /// The maximum is enough to fetch 16 schemas at once.
    pub(crate) fn schema_text_bytes(&self) -> u64 {
        (self.memory_bytes / 64).min(128 << 20)
    }

    /// Returns the most connections from clients, and from other nodes. It is also the default for
    /// streams.
    pub fn connections(&self) -> u64 {
        self.memory_bytes / 16 / Self::CONNECTION_BYTES
    }

    /// Returns the memory for the connections of clients, including streams.
    pub fn client_connection_bytes(&self) -> u64 {
        let streams = self
            .streams_per_node
            .map_or(self.connections(), |streams| streams as u64);
        (self.connections() + streams) * Self::CONNECTION_BYTES
    }

    pub fn peer_connection_bytes(&self) -> u64 {
        self.connections() * Self::CONNECTION_BYTES
    }

    /// Returns the memory that all other uses leave for sessions and their fetched records.
    pub fn session_bytes(&self, has_schemas: bool) -> u64 {
        self.memory_bytes
            .saturating_sub(self.other_bytes(has_schemas))
    }

    fn other_bytes(&self, has_schemas: bool) -> u64 {
        let workers = self.schema_workers() * self.schema_bytes;
        let schemas = workers + self.schema_cache_bytes() + self.schema_text_bytes();
        let others = [
            PROGRAM_BYTES,
            // What the allocator has not returned to the system.
            self.memory_bytes / 8,
            self.produce_buffer_bytes,
            self.async_result_bytes,
            // Its own keys, and those that it takes over.
            2 * self.idempotency_bytes,
            self.inflight_response_bytes,
            self.stream_buffer_bytes,
            self.queue_bytes,
            self.other_body_bytes(),
            2 * self.acknowledgement_bytes(),
            if has_schemas { schemas } else { 0 },
            self.client_connection_bytes(),
            self.peer_connection_bytes(),
        ];
        others.iter().sum()
    }
}

pub(crate) fn parse(section: &mut SectionParser<'_>) -> LimitSettings {
    let mut limits = LimitSettings::read(section);
    let memory = limits.memory_bytes;
    let body_bytes = limits.body_bytes;
    let records = limits.produce_records;
    let min_bytes = ProduceRequest::min_buffer_bytes(body_bytes as u64, records as u64);
    for (budget, default) in [
        (&mut limits.produce_buffer_bytes, min_bytes.max(memory / 16)),
        (&mut limits.async_result_bytes, memory / 32),
        (&mut limits.idempotency_bytes, memory / 64),
        (&mut limits.inflight_response_bytes, memory / 16),
        (&mut limits.stream_buffer_bytes, memory / 32),
        (&mut limits.queue_bytes, memory / 16),
        (
            &mut limits.schema_bytes,
            (memory / 32).clamp(64 << 20, 128 << 20),
        ),
    ] {
        if *budget == 0 {
            *budget = default;
        }
    }
    let buffer_bytes = limits.produce_buffer_bytes;
    if buffer_bytes < min_bytes {
        section.add_error(
            "produce_buffer_bytes",
            format!(
                "is {buffer_bytes}, but must be at least {min_bytes} bytes, so that the largest \
                 request fits: limits.body_bytes is {body_bytes}, limits.produce_records is \
                 {records}"
            ),
        );
    }
    if limits.session_bytes(true) < memory / 32 {
        section.add_error(
            "memory_bytes",
            format!(
                "is {} MiB, of which the other limits take {} MiB, and sessions need at least 1/32: \
                 raise it, or lower limits.body_bytes, limits.streams_per_node or the budgets that \
                 are set",
                memory >> 20,
                limits.other_bytes(true) >> 20,
            ),
        );
    }
    limits
}
