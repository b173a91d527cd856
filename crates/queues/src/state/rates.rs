//! Defines what a queue remembers to keep its rates.
//!
//! A rate divides time into slots, and each delivery takes the next one. This is the generic cell rate
//! algorithm (ITU-T I.371), which equals a token bucket. It keeps the last slot instead of the next, so a
//! changed rate applies at once.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use sluice_types::DeliveryRate;

use super::{Map, TenantId};
use crate::time::QueueTime;

/// The slots of this time can be taken together, because messages are leased only between two writes
/// to the log.
const BURST: Duration = Duration::from_millis(100);
/// The memory for the slot of a tenant, with its place in an index.
const TENANT_BYTES: u64 = 100;

fn since_zero(time: QueueTime) -> Duration {
    time - QueueTime::default()
}

/// The beginning of a delivery's slot, as a queue time with nanoseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct RateSlot(Duration);

impl RateSlot {
    /// Returns the slot for a delivery at `now`.
    pub(crate) fn after(last: Option<Self>, rate: DeliveryRate, now: QueueTime) -> Self {
        let earliest = since_zero(now).saturating_sub(BURST.saturating_sub(rate.interval()));
        Self(last.map_or(earliest, |last| earliest.max(last.0 + rate.interval())))
    }

    /// Returns the earliest slot that has not ended.
    pub(crate) fn first_open(rate: DeliveryRate, now: QueueTime) -> Self {
        Self((since_zero(now) + Duration::from_nanos(1)).saturating_sub(rate.interval()))
    }

    /// Returns the earliest slot that still has an effect on later ones.
    pub(crate) fn first_needed(rate: DeliveryRate, now: QueueTime) -> Self {
        Self(Self::first_open(rate, now).0.saturating_sub(BURST))
    }

    /// Returns from when the next delivery is allowed.
    pub(crate) fn end(self, rate: DeliveryRate) -> QueueTime {
        QueueTime((self.0 + rate.interval()).as_nanos().div_ceil(1_000_000) as i64)
    }

    /// Returns whether less than half of a burst is left. A high rate that limits the workers has a few
    /// free slots at almost any moment.
    pub(crate) fn is_at_limit(self, rate: DeliveryRate, now: QueueTime) -> bool {
        self.end(rate) + BURST / 2 > now
    }

    /// Returns how many free slots begin within the next second.
    pub(crate) fn count_in_next_second(
        last: Option<Self>,
        rate: DeliveryRate,
        now: QueueTime,
    ) -> u64 {
        let wait = last.map_or(Duration::ZERO, |last| last.end(rate) - now);
        let time = Duration::from_secs(1).saturating_sub(wait);
        time.as_nanos().div_ceil(rate.interval().as_nanos()) as u64
    }
}

/// The slots of the last deliveries.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct RateSlots {
    pub queue: Option<RateSlot>,
    pub tenants: Map<TenantId, RateSlot>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum RateChange {
    Queue(RateSlot),
    Tenant(TenantId, RateSlot),
    ForgetTenant(TenantId),
}

impl RateSlots {
    pub(super) fn apply(&mut self, change: RateChange) {
        match change {
            RateChange::Queue(slot) => self.queue = Some(slot),
            RateChange::Tenant(tenant, slot) => {
                self.tenants.insert(tenant, slot);
            }
            RateChange::ForgetTenant(tenant) => {
                self.tenants.remove(&tenant);
            }
        }
    }

    /// Returns the bytes that they take in memory.
    pub(crate) fn size(&self) -> u64 {
        TENANT_BYTES * self.tenants.len() as u64
    }
}
