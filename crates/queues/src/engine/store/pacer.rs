//! Records the deliveries that count towards rates, and knows when those allow the next.

use std::collections::{BTreeMap, BTreeSet};

use sluice_types::QueueSpec;

use super::Journal;
use crate::state::{Change, RateChange, RateSlot, RateSlots, TenantId};
use crate::time::QueueTime;
use crate::{Backpressure, Traffic};

/// The part of the rates' state that the log does not store.
pub(crate) struct Pacer {
    /// An index of [`RateSlots::tenants`].
    tenants_by_slot: BTreeSet<(RateSlot, TenantId)>,
    backpressure: Backpressure,
    /// The last slots for the rates of `backpressure`.
    slowed: BTreeMap<Traffic, RateSlot>,
}

impl Pacer {
    pub(super) fn new(slots: &RateSlots) -> Self {
        Self {
            tenants_by_slot: slots
                .tenants
                .iter()
                .map(|(tenant, slot)| (*slot, *tenant))
                .collect(),
            backpressure: Backpressure::default(),
            slowed: BTreeMap::new(),
        }
    }

    pub(crate) fn backpressure(&self) -> &Backpressure {
        &self.backpressure
    }

    /// Returns the time before which the backpressure's rate allows no delivery.
    pub(crate) fn slowed_until(&self, traffic: Traffic) -> Option<QueueTime> {
        let slot = self.slowed.get(&traffic)?;
        Some(slot.end(self.backpressure.rates[&traffic]))
    }

    /// Returns the next time at which a tenant that has to wait now can have a delivery.
    pub(crate) fn next_due(&self, spec: &QueueSpec, now: QueueTime) -> Option<QueueTime> {
        let configured = spec.tenant_limits.rate.and_then(|rate| {
            let first_open = (RateSlot::first_open(rate, now), TenantId(0));
            let (slot, _) = self.tenants_by_slot.range(first_open..).next()?;
            Some(slot.end(rate))
        });
        let slowed = self
            .slowed
            .keys()
            .filter_map(|traffic| self.slowed_until(*traffic));
        slowed.filter(|at| *at > now).chain(configured).min()
    }

    pub(super) fn set_backpressure(&mut self, backpressure: Backpressure) {
        self.slowed
            .retain(|traffic, _| backpressure.rates.contains_key(traffic));
        self.backpressure = backpressure;
    }

    /// Takes a slot of each rate that applies to a delivery.
    pub(super) fn take_slots(
        &mut self,
        journal: &mut Journal,
        spec: &QueueSpec,
        traffic: Traffic,
        now: QueueTime,
    ) {
        if let Some(rate) = spec.limits.rate {
            let slot = RateSlot::after(journal.state().rates.queue, rate, now);
            journal.apply(Change::Rate(RateChange::Queue(slot)));
        }
        if let Some(rate) = spec.tenant_limits.rate {
            let tenant = traffic.tenant();
            let last = journal.state().rates.tenants.get(&tenant).copied();
            if let Some(last) = last {
                self.tenants_by_slot.remove(&(last, tenant));
            }
            let slot = RateSlot::after(last, rate, now);
            self.tenants_by_slot.insert((slot, tenant));
            journal.apply(Change::Rate(RateChange::Tenant(tenant, slot)));
        }
        if let Some(&rate) = self.backpressure.rates.get(&traffic) {
            let last = self.slowed.get(&traffic).copied();
            self.slowed
                .insert(traffic, RateSlot::after(last, rate, now));
        }
    }

    /// Forgets the tenants whose last delivery no longer limits their next.
    pub(super) fn forget_idle_tenants(
        &mut self,
        journal: &mut Journal,
        spec: &QueueSpec,
        now: QueueTime,
    ) {
        let first_needed = spec
            .tenant_limits
            .rate
            .map(|rate| RateSlot::first_needed(rate, now));
        while let Some(&(slot, tenant)) = self.tenants_by_slot.first()
            && first_needed.is_none_or(|first_needed| slot < first_needed)
        {
            self.tenants_by_slot.pop_first();
            journal.apply(Change::Rate(RateChange::ForgetTenant(tenant)));
        }
    }
}
