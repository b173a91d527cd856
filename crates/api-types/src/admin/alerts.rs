//! Defines the alerts, and the history of backlogs.

use std::collections::BTreeSet;

use sluice_types::{ConsumerId, GroupId, NodeName, PrincipalName, QueueName};

use super::{AlertKind, FailedRecord, ListLimit};
use crate::prelude::*;

#[derive(Default, Serialize, Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
pub struct AlertQuery {
    /// Only alerts of this group and its sessions, or of the queue with its name
    pub group_id: Option<Text<255>>,
    /// Only alerts of this queue
    pub queue: Option<Text<255>>,
    /// The most alerts, {min} to {max}; by default {default}
    pub limit: ListLimit,
}

/// A list of alerts.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"alerts": [{"kind": "no_workers", "severity": "warning", "detail": "It has 5,000 messages and no worker.", "nodes": [], "group_id": null, "queue": "thumbnails", "consumer_id": null, "principal": null}], "total": 1}))]
pub struct AlertList {
    pub alerts: Vec<Alert>,
    /// How many alerts match, also beyond `limit`.
    pub total: usize,
}

/// `critical` needs action at once, and `warning` soon. `info` notifies nobody.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    Critical,
    Warning,
    Info,
}

/// Something that is wrong with nodes, a group or a queue.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Alert {
    pub kind: AlertKind,
    pub severity: Severity,
    /// A text for people. It can change at any time.
    pub detail: String,
    /// The nodes that have it; empty if it is not about nodes.
    #[schema(value_type = Vec<String>)]
    pub nodes: Vec<NodeName>,
    #[schema(value_type = Option<String>, required)]
    pub group_id: Option<GroupId>,
    #[schema(value_type = Option<String>, required)]
    pub queue: Option<QueueName>,
    /// The session that `detail` describes. Other sessions of its group may have the same alert.
    #[schema(value_type = Option<String>, required)]
    pub consumer_id: Option<ConsumerId>,
    /// The principal of that session, or else of the group's current or last sessions. `null` without
    /// access control, and if the alert is not about a group.
    #[schema(value_type = Option<String>, required)]
    pub principal: Option<PrincipalName>,
    /// With `crash_loop`, the record that the clients have named. Absent if it is not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub failed_record: Option<FailedRecord>,
    /// The topics that `detail` names. Only nodes exchange this field.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    #[schema(ignore, value_type = Vec<String>)]
    pub topics: BTreeSet<TopicName>,
    /// The rest of `detail`, which quotes a message of the queue. Only nodes exchange this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(ignore, value_type = Option<String>)]
    pub message_detail: Option<MessageDetail>,
}

/// What an alert says of a message, and not everybody who sees the alert may know.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MessageDetail {
    pub text: String,
    /// The topics that a caller must be allowed to read to see it.
    pub topics: BTreeSet<TopicName>,
    /// The worker that has received it last.
    #[serde(default)]
    pub worker: Option<String>,
}

impl Alert {
    /// Notes which of these topics `detail` names. Kafka's errors can name any of them.
    pub fn note_topics<'a>(&mut self, topics: impl IntoIterator<Item = &'a TopicName>) {
        let named = topics
            .into_iter()
            .filter(|it| self.detail.contains(it.as_str()));
        self.topics.extend(named.cloned());
    }

    pub fn with_severity(self, severity: Severity) -> Self {
        Self { severity, ..self }
    }

    pub fn of_nodes(self, nodes: Vec<NodeName>) -> Self {
        Self { nodes, ..self }
    }

    pub fn of_group(mut self, group: &GroupId) -> Self {
        self.group_id = Some(group.clone());
        self
    }

    pub fn of_queue(mut self, queue: &QueueName) -> Self {
        self.queue = Some(queue.clone());
        self
    }
}

#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
pub struct BacklogQuery {
    /// A group or a queue; Kafka does not let them have the same name
    pub name: Option<ApiGroupId>,
}

/// A backlog over time.
#[derive(Default, Serialize, ToSchema)]
#[schema(example = json!({"samples": [{"at": 1704537600000i64, "records": 701}, {"at": 1704537630000i64, "records": null}], "rates": []}))]
pub struct BacklogCurve {
    /// The oldest first, at irregular times. Empty if nothing was measured.
    pub samples: Vec<BacklogSample>,
    /// For a queue, how many deliveries have finished and failed, the oldest first. Otherwise empty.
    pub rates: Vec<QueueRate>,
}

/// The lag of groups or the depth of a queue, at one time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BacklogSample {
    /// The time, in milliseconds since 1970-01-01 UTC.
    pub at: i64,
    /// `null` if it was not known.
    #[schema(required)]
    pub records: Option<u64>,
}

/// The rates of a queue in an interval.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct QueueRate {
    /// The end of the interval, in milliseconds since 1970-01-01 UTC.
    pub at: i64,
    /// Messages per second that were acknowledged.
    pub finished: f64,
    /// Deliveries per second that failed or were rejected.
    pub failed: f64,
}
