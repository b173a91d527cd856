//! Counts the messages that workers have.

use super::shrink_map;
use crate::Traffic;
use crate::state::{Map, TenantId};

/// A number of messages in flight.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct InFlightCount {
    pub first_attempts: u32,
    pub retries: u32,
}

impl InFlightCount {
    pub(crate) fn all(self) -> u32 {
        self.first_attempts + self.retries
    }

    fn part_for(&mut self, traffic: Traffic) -> &mut u32 {
        match traffic {
            Traffic::FirstAttempts(_) => &mut self.first_attempts,
            Traffic::Retries(_) => &mut self.retries,
        }
    }
}

/// The messages in flight, in all and by tenant.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct InFlight {
    of_queue: InFlightCount,
    of_tenants: Map<TenantId, InFlightCount>,
}

impl InFlight {
    pub(crate) fn of_queue(&self) -> InFlightCount {
        self.of_queue
    }

    pub(crate) fn of_tenant(&self, tenant: TenantId) -> InFlightCount {
        self.of_tenants.get(&tenant).copied().unwrap_or_default()
    }

    /// Applies the change of one message. `None` means that it is not in flight.
    pub(super) fn update(&mut self, before: Option<Traffic>, after: Option<Traffic>) {
        if before == after {
            return;
        }
        if let Some(traffic) = after {
            let of_tenant = self.of_tenants.entry(traffic.tenant()).or_default();
            *of_tenant.part_for(traffic) += 1;
            *self.of_queue.part_for(traffic) += 1;
        }
        if let Some(traffic) = before {
            let of_tenant = self.of_tenants.entry(traffic.tenant()).or_default();
            *of_tenant.part_for(traffic) -= 1;
            *self.of_queue.part_for(traffic) -= 1;
            if of_tenant.all() == 0 {
                self.of_tenants.remove(&traffic.tenant());
            }
        }
    }

    pub(super) fn shrink(&mut self) {
        shrink_map(&mut self.of_tenants);
    }
}
