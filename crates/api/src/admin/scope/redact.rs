//! Removes from a response what a team may not see, even about its own sessions, groups and queues.
//!
//! Each pattern names all fields of its type, and none may have `..`. `field: _` means that a team gets
//! the field as it is.

use std::sync::Arc;

use sluice_api_types::admin::{
    Alert, AlertKind, AlertList, BacklogCurve, BacklogSample, Cause, ClientRequests, ConsumerList,
    Diagnosis, Event, EventKind, EventList, GroupDescription, GroupLag, GroupList, GroupMember,
    GroupPartition, InspectedConsumer, ListedConsumer, ListedGroup, LiveSession, NativeGroups,
    SessionPartition, TopicReader, TopicReaders,
};
use sluice_api_types::queues::{InspectedQueue, InspectedQueues, Worker, WorkerId, WorkerList};
use uuid::Uuid;

/// The original names the producer, which can belong to another team.
const OPEN_TRANSACTION: &str = "An open transaction holds back records. The description of the topic shows in which partition.";
/// The original names that client and its address.
const FOREIGN_CONSUMER: &str =
    "Another Kafka consumer has used the queue's group, so messages may be processed twice.";

/// A response, or a part of one, that the client port sends to teams.
pub(crate) trait Redact {
    fn redact(&mut self);
}

impl<T: Redact> Redact for Vec<T> {
    fn redact(&mut self) {
        self.iter_mut().for_each(T::redact);
    }
}

impl<T: Redact> Redact for Option<T> {
    fn redact(&mut self) {
        self.iter_mut().for_each(T::redact);
    }
}

impl<T: Redact + Clone> Redact for Arc<T> {
    fn redact(&mut self) {
        Arc::make_mut(self).redact();
    }
}

impl Redact for AlertList {
    fn redact(&mut self) {
        let Self { alerts, total: _ } = self;
        alerts.redact();
    }
}

impl Redact for Alert {
    fn redact(&mut self) {
        let Self {
            kind,
            severity: _,
            detail,
            nodes,
            group_id: _,
            queue: _,
            consumer_id: _,
            principal,
            failed_record: _,
            // `Scope::alerts` has checked them.
            topics: _,
            message_detail,
        } = self;
        nodes.clear();
        *principal = None;
        *message_detail = None;
        match kind {
            AlertKind::OpenTransaction => OPEN_TRANSACTION.clone_into(detail),
            AlertKind::ForeignConsumer => FOREIGN_CONSUMER.clone_into(detail),
            _ => {}
        }
    }
}

impl Redact for BacklogCurve {
    fn redact(&mut self) {
        let Self { samples, rates: _ } = self;
        samples.redact();
    }
}

impl Redact for BacklogSample {
    fn redact(&mut self) {
        let Self { at: _, records: _ } = self;
    }
}

impl Redact for EventList {
    fn redact(&mut self) {
        let Self { events } = self;
        events.redact();
    }
}

impl Redact for Event {
    fn redact(&mut self) {
        let Self {
            id,
            at: _,
            kind,
            reason,
            detail,
            node: _,
            consumer_id: _,
            group_id: _,
            queue: _,
            principal: _,
            topics: _,
            reading,
            uncommitted: _,
            failed_record: _,
        } = self;
        // The id counts the events of all teams.
        *id = Uuid::new_v5(&Uuid::NAMESPACE_OID, id.as_bytes()).to_string();
        *reading = None;
        match kind {
            // The original says what has happened to the previous node.
            EventKind::Moved | EventKind::TakenOver | EventKind::QueueMoved => {
                "nodes_changed".clone_into(reason);
                "It has moved to another node.".clone_into(detail);
            }
            EventKind::ForeignConsumer => FOREIGN_CONSUMER.clone_into(detail),
            _ => {}
        }
    }
}

impl Redact for ConsumerList {
    fn redact(&mut self) {
        let Self {
            consumers,
            next_cursor: _,
            total: _,
            causes: _,
            silent_nodes,
            nodes_without_kafka,
        } = self;
        consumers.redact();
        silent_nodes.clear();
        nodes_without_kafka.clear();
    }
}

impl Redact for InspectedConsumer {
    fn redact(&mut self) {
        let Self {
            consumer,
            partitions,
            requests,
            events,
        } = self;
        consumer.redact();
        partitions.redact();
        requests.redact();
        events.redact();
    }
}

impl Redact for ListedConsumer {
    fn redact(&mut self) {
        let Self {
            consumer_id: _,
            created_at: _,
            epoch: _,
            etag: _,
            group_id: _,
            mode: _,
            // The session's client gets it too.
            owner: _,
            principal: _,
            session_timeout_ms: _,
            topics: _,
            live,
        } = self;
        live.redact();
    }
}

impl Redact for LiveSession {
    fn redact(&mut self) {
        let Self {
            partitions: _,
            lag_records: _,
            lag_ms: _,
            idle_ms: _,
            poll_waiting: _,
            client_address: _,
            last_error,
            diagnosis,
        } = self;
        last_error.redact();
        diagnosis.redact();
    }
}

impl Redact for Diagnosis {
    fn redact(&mut self) {
        use Cause::*;
        let Self {
            cause,
            detail,
            failed_record: _,
        } = self;
        match cause {
            OpenTransaction => OPEN_TRANSACTION.clone_into(detail),
            KafkaUnreachable | KafkaError | SharedId | CrashLoop | Joining | NotPolling
            | Hanging | NotCommitting | Blocked | Throttled | TooSlow | NoPartitions => {}
        }
    }
}

impl Redact for SessionPartition {
    fn redact(&mut self) {
        let Self {
            topic: _,
            partition: _,
            committed: _,
            position: _,
            end: _,
            lag_records: _,
            lag_ms: _,
        } = self;
    }
}

impl Redact for ClientRequests {
    fn redact(&mut self) {
        let Self {
            address: _,
            request: _,
            error: _,
            count: _,
            records: _,
            last_at: _,
        } = self;
    }
}

impl Redact for GroupList {
    fn redact(&mut self) {
        let Self {
            groups,
            total: _,
            measured_at: _,
            native,
            readers,
        } = self;
        groups.redact();
        native.redact();
        readers.redact();
    }
}

impl Redact for TopicReaders {
    fn redact(&mut self) {
        let Self {
            groups,
            unchecked: _,
            error: _,
        } = self;
        groups.redact();
    }
}

impl Redact for TopicReader {
    fn redact(&mut self) {
        let Self {
            group_id: _,
            lag_records: _,
        } = self;
    }
}

impl Redact for ListedGroup {
    fn redact(&mut self) {
        let Self {
            group_id: _,
            topics: _,
            sessions: _,
            lag_records: _,
            lag_ms: _,
        } = self;
    }
}

impl Redact for NativeGroups {
    fn redact(&mut self) {
        let Self {
            group_ids: _,
            total: _,
            error: _,
        } = self;
    }
}

impl Redact for GroupLag {
    fn redact(&mut self) {
        let Self {
            group_id: _,
            topics: _,
            lag_records: _,
        } = self;
    }
}

impl Redact for GroupDescription {
    fn redact(&mut self) {
        let Self {
            group_id: _,
            members,
            partitions,
            other_offsets: _,
            // It is made only from offsets that the team sees.
            etag: _,
            exists: _,
            partial: _,
        } = self;
        members.redact();
        partitions.redact();
    }
}

impl Redact for GroupMember {
    fn redact(&mut self) {
        let Self {
            member_id: _,
            consumer_id,
            client_id: _,
            host,
            assignment: _,
        } = self;
        // The address of a session is that of its node.
        if consumer_id.is_some() {
            host.clear();
        }
    }
}

impl Redact for GroupPartition {
    fn redact(&mut self) {
        let Self {
            topic: _,
            partition: _,
            committed: _,
            end: _,
            lag_records: _,
            lag_ms: _,
            error: _,
        } = self;
    }
}

impl Redact for InspectedQueues {
    fn redact(&mut self) {
        let Self {
            queues,
            silent_nodes,
        } = self;
        queues.redact();
        silent_nodes.clear();
    }
}

impl Redact for InspectedQueue {
    fn redact(&mut self) {
        let Self {
            // `GET /api/queues/{queue}` gives the same to whoever may view the queue.
            description: _,
            finished_per_second: _,
            failed_per_second: _,
        } = self;
    }
}

impl Redact for WorkerList {
    fn redact(&mut self) {
        let Self {
            workers,
            silent_nodes,
        } = self;
        workers.redact();
        silent_nodes.clear();
    }
}

impl Redact for Worker {
    fn redact(&mut self) {
        let Self {
            id:
                WorkerId {
                    name: _,
                    principal: _,
                    address: _,
                },
            waiting: _,
            last_at: _,
            received: _,
        } = self;
    }
}

#[cfg(test)]
mod tests {
    use serde::Serialize;
    use serde::de::DeserializeOwned;
    use serde_json::{Value, json};

    use super::*;

    fn redacted<T: Redact + Serialize + DeserializeOwned>(value: Value) -> String {
        let mut parsed: T = serde_json::from_value(value).unwrap();
        parsed.redact();
        serde_json::to_string(&parsed).unwrap()
    }

    #[test]
    fn what_other_producers_and_nodes_do_is_removed() {
        let transaction = "A transaction of the producer secret has been open.";
        let texts = [
            redacted::<Diagnosis>(json!({"cause": "open_transaction", "detail": transaction})),
            redacted::<Alert>(json!({
                "kind": "open_transaction", "severity": "warning", "detail": transaction,
                "nodes": ["secret"], "principal": "secret",
            })),
            redacted::<Event>(json!({
                "id": "secret-7", "at": 0, "kind": "taken_over", "reason": "secret",
                "detail": "Taken over from secret, which was lost.", "node": "own",
            })),
        ];
        for text in texts {
            assert!(!text.contains("secret"), "{text}");
        }
    }
}
