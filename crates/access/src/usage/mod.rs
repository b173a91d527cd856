//! Counts what each principal does, and what is written to each topic.
//!
//! ```text
//!   any thread --> table.rs    its own pending counts, so that threads do not wait for each other
//!                     |        at a scrape, a query, the end of a period, or when they are full
//!                     v
//!                  ledger.rs   the totals of the names that have series, and the recent counts
//!                     |
//!                     v
//!                  metrics.rs  for Prometheus
//! ```
//! One node counts each thing, so the counts of all nodes can be added: the entry node counts a
//! request and the records in its response, and the node that gives records to Kafka counts those.

mod counts;
mod ledger;
mod metrics;
mod table;

use std::sync::Arc;
use std::time::Duration;

use prometheus::Registry;
use serde::{Deserialize, Serialize};
use sluice_access_rules::Caller;
use sluice_config::MetricsSettings;
use sluice_runtime::register_scraped;
use sluice_types::{PrincipalName, TopicName};
use tokio::time::sleep;

pub use counts::{Counts, CountsByName, RecordCounts, Refusal};
use metrics::UsageMetrics;
use table::Table;

/// How often the names that have series are chosen again.
const PERIOD: Duration = Duration::from_secs(30);

/// The most principals, and the most topics, in a [`RecentUsage`].
const MAX_REPORTED: usize = 1_000;

/// The counts of a node by principal and by topic.
pub struct Usage {
    principals: Table<PrincipalName>,
    topics: Table<TopicName>,
    /// The name under which callers without a principal are counted.
    anonymous: PrincipalName,
}

/// The counts per minute of the heaviest principals and topics, averaged over the last 30 to 60 s.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct RecentUsage {
    pub principals: CountsByName<PrincipalName>,
    pub topics: CountsByName<TopicName>,
}

impl RecentUsage {
    /// Adds the usage of another node.
    pub fn add(&mut self, other: &Self) {
        self.principals.add_all(&other.principals);
        self.topics.add_all(&other.topics);
    }
}

impl Usage {
    /// Creates the counts of a node. They need [`run`](Self::run).
    ///
    /// # Errors
    /// If the metrics are already registered.
    pub fn register(
        settings: &MetricsSettings,
        registry: &Registry,
    ) -> prometheus::Result<Arc<Self>> {
        let usage = Arc::new(Self {
            principals: Table::new(settings.max_principals),
            topics: Table::new(settings.max_topics),
            anonymous: PrincipalName::anonymous(),
        });
        let scraped = Arc::clone(&usage);
        register_scraped(registry, move |metrics: &UsageMetrics| {
            let principals = scraped.principals.ledger().totals();
            metrics.set_principals(&principals);
            let topics = scraped.topics.ledger().totals();
            metrics.set_topics(&topics);
        })?;
        Ok(usage)
    }

    /// Counts a request that has ended, with the records in its response.
    pub fn count_request(&self, caller: &Caller, refusal: Option<Refusal>, read: RecordCounts) {
        self.principals.count(self.name_of(caller), |counts| {
            counts.requests += 1;
            counts.read.add(read);
            if let Some(refusal) = refusal {
                counts.add_refusal(refusal);
            }
        });
    }

    /// Counts records that a stream or a push sends.
    pub fn count_read(&self, caller: &Caller, read: RecordCounts) {
        self.principals
            .count(self.name_of(caller), |counts| counts.read.add(read));
    }

    /// Counts records that are given to Kafka.
    pub fn count_write(&self, caller: &Caller, topic: &TopicName, written: RecordCounts) {
        if written.records == 0 {
            return;
        }
        let add = |counts: &mut Counts| counts.written.add(written);
        self.principals.count(self.name_of(caller), add);
        self.topics.count(topic, add);
    }

    /// Returns the 1,000 heaviest principals and topics of this node, whether or not they have series.
    pub fn recent(&self) -> RecentUsage {
        let principals = self.principals.ledger().per_minute(MAX_REPORTED);
        let topics = self.topics.ledger().per_minute(MAX_REPORTED);
        RecentUsage { principals, topics }
    }

    /// Ends one period after another. Never returns.
    pub async fn run(self: Arc<Self>) {
        loop {
            sleep(PERIOD).await;
            self.principals.ledger().end_period();
            self.topics.ledger().end_period();
        }
    }

    fn name_of<'a>(&'a self, caller: &'a Caller) -> &'a PrincipalName {
        match caller.principal() {
            Some(principal) => &principal.name,
            None => &self.anonymous,
        }
    }
}
