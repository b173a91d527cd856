//! Tells operators which requests this node refuses because it is busy.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus::{Histogram, IntCounterVec, Registry};
use prometheus_metric_storage::MetricStorage;
use sluice_api_types::admin::{Alert, AlertKind};
use sluice_types::{GroupId, PrincipalName};
use tokio::time::Instant;

use crate::alerts::warning;

/// How long a flow is reported after its last refusal.
const REPORTED_TIME: Duration = Duration::from_secs(60);
/// The most flows that are remembered, because clients choose their names.
const MAX_FLOWS: usize = 100;

/// A kind of request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Activity {
    Write,
    Poll,
    Receive,
    Subscribe,
    Stream,
    Other,
}

impl Activity {
    const ALL: [Self; 6] = [
        Self::Write,
        Self::Poll,
        Self::Receive,
        Self::Subscribe,
        Self::Stream,
        Self::Other,
    ];

    fn name(self) -> &'static str {
        match self {
            Self::Write => "write",
            Self::Poll => "poll",
            Self::Receive => "receive",
            Self::Subscribe => "subscribe",
            Self::Stream => "stream",
            Self::Other => "other",
        }
    }
}

/// The requests that have one share of a busy node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Flow {
    /// `None` without enforced access rules.
    pub principal: Option<PrincipalName>,
    pub activity: Activity,
    /// The queue of a receive request, and otherwise the first topic, if it is known.
    pub target: Option<Arc<str>>,
    /// The group of polls that share a session.
    pub group: Option<GroupId>,
}

impl Flow {
    fn remedy(&self) -> &'static str {
        match self.activity {
            Activity::Write => {
                "Send more records in each request, or add nodes. If the node has CPU time left, Kafka is the limit."
            }
            Activity::Poll if self.group.is_some() => {
                "Raise max_records. The calls of a group are served one after another, so more clients do not help."
            }
            Activity::Poll => "Raise max_records, or add nodes.",
            Activity::Receive => {
                "Raise max_records, or give the node more CPU. One node serves a queue, so more workers do not help."
            }
            Activity::Subscribe => "Keep sessions open instead of creating new ones, or add nodes.",
            Activity::Stream | Activity::Other => "Send fewer of them, or add nodes.",
        }
    }
}

impl fmt::Display for Flow {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} requests", self.activity.name())?;
        match (&self.target, self.activity) {
            (Some(queue), Activity::Receive) => write!(out, " for the queue {queue}")?,
            (Some(topic), _) => write!(out, " for the topic {topic}")?,
            (None, _) => {}
        }
        if let Some(group) = &self.group {
            write!(out, " in the group {group}")?;
        }
        match &self.principal {
            Some(principal) => write!(out, " from {principal}"),
            None => Ok(()),
        }
    }
}

#[derive(MetricStorage)]
struct OverloadMetrics {
    /// Requests that this node refused because it was busy, including forwarded ones, by activity
    #[metric(name = "sluice_overload_refusals_total", labels("activity"))]
    refusals: IntCounterVec,
    /// Time that requests waited for their turn, of those that could not begin at once
    #[metric(
        name = "sluice_overload_wait_seconds",
        buckets(0.001, 0.01, 0.05, 0.1, 0.25, 0.5, 1, 2.5)
    )]
    waits: Histogram,
}

struct Refusals {
    count: u64,
    last_at: Instant,
}

impl Refusals {
    fn is_recent(&self) -> bool {
        self.last_at.elapsed() < REPORTED_TIME
    }
}

/// The record of the requests for which this node has had no time.
pub struct Overload {
    metrics: OverloadMetrics,
    recent: Mutex<HashMap<Flow, Refusals>>,
}

impl Overload {
    pub(crate) fn register(registry: &Registry) -> prometheus::Result<Self> {
        let metrics = OverloadMetrics::new(registry)?;
        for activity in Activity::ALL {
            metrics.refusals.with_label_values(&[activity.name()]);
        }
        Ok(Self {
            metrics,
            recent: Mutex::default(),
        })
    }

    pub fn observe_wait(&self, time: Duration) {
        self.metrics.waits.observe(time.as_secs_f64());
    }

    /// Counts a refused request, and logs the first one of its flow.
    pub fn count_refusal(&self, flow: Flow) {
        let labels = [flow.activity.name()];
        self.metrics.refusals.with_label_values(&labels).inc();
        let last_at = Instant::now();
        let mut recent = self.recent.lock();
        if let Some(refusals) = recent.get_mut(&flow) {
            refusals.count += 1;
            refusals.last_at = last_at;
        } else if recent.len() < MAX_FLOWS {
            tracing::warn!(
                work = %flow,
                remedy = flow.remedy(),
                "the node is busy, and refuses requests"
            );
            recent.insert(flow, Refusals { count: 1, last_at });
        }
    }

    /// Returns whether this node has refused a request in the last minute.
    pub fn is_busy(&self) -> bool {
        self.recent.lock().values().any(Refusals::is_recent)
    }

    /// Forgets the flows that are no longer refused, and returns the alert for the others.
    pub(crate) fn check(&self) -> Option<Alert> {
        let mut recent = self.recent.lock();
        recent.retain(|_, refusals| refusals.is_recent());
        let (flow, _) = recent.iter().max_by_key(|(_, refusals)| refusals.count)?;
        let remedy = flow.remedy();
        let detail = format!(
            "More requests arrive than can be served. Most of the refused ones are {flow}. {remedy}"
        );
        Some(warning(AlertKind::NodeBusy, detail))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_alert_names_the_most_refused_flow_until_the_refusals_end() {
        let overload = Overload::register(&Registry::new()).unwrap();
        for queue in ["orders", "orders", "mails"] {
            overload.count_refusal(Flow {
                principal: Some("shop".parse().unwrap()),
                activity: Activity::Receive,
                target: Some(queue.into()),
                group: None,
            });
        }
        let detail = overload.check().unwrap().detail;
        let expected = "receive requests for the queue orders from shop. Raise max_records";
        assert!(detail.contains(expected), "{detail}");
        assert!(overload.is_busy());
        tokio::time::advance(REPORTED_TIME).await;
        assert!(!overload.is_busy());
        assert!(overload.check().is_none());
    }
}
