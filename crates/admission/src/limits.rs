//! Limits how many requests, and how many bytes of records, a principal sends in a second.
//!
//! Each request is counted once, by the node that the client has sent it to, before its body is
//! read. The limits of the access file are for the whole cluster: each node allows its share, so
//! the nodes need not tell each other what they have counted.

use std::hash::{BuildHasher, RandomState};
use std::num::NonZeroU32;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use prometheus::{IntCounterVec, Opts, Registry};
use sluice_access_rules::{Bucket, Caller, NodeShare, Rate};
use sluice_raft::{NodeState, RegistryHandle};
use sluice_types::{Limit, PrincipalName};
use tokio::time::Instant;

use crate::bucket_table::BucketTable;

/// The buckets are in this many tables, so that requests rarely wait for each other.
const TABLES: usize = 32;

/// The error for a request whose principal has used up a rate limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RateLimited {
    /// Who has sent the request.
    pub principal: PrincipalName,
    /// The limit that is used up: [`Limit::Requests`] or [`Limit::Produce`].
    pub limit: Limit,
    /// The limit for the whole cluster.
    pub rate: Rate,
    /// How long the client must wait until the limit allows another request.
    pub wait: Duration,
}

/// The counters of the requests of all principals that have a limit.
pub struct RequestLimits {
    nodes: NodeCount,
    started_at: Instant,
    tables: [Mutex<BucketTable>; TABLES],
    table_hasher: RandomState,
    exceeded: IntCounterVec,
}

/// A caller with a limit that applies to its request.
pub struct LimitedCaller<'a> {
    limits: &'a RequestLimits,
    principal: &'a PrincipalName,
    limit: Limit,
    rate: Rate,
}

impl RequestLimits {
    /// Creates the limits of a node. The registry has the number of nodes.
    ///
    /// # Errors
    /// If the metrics cannot be registered.
    pub fn register(nodes: RegistryHandle, metrics: &Registry) -> Result<Self, prometheus::Error> {
        let exceeded = IntCounterVec::new(
            Opts::new(
                "sluice_rate_limited_requests_total",
                "Requests above a limit of their principal, by the limit and by decision: refused, or served because the rules are only observed",
            ),
            &["limit", "decision"],
        )?;
        for limit in [Limit::Requests, Limit::Produce] {
            for decision in ["refused", "would_refuse"] {
                exceeded.with_label_values(&[limit.name(), decision]);
            }
        }
        metrics.register(Box::new(exceeded.clone()))?;
        Ok(Self {
            nodes: NodeCount::new(nodes),
            started_at: Instant::now(),
            tables: std::array::from_fn(|_| Mutex::default()),
            table_hasher: RandomState::new(),
            exceeded,
        })
    }

    /// Counts a request.
    ///
    /// # Errors
    /// The caller has used up its limit. The request does not count then. While rules are only
    /// observed, this is only noted.
    pub fn count_request(&self, caller: &Caller) -> Result<(), RateLimited> {
        self.check(caller, Limit::Requests, 1).map(drop)
    }

    /// Checks whether the caller may send records. It need not be known how many: a large request
    /// passes like a small one, and delays the following ones. If its bytes are limited, the
    /// result must get them.
    ///
    /// # Errors
    /// As [`count_request`](Self::count_request).
    pub fn begin_records<'a>(
        &'a self,
        caller: &'a Caller,
    ) -> Result<Option<LimitedCaller<'a>>, RateLimited> {
        self.check(caller, Limit::Produce, 0)
    }

    /// Uses some of a limit. Returns `None` if the caller does not have this limit, or if a request
    /// above it passes because the rules are only observed.
    fn check<'a>(
        &'a self,
        caller: &'a Caller,
        limit: Limit,
        amount: u64,
    ) -> Result<Option<LimitedCaller<'a>>, RateLimited> {
        let Some(identity) = caller.identity() else {
            return Ok(None);
        };
        let rate = match limit {
            Limit::Produce => identity.rights().produce_rate(),
            _ => identity.rights().request_rate(),
        };
        let Some(rate) = rate else {
            return Ok(None);
        };
        let limited = LimitedCaller {
            limits: self,
            principal: &identity.principal().name,
            limit,
            rate,
        };
        let Err(wait) = limited.update(|bucket, share, now| bucket.try_use(amount, share, now))
        else {
            return Ok(Some(limited));
        };
        caller.note_exceeded(limit.name());
        let is_refused = !caller.is_only_observed();
        let decision = if is_refused {
            "refused"
        } else {
            "would_refuse"
        };
        let labels = [limit.name(), decision];
        self.exceeded.with_label_values(&labels).inc();
        if is_refused {
            return Err(RateLimited {
                principal: limited.principal.clone(),
                limit,
                rate,
                wait,
            });
        }
        Ok(None)
    }

    fn table(&self, principal: &PrincipalName) -> MutexGuard<'_, BucketTable> {
        let hash = self.table_hasher.hash_one(principal);
        let index = usize::try_from(hash % TABLES as u64).unwrap_or(0);
        let table = &self.tables[index];
        table.lock()
    }
}

impl LimitedCaller<'_> {
    /// Counts bytes of the produce request that have arrived. The request has been accepted, so
    /// they may exceed the limit.
    pub fn add(&self, bytes: usize) {
        self.update(|bucket, share, now| bucket.use_more(bytes as u64, share, now));
    }

    fn update<T>(&self, change: impl FnOnce(&mut Bucket, NodeShare, Duration) -> T) -> T {
        let now = self.limits.started_at.elapsed();
        let share = NodeShare {
            rate: self.rate,
            nodes: self.limits.nodes.get(now),
        };
        let mut table = self.limits.table(self.principal);
        let buckets = table.buckets_of(self.principal, now);
        let bucket = match self.limit {
            Limit::Produce => &mut buckets.produce,
            _ => &mut buckets.requests,
        };
        let result = change(bucket, share, now);
        buckets.idle_at = buckets.idle_at.max(bucket.empty_at(share));
        result
    }
}

/// How old the number of nodes can be.
const NODE_COUNT_TTL: Duration = Duration::from_secs(1);

/// The number of nodes that clients can reach.
struct NodeCount {
    registry: RegistryHandle,
    count: AtomicU32,
    /// When the nodes are counted again, in milliseconds.
    due_at: AtomicU64,
}

impl NodeCount {
    pub(crate) fn new(registry: RegistryHandle) -> Self {
        Self {
            registry,
            count: AtomicU32::new(1),
            due_at: AtomicU64::new(0),
        }
    }

    /// Returns the number of nodes, at least 1. `now` is relative to an arbitrary epoch.
    pub(crate) fn get(&self, now: Duration) -> NonZeroU32 {
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let due_at = self.due_at.load(Ordering::Relaxed);
        if millis(now) >= due_at {
            let next = millis(now + NODE_COUNT_TTL);
            let exchanged =
                self.due_at
                    .compare_exchange(due_at, next, Ordering::Relaxed, Ordering::Relaxed);
            // Only one request counts the nodes.
            if exchanged.is_ok() {
                let nodes = self.registry.nodes();
                let working = nodes
                    .iter()
                    .filter(|node| node.state != NodeState::Dead && !node.is_excluded);
                let count = u32::try_from(working.count()).unwrap_or(u32::MAX);
                self.count.store(count, Ordering::Relaxed);
            }
        }
        // A node that has not joined its cluster yet knows no nodes, not even itself.
        NonZeroU32::new(self.count.load(Ordering::Relaxed)).unwrap_or(NonZeroU32::MIN)
    }
}

#[cfg(test)]
mod tests {
    use sluice_access_rules::{CredentialKind, Rules};
    use sluice_cluster::NodeInfo;
    use sluice_raft::{Command, NodeRegistration, NodeState};
    use sluice_types::{Incarnation, NodeId, Principal, SystemClock};
    use tokio::time::advance;

    use super::*;

    const RULES: &str = r#"
        [role.limited]
        requests = "5/s"
        produce = "1KiB/s"
        [role.free]
        read = ["orders"]
    "#;

    fn node_id(name: &str) -> NodeId {
        NodeId {
            name: name.parse().unwrap(),
            incarnation: Incarnation::random(),
        }
    }

    fn limits() -> (RequestLimits, Registry) {
        let nodes = NodeInfo::single_node_registry(&node_id("a"), &SystemClock);
        let metrics = Registry::new();
        (RequestLimits::register(nodes, &metrics).unwrap(), metrics)
    }

    fn caller_with(rules: &str, name: &str, role: &str) -> Caller {
        let rules = Rules::parse(rules).unwrap();
        let identity = rules.identify(Principal {
            name: name.parse().unwrap(),
            roles: vec![role.parse().unwrap()],
        });
        Caller::restricted(identity, CredentialKind::ApiKey, rules.mode())
    }

    fn caller(name: &str) -> Caller {
        caller_with(RULES, name, "limited")
    }

    /// Returns how many of ten requests pass.
    fn passing(limits: &RequestLimits, caller: &Caller) -> usize {
        let passes = |_: &_| limits.count_request(caller).is_ok();
        (0..10).filter(passes).count()
    }

    fn principals(limits: &RequestLimits) -> usize {
        let size = |table: &Mutex<BucketTable>| table.lock().len();
        limits.tables.iter().map(size).sum()
    }

    fn exceeded(metrics: &Registry) -> f64 {
        let families = metrics.gather();
        let counts = families[0].get_metric().iter();
        counts.map(|metric| metric.get_counter().get_value()).sum()
    }

    #[tokio::test(start_paused = true)]
    async fn each_principal_has_its_own_limit_and_others_cost_nothing() {
        let (limits, metrics) = limits();
        assert_eq!(passing(&limits, &caller("billing")), 5);
        assert_eq!(passing(&limits, &caller("shop")), 5);
        assert_eq!(principals(&limits), 2);
        assert_eq!(exceeded(&metrics), 10.0);
        assert_eq!(passing(&limits, &caller_with(RULES, "x", "free")), 10);
        assert_eq!(passing(&limits, &Caller::UNRESTRICTED), 10);
        assert_eq!(principals(&limits), 2);
        let refused = limits.count_request(&caller("shop")).unwrap_err();
        assert_eq!(refused.limit, Limit::Requests);
        assert!(refused.wait < Duration::from_millis(201));
        advance(Duration::from_secs(1)).await;
        assert_eq!(passing(&limits, &caller("shop")), 5);
    }

    #[tokio::test(start_paused = true)]
    async fn records_above_the_limit_pass_once_and_delay_the_following_ones() {
        let (limits, _) = limits();
        let caller = caller("billing");
        let counter = limits.begin_records(&caller).unwrap().unwrap();
        for _ in 0..4 {
            counter.add(1_024);
        }
        let refused = limits.begin_records(&caller).err().unwrap();
        assert_eq!((refused.limit, refused.wait.as_secs()), (Limit::Produce, 3));
        assert_eq!(
            passing(&limits, &caller),
            5,
            "other requests have their own limit"
        );
        advance(refused.wait).await;
        assert!(limits.begin_records(&caller).is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn observed_limits_refuse_nothing_and_count_what_they_would_refuse() {
        let (limits, metrics) = limits();
        let rules = format!("mode = \"observe\"\n{RULES}");
        let caller = caller_with(&rules, "billing", "limited");
        assert_eq!(passing(&limits, &caller), 10);
        assert_eq!(exceeded(&metrics), 5.0);
        for _ in 0..3 {
            let limited = limits.begin_records(&caller).unwrap();
            limited.iter().for_each(|it| it.add(1_024));
        }
        assert_eq!(exceeded(&metrics), 7.0);
        // What would have been refused does not count, so it is not held against later requests.
        advance(Duration::from_secs(1)).await;
        limits.begin_records(&caller).unwrap().unwrap().add(1);
        assert_eq!(exceeded(&metrics), 7.0);
    }

    #[tokio::test(start_paused = true)]
    async fn changed_rules_count_at_once() {
        let (limits, _) = limits();
        assert_eq!(passing(&limits, &caller("billing")), 5);
        let rules = RULES.replace("5/s", "8/s");
        assert_eq!(
            passing(&limits, &caller_with(&rules, "billing", "limited")),
            3
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_allows_its_share_and_follows_the_number_of_living_nodes() {
        let registry = NodeInfo::single_node_registry(&node_id("a"), &SystemClock);
        let limits = RequestLimits::register(registry.clone(), &Registry::new()).unwrap();
        let known = registry.node(&"a".parse().unwrap()).unwrap();
        let other = NodeRegistration {
            id: node_id("b"),
            replaces: None,
            address: known.address,
            raft_id: known.raft_id,
            protocol_version: known.protocol_version,
            release: known.release,
            capacity: 1,
            is_excluded: false,
            at: known.state_since,
        };
        let death = Command::ChangeNode {
            node: other.id.clone(),
            revision: 0,
            to: NodeState::Dead,
            at: known.state_since,
        };
        assert_eq!(passing(&limits, &caller("billing")), 5);
        registry
            .propose(Command::RegisterNode(other))
            .await
            .unwrap();
        advance(Duration::from_secs(2)).await;
        // The allowance of one second is 2.5 requests.
        assert_eq!(passing(&limits, &caller("billing")), 2);
        registry.propose(death).await.unwrap();
        advance(Duration::from_secs(2)).await;
        assert_eq!(passing(&limits, &caller("billing")), 5);
    }
}
