//! Decides whose turn it is.
//!
//! Tenants take turns. Within a tenant, its *flows* take turns: each topic, the reminders that are due,
//! and the retries. Within a flow, messages go in the order in which they became deliverable. The next
//! message of a key becomes so when the previous one ends, so keys take turns too.
//!
//! Only messages whose records are in memory have a turn. `loading.rs` decides which those are.

use std::collections::VecDeque;

use crate::state::{BacklogId, Id, Map, TenantId};

/// A kind of messages that must not hold up other kinds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Class {
    /// New messages of the topic whose name has this checksum.
    Topic(u32),
    Redriven,
    Replayed,
    Due,
    Retry,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FlowId {
    pub tenant: TenantId,
    pub class: Class,
}

/// What keeps an unfinished message in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Holder {
    Backlog(BacklogId),
    Entry(Id),
}

struct Flow {
    class: Class,
    /// Never empty. A holder's message may have ended since it got its turn.
    turns: VecDeque<Holder>,
}

#[derive(Default)]
pub(super) struct Schedule {
    /// The keys of `flows`, with the next tenant first.
    tenants: VecDeque<TenantId>,
    flows: Map<TenantId, VecDeque<Flow>>,
}

impl Schedule {
    pub(super) fn is_empty(&self) -> bool {
        self.tenants.is_empty()
    }

    /// Returns whether any tenant has a turn of this class.
    pub(super) fn has_class(&self, class: Class) -> bool {
        self.flows.values().flatten().any(|it| it.class == class)
    }

    pub(super) fn has_turn(&self, id: FlowId) -> bool {
        let mut flows = self.flows.get(&id.tenant).into_iter().flatten();
        flows.any(|it| it.class == id.class)
    }

    pub(super) fn push_back(&mut self, id: FlowId, holder: Holder) {
        self.turns_of(id).push_back(holder);
    }

    pub(super) fn push_front(&mut self, id: FlowId, holder: Holder) {
        self.turns_of(id).push_front(holder);
    }

    fn turns_of(&mut self, id: FlowId) -> &mut VecDeque<Holder> {
        let flows = self.flows.entry(id.tenant).or_insert_with(|| {
            self.tenants.push_back(id.tenant);
            VecDeque::with_capacity(1)
        });
        let index = flows.iter().position(|it| it.class == id.class);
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
    pub(super) fn peek(&mut self, is_possible: impl Fn(Holder) -> bool) -> Option<Holder> {
        for _ in 0..self.tenants.len() {
            let flows = self.flows.get_mut(self.tenants.front()?)?;
            for _ in 0..flows.len() {
                let holder = *flows.front()?.turns.front()?;
                if is_possible(holder) {
                    return Some(holder);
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
    pub(super) fn retain(&mut self, mut keeps: impl FnMut(Holder) -> bool) {
        self.flows.retain(|_, flows| {
            flows.retain_mut(|flow| {
                flow.turns.retain(|holder| keeps(*holder));
                flow.turns.shrink_to_fit();
                !flow.turns.is_empty()
            });
            !flows.is_empty()
        });
        self.tenants.retain(|it| self.flows.contains_key(it));
        self.flows.shrink_to_fit();
        self.tenants.shrink_to_fit();
    }
}
