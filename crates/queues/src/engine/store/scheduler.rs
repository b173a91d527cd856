//! Decides which message is next: that of the tenant with the fewest in flight. It goes round-robin over
//! tenants with equally many, and over the flows of a tenant.
//!
//! A *flow* is a FIFO queue of turns. A tenant has one for each topic, the reminders that are due,
//! and the retries. Within a flow, messages go in the order in which they became deliverable. The next
//! message of a key becomes so when the previous one ends, so keys take turns too.
//!
//! Only messages whose records are in memory have a turn. `loading.rs` decides which those are.
//!
//! Equal numbers of deliveries would not be fair: a tenant with slow jobs would soon occupy all
//! workers.

use std::collections::{BTreeMap, VecDeque};

use super::in_flight::InFlight;
use crate::Traffic;
use crate::state::{BacklogId, Id, Map, SourceId, TenantId};

/// A kind of messages that must not hold up other kinds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Class {
    /// New messages of the topic whose name has this checksum.
    Topic(u32),
    Redriven,
    Replayed,
    /// Delayed messages that were never delivered.
    Due,
    /// Messages that have failed, or were postponed.
    Retry,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FlowId {
    pub tenant: TenantId,
    pub class: Class,
}

impl FlowId {
    pub(crate) fn traffic(self) -> Traffic {
        match self.class {
            Class::Retry => Traffic::Retries(self.tenant),
            _ => Traffic::FirstAttempts(self.tenant),
        }
    }
}

/// A reference to a message: the next one of a backlog, or one with an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum MessageRef {
    Backlog(BacklogId),
    Entry(Id),
}

impl MessageRef {
    /// The one that sorts before all others.
    pub(super) const LOWEST: Self = Self::Backlog(BacklogId::Tenant {
        tenant: TenantId::UNNAMED,
        source: SourceId(0),
    });
}

struct Flow {
    class: Class,
    /// Never empty. A message may have ended since it got its turn.
    turns: VecDeque<MessageRef>,
}

/// The position of a tenant in the order of deliveries. The default is before all others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    in_flight: u32,
    /// It is the highest for the tenant that has had the last turn.
    sequence: u64,
}

/// The first turn of a flow.
#[derive(Clone, Copy)]
pub(crate) struct Turn {
    pub rank: Rank,
    pub flow: FlowId,
    pub message: MessageRef,
}

struct Tenant {
    rank: Rank,
    /// Never empty. The next one is first.
    flows: VecDeque<Flow>,
}

#[derive(Default)]
pub(crate) struct Scheduler {
    tenants: Map<TenantId, Tenant>,
    order: BTreeMap<Rank, TenantId>,
    last_sequence: u64,
}

impl Scheduler {
    pub(crate) fn is_empty(&self) -> bool {
        self.tenants.is_empty()
    }

    fn flows(&self) -> impl Iterator<Item = &Flow> {
        self.tenants.values().flat_map(|tenant| &tenant.flows)
    }

    /// Returns whether any tenant has a turn of this class.
    pub(crate) fn has_class(&self, class: Class) -> bool {
        self.flows().any(|flow| flow.class == class)
    }

    pub(crate) fn has_turn(&self, id: FlowId) -> bool {
        let tenant = self.tenants.get(&id.tenant);
        tenant.is_some_and(|tenant| tenant.flows.iter().any(|flow| flow.class == id.class))
    }

    /// Returns the first turn of each flow in the order of delivery, for the tenants from a rank on.
    pub(crate) fn next_turns(&self, from: Rank) -> impl Iterator<Item = Turn> {
        self.order.range(from..).flat_map(|(&rank, &tenant)| {
            self.tenants[&tenant].flows.iter().map(move |flow| Turn {
                rank,
                flow: FlowId {
                    tenant,
                    class: flow.class,
                },
                message: flow.turns[0],
            })
        })
    }

    #[cfg(test)]
    pub(super) fn turns(&self) -> impl Iterator<Item = MessageRef> {
        self.flows().flat_map(|flow| flow.turns.iter().copied())
    }

    #[cfg(test)]
    pub(super) fn assert_ranked_by(&self, in_flight: &InFlight) {
        assert_eq!(self.order.len(), self.tenants.len());
        for (rank, id) in &self.order {
            assert_eq!(*rank, self.tenants[id].rank);
            assert_eq!(rank.in_flight, in_flight.of_tenant(*id).all());
        }
    }

    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    pub(super) fn push_back(&mut self, id: FlowId, message: MessageRef, in_flight: &InFlight) {
        self.turns_of(id, in_flight).push_back(message);
    }

    pub(super) fn push_front(&mut self, id: FlowId, message: MessageRef, in_flight: &InFlight) {
        self.turns_of(id, in_flight).push_front(message);
    }

    fn turns_of(&mut self, id: FlowId, in_flight: &InFlight) -> &mut VecDeque<MessageRef> {
        let Tenant { flows, .. } = self.tenants.entry(id.tenant).or_insert_with(|| {
            self.last_sequence += 1;
            let rank = Rank {
                in_flight: in_flight.of_tenant(id.tenant).all(),
                sequence: self.last_sequence,
            };
            self.order.insert(rank, id.tenant);
            Tenant {
                rank,
                flows: VecDeque::with_capacity(1),
            }
        });
        let index = flows.iter().position(|flow| flow.class == id.class);
        let index = index.unwrap_or_else(|| {
            flows.push_back(Flow {
                class: id.class,
                turns: VecDeque::with_capacity(1),
            });
            flows.len() - 1
        });
        &mut flows[index].turns
    }

    /// Moves a tenant whose number of messages in flight has changed.
    pub(super) fn update_rank(&mut self, id: TenantId, in_flight: &InFlight) {
        if let Some(tenant) = self.tenants.get_mut(&id) {
            self.order.remove(&tenant.rank);
            tenant.rank.in_flight = in_flight.of_tenant(id).all();
            self.order.insert(tenant.rank, id);
        }
    }

    /// Takes the first turn of a flow. The flow and its tenant go behind their equals.
    pub(super) fn take(&mut self, id: FlowId) {
        let Some(tenant) = self.tenants.get_mut(&id.tenant) else {
            return;
        };
        if let Some(index) = tenant.flows.iter().position(|flow| flow.class == id.class)
            && let Some(mut flow) = tenant.flows.remove(index)
        {
            flow.turns.pop_front();
            if !flow.turns.is_empty() {
                tenant.flows.push_back(flow);
            }
        }
        self.order.remove(&tenant.rank);
        if tenant.flows.is_empty() {
            self.tenants.remove(&id.tenant);
        } else {
            self.last_sequence += 1;
            tenant.rank.sequence = self.last_sequence;
            self.order.insert(tenant.rank, id.tenant);
        }
    }

    /// Keeps the selected turns, in their order. `keeps` also gets the tenant that has the turn.
    pub(super) fn retain(&mut self, mut keeps: impl FnMut(TenantId, MessageRef) -> bool) {
        self.tenants.retain(|id, tenant| {
            tenant.flows.retain_mut(|flow| {
                flow.turns.retain(|message| keeps(*id, *message));
                flow.turns.shrink_to_fit();
                !flow.turns.is_empty()
            });
            !tenant.flows.is_empty()
        });
        self.order.retain(|_, id| self.tenants.contains_key(id));
        self.tenants.shrink_to_fit();
    }
}
