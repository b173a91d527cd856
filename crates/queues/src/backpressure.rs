//! Defines how push has its queue hold back the messages that the endpoint does not take.

use std::collections::{BTreeMap, BTreeSet};

use sluice_types::DeliveryRate;

use crate::TenantId;

/// A part of a queue's deliveries that can be slowed down on its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Traffic {
    /// The messages of a tenant that have never failed.
    FirstAttempts(TenantId),
    Retries(TenantId),
}

impl Traffic {
    /// Returns the traffic of a message that has failed so many times.
    pub fn of(tenant: TenantId, failures: u16) -> Self {
        match failures {
            0 => Self::FirstAttempts(tenant),
            _ => Self::Retries(tenant),
        }
    }

    pub fn tenant(self) -> TenantId {
        match self {
            Self::FirstAttempts(tenant) | Self::Retries(tenant) => tenant,
        }
    }

    pub fn is_retry(self) -> bool {
        matches!(self, Self::Retries(_))
    }
}

/// Temporary limits, which apply besides the configured ones. The default has none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Backpressure {
    pub rates: BTreeMap<Traffic, DeliveryRate>,
    pub failing_tenants: BTreeSet<TenantId>,
    /// The most messages in flight that are [likely to fail](Self::is_likely_to_fail).
    pub max_likely_to_fail: Option<u32>,
}

impl Backpressure {
    /// Returns whether these are retries, or messages of a failing tenant.
    pub fn is_likely_to_fail(&self, traffic: Traffic) -> bool {
        traffic.is_retry() || self.failing_tenants.contains(&traffic.tenant())
    }
}
