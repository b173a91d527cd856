//! Gives each error of the crates below its public code and a text for the client, in one place.

use serde_json::{Value, json};
use sluice_access::{NotIdentified, RateLimited};
use sluice_access_rules::AccessDenied;
use sluice_actors::SessionError;
use sluice_cluster::sessions::SessionLeft;
use sluice_cluster::{NodeAdminError, queues, sessions};
use sluice_raft::agent::NodeChangeError;
use sluice_types::{Limit, Partitions, Right};

use super::common::{no_quorum, to_sentence};
use super::{
    Code, FieldError, Problem, Relocation, invalid_field, invalid_fields, kafka_timeout,
    owner_unavailable, schema_registry_not_configured, shutting_down,
};

impl From<Limit> for Problem {
    fn from(limit: Limit) -> Self {
        let (code, action) = match limit {
            Limit::RequestsInProgress
            | Limit::OpenFiles
            | Limit::Threads
            | Limit::MemoryBytes
            | Limit::LargeBodies
            | Limit::ProduceBufferBytes
            | Limit::AsyncResultBytes
            | Limit::IdempotencyBytes
            | Limit::InflightResponseBytes
            | Limit::LargeBatches
            | Limit::Conversions
            | Limit::TopicReads
            | Limit::WaitingCalls
            | Limit::NewSessions
            | Limit::QueueReceives => (Code::Overloaded, "try again later"),
            Limit::QueueingDelay => (Code::NodeBusy, "wait for Retry-After"),
            Limit::QueueStateBytes => (
                Code::TooManyUnacknowledged,
                "acknowledge what was received, or raise the limit",
            ),
            Limit::Sessions => (
                Code::SessionLimitReached,
                "delete unused sessions, or have the limit raised",
            ),
            Limit::SessionsPerNode | Limit::SessionShare => {
                (Code::TooManySessions, "delete unused sessions")
            }
            Limit::StreamsPerNode | Limit::StreamTopics => {
                (Code::TooManyStreams, "close unused streams")
            }
            Limit::Queues => (Code::TooManyQueues, "delete unused queues"),
            Limit::Logins | Limit::Requests | Limit::Produce => {
                (Code::RateLimited, "wait for Retry-After")
            }
        };
        let name = limit.name();
        let detail = format!("{limit} (the limit is {name}): {action}");
        Self::new(code, to_sentence(&detail)).with("limit_name", name)
    }
}

impl From<sessions::Error> for Problem {
    fn from(error: sessions::Error) -> Self {
        use sessions::Error;
        match error {
            // The search has failed, so there is no session that could have left.
            Error::Session(error) => Self {
                relocation: None,
                ..error.into()
            },
            Error::AccessDenied(denied) => denied.into(),
            Error::SessionLimitReached { principal, limit } => Self::from(Limit::Sessions)
                .with("principal", principal.as_str())
                .with("limit", limit),
            Error::SessionShareUsed { principal, limit } => Self::from(Limit::SessionShare)
                .with("principal", principal.as_str())
                .with("limit", limit),
            Error::ConsumerNotFound => Self::new(
                Code::ConsumerNotFound,
                "There is no consumer with this id: it was never created, was deleted or has expired. Subscribe again.",
            ),
            Error::ConsumerExists => Self::new(
                Code::ConsumerExists,
                "This consumer_id is taken by a consumer of another group: choose another id, or delete that consumer first.",
            ),
            Error::GroupIsQueue(group) => Self::new(
                Code::InconsistentGroupProtocol,
                format!(
                    "{group} is the name of a queue, which keeps its progress in the group of that name: use another group_id, or hand the queue over to consumers."
                ),
            ),
            Error::OwnerUnavailable => owner_unavailable(),
            Error::Misdirected { epoch } => Relocation::Misdirected(epoch).into(),
            Error::NoQuorum => no_quorum(),
            Error::ShuttingDown => shutting_down(),
        }
    }
}

impl From<sluice_streams::Error> for Problem {
    fn from(error: sluice_streams::Error) -> Self {
        use sluice_streams::Error;
        match error {
            Error::Kafka(error) => error.into(),
            Error::TooManyTopics { limit } => Self::from(Limit::StreamTopics).with("limit", limit),
            Error::TooManyPartitions => invalid_field(
                "partitions",
                "must select fewer partitions: the cursor would not fit into the header of a request",
            ),
            Error::TopicRecreated => invalid_field(
                "after",
                "is from an earlier topic with this name: the topic was deleted and created again",
            ),
        }
    }
}

impl From<NodeAdminError> for Problem {
    fn from(error: NodeAdminError) -> Self {
        match error {
            NodeAdminError::Node(NodeChangeError::Unknown) => Self::new(
                Code::NodeNotFound,
                "The cluster has no node with this name; `sluice status` and GET /api/cluster list its nodes.",
            ),
            NodeAdminError::Node(NodeChangeError::Dead) => Self::new(
                Code::NodeDead,
                "The node is dead and has no sessions to hand over: start it again, or remove it.",
            ),
            NodeAdminError::Node(NodeChangeError::NotDead) => Self::new(
                Code::NodeNotDead,
                "Only a dead node can be removed: stop its process first, and wait until the node is declared dead.",
            ),
            NodeAdminError::Node(NodeChangeError::LastNode) => Self::new(
                Code::LastNode,
                "No other node accepts work, so none could take this node's sessions and queues: undrain or start another node first.",
            ),
            NodeAdminError::Node(NodeChangeError::Registry(sluice_raft::Error::NoQuorum)) => {
                no_quorum()
            }
            NodeAdminError::Node(NodeChangeError::Registry(sluice_raft::Error::OutcomeUnknown)) => {
                Self::new(
                    Code::OutcomeUnknown,
                    "It is not known whether the change was applied: repeat it, or check GET /api/cluster.",
                )
            }
            NodeAdminError::Node(NodeChangeError::Registry(
                sluice_raft::Error::UpgradeInProgress,
            )) => SessionError::UpgradeInProgress.into(),
            NodeAdminError::Standalone => Self::new(
                Code::NodeAlone,
                "This node is in no cluster, so no other node can take its sessions over: stop it with SIGTERM, or configure cluster.data_dir and cluster.peers.",
            ),
        }
    }
}

impl From<SessionError> for Problem {
    fn from(error: SessionError) -> Self {
        match error {
            SessionError::Kafka(error) => error.into(),
            SessionError::ShuttingDown => shutting_down(),
            SessionError::NotOnThisNode => Relocation::SessionLeft(SessionLeft::Ended).into(),
            SessionError::HandoverInProgress => Relocation::SessionLeft(SessionLeft::Moving).into(),
            SessionError::SessionFailed => Self::new(
                Code::SessionFailed,
                "The session failed while it served this request and is being restarted; try again.",
            ),
            SessionError::TooManySessions { limit } => {
                Self::from(Limit::SessionsPerNode).with("limit", limit)
            }
            SessionError::NodeFull(limit) => Self {
                code: Code::TooManySessions,
                ..limit.into()
            },
            SessionError::Superseded => Self::new(
                Code::Superseded,
                "A newer poll or subscribe of this session replaced this poll: send only one poll at a time.",
            ),
            SessionError::InvalidCursor(fault) => {
                invalid_field("after", format!("has a cursor that {fault}"))
            }
            SessionError::DeliveryUnknown => Self::new(
                Code::PartitionNotAssigned,
                "Nothing was committed, because the session has lost its node, and no longer knows what it has delivered. Poll again, and uncommitted records come again. A commit with a cursor or with offsets is not affected.",
            ),
            SessionError::TooManyTopics(count) => invalid_field(
                "topic_pattern",
                format!(
                    "must match at most {} topics, not {count}",
                    sluice_types::SessionSpec::MAX_TOPICS
                ),
            ),
            SessionError::FiltersTooLarge { bytes, limit } => invalid_field(
                "topics",
                format!(
                    "must be fewer: the filters of your roles for them have {bytes} bytes, and a session can have {limit}"
                ),
            ),
            SessionError::NoQuorum => no_quorum(),
            SessionError::UpgradeInProgress => Self::new(
                Code::UpgradeInProgress,
                "The request has a format or an option that not all nodes of the cluster support yet: try again when all nodes are upgraded.",
            ),
        }
    }
}

impl From<sluice_kafka::Error> for Problem {
    fn from(error: sluice_kafka::Error) -> Self {
        use sluice_kafka::Error;
        match error {
            Error::Fenced => owner_unavailable(),
            Error::ShuttingDown => shutting_down(),
            Error::LimitReached(limit) => limit.into(),
            Error::RequestTooLarge { limit, key } => Self::new(
                Code::BodyTooLarge,
                format!("To convert its records, the request needs more than the {limit} bytes of memory that one request can have. None of them was sent; send fewer or smaller ones, or raise {key}."),
            )
            .with("limit", limit),
            Error::NotAssigned(partitions) => Self::new(
                Code::PartitionNotAssigned,
                "The session does not hold these partitions, or the offsets may be from before its group's offsets were reset or the topic was created again; GET its position to see where it is.",
            )
            .with("partitions", partitions_json(&partitions)),
            Error::GroupHasMembers => Self::new(
                Code::GroupHasMembers,
                "Kafka accepts no commit from a manually assigned session while its group has live members: use a separate group.",
            ),
            Error::InconsistentProtocol => Self::new(
                Code::InconsistentGroupProtocol,
                "The group does not accept this session. If its members use another assignment strategy, set assignment_strategy to theirs: range, roundrobin or cooperative-sticky. With any other, such as that of KafkaJS, stop them first. If the group is a queue or belongs to Kafka Streams, or if its members use the new protocol (group.protocol=consumer) with a Kafka before 4.0, use another group_id.",
            ),
            Error::JoinRefused(reason) => Self::new(
                Code::GroupJoinRefused,
                format!("Kafka does not admit this session to its group: {reason}."),
            ),
            error @ Error::RequestUnsupported => Self::new(Code::KafkaFeatureMissing, to_sentence(&error.to_string())),
            Error::FeatureMissing(feature) => Self::new(
                Code::KafkaFeatureMissing,
                format!("This Kafka does not offer {feature}. Nothing was written."),
            ),
            Error::NoCommittedOffset(partitions) => Self::new(
                Code::NoCommittedOffset,
                "The group has no committed offset for these partitions, and auto_offset_reset is none: use earliest or latest, or commit an offset first.",
            )
            .with("partitions", partitions_json(&partitions)),
            Error::OffsetsExpired(partitions) => Self::new(
                Code::NoCommittedOffset,
                "Kafka has deleted the group's offsets in these partitions, because they have expired or their topic was deleted. Nothing was written, because it may have been written before. Say where to continue: sluice groups reset-offsets GROUP TOPIC --create --to TIME, with the time at which the group stopped, or with earliest to process all records.",
            )
            .with("partitions", partitions_json(&partitions)),
            Error::OffsetOutOfRange { partition, position, first, end } => Self::new(
                Code::OffsetOutOfRange,
                format!("The position in {partition} is outside the log or missing: start at an offset from {first} to {end}. A session does that with a seek, or by itself unless auto_offset_reset is none."),
            )
            .with("topic", partition.topic.as_str())
            .with("partition", partition.partition.get())
            .with("position", json!(position))
            .with("range", json!({"first": first, "end": end})),
            Error::TopicNotFound(topics) => Self::new(
                Code::TopicNotFound,
                "Kafka does not have these topics, or does not show them to this proxy: create them, or correct the names.",
            )
            .with("topics", json!(topics)),
            Error::PartitionNotFound(partitions) => Self::new(
                Code::PartitionNotFound,
                "Kafka does not have these partitions: correct the numbers.",
            )
            .with("partitions", partitions_json(&partitions)),
            Error::AccessDenied(reason) => Self::new(
                Code::KafkaAccessDenied,
                format!("Kafka refuses access: {reason}."),
            ),
            Error::KafkaUserUnavailable { user, reason } => Self::new(
                Code::KafkaUserUnavailable,
                format!("This node cannot log in to Kafka as the user {user}: {reason}."),
            )
            .with("kafka_user", user.as_str()),
            Error::SchemaRegistryNotConfigured => schema_registry_not_configured(),
            Error::SchemaRegistryUnavailable(reason) => Self::new(
                Code::SchemaRegistryUnavailable,
                "The schema registry, which this request needs, cannot be reached or responds with an error; try again.",
            )
            .with_cause(reason),
            Error::KafkaUnavailable(reason) => Self::new(
                Code::KafkaUnavailable,
                "Kafka cannot be reached; try again.",
            )
            .with_cause(reason),
            Error::PartitionUnavailable { partition, kafka_error } => Self::new(
                Code::PartitionUnavailable,
                format!("Kafka responds with an error when {partition} is read: {kafka_error}. No record was skipped; try again."),
            )
            .with("topic", partition.topic.as_str())
            .with("partition", partition.partition.get())
            .with("kafka_error", kafka_error),
            Error::KafkaTimeout => kafka_timeout(),
            Error::Rebalancing => Self::new(
                Code::RebalanceInProgress,
                "The group was rebalancing until the request's deadline, and nothing has changed; try again.",
            ),
            Error::OutcomeUnknown(what) => Self::new(Code::OutcomeUnknown, to_sentence(&what)),
            Error::RecordRefused { index, topic, error } => {
                let mut problem = super::record_problem(&error, &topic).with("record", index);
                problem.detail = format!("No record was written. Record {index}, for the topic {topic}: {}", problem.detail).into();
                problem
            }
            Error::TopicExists(topic) => Self::new(
                Code::TopicExists,
                // These are Kafka's words, which `confluent … --if-not-exists` compares.
                format!("Topic '{topic}' already exists."),
            ),
            Error::TopicRefused(reason) => Self::new(
                Code::TopicRefused,
                format!("Kafka refuses the request, and nothing has changed: {}.", reason.trim_end_matches('.')),
            ),
            Error::OutOfSequence { sequence, last } => {
                let detail = if sequence == last {
                    format!("The writer has used the sequence number {last} for other records, and nothing was written: give each process its own writer, and continue with {}.", last + 1)
                } else {
                    format!("The writer's next sequence number is {}, not {sequence}, and nothing was written: continue after its last number, and send its requests one at a time, in order.", last + 1)
                };
                Self::new(Code::OutOfSequence, detail).with("sequence", last)
            }
            Error::KeyReused => Self::new(
                Code::IdempotencyKeyReused,
                "A request with this Idempotency-Key and other content was written, and this one was not: repeat that request unchanged, or use a new key.",
            ),
            Error::TransactionsUnavailable(reason) => Self::new(
                Code::TransactionsUnavailable,
                format!("Kafka cannot run transactions, and nothing was written: {reason}."),
            ),
            Error::NotTransactional(what) => Self::new(
                Code::SessionNotTransactional,
                format!("A transaction needs {what}: delete the session, and subscribe with that."),
            ),
            Error::Unsupported(what) => Self::new(
                Code::UnsupportedByDevBroker,
                format!("The embedded broker cannot {what}: start `sluice dev` with `--real-kafka`, which needs Java 25 and Maven."),
            ),
            // Only the Rust API `Consumer` returns these errors, never a session.
            Error::NoGroup | Error::InvalidSetting(_) | Error::Fatal(_) => {
                Self::internal(error.to_string())
            }
            Error::Internal(cause) => Self::internal(cause),
        }
    }
}

impl From<Vec<FieldError>> for Problem {
    fn from(field_errors: Vec<FieldError>) -> Self {
        invalid_fields(field_errors)
    }
}

impl From<NotIdentified> for Problem {
    /// Does not say which part of a credential is wrong.
    fn from(error: NotIdentified) -> Self {
        if let NotIdentified::InvalidCredential(reason) = &error
            && let Some(advice) = reason.advice()
        {
            return Self::new(Code::Unauthorized, advice).with_cause(reason.to_string());
        }
        let (code, detail, cause) = match error {
            NotIdentified::NoCredential => (
                Code::Unauthorized,
                "This node needs to know who sends a request: send an API key or a token as Authorization: Bearer KEY, or a Kafka user and password as HTTP Basic if it accepts Kafka logins.",
                None,
            ),
            NotIdentified::InvalidCredential(reason) => (
                Code::Unauthorized,
                "The credential is not valid: it is unknown, or it has expired.",
                Some(reason.to_string()),
            ),
            NotIdentified::PlainConnection => (
                Code::TlsRequired,
                "A Kafka password or token is accepted only over TLS, from this machine or http.encrypted_networks, or from a proxy in http.trusted_proxies that sends X-Forwarded-Proto: https.",
                None,
            ),
            NotIdentified::TooManyLogins => return Limit::Logins.into(),
            NotIdentified::Kafka(error) => return error.into(),
            NotIdentified::IssuerUnavailable(issuer) => (
                Code::IssuerUnavailable,
                "The token cannot be checked now, because the keys of its issuer cannot be fetched; try again.",
                Some(format!("the keys of the issuer {issuer} cannot be fetched")),
            ),
        };
        Self {
            cause,
            ..Self::new(code, detail)
        }
    }
}

impl From<AccessDenied> for Problem {
    fn from(denied: AccessDenied) -> Self {
        let missing: Vec<String> = denied.missing.iter().map(ToString::to_string).collect();
        let detail = format!("{} may not {}.", denied.principal, missing.join(", "));
        let missing: Vec<Value> = denied.missing.iter().map(right_json).collect();
        Self::new(Code::AccessDenied, detail)
            .with("principal", denied.principal.as_str())
            .with("missing", missing)
    }
}

impl From<RateLimited> for Problem {
    fn from(limited: RateLimited) -> Self {
        Self::from(limited.limit).with_rate_limit(&limited)
    }
}

/// Describes a right like the access file: `{"read": "orders"}`.
fn right_json(right: &Right) -> Value {
    let (key, value) = right.file_entry();
    json!({key: value})
}

impl From<queues::Error> for Problem {
    fn from(error: queues::Error) -> Self {
        use queues::Error;
        match error {
            Error::Queue(error) => error.into(),
            Error::UnknownCaller => NotIdentified::NoCredential.into(),
            Error::AccessDenied(denied) => denied.into(),
            Error::NotFound => Self::new(
                Code::QueueNotFound,
                "There is no queue with this name: a client that may manage it can create it with PUT. Topics in a receive request create it too, unless it was deleted.",
            ),
            Error::Differs(spec) => Self::new(
                Code::QueueExists,
                "The queue already exists, with the topics and the order in this response: leave both out of the request to use it as it is, or choose another name.",
            )
            .with("topics", json!(spec.topics))
            .with("order", json!(spec.order)),
            Error::OtherOrder(order) => Self::new(
                Code::QueueExists,
                format!("The queue has the order {}, which cannot be changed, because messages may be in flight: send that order, or create another queue.", json!(order)),
            )
            .with("order", json!(order)),
            Error::NeedsRecovery(cause) => needs_recovery(Code::RecoveryRequired, &cause),
            Error::PreconditionFailed => Self::new(
                Code::PreconditionFailed,
                "Nothing was changed. The queue has been configured, paused, resumed, deleted or created since you read it.",
            ),
            Error::TooManyQueues => Limit::Queues.into(),
            Error::OwnerUnavailable => owner_unavailable(),
            Error::Misdirected => Relocation::Misdirected(None).into(),
            Error::NoQuorum => no_quorum(),
            Error::UpgradeInProgress => SessionError::UpgradeInProgress.into(),
            Error::OutcomeUnknown => Self::new(
                Code::OutcomeUnknown,
                "It is not known whether the change of the queue is complete: send the request again.",
            ),
        }
    }
}

impl From<queues::MoveError> for Problem {
    fn from(error: queues::MoveError) -> Self {
        match error {
            queues::MoveError::Queue(error) => error.into(),
            queues::MoveError::UnknownNode => NodeAdminError::from(NodeChangeError::Unknown).into(),
            queues::MoveError::Refused(_) => {
                Self::new(Code::NodeCannotTakeQueue, to_sentence(&error.to_string()))
            }
        }
    }
}

fn needs_recovery(code: Code, cause: &sluice_queues::RecoveryCause) -> Problem {
    Problem::new(code, to_sentence(&format!("{cause}: {}", cause.advice())))
}

impl From<sluice_queues::Error> for Problem {
    fn from(error: sluice_queues::Error) -> Self {
        use sluice_queues::Error;
        match error {
            Error::Kafka(error) => error.into(),
            Error::Closed => Relocation::QueueClosed.into(),
            Error::UnusableLog(_) => {
                Self::new(Code::DeliveryLogUnusable, to_sentence(&error.to_string()))
            }
            Error::NeedsRecovery(cause) => needs_recovery(Code::DeliveryLogUnusable, &cause),
            Error::LogHasOrder(order) => queues::Error::OtherOrder(order).into(),
            Error::MessageNotFound(reason) => invalid_field(
                "offset",
                format!("must be that of a message of the queue, but {reason}"),
            ),
            Error::ConsumerGroupExists(group) => Self::new(
                Code::ConsumerGroupExists,
                format!(
                    "Kafka already has a consumer group with the name {group}. To continue at its offsets, stop its consumers and create the queue with \"start\": {{\"group\": \"{group}\"}}. Otherwise choose another name."
                ),
            ),
            Error::OtherGroupExists { .. } => Self::new(
                Code::ConsumerGroupExists,
                to_sentence(&format!(
                    "{error}, which a queue cannot use: choose another name"
                )),
            ),
            Error::Deleted(queue) => Self::new(
                Code::QueueNotFound,
                format!(
                    "The queue {queue} was deleted: stop its workers. A PUT creates it again, as a new queue that does not know which jobs are done."
                ),
            ),
            Error::HandedOver(queue) => Self::new(
                Code::ConsumerGroupExists,
                format!(
                    "The queue {queue} was handed over to consumers: stop its workers. To undo that, create it again with \"start\": {{\"group\": \"{queue}\"}} and \"recover\": true."
                ),
            ),
            Error::ForeignConsumers(consumers) => Self::new(
                Code::GroupHasMembers,
                format!(
                    "The group cannot be handed over, because {consumers}. Stop that client, and try again after a minute."
                ),
            ),
            Error::GroupAhead(ahead) => {
                Self::new(Code::GroupHasMembers, explain_group_ahead(&ahead))
            }
            Error::CompactedTopic(topic) => invalid_field(
                "dead_letter_topic",
                format!(
                    "is {topic}, which is compacted: Kafka would delete dead letters that have the same key, so choose another topic, or set its cleanup.policy to delete"
                ),
            ),
            Error::InvalidDeadLetterTopic { topic, reason } => invalid_field(
                "dead_letter_topic",
                format!(
                    "is {topic}, which Kafka refuses to create, so choose another topic: {reason}"
                ),
            ),
            Error::InvalidCursor => invalid_field(
                "after",
                "must be the next of an earlier response to the same request",
            ),
            Error::ReplayNotFound(_) => {
                Self::new(Code::ReplayNotFound, to_sentence(&error.to_string()))
            }
            Error::ReplayRunning(id) => Self::new(
                Code::ReplayRunning,
                format!(
                    "The replay {id} has unfinished messages, and a queue has one replay at a time: wait for it, or stop it."
                ),
            ),
            Error::ReplayDiffers(id) => invalid_field(
                "id",
                format!("is {id}, which an earlier replay of other records has: choose a new id"),
            ),
            Error::NotReplayable(reason) => invalid_field(
                "offset",
                format!("must be that of a message that can be replayed, but {reason}"),
            ),
            Error::NoTenants => invalid_field("tenant", "needs a queue with a tenant_header"),
            Error::TooManyDeadLetters => Self::new(
                Code::TooManyUnacknowledged,
                "A replay leaves out the open dead letters, but could not read all of them in time. Redrive or discard them first.",
            ),
            Error::TopicAdded => Self::new(Code::OwnerUnavailable, to_sentence(&error.to_string())),
            Error::AmbiguousPosition(_) => {
                let detail = format!(
                    "{error}, so select one position and add the timestamp of its record, or select by time instead"
                );
                Self::new(Code::AmbiguousPosition, to_sentence(&detail))
            }
        }
    }
}

/// It lists all partitions, because the workers can be started only when each has been dealt with.
fn explain_group_ahead(partitions: &[sluice_queues::GroupAhead]) -> String {
    let firsts = Vec::from_iter(partitions.iter().map(ToString::to_string)).join(", ");
    format!(
        "The group cannot be handed over, because another client has committed past messages that are unfinished or dead in the queue. Cancel and discard the range of offsets that a consumer has processed, which normally begins at the queue's previous commit, and let the workers finish the rest. If only a tool has moved an offset, move it back to the first message. The first in each partition: {firsts}."
    )
}

fn partitions_json(partitions: &Partitions) -> Value {
    serde_json::to_value(partitions).unwrap_or(Value::Null)
}
