//! Watches one tenant, to see whether the endpoint refuses all tenants or only some.
//!
//! At the endpoint's own limit, about one request in eight is refused, whoever it is for. A tenant that is
//! never refused shows that the other tenants have limits of their own, however many they are. Only one is
//! watched, because among many, some are always lucky.

use std::time::Duration;

use sluice_queues::TenantId;
use tokio::time::Instant;

/// At the endpoint's limit, so many successes in a row have a probability of 2 %.
const CONVINCING_RUN: u32 = 30;
/// A tenant without a success for this long shows nothing, and is replaced.
const MAX_IDLE_TIME: Duration = Duration::from_secs(2);

struct Run {
    tenant: TenantId,
    successes: u32,
    valid_until: Instant,
}

/// The successes of the watched tenant since its last refusal.
#[derive(Default)]
pub(super) struct Canary(Option<Run>);

impl Canary {
    pub(super) fn shows_spare_capacity(&self, now: Instant) -> bool {
        self.0
            .as_ref()
            .is_some_and(|run| run.successes >= CONVINCING_RUN && now < run.valid_until)
    }

    pub(super) fn succeeded(&mut self, tenant: TenantId, now: Instant) {
        self.0.take_if(|run| run.valid_until <= now);
        let run = self.0.get_or_insert(Run {
            tenant,
            successes: 0,
            valid_until: now,
        });
        if run.tenant == tenant {
            run.successes = run.successes.saturating_add(1);
            run.valid_until = now + MAX_IDLE_TIME;
        }
    }

    pub(super) fn refused(&mut self, tenant: TenantId) {
        self.0.take_if(|run| run.tenant == tenant);
    }
}
