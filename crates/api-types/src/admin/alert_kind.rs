//! Names the kinds of alerts.

use serde::{Deserialize, Serialize};
use strum::{Display, IntoStaticStr, VariantArray};
use utoipa::ToSchema;

/// The kind of an alert. The runbook has a section for each. `other` is a kind that only a newer
/// release knows.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    ToSchema,
    Display,
    IntoStaticStr,
    VariantArray,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum AlertKind {
    // Sessions
    NotPolling,
    Hanging,
    CrashLoop,
    NotCommitting,
    OpenTransaction,
    Blocked,
    TooSlow,
    SharedId,
    Joining,
    KafkaError,
    JoinsRefused,
    TopicsLeftOut,
    TopicsNearLimit,

    // Groups
    NoSessions,
    LagGrowing,
    RecordsDeleted,
    BacklogUnknown,
    NotMeasured,

    // Queues
    QueueFailing,
    NoWorkers,
    MessagesStuck,
    QueueGrowing,
    QueueBehind,
    QueueMemoryLow,
    QueueStalled,
    QueueUnderReplicated,
    ForeignConsumer,
    MessagesLost,
    DeadLetters,
    DeadLettersNotWritten,
    PushFailing,
    QueuePaused,

    // Kafka
    KafkaUnreachable,
    NodeExcluded,
    KafkaUnavailable,
    BrokerFenced,
    ProduceFailing,
    ProducerReplaced,
    ConsumersNotClosing,

    // Nodes
    NodeSilent,
    LinkBroken,
    NodeDead,
    NodesMissing,
    NoQuorum,
    NotReady,
    NodeLagging,
    VolumeSlow,
    VolumeNearlyFull,
    LeaderUnstable,
    ClockSkew,
    FailoverSlow,
    SessionsWithoutOwner,
    SessionsFailing,
    InternalErrors,

    // Limits
    NodeBusy,
    Overloaded,
    Throttled,
    ConnectionsNearLimit,
    NodeNearlyFull,
    StreamsNearLimit,
    StreamsBehind,
    IdempotencyMemoryLow,

    // Security
    CredentialsRefused,
    AccessFileRejected,
    IssuerUnreachable,
    CertificateExpires,
    CertificateRejected,
    KafkaCertificateExpires,
    KafkaCredentialsRejected,
    AuditIncomplete,

    #[serde(other)]
    Other,
}

impl AlertKind {
    /// Returns whether alerts of any group or queue may be missing because of this one. The console
    /// has the same list.
    pub fn hides_others(self) -> bool {
        matches!(
            self,
            Self::NodeSilent | Self::NotMeasured | Self::KafkaUnreachable | Self::NoQuorum
        )
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_runbook_has_a_section_for_each_kind() {
        let runbook = include_str!("../../../../docs/operate/runbook.md");
        let sections: BTreeSet<&str> = runbook
            .lines()
            .filter_map(|line| line.strip_prefix("### "))
            // These are rules of Prometheus.
            .filter(|heading| !heading.starts_with("Sluice"))
            .collect();
        let kinds: BTreeSet<&str> = AlertKind::VARIANTS
            .iter()
            .filter(|kind| **kind != AlertKind::Other)
            .map(<&str>::from)
            .collect();
        assert_eq!(sections, kinds);
    }
}
