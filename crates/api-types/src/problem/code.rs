//! Declares the error codes of the API. Only this file maps errors to HTTP statuses.
//! `make reference` generates docs/reference/errors.md from it.

use std::time::Duration;

use super::Applied;

/// An error code: its HTTP status, title, retry delay and origin.
#[derive(Clone, Copy, Debug)]
pub struct ErrorInfo {
    /// The code, as it appears in responses.
    pub code: &'static str,
    pub status: u16,
    /// A short title, the same for every error with this code.
    pub title: &'static str,
    /// After what time the same request can be sent again. `None` if something else must change
    /// first, or if it is not known whether a repetition is safe.
    pub retry_after: Option<Duration>,
    /// Where the cause of the error is.
    pub origin: Origin,
}

/// Whether the request, this node, Kafka or the schema registry has caused an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// In the request.
    Client,
    Node,
    Kafka,
    SchemaRegistry,
}

/// A code with its texts for cause, retry and action.
pub type Entry = (Code, [&'static str; 3]);

/// Declares codes, in the sections of their page. A code has its name, status, title, [`Origin`]
/// and [`Applied`], the seconds for `Retry-After` if its status is 429 or 503, and its
/// documentation. It needs `retry` if the request may have been applied, and `action` unless that
/// follows from the cause and the status.
macro_rules! codes {
    ($($section:literal {$(
        $code:ident = $name:literal, $status:literal, $title:literal, $origin:ident, $applied:ident
        $(, retry_after $seconds:literal)?
        { cause: $cause:literal, $(retry: $retry:literal,)? $(action: $action:literal,)? }
    )*})*) => {
        /// The kind of error in an error response. A code never changes its meaning.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Code {
            $($(#[doc = $title] $code,)*)*
        }

        impl Code {
            pub const ALL: [Self; [$($($name,)*)*].len()] = [$($(Self::$code,)*)*];

            /// Returns the status, the title and the retry time of the code.
            pub fn info(self) -> ErrorInfo {
                let (code, status, title, origin, seconds): (_, _, _, _, &[u64]) = match self {
                    $($(Self::$code => ($name, $status, $title, Origin::$origin, &[$($seconds)?]),)*)*
                };
                let retry_after = seconds.first().copied().map(Duration::from_secs);
                ErrorInfo { code, status, title, retry_after, origin }
            }

            /// Returns whether a request that got this code may have been applied.
            pub fn applied(self) -> Applied {
                match self {
                    $($(Self::$code => Applied::$applied,)*)*
                }
            }
        }

        /// The headings of docs/reference/errors.md, each with its codes.
        pub const SECTIONS: &[(&str, &[Entry])] =
            &[$(($section, &[$((Code::$code, [$cause, concat!($($retry)?), concat!($($action)?)]),)*]),)*];
    };
}

impl Code {
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|code| code.info().code == name)
    }
}

codes! {
    "The request" {
        MalformedJson = "malformed_json", 400, "The body is not JSON", Client, Refused {
            cause: "The body is incomplete or not JSON, or does not match its `Content-Encoding` or charset. `detail` gives the position.",
        }
        Unauthorized = "unauthorized", 401, "No valid credential", Client, Refused {
            cause: "The credential is missing, unknown or expired, or the request has several different ones.",
            action: "Send a valid [credential](../operate/security.md). The node logs the reason at the level `debug`.",
        }
        AccessDenied = "access_denied", 403, "Not allowed", Client, Refused {
            cause: "The access rules do not allow the request. `principal` names the sender, and `missing` lists the rights that it lacks. A session ends when its principal loses a right that it needs.",
            action: "Add the rights to a [role](../operate/teams.md#roles) of the principal, and subscribe again if the session has ended.",
        }
        OriginNotAllowed = "origin_not_allowed", 403, "Page not allowed", Client, Refused {
            cause: "A web page of another origin sent the request.",
            action: "Add the origin to `http.cors.allowed_origins`. If the page is Sluice's own, make your proxy keep the `Host` header.",
        }
        TlsRequired = "tls_required", 403, "TLS is required", Client, Refused {
            cause: "The request has a Kafka password or token, and its connection is not encrypted. The node has not used it.",
            action: "Use HTTPS, and replace the password. If TLS ends at a proxy, add it to `http.trusted_proxies`, and have it send `X-Forwarded-Proto`. If a service mesh encrypts, set `http.encrypted_networks`.",
        }
        HostNotAllowed = "host_not_allowed", 403, "Host not allowed", Client, Refused {
            cause: "The port does not accept the host name in the URL, as a protection against DNS rebinding.",
            action: "Use `localhost` or an IP address, or add the name to `http.allowed_hosts` or `admin.allowed_hosts`.",
        }
        TopicManagementDisabled = "topic_management_disabled", 403, "Topics cannot be changed", Client, Refused {
            cause: "Topics cannot be created, changed or deleted without access rules, or if their name begins with `__`.",
            action: "Give a [role](../operate/teams.md#roles) the right `manage_topics`, or set `access.anyone_manages_topics`.",
        }
        TopicChangeNotAllowed = "topic_change_not_allowed", 403, "Outside the bounds of your roles", Client, Refused {
            cause: "The principal may manage the topic, but not give it these partitions, replicas or settings. Nothing changed.",
            action: "Correct the request as `detail` says, or widen the [bounds](../operate/teams.md#bounds-for-topics) of a role.",
        }
        RouteNotFound = "route_not_found", 404, "No such path", Client, Refused {
            cause: "This port has no such path. Metrics and the lists of sessions and nodes are on the admin port.",
            action: "Compare the path with the [index of requests](http-api.md#index-of-requests).",
        }
        UnknownSchema = "unknown_schema", 404, "No such schema", Client, Refused {
            cause: "The schema registry does not have what `GET /api/schemas` asks for.",
        }
        MethodNotAllowed = "method_not_allowed", 405, "Method not allowed", Client, Refused {
            cause: "The path does not support this method.",
            action: "Use a method from the `Allow` header.",
        }
        NotAcceptable = "not_acceptable", 406, "Not acceptable", Client, Refused {
            cause: "The `Accept` header excludes every type that the response can have.",
            action: "Accept `application/json`, or omit the header.",
        }
        RequestTimeout = "request_timeout", 408, "The request arrived too slowly", Client, No {
            cause: "The body did not arrive before the request's deadline.",
        }
        PreconditionFailed = "precondition_failed", 412, "The target has changed", Client, Refused {
            cause: "The queue, topic, group or session does not fit the request's `If-Match` or `If-None-Match`. Nothing changed.",
            action: "Read it again, and decide whether you still want the change.",
        }
        BodyTooLarge = "body_too_large", 413, "The body is too large", Client, Refused {
            cause: "The body, or what it expands to, is larger than `limit` bytes. The usual limit is `limits.body_bytes` for writes, and 1 MiB for other requests.",
            action: "Send less in one request, or raise the key that `detail` names.",
        }
        RecordTooLarge = "record_too_large", 413, "A record is too large", Client, Refused {
            cause: "A record exceeds `limits.record_bytes` (then `limit` has the value) or the topic's `max.message.bytes`.",
        }
        UnsupportedMediaType = "unsupported_media_type", 415, "Unsupported media type", Client, Refused {
            cause: "The body is not `application/json`, has an unknown charset or `Content-Encoding`, or is compressed although it writes no records.",
            action: "Send plain JSON. With curl, use `--json` instead of `-d`.",
        }
        InvalidField = "invalid_field", 422, "Fields are invalid", Client, Refused {
            cause: "Fields or query parameters are missing, unknown or invalid. This includes a cursor of another session and a receipt of another queue.",
            action: "Correct the fields that `errors` lists.",
        }
        SchemaRegistryNotConfigured = "schema_registry_not_configured", 422, "No schema registry", Client, Refused {
            cause: "The request needs a schema registry, and the node has none.",
            action: "Set `schema_registry.url` on all nodes, or use the format `binary`.",
        }
        TicketsNotConfigured = "tickets_not_configured", 422, "No secret for tickets", Client, Refused {
            cause: "Tickets need a `cluster.secret` of at least 16 bytes.",
            action: "Set one on all nodes, or send the credential in a header.",
        }
        SchemaNotFound = "schema_not_found", 422, "The schema cannot be used", Client, Refused {
            cause: "The requested `schema` (see `parameter`) is missing from the schema registry, has another format, is invalid, lacks the message type, is not in the subject that the topic requires, or has a rule that writers must run.",
            action: "Register the schema, or correct `key_schema` or `value_schema`. A new version can take 10 s (`schema_registry.latest_ttl`) to be noticed.",
        }
        SchemaRefused = "schema_refused", 422, "The schema is refused", Client, Refused {
            cause: "The schema is invalid, exceeds a limit, or is incompatible with earlier versions of its `subject`. Nothing was written.",
        }
        TopicRefused = "topic_refused", 422, "Kafka refuses the topic", Client, Refused {
            cause: "Kafka refuses to create, change or delete the topic.",
        }
        SchemaMismatch = "schema_mismatch", 422, "A value does not fit its schema", Client, Refused {
            cause: "A key or value does not match its [schema](../guides/topics.md#schemas), or the subject that its topic requires.",
        }
        InvalidRecord = "invalid_record", 422, "A record is invalid", Client, Refused {
            cause: "A record has neither key nor value, does not fit its format, or is rejected by Kafka, for example because it has no key in a compacted topic.",
        }
        IdempotencyKeyReused = "idempotency_key_reused", 422, "The key was used for another request", Client, Refused {
            cause: "An earlier request with this [`Idempotency-Key`](../guides/produce.md#retry-without-duplicates) was written, and had other records or formats. Nothing of this request was written.",
            action: "Repeat a request unchanged, and give each new one its own key.",
        }
        InvalidBase64 = "invalid_base64", 422, "Not base64", Client, Refused {
            cause: "A key or value that must be base64 is not.",
            action: "Use the standard alphabet (RFC 4648, section 4).",
        }
        PartlyWritten = "partly_written", 422, "Some records were refused", Client, Failed {
            cause: "`ingest` wrote some records and refused the others. `written` counts the stored ones, and `failures` lists the first hundred refusals.",
            retry: "No. It would duplicate the written records.",
            action: "Correct the refused records, and send only those.",
        }
    }

    "Limits\n\n`limit_name` names the limit that was reached, and `limit` may have its value. With access control, a principal reaches most limits earlier, at [its share](../operate/teams.md#limits). A refused receive request may still have applied its `ack`." {
        NodeBusy = "node_busy", 429, "The node is busy", Node, No, retry_after 1 {
            cause: "The node, or the owner of the session or queue, gets [more requests than it can serve](../operate/sizing.md#overload). No record was written or delivered. A poll of a session has still renewed it and made its commit, and a receive has `ack_results` for its `ack`.",
            action: "Retry after `Retry-After` plus a random time.",
        }
        Overloaded = "overloaded", 429, "The node is overloaded", Node, No, retry_after 1 {
            cause: "The node has too much work in progress.",
            action: "Retry, on another node if possible. If the error recurs, see the [runbook](../operate/runbook.md#overloaded).",
        }
        TooManyUnacknowledged = "too_many_unacknowledged", 429, "Too much is not acknowledged", Node, No, retry_after 1 {
            cause: "Clients have received too many messages without finishing them.",
            action: "Finish your messages before you receive more.",
        }
        TooManySessions = "too_many_sessions", 429, "Too many sessions", Node, No, retry_after 5 {
            cause: "No more sessions can be created. `limit_name` can also be `open_files` or `threads`.",
            action: "Delete unused sessions, raise the limit, or [add capacity](../operate/sizing.md).",
        }
        TooManyStreams = "too_many_streams", 429, "Too many streams", Node, No, retry_after 5 {
            cause: "No more streams can be opened. `limit_name` can also be `open_files`.",
            action: "Close unused streams, raise the limit, or add nodes. `EventSource` does not retry after this error: open a new one.",
        }
        TooManyQueues = "too_many_queues", 429, "Too many queues", Node, No, retry_after 5 {
            cause: "No more queues can be created. A cluster can have 1,000.",
        }
        SessionLimitReached = "session_limit_reached", 429, "The principal has all its sessions", Client, No, retry_after 5 {
            cause: "The `principal` has as many sessions as its role allows.",
            action: "Delete unused sessions, or raise the limit of the [role](../operate/teams.md#limits).",
        }
        RateLimited = "rate_limited", 429, "Too many requests", Client, No, retry_after 1 {
            cause: "Too many Kafka logins have failed, or the `principal` has exceeded a rate limit of its role. `limit` is the rate for the whole cluster. As with `node_busy`, a poll has still renewed its session and made its commit, and a receive has `ack_results` for its `ack`, [unless there are very many of them](limits.md#teams).",
            action: "Slow down, or raise the limit of the [role](../operate/teams.md#limits).",
        }
    }

    "The session" {
        ConsumerNotFound = "consumer_not_found", 404, "No such consumer", Client, Refused {
            cause: "The session does not exist, has expired, or belongs to another principal. If it ended recently, `reason` and `ended_at` say why and when.",
            action: "Subscribe again. Reading resumes at the committed offsets.",
        }
        ConsumerExists = "consumer_exists", 409, "The consumer id is taken", Client, Refused {
            cause: "A session with this `consumer_id` belongs to another group.",
        }
        Superseded = "superseded", 409, "A newer request took over", Client, No {
            cause: "A newer poll or subscribe of the same session replaced this poll. No record is lost.",
            retry: "After a pause and with the same `after`, unless another poll of yours is waiting.",
            action: "Send one poll at a time, and give each process its own `consumer_id`.",
        }
        // Not `Refused`: the session may have lost its partitions since an earlier attempt.
        PartitionNotAssigned = "partition_not_assigned", 409, "Partition not assigned", Client, No {
            cause: "The session does not hold the `partitions` of a seek or commit, or the offsets may be from before the group's offsets were reset or the topic was created again. Or a commit has no body, and the session has lost its node since the last poll. Nothing changed.",
            action: "For a commit, ignore this: the group continues at the last committed offset. For a seek, check the assignment.",
        }
        OffsetOutOfRange = "offset_out_of_range", 409, "Offset out of range", Client, Refused {
            cause: "With `auto_offset_reset` set to `none`, a partition has no valid position, for example because of retention. The response has `topic`, `partition`, `position` and the valid `range`.",
        }
        OutOfSequence = "out_of_sequence", 409, "Not the next sequence number", Client, Refused {
            cause: "The `sequence` of a [transaction](../guides/transactions.md) skips a number, is lower than the writer's last one, or repeats the last one with other records. Nothing was written. The response has the last `sequence`.",
            action: "Continue after that number. Give each process its own writer, and send its transactions one at a time.",
        }
        SessionNotTransactional = "session_not_transactional", 409, "The session cannot use transactions", Client, Refused {
            cause: "A session with `auto_commit`, `read_uncommitted` or manually assigned partitions cannot use transactions.",
            action: "Delete it, and subscribe without that setting.",
        }
        NoCommittedOffset = "no_committed_offset", 422, "Nothing is committed", Client, Refused {
            cause: "The group has no committed offset for the `partitions`. Either `auto_offset_reset` is `none`, and no session was created, or the offsets have expired, and a transaction was refused because it could repeat output.",
            action: "Set the offsets with `sluice groups reset-offsets --create`. Instead of `none`, you can also use `earliest` or `latest`.",
        }
        SessionFailed = "session_failed", 500, "The session failed", Node, Failed {
            cause: "A bug in Sluice interrupted the session, which restarts automatically.",
            retry: "Yes, for a seek, a poll with `after`, and a commit with `offsets` or `cursor`.",
            action: "If the error recurs, report it with the `x-request-id`.",
        }
        OwnerUnavailable = "owner_unavailable", 503, "The owner is unavailable now", Node, No, retry_after 1 {
            cause: "The session is moving or reopening, or the node that must handle the request cannot be reached.",
        }
        NoQuorum = "no_quorum", 503, "The cluster has no quorum", Node, CutOff, retry_after 1 {
            cause: "The node cannot reach a majority of its cluster, or has not joined it yet.",
            action: "Retry on another node, and see the [runbook](../operate/runbook.md#no_quorum).",
        }
        UpgradeInProgress = "upgrade_in_progress", 503, "Not all nodes are upgraded", Node, No, retry_after 5 {
            cause: "The request needs a feature that not all nodes support yet.",
            action: "[Finish the upgrade](../operate/install.md#upgrade), start or remove dead nodes, and unset `cluster.max_protocol_version`.",
        }
        VolumeNearlyFull = "volume_nearly_full", 503, "The volume is nearly full", Node, No, retry_after 5 {
            cause: "Only from `/readyz`: the volume of `cluster.data_dir` has `free_bytes` left, and needs `needed_bytes`.",
        }
        ThreadBlocked = "thread_blocked", 503, "A thread of the node is blocked", Node, No, retry_after 5 {
            cause: "Only from `/readyz` and `/livez`: a thread that serves requests or queues has made no progress for four seconds.",
            action: "See the [runbook](../operate/runbook.md#not_ready).",
        }
        NodeNameTaken = "node_name_taken", 503, "Another node has this name", Node, No, retry_after 5 {
            cause: "Only from `/readyz`: the process at `address` already uses this node's name.",
            action: "Give each node its own `cluster.node_name`.",
        }
        NodeExcluded = "node_excluded", 503, "The node does not reach Kafka", Node, No, retry_after 1 {
            cause: "Only from `/readyz` and streams: this node does not reach Kafka, and other nodes do.",
            action: "Retry on another node.",
        }
        NodeLagging = "node_lagging", 503, "The node lags behind its cluster", Node, No, retry_after 1 {
            cause: "Only from `/readyz`: for `cluster.death_after`, this node has not applied what the other nodes have committed. Its volume hangs, or the leader does not reach it.",
            action: "See the [runbook](../operate/runbook.md#node_lagging).",
        }
        VolumeOfFormerCluster = "volume_of_former_cluster", 503, "The volume belongs to a former cluster", Node, No, retry_after 5 {
            cause: "Only from `/readyz`: the cluster was recovered or formed anew without this volume.",
            action: "[Give the node an empty volume](../operate/repair.md#replace-a-lost-volume).",
        }
        ShuttingDown = "shutting_down", 503, "The node is shutting down", Node, NotHere, retry_after 1 {
            cause: "The node is stopping.",
            action: "Retry on another node.",
        }
        Internal = "internal", 500, "Internal error", Node, Failed {
            cause: "A bug in Sluice. The node logs the cause under the `x-request-id`.",
            retry: "Only if the request is safe to repeat.",
            action: "Please report it.",
        }
    }

    "The cluster's nodes\n\nOnly the admin port returns these codes." {
        NodeNotFound = "node_not_found", 404, "No such node", Client, Refused {
            cause: "The cluster has no node with this name.",
        }
        NodeDead = "node_dead", 409, "The node is dead", Client, Refused {
            cause: "A dead node cannot be drained or undrained. Its sessions move automatically.",
            action: "Start it again, or remove it.",
        }
        NodeNotDead = "node_not_dead", 409, "The node is not dead", Client, Refused {
            cause: "Only a dead node can be removed.",
            action: "Stop its process, and wait until `GET /api/cluster` shows it as `dead`.",
        }
        NodeCannotTakeQueue = "node_cannot_take_queue", 409, "The node cannot take the queue", Client, Refused {
            cause: "The node is dead, draining or excluded, does not respond, does not reach Kafka, or lacks the capacity for the queue. The `detail` says which. The queue has not moved.",
        }
        NodeAlone = "node_alone", 409, "The node has no cluster", Client, Refused {
            cause: "A node with the cluster's registry in memory runs alone, and cannot be drained.",
            action: "Stop it with SIGTERM.",
        }
        LastNode = "last_node", 409, "No other node accepts work", Client, Refused {
            cause: "All other nodes are draining, excluded or dead. If this one were drained too, no session could be created.",
            action: "Undrain or start another node first.",
        }
    }

    "The queue" {
        QueueNotFound = "queue_not_found", 404, "No such queue", Client, Refused {
            cause: "The queue does not exist.",
            action: "Create it with `PUT`. A receive request with `topics` also creates it, unless it was deleted.",
        }
        AmbiguousPosition = "ambiguous_position", 409, "Several messages have had this position", Client, Refused {
            cause: "The topic was created again, or Kafka has lost the end of the partition, and another record has got the offset.",
            action: "Select one position and add the `timestamp` of its record, or select by time instead.",
        }
        ReplayNotFound = "replay_not_found", 404, "No such replay", Client, Refused {
            cause: "None of the queue's last 10 replays has this id.",
        }
        ReplayRunning = "replay_running", 409, "Another replay is running", Client, Refused {
            cause: "A queue has one replay at a time, and the one in `detail` has unfinished messages.",
        }
        QueueExists = "queue_exists", 409, "The queue has other topics or another order", Client, Refused {
            cause: "The queue lacks one of the `topics` that the receive request names, or has another `order` than the request.",
            action: "Omit these fields, or choose another name. `PUT` can change the topics, but not the order.",
        }
        ConsumerGroupExists = "consumer_group_exists", 409, "A consumer group has this name", Client, Refused {
            cause: "A consumer group, a Streams application, a share group or a Connect cluster has the name of the new queue.",
            action: "To [take a consumer group over](../guides/repair-a-queue.md#move-a-consumer-to-a-queue), stop its consumers and name it in `start`. Otherwise choose another name.",
        }
        DeliveryLogUnusable = "delivery_log_unusable", 503, "The queue cannot be opened", Node, No, retry_after 5 {
            cause: "The queue's [delivery log](../operate/monitor.md#queues) is missing or damaged, belongs to another cluster, or has a setting that Sluice cannot correct. `detail` says which.",
            action: "Workers wait and retry. An operator corrects the setting, or [recovers the queue](../operate/repair.md#recover-a-queue). If the log has an unknown record, run the same version on all nodes.",
        }
        RecoveryRequired = "recovery_required", 409, "The queue must be recovered", Client, Refused {
            cause: "The queue has run before, but its [delivery log](../operate/monitor.md#queues) is missing or belongs to another cluster.",
            action: "[Recover the queue](../operate/repair.md#recover-a-queue), or choose another name.",
        }
    }

    "The consumer group" {
        GroupNotFound = "group_not_found", 404, "No such group", Client, Refused {
            cause: "The group in the request, or in a queue's `start`, does not exist or has not read the topic.",
            action: "Correct the name. To give a new group its offsets, set `create`. For its lag, name its `topics`.",
        }
        GroupHasMembers = "group_has_members", 409, "The group has members", Client, Refused {
            cause: "Kafka refuses the commits of a manually assigned session while its group has members. Or members prevent the group's deletion or a reset of its offsets, or keep a queue from taking the group over or handing it over. The commits of a consumer can prevent a handover too.",
            action: "Use a separate group. Before a reset or a handover, stop the members that `detail` names, or deal with the messages that it names.",
        }
        InconsistentGroupProtocol = "inconsistent_group_protocol", 409, "The group uses another protocol", Client, Refused {
            cause: "The group's members use another assignment strategy, or the group is a queue, a streams group, or a KIP-848 group before Kafka 4.0.",
            action: "Set `assignment_strategy` to theirs. If Sluice does not have it, stop them first, or use another group.",
        }
        GroupJoinRefused = "group_join_refused", 409, "Kafka does not admit the session", Kafka, Refused {
            cause: "Kafka does not admit the session, usually because of `group.max.size` or the node's `session.timeout.ms`.",
            action: "Delete unused sessions, or change the setting that `detail` names.",
        }
        RebalanceInProgress = "rebalance_in_progress", 503, "The group is rebalancing", Kafka, No, retry_after 1 {
            cause: "The group was still rebalancing at the request's deadline.",
            action: "Retry. If the error persists, look for a member that does not respond.",
        }
    }

    "Kafka" {
        TopicNotFound = "topic_not_found", 404, "No such topic", Client, Refused {
            cause: "The `topics` do not exist, are hidden by Kafka's ACLs, or are internal to Sluice.",
        }
        PartitionNotFound = "partition_not_found", 404, "No such partition", Client, Refused {
            cause: "The `partitions` do not exist.",
        }
        RequestNotFound = "request_not_found", 404, "No such request", Client, Refused {
            cause: "The asynchronous produce request is unknown, ended more than 30 minutes ago, or belongs to another principal.",
        }
        ReplyLost = "reply_lost", 410, "The reply may have been deleted", Client, Failed {
            cause: "The [request](../guides/request.md) is stored, and the reply topic does not have its reply. Kafka has deleted records that could have been the reply, or the topic was created again after the request or a few seconds before it.",
            retry: "No. A request without the same `Idempotency-Key` would be stored again.",
            action: "Ask the backend for the outcome. Keep replies for longer than callers wait and retry.",
        }
        TopicExists = "topic_exists", 409, "The topic exists", Client, Refused {
            cause: "The topic already exists, and was not changed.",
            action: "After a retry, this usually means that the first attempt succeeded.",
        }
        TopicInUse = "topic_in_use", 409, "A queue uses the topic", Client, Refused {
            cause: "The request would delete or empty a topic that a queue reads, or delete, empty or compact its dead-letter topic. Nothing changed.",
            action: "Delete or change the queue first. To delete the topic anyway, add `force=true`.",
        }
        KafkaAccessDenied = "kafka_access_denied", 403, "Kafka refuses access", Kafka, Refused {
            cause: "Kafka rejects the credentials of the Kafka user, or an ACL denies it the request.",
            action: "Correct the credentials, or [grant the ACLs](../operate/kafka.md).",
        }
        KafkaUnavailable = "kafka_unavailable", 503, "Kafka is unavailable", Kafka, No, retry_after 2 {
            cause: "The responsible broker cannot be reached, Kafka has a temporary fault, or the identity provider issues no token for Kafka.",
            action: "Retry. Sessions reconnect automatically.",
        }
        TransactionsUnavailable = "transactions_unavailable", 503, "Kafka cannot run transactions", Kafka, No, retry_after 5 {
            cause: "No transaction coordinator responds, or Kafka's settings do not allow the transaction.",
            action: "With fewer than three brokers, lower `transaction.state.log.replication.factor` and `transaction.state.log.min.isr`. `transaction.max.timeout.ms` must be at least 15000.",
        }
        PartitionUnavailable = "partition_unavailable", 503, "Kafka cannot read a partition", Kafka, No, retry_after 2 {
            cause: "The broker returns `kafka_error` for `topic` and `partition`, or a batch is damaged or [too large to decompress](configuration.md#kafka). No record was skipped.",
            action: "Retry. If the error persists, read the log of the partition's leader.",
        }
        KafkaUserUnavailable = "kafka_user_unavailable", 503, "The Kafka user is unavailable", Node, No, retry_after 5 {
            cause: "The node cannot log in as `kafka_user`, the Kafka user of the caller's role or login. `detail` says why.",
            action: "Retry, since a changed access file or password reaches the nodes at different times. If the error persists, correct `[kafka.NAME]` in that file.",
        }
        SchemaRegistryUnavailable = "schema_registry_unavailable", 503, "The schema registry is unavailable", SchemaRegistry, No, retry_after 2 {
            cause: "The node could not load a schema from the schema registry. No record was written or skipped.",
            action: "Retry. The node's log has the reason.",
        }
        IssuerUnavailable = "issuer_unavailable", 503, "The token cannot be checked now", Node, No, retry_after 2 {
            cause: "The node cannot fetch the key with which the token is signed.",
            action: "Retry. The node's log has the reason.",
        }
        KafkaTimeout = "kafka_timeout", 504, "No response in time", Kafka, No {
            cause: "Kafka did not respond before the deadline. Nothing changed, and nothing will be written later.",
            action: "Retry. If only one principal is affected, check its Kafka quotas.",
        }
        OutcomeUnknown = "outcome_unknown", 504, "The outcome is unknown", Kafka, Unknown {
            cause: "The deadline passed or a node was lost while the request was in progress. It may have been applied, or may still be. For a produce request, this concerns the records whose entry in `offsets` has this code.",
            retry: "Safe for a commit with `offsets` or `cursor`, a seek, and a change of a queue or node. A repeated write may duplicate records, unless it has an [`Idempotency-Key`](../guides/produce.md#retry-without-duplicates), or is a [transaction](../guides/transactions.md) with a `writer` or a `cursor`.",
            action: "Repeat the request, or check its effect.",
        }
        KafkaFeatureMissing = "kafka_feature_missing", 501, "Kafka lacks a feature", Kafka, Refused {
            cause: "The brokers do not offer idempotent producers or transactions.",
            action: "[`sluice kafka check`](../operate/kafka.md#check-your-kafka) lists what works with them.",
        }
        UnsupportedByDevBroker = "unsupported_by_dev_broker", 501, "The embedded broker cannot do this", Kafka, Refused {
            cause: "The embedded broker of `sluice dev` lacks transactions, seeking by timestamp and some other features.",
            action: "Run `sluice dev --real-kafka`.",
        }
    }
}
