//! Says which kinds of alerts and events a team can get. No match here may have a `_` arm.

use sluice_api_types::admin::{AlertKind, Event, EventKind};

use crate::prelude::*;

/// What an event is about.
pub(super) enum Subject<'a> {
    Session(&'a ConsumerId),
    Group,
    Queue(&'a QueueName),
    /// A node, or something that is not known. Only operators get these events.
    Cluster,
}

pub(super) fn subject_of(event: &Event) -> Subject<'_> {
    use EventKind::*;
    match event.kind {
        Created | Rebalanced | Moved | TakenOver | Fenced | Failed | Reopened | OffsetsChanged
        | Uncommitted | Expired | Ended => {
            let session = event.consumer_id.as_ref();
            session.map_or(Subject::Cluster, Subject::Session)
        }
        GroupDeleted => Subject::Group,
        QueueCreated | QueueChanged | QueuePaused | QueueResumed | QueueMoved | QueuePurged
        | QueueDeleted | ForeignConsumer | MessageRun | MessageTakenBack | MessageRejected
        | MessagesRetried | MessagesCancelled | DeadLettersRedriven | DeadLettersDiscarded
        | ReplayStarted | ReplayStopped => {
            let queue = event.queue.as_ref();
            queue.map_or(Subject::Cluster, Subject::Queue)
        }
        NodeAlive | NodeDraining | NodeExcluded | NodeLeft | NodeDead | Other => Subject::Cluster,
    }
}

/// Returns whether the `detail` of a queue's event names topics that its `topics` leave out. 0.6.0 has
/// recorded such events, and the nodes pass them on through a rolling upgrade.
pub(super) fn names_unlisted_topics(event: &Event) -> bool {
    use EventKind::*;
    let always_names_one = matches!(
        event.kind,
        QueueCreated | MessageRun | MessageTakenBack | MessageRejected
    );
    event.topics.is_empty() && (always_names_one || event.detail.contains(", at "))
}

/// Returns whether alerts of this kind speak only of their session, group or queue.
pub(super) fn is_for_teams(kind: AlertKind) -> bool {
    use AlertKind::*;
    match kind {
        NotPolling
        | Hanging
        | CrashLoop
        | NotCommitting
        | OpenTransaction
        | Blocked
        | TooSlow
        | Throttled
        | SharedId
        | Joining
        | KafkaError
        | TopicsLeftOut
        | TopicsNearLimit
        | NoSessions
        | LagGrowing
        | RecordsDeleted
        | BacklogUnknown
        | QueueFailing
        | NoWorkers
        | MessagesStuck
        | QueueGrowing
        | QueueBehind
        | QueueMemoryLow
        | QueueStalled
        | QueueUnderReplicated
        | ForeignConsumer
        | MessagesLost
        | DeadLetters
        | DeadLettersNotWritten
        | PushFailing
        | QueuePaused => true,
        JoinsRefused
        | NotMeasured
        | KafkaUnreachable
        | NodeExcluded
        | KafkaUnavailable
        | BrokerFenced
        | ProduceFailing
        | ProducerReplaced
        | ConsumersNotClosing
        | NodeSilent
        | LinkBroken
        | NodeDead
        | NodesMissing
        | NoQuorum
        | NotReady
        | NodeLagging
        | VolumeSlow
        | VolumeNearlyFull
        | LeaderUnstable
        | ClockSkew
        | FailoverSlow
        | SessionsWithoutOwner
        | SessionsFailing
        | InternalErrors
        | NodeBusy
        | Overloaded
        | ConnectionsNearLimit
        | NodeNearlyFull
        | StreamsNearLimit
        | StreamsBehind
        | IdempotencyMemoryLow
        | CredentialsRefused
        | AccessFileRejected
        | IssuerUnreachable
        | CertificateExpires
        | CertificateRejected
        | KafkaCertificateExpires
        | KafkaCredentialsRejected
        | AuditIncomplete
        | Other => false,
    }
}
