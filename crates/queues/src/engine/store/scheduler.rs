//! Decides which message is next: round-robin over tenants, then over their flows.
//!
//! A *flow* is a FIFO queue of turns. A tenant has one for each topic, the reminders that are due,
//! and the retries. Within a flow, messages go in the order in which they became deliverable. The next
//! message of a key becomes so when the previous one ends, so keys take turns too.
//!
//! Only messages whose records are in memory have a turn. `loading.rs` decides which those are.

use std::collections::VecDeque;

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

#[derive(Default)]
pub(crate) struct Scheduler {
    /// The keys of `flows`, with the next tenant first.
    tenants: VecDeque<TenantId>,
    flows: Map<TenantId, VecDeque<Flow>>,
}

impl Scheduler {
    pub(crate) fn is_empty(&self) -> bool {
        self.tenants.is_empty()
    }

    /// Returns whether any tenant has a turn of this class.
    pub(crate) fn has_class(&self, class: Class) -> bool {
        self.flows
            .values()
            .flatten()
            .any(|flow| flow.class == class)
    }

    pub(crate) fn has_turn(&self, id: FlowId) -> bool {
        let mut flows = self.flows.get(&id.tenant).into_iter().flatten();
        flows.any(|flow| flow.class == id.class)
    }

    /// Returns the first turn of each flow.
    pub(crate) fn next_turns(&self) -> impl Iterator<Item = (FlowId, MessageRef)> {
        self.tenants.iter().flat_map(|&tenant| {
            self.flows[&tenant].iter().map(move |flow| {
                let class = flow.class;
                (FlowId { tenant, class }, flow.turns[0])
            })
        })
    }

    #[cfg(test)]
    pub(super) fn turns(&self) -> impl Iterator<Item = MessageRef> {
        let flows = self.flows.values().flatten();
        flows.flat_map(|flow| flow.turns.iter().copied())
    }

    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    pub(super) fn push_back(&mut self, id: FlowId, message: MessageRef) {
        self.turns_of(id).push_back(message);
    }

    pub(super) fn push_front(&mut self, id: FlowId, message: MessageRef) {
        self.turns_of(id).push_front(message);
    }

    fn turns_of(&mut self, id: FlowId) -> &mut VecDeque<MessageRef> {
        let flows = self.flows.entry(id.tenant).or_insert_with(|| {
            self.tenants.push_back(id.tenant);
            VecDeque::with_capacity(1)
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

    /// Returns the next turn, without taking it. Flows whose next turn is not possible are passed over.
    pub(super) fn peek(
        &mut self,
        is_possible: impl Fn(FlowId, MessageRef) -> bool,
    ) -> Option<MessageRef> {
        for _ in 0..self.tenants.len() {
            let tenant = *self.tenants.front()?;
            let flows = self.flows.get_mut(&tenant)?;
            for _ in 0..flows.len() {
                let flow = flows.front()?;
                let class = flow.class;
                let message = *flow.turns.front()?;
                if is_possible(FlowId { tenant, class }, message) {
                    return Some(message);
                }
                flows.rotate_left(1);
            }
            self.tenants.rotate_left(1);
        }
        None
    }

    /// Takes the turn that [`peek`](Self::peek) has returned. Its flow and its tenant go to the back.
    pub(super) fn take(&mut self) {
        let Some(tenant) = self.tenants.pop_front() else {
            return;
        };
        let flows = self.flows.entry(tenant).or_default();
        if let Some(mut flow) = flows.pop_front() {
            flow.turns.pop_front();
            if !flow.turns.is_empty() {
                flows.push_back(flow);
            }
        }
        if flows.is_empty() {
            self.flows.remove(&tenant);
        } else {
            self.tenants.push_back(tenant);
        }
    }

    /// Keeps the selected turns, in their order.
    pub(super) fn retain(&mut self, mut keeps: impl FnMut(MessageRef) -> bool) {
        self.flows.retain(|_, flows| {
            flows.retain_mut(|flow| {
                flow.turns.retain(|message| keeps(*message));
                flow.turns.shrink_to_fit();
                !flow.turns.is_empty()
            });
            !flows.is_empty()
        });
        self.tenants
            .retain(|tenant| self.flows.contains_key(tenant));
        self.flows.shrink_to_fit();
        self.tenants.shrink_to_fit();
    }
}
