//! Limits how many requests, and how many bytes of records, a principal sends in a second.
//!
//! Each request is counted once, by the node that the client has sent it to, before its body is
//! read. The limits of the access file are for the whole cluster. In rounds of a second, each node
//! learns what the others have used recently, and allows what they leave ([`NodeShare::new`]). No
//! request waits for that.

use std::hash::{BuildHasher, RandomState};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard, RwLock};
use prometheus::{IntCounterVec, Opts, Registry};
use sluice_access_rules::{Bucket, Caller, NodeShare, Rate};
use sluice_types::{Limit, PrincipalName};
use tokio::time::Instant;

use crate::bucket_table::BucketTable;
use crate::rate_usage::{BucketKey, Counted, OtherNodes, RateUsage};

/// The buckets are in this many tables, so that requests rarely wait for each other.
const TABLES: usize = 32;

/// How many requests above a lower limit can finish work in a second. One receive can return this
/// many messages, and its client may acknowledge each of them separately.
const MIN_FINISHING_RATE: u64 = 1_000;
/// The same for requests that inspect. This is enough for a few consoles and commands.
const MIN_INSPECTING_RATE: u64 = 30;

/// What a request does, which decides how it is treated above the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// It asks for new work, and is refused.
    Begin,
    /// It can both finish work and ask for more, like a poll that commits.
    Continue,
    /// It only finishes work, which a refusal would cause to be done again.
    Finish,
    /// It inspects or ends the principal's consumers. A team needs that most when one of its
    /// programs uses up the limit.
    Inspect,
}

/// What a request that has been counted may do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Allowed {
    Everything,
    /// It may finish work, and must then be refused with this error.
    OnlyFinishing(RateLimited),
}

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
    started_at: Instant,
    tables: [Mutex<BucketTable>; TABLES],
    table_hasher: RandomState,
    /// When the current round began, relative to `started_at`.
    round_start: Mutex<Duration>,
    /// What this node has used until then.
    usage: Mutex<Arc<RateUsage>>,
    others: RwLock<Arc<OtherNodes>>,
    exceeded: IntCounterVec,
}

/// A caller with a limit that applies to its request.
pub struct LimitedCaller<'a> {
    limits: &'a RequestLimits,
    key: BucketKey,
    share: NodeShare,
}

impl RequestLimits {
    /// Creates the limits of a node. They need [`end_round`](Self::end_round) and
    /// [`set_usage_of_others`](Self::set_usage_of_others) once a second.
    ///
    /// # Errors
    /// If the metrics cannot be registered.
    pub fn register(metrics: &Registry) -> Result<Self, prometheus::Error> {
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
            started_at: Instant::now(),
            tables: std::array::from_fn(|_| Mutex::default()),
            table_hasher: RandomState::new(),
            round_start: Mutex::default(),
            usage: Mutex::default(),
            others: RwLock::default(),
            exceeded,
        })
    }

    /// Counts a request. Above the limit, those that finish work or inspect count in a second one, so
    /// that they too have a bound.
    ///
    /// # Errors
    /// The caller has used up its limit. The request does not count then. While rules are only
    /// observed, this is only noted.
    pub fn count_request(&self, caller: &Caller, purpose: Purpose) -> Result<Allowed, RateLimited> {
        let Some(identity) = caller.identity() else {
            return Ok(Allowed::Everything);
        };
        let Some(rate) = identity.rights().request_rate() else {
            return Ok(Allowed::Everything);
        };
        let principal = &identity.principal().name;
        let Err(wait) = self.limited(principal, Counted::Requests, rate).try_use(1) else {
            return Ok(Allowed::Everything);
        };
        let passes_as = |counted, min_rate| {
            let rate = rate.at_least(min_rate);
            self.limited(principal, counted, rate).try_use(1).is_ok()
        };
        let is_served = match purpose {
            Purpose::Finish => passes_as(Counted::FinishingRequests, MIN_FINISHING_RATE),
            Purpose::Inspect => passes_as(Counted::InspectingRequests, MIN_INSPECTING_RATE),
            Purpose::Begin | Purpose::Continue => false,
        };
        if is_served {
            return Ok(Allowed::Everything);
        }
        self.note_exceeded(caller, Limit::Requests);
        if caller.is_only_observed() {
            return Ok(Allowed::Everything);
        }
        let limited = RateLimited {
            principal: principal.clone(),
            limit: Limit::Requests,
            rate,
            wait,
        };
        if purpose == Purpose::Continue
            && passes_as(Counted::ContinuingRequests, MIN_FINISHING_RATE)
        {
            return Ok(Allowed::OnlyFinishing(limited));
        }
        Err(limited)
    }

    /// Checks whether the caller may send records. It need not be known how many: a large request
    /// passes like a small one, and delays the following ones. If its bytes are limited, the
    /// result must get them.
    ///
    /// # Errors
    /// As [`count_request`](Self::count_request).
    pub fn begin_records(&self, caller: &Caller) -> Result<Option<LimitedCaller<'_>>, RateLimited> {
        let Some(identity) = caller.identity() else {
            return Ok(None);
        };
        let Some(rate) = identity.rights().produce_rate() else {
            return Ok(None);
        };
        let principal = &identity.principal().name;
        let limited = self.limited(principal, Counted::ProducedBytes, rate);
        let Err(wait) = limited.try_use(0) else {
            return Ok(Some(limited));
        };
        self.note_exceeded(caller, Limit::Produce);
        if caller.is_only_observed() {
            return Ok(None);
        }
        Err(RateLimited {
            principal: principal.clone(),
            limit: Limit::Produce,
            rate,
            wait,
        })
    }

    /// Measures what the principals have used on this node, and forgets the idle ones.
    pub fn end_round(&self) {
        let now = self.started_at.elapsed();
        let start = mem::replace(&mut *self.round_start.lock(), now);
        let length = now.saturating_sub(start);
        let others = self.others.read().clone();
        let mut used = Vec::new();
        for table in &self.tables {
            used.extend(table.lock().end_round(&others, length, now));
        }
        *self.usage.lock() = Arc::new(RateUsage::new(used));
    }

    /// Returns what the last round has measured, for the other nodes.
    pub fn usage(&self) -> Arc<RateUsage> {
        self.usage.lock().clone()
    }

    /// Sets the [`usage`](Self::usage) of each other living node; `None` if it has not responded.
    pub fn set_usage_of_others(&self, responses: Vec<Option<Arc<RateUsage>>>) {
        *self.others.write() = Arc::new(OtherNodes(responses));
    }

    fn limited(
        &self,
        principal: &PrincipalName,
        counted: Counted,
        rate: Rate,
    ) -> LimitedCaller<'_> {
        let key = BucketKey {
            principal: principal.clone(),
            counted,
        };
        let share = self.others.read().share(&key, rate);
        LimitedCaller {
            limits: self,
            key,
            share,
        }
    }

    fn note_exceeded(&self, caller: &Caller, limit: Limit) {
        caller.note_exceeded(limit.name());
        let decision = if caller.is_only_observed() {
            "would_refuse"
        } else {
            "refused"
        };
        let labels = [limit.name(), decision];
        self.exceeded.with_label_values(&labels).inc();
    }

    fn table(&self, key: &BucketKey) -> MutexGuard<'_, BucketTable> {
        let hash = self.table_hasher.hash_one(key);
        let index = usize::try_from(hash % TABLES as u64).unwrap_or(0);
        let table = &self.tables[index];
        table.lock()
    }
}

impl LimitedCaller<'_> {
    /// Counts bytes of the produce request that have arrived. The request has been accepted, so
    /// they may exceed the limit.
    pub fn add(&self, bytes: usize) {
        self.update(|bucket, now| bucket.use_more(bytes as u64, self.share, now));
    }

    fn try_use(&self, amount: u64) -> Result<(), Duration> {
        self.update(|bucket, now| bucket.try_use(amount, self.share, now))
    }

    fn update<T>(&self, change: impl FnOnce(&mut Bucket, Duration) -> T) -> T {
        let now = self.limits.started_at.elapsed();
        let mut table = self.limits.table(&self.key);
        change(table.bucket(&self.key, self.share, now), now)
    }
}

#[cfg(test)]
mod tests {
    use sluice_access_rules::{CredentialKind, Rules};
    use sluice_types::Principal;
    use tokio::time::advance;

    use super::*;

    const RULES: &str = r#"
        [role.limited]
        requests = "5/s"
        produce = "1KiB/s"
        [role.free]
        read = ["orders"]
    "#;

    fn limits() -> (RequestLimits, Registry) {
        let metrics = Registry::new();
        (RequestLimits::register(&metrics).unwrap(), metrics)
    }

    fn caller_with(rules: &str, name: &str, role: &str) -> Caller {
        let rules = Rules::parse(rules).unwrap();
        let identity = rules.identify(Principal {
            name: name.parse().unwrap(),
            roles: vec![role.parse().unwrap()],
            claims: Default::default(),
        });
        Caller::restricted(identity, CredentialKind::ApiKey, rules.mode())
    }

    fn caller(name: &str) -> Caller {
        caller_with(RULES, name, "limited")
    }

    /// Returns how many of ten requests pass.
    fn passing(limits: &RequestLimits, caller: &Caller) -> usize {
        let passes = |_: &_| limits.count_request(caller, Purpose::Begin).is_ok();
        (0..10).filter(passes).count()
    }

    fn exceeded(metrics: &Registry) -> f64 {
        let families = metrics.gather();
        let counts = families[0].get_metric().iter();
        counts.map(|metric| metric.get_counter().get_value()).sum()
    }

    #[tokio::test(start_paused = true)]
    async fn each_principal_has_its_own_limit() {
        let (limits, metrics) = limits();
        assert_eq!(passing(&limits, &caller("billing")), 5);
        assert_eq!(passing(&limits, &caller("shop")), 5);
        assert_eq!(exceeded(&metrics), 10.0);
        assert_eq!(passing(&limits, &caller_with(RULES, "x", "free")), 10);
        assert_eq!(passing(&limits, &Caller::UNRESTRICTED), 10);
        let refused = limits.count_request(&caller("shop"), Purpose::Begin);
        let refused = refused.unwrap_err();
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
    async fn work_is_finished_above_the_limit_but_not_without_a_bound() {
        let (limits, _) = limits();
        let caller = caller("billing");
        let count = |purpose| limits.count_request(&caller, purpose);
        assert_eq!(count(Purpose::Finish), Ok(Allowed::Everything));
        assert_eq!(count(Purpose::Continue), Ok(Allowed::Everything));
        assert_eq!(passing(&limits, &caller), 3);

        for _ in 0..MIN_FINISHING_RATE {
            let allowed = count(Purpose::Continue);
            assert!(matches!(allowed, Ok(Allowed::OnlyFinishing(_))));
        }
        assert!(count(Purpose::Continue).is_err());
        for _ in 0..MIN_FINISHING_RATE {
            assert_eq!(count(Purpose::Finish), Ok(Allowed::Everything));
        }
        assert!(count(Purpose::Finish).is_err());
        for _ in 0..MIN_INSPECTING_RATE {
            assert_eq!(count(Purpose::Inspect), Ok(Allowed::Everything));
        }
        assert!(count(Purpose::Inspect).is_err());

        // They have left no debt.
        advance(Duration::from_secs(1)).await;
        assert_eq!(passing(&limits, &caller), 5);
    }

    /// Three nodes, and a principal with 60 requests and 60 KiB a second.
    struct Cluster {
        nodes: [RequestLimits; 3],
        /// The node that exchanges nothing with the others.
        cut_off: Option<usize>,
        caller: Caller,
    }

    /// More requests a second than any node allows.
    const FLOOD: u32 = 200;

    impl Cluster {
        fn new() -> Self {
            let rules = "[role.team]\nrequests = '60/s'\nproduce = '60KiB/s'";
            Self {
                nodes: std::array::from_fn(|_| limits().0),
                cut_off: None,
                caller: caller_with(rules, "billing", "team"),
            }
        }

        fn end_round(&self) {
            for (own, node) in self.nodes.iter().enumerate() {
                node.end_round();
                let others = (0..3).filter(|other| *other != own);
                let responses = others.map(|other| {
                    let is_connected = self.cut_off != Some(own) && self.cut_off != Some(other);
                    is_connected.then(|| self.nodes[other].usage())
                });
                node.set_usage_of_others(responses.collect());
            }
        }

        /// Calls `send` evenly, as often in each second as `demand` says for each node. Returns how
        /// often it has succeeded on each.
        async fn run(
            &self,
            seconds: u32,
            demand: [u32; 3],
            send: impl Fn(&RequestLimits) -> bool,
        ) -> [u32; 3] {
            let mut passed = [0; 3];
            for _ in 0..seconds {
                for step in 0..FLOOD {
                    for (index, node) in self.nodes.iter().enumerate() {
                        let is_due = step * demand[index] % FLOOD < demand[index];
                        if is_due && send(node) {
                            passed[index] += 1;
                        }
                    }
                    advance(Duration::from_secs(1) / FLOOD).await;
                }
                self.end_round();
            }
            passed
        }

        /// Returns the requests per second that pass on each node after ten seconds of this demand.
        async fn settled_rates(&self, demand: [u32; 3]) -> [u32; 3] {
            let send =
                |node: &RequestLimits| node.count_request(&self.caller, Purpose::Begin).is_ok();
            self.run(10, demand, send).await;
            let passed = self.run(10, demand, send).await;
            passed.map(|count| (count + 5) / 10)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_principal_gets_its_limit_and_no_more_wherever_its_requests_arrive() {
        let cluster = Cluster::new();
        // Each demand follows the one before, as if the clients had moved.
        for (demand, expected) in [
            ([FLOOD; 3], [20, 20, 20]),
            ([FLOOD, 0, 0], [60, 0, 0]),
            ([0, FLOOD, 0], [0, 60, 0]),
            ([FLOOD, FLOOD, 0], [30, 30, 0]),
            ([10, FLOOD, 5], [10, 45, 5]),
            ([40, 10, FLOOD], [25, 10, 25]),
        ] {
            assert_eq!(cluster.settled_rates(demand).await, expected, "{demand:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_does_not_respond_keeps_an_equal_share() {
        let mut cluster = Cluster::new();
        cluster.cut_off = Some(2);
        assert_eq!(cluster.settled_rates([FLOOD; 3]).await, [20, 20, 20]);
        assert_eq!(cluster.settled_rates([FLOOD, 0, FLOOD]).await, [30, 0, 20]);
        cluster.cut_off = None;
        assert_eq!(cluster.settled_rates([FLOOD, 0, 0]).await, [60, 0, 0]);
    }

    #[tokio::test(start_paused = true)]
    async fn bytes_follow_the_same_rule_even_if_a_body_takes_many_rounds() {
        let cluster = Cluster::new();
        // Each body is the allowance of ten seconds.
        let send = |node: &RequestLimits| {
            let limited = node.begin_records(&cluster.caller).ok().flatten();
            limited.inspect(|it| it.add(600 << 10)).is_some()
        };
        assert_eq!(cluster.run(55, [1, 0, 0], send).await, [6, 0, 0]);
        cluster.run(15, [1; 3], send).await;
        assert_eq!(cluster.run(90, [1; 3], send).await, [3, 3, 3]);
    }
}
