//! Names the limits for which a request is refused with the status 429.

macro_rules! limits {
    ($($limit:ident = $name:literal, $text:literal;)*) => {
        /// A limit that a request has reached.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
        pub enum Limit {
            $(#[doc = $text] #[error($text)] $limit,)*
        }

        impl Limit {
            pub const ALL: &[Self] = &[$(Self::$limit),*];

            /// Returns the name in error responses: the configuration key, if the limit has one.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$limit => $name,)*
                }
            }
        }
    };
}

limits! {
    QueueingDelay = "queueing_delay", "a node gets more requests than it can serve, and had no time for this one";
    RequestsInProgress = "requests_in_progress", "too many connections of this port have a request in progress";
    OpenFiles = "open_files", "this node has reached the system's limit on open files and connections, in all or for this principal";
    Threads = "threads", "this node has reached the system's limit on threads, in all or for this principal";
    MemoryBytes = "limits.memory_bytes", "this node has no memory for another Kafka client";
    LargeBodies = "large_bodies", "requests in progress leave no memory for another body of more than 32 KiB";
    ProduceBufferBytes = "limits.produce_buffer_bytes", "produce requests in progress leave no memory for this one, for example because Kafka is slow";
    AsyncResultBytes = "limits.async_result_bytes", "the stored results of asynchronous produce requests leave no memory for another one";
    IdempotencyBytes = "limits.idempotency_bytes", "the idempotency keys that must still be remembered leave no memory for more, in all or for this principal";
    InflightResponseBytes = "limits.inflight_response_bytes", "responses that clients have not received yet leave no memory for this one";
    LargeBatches = "large_batches", "the next batch of records waits for memory; raise limits.memory_bytes if this lasts";
    Conversions = "conversions", "the node had too little time or memory to convert the records";
    TopicReads = "topic_reads", "too many requests read topics without a session on this node";
    WaitingCalls = "waiting_calls", "too many calls wait for messages of this topic and group";
    NewSessions = "new_sessions", "sessions are requested through this node faster than they can be created";
    QueueReceives = "limits.queue_receives", "too many requests wait for messages of queues on this node";
    QueueStateBytes = "limits.queue_bytes", "the queue has no memory for more unfinished messages";
    SessionsPerNode = "limits.sessions_per_node", "every node that accepts sessions has reached this limit or limits.memory_bytes";
    SessionShare = "session_share", "the principal has used its share of sessions";
    Sessions = "sessions", "the principal has as many sessions in the cluster as its roles allow";
    StreamsPerNode = "limits.streams_per_node", "this node has too many open streams, in all or for this principal";
    StreamTopics = "limits.stream_topics", "the streams of this node read too many other topics, in all or for this principal";
    Queues = "queues", "the cluster has reached its limit on queues, in all or for this principal";
    Logins = "logins", "too many new Kafka logins wait behind failed ones, from this address or in all";
    Requests = "requests", "the principal has used up its requests per second";
    Produce = "produce", "the principal has used up its bytes of produce requests per second";
}
