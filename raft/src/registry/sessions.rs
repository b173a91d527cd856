//! Stores all sessions, by id and by owner. Counts the sessions of each principal.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use serde::{Deserialize, Serialize, Serializer};
use sluice_types::{Claim, ConsumerId, NodeId, PrincipalName};

use super::session::{Session, SessionView};

/// All sessions, by id and by owner. A query for one owner costs what that owner has, not what the
/// cluster has.
///
/// Only the sessions are serialized. The index by owner and the counts are rebuilt when they are
/// read.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(from = "BTreeMap<ConsumerId, SessionView>")]
pub(super) struct SessionTable {
    by_id: BTreeMap<ConsumerId, SessionView>,
    by_owner: BTreeMap<NodeId, BTreeSet<ConsumerId>>,
    /// How many active sessions each principal has. Principals without any have no entry.
    active_counts: BTreeMap<PrincipalName, u32>,
}

impl SessionTable {
    pub(super) fn get(&self, id: &ConsumerId) -> Option<&SessionView> {
        self.by_id.get(id)
    }

    /// Adds a session, and counts it for its owner and its principal.
    pub(super) fn insert(&mut self, session: SessionView) {
        self.index(&session.owner, &session.id);
        if let Some(principal) = counted_principal(&session) {
            *self.active_counts.entry(principal.clone()).or_default() += 1;
        }
        self.by_id.insert(session.id.clone(), session);
    }

    pub(super) fn remove(&mut self, id: &ConsumerId) -> Option<SessionView> {
        let session = self.by_id.remove(id)?;
        self.unindex(&session.owner, id);
        if let Some(principal) = counted_principal(&session) {
            self.decrease_count(principal);
        }
        Some(session)
    }

    /// Changes the session if the claim is valid and `change` returns `true`.
    pub(super) fn change(
        &mut self,
        claim: &Claim,
        change: impl FnOnce(&mut Session) -> bool,
    ) -> Option<SessionView> {
        let shared = self.by_id.get_mut(&claim.id)?;
        if shared.epoch != claim.epoch {
            return None;
        }
        let before = shared.owner.clone();
        let was_active = shared.is_active();
        let session = Arc::make_mut(shared);
        if !change(session) {
            return None;
        }
        let view = shared.clone();
        if view.owner != before {
            self.unindex(&before, &claim.id);
            self.index(&view.owner, &view.id);
        }
        if was_active
            && view.is_deleting()
            && let Some(principal) = &view.spec.principal
        {
            self.decrease_count(&principal.name);
        }
        Some(view)
    }

    /// Returns the sessions after the id `after`, sorted by id.
    pub(super) fn after(&self, after: Option<&ConsumerId>) -> impl Iterator<Item = &SessionView> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.by_id
            .range::<ConsumerId, _>((from, Bound::Unbounded))
            .map(|(_, session)| session)
    }

    pub(super) fn owned_by(&self, owner: &NodeId) -> impl Iterator<Item = &SessionView> {
        let ids = self.by_owner.get(owner).into_iter().flatten();
        ids.filter_map(|id| self.by_id.get(id))
    }

    pub(super) fn owned_count(&self, owner: &NodeId) -> usize {
        self.by_owner.get(owner).map_or(0, BTreeSet::len)
    }

    pub(super) fn active_count(&self, principal: &PrincipalName) -> u32 {
        self.active_counts.get(principal).copied().unwrap_or(0)
    }

    /// Returns the number of sessions, including those being deleted.
    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Returns all nodes that own sessions.
    pub(super) fn owners(&self) -> impl Iterator<Item = &NodeId> {
        self.by_owner.keys()
    }

    fn index(&mut self, owner: &NodeId, id: &ConsumerId) {
        match self.by_owner.get_mut(owner) {
            Some(owned) => {
                owned.insert(id.clone());
            }
            None => {
                self.by_owner
                    .insert(owner.clone(), BTreeSet::from([id.clone()]));
            }
        }
    }

    fn unindex(&mut self, owner: &NodeId, id: &ConsumerId) {
        if let Some(owned) = self.by_owner.get_mut(owner) {
            owned.remove(id);
            if owned.is_empty() {
                self.by_owner.remove(owner);
            }
        }
    }

    fn decrease_count(&mut self, principal: &PrincipalName) {
        if let Some(count) = self.active_counts.get_mut(principal) {
            *count -= 1;
            if *count == 0 {
                self.active_counts.remove(principal);
            }
        }
    }
}

fn counted_principal(session: &Session) -> Option<&PrincipalName> {
    let principal = session.spec.principal.as_ref()?;
    session.is_active().then_some(&principal.name)
}

impl Serialize for SessionTable {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.by_id.serialize(serializer)
    }
}

impl From<BTreeMap<ConsumerId, SessionView>> for SessionTable {
    fn from(by_id: BTreeMap<ConsumerId, SessionView>) -> Self {
        let mut sessions = Self::default();
        for (id, mut session) in by_id {
            // Node ids that shared memory before they were serialized share it again.
            let owner = sessions.by_owner.get_key_value(&session.owner);
            let owner = owner.map_or_else(|| session.owner.clone(), |(owner, _)| owner.clone());
            let own = Arc::make_mut(&mut session);
            own.owner = owner;
            own.id = id;
            sessions.insert(session);
        }
        sessions
    }
}
