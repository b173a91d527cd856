//! Counts how the access rules decide about requests, for Prometheus.

use prometheus::{IntCounter, IntCounterVec, Opts, Registry};
use sluice_access_rules::{Caller, DecisionSubject, Decisions};

/// The values of the label `decision`.
const ALLOWED: usize = 0;
const REFUSED: usize = 1;
const WOULD_REFUSE: usize = 2;
const DECISIONS: [&str; 3] = ["allowed", "refused", "would_refuse"];

/// The counters of the decisions about requests. Each request counts on the node that got it from
/// the client.
#[derive(Clone, Debug)]
pub struct DecisionMetrics {
    counters: [[IntCounter; DECISIONS.len()]; DecisionSubject::ALL.len()],
}

impl DecisionMetrics {
    /// Registers the metric that counts access decisions.
    ///
    /// # Errors
    /// If a metric with this name is already registered.
    pub fn register(registry: &Registry) -> prometheus::Result<Self> {
        let options = Opts::new(
            "sluice_access_decisions_total",
            "Decisions of the access rules about requests, by decision and by the right that was needed",
        );
        let counters = IntCounterVec::new(options, &["decision", "right"])?;
        registry.register(Box::new(counters.clone()))?;
        // The counters start at 0, because Prometheus does not see an increase from nothing to 1.
        let counters = DecisionSubject::ALL.map(|subject| {
            DECISIONS.map(|decision| counters.with_label_values(&[decision, subject.name()]))
        });
        Ok(Self { counters })
    }

    /// Counts the decisions about a request whose credential was valid, or whose rules are only
    /// observed.
    pub fn count(&self, caller: &Caller, decisions: &Decisions) {
        let refusal = if caller.is_only_observed() {
            WOULD_REFUSE
        } else {
            REFUSED
        };
        for (subject, is_allowed) in decisions.iter() {
            let decision = if is_allowed { ALLOWED } else { refusal };
            self.counters[subject as usize][decision].inc();
        }
    }

    /// Counts a request that was refused because of its credential.
    pub fn count_refused_credential(&self) {
        self.counters[DecisionSubject::Credential as usize][REFUSED].inc();
    }
}
