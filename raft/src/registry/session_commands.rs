//! Applies the commands that create, change and end sessions.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::Arc;

use sluice_types::{
    AssignmentMode, Claim, ConsumerId, Epoch, GroupId, NodeId, Partitions, Right, Timestamp,
    TopicSelector,
};

use super::{CommandOutcome, Registry, Session};
use crate::{Move, NewSession, NodeState};

impl Registry {
    /// Creates a session, unless it exists or has existed, a limit is reached, or its owner accepts
    /// no work.
    pub(super) fn create(&mut self, new_session: NewSession) -> CommandOutcome {
        self.tombstones.remove_expired(new_session.created_at);
        if let Some(session) = self.sessions.get(&new_session.id) {
            return CommandOutcome::AlreadyExists(session.clone());
        }
        if self.tombstones.contains(new_session.creation_stamp) {
            return CommandOutcome::Stale;
        }
        if !self.is_within_limit(&new_session) {
            return CommandOutcome::SessionLimitReached;
        }
        if !self.accepts_work(&new_session.owner) {
            return CommandOutcome::NodeNotAlive;
        }
        if !self.has_capacity(&new_session.owner) {
            return CommandOutcome::NodeFull;
        }
        let epoch = self.tombstones.next_epoch(&new_session.id);
        let session = Arc::new(Session::new(new_session, epoch));
        self.sessions.insert(session.clone());
        self.tombstones.remove_lost_rights(&session.id);
        CommandOutcome::SessionChanged(session)
    }

    /// Whether the principal of a new session can have one more. This is decided here so that
    /// simultaneous subscribes on several nodes do not exceed the limit.
    ///
    /// Sessions that are being deleted do not count: for the client they no longer exist, and their
    /// member may need a minute to leave the group. They still count in the capacity of their node.
    fn is_within_limit(&self, new_session: &NewSession) -> bool {
        let principal = new_session.spec.principal.as_ref();
        let limited = principal.zip(new_session.session_limit);
        limited.is_none_or(|(principal, limit)| self.active_count(&principal.name) < limit)
    }

    /// Whether a node accepts one more session. This is decided here so that simultaneous
    /// subscribes do not overfill one node while others have capacity.
    fn has_capacity(&self, node: &NodeId) -> bool {
        let capacity = self.node(&node.name).map_or(0, |known| known.capacity);
        u64::try_from(self.owned_count(node)).unwrap_or(u64::MAX) < u64::from(capacity)
    }

    /// Gives a new epoch to each session of `owner` whose claim is valid.
    pub(super) fn reopen(
        &mut self,
        owner: &NodeId,
        claims: BTreeMap<ConsumerId, Epoch>,
    ) -> CommandOutcome {
        if self.nodes.state(owner) == NodeState::Dead {
            return CommandOutcome::NodeNotAlive;
        }
        let opened = claims.into_iter().filter_map(|(id, epoch)| {
            self.sessions
                .change(&Claim { id, epoch }, |session| session.reopen(owner))
        });
        CommandOutcome::NewEpochs(opened.collect())
    }

    /// Moves each session whose claim is valid to its new owner, if that node may own it.
    pub(super) fn move_sessions(&mut self, moves: BTreeMap<ConsumerId, Move>) -> CommandOutcome {
        let has_moves = !moves.is_empty();
        let mut has_valid_owner = false;
        let mut moved = Vec::new();
        for (
            id,
            Move {
                epoch,
                assignment_revision,
                to,
                handover,
            },
        ) in moves
        {
            let owner = self.sessions.get(&id).map(|session| &session.owner);
            // An owner that stops and finds no destination stores its handover this way.
            let stores_handover = owner == Some(&to)
                && handover.is_some()
                && self.nodes.state(&to) != NodeState::Dead;
            if !self.accepts_work(&to) && !stores_handover {
                continue;
            }
            has_valid_owner = true;
            let claim = Claim { id, epoch };
            let change = |session: &mut Session| {
                session.assignment_revision() == assignment_revision
                    && session.move_to(to, handover)
            };
            moved.extend(self.sessions.change(&claim, change));
        }
        if has_moves && !has_valid_owner {
            return CommandOutcome::NodeNotAlive;
        }
        CommandOutcome::NewEpochs(moved)
    }

    /// Changes how a session gets its partitions, unless its owner has ended. After the end of its
    /// owner, a group session moves at once, but an assigned one only after the owner's lease. So
    /// the mode must not change after it was decided that the session may move.
    pub(super) fn assign(
        &mut self,
        claim: &Claim,
        assign: impl FnOnce(&mut Session) -> bool,
    ) -> CommandOutcome {
        let owner = self.sessions.get(&claim.id).map(|session| &session.owner);
        if owner.is_some_and(|owner| self.nodes.state(owner) == NodeState::Dead) {
            return CommandOutcome::NodeNotAlive;
        }
        self.change_subscription(claim, assign)
    }

    /// Changes one session, and keeps its selector for the group if the change replaces that. A name
    /// that a client has taken off its list is forgotten.
    pub(super) fn change_subscription(
        &mut self,
        claim: &Claim,
        change: impl FnOnce(&mut Session) -> bool,
    ) -> CommandOutcome {
        let before = self.sessions.get(&claim.id).cloned();
        let outcome = self.change_session(claim, change);
        let (Some(before), CommandOutcome::SessionChanged(after)) = (before, &outcome) else {
            return outcome;
        };
        match (&before.spec.options.selector, &after.spec.options.selector) {
            (Some(TopicSelector::Names(_)), Some(TopicSelector::Names(_))) => {}
            (old, new) if old == new => {}
            _ => self.remember_subscription(&before),
        }
        outcome
    }

    /// Keeps for its group what a session has subscribed to, because it ends or changes its selector.
    fn remember_subscription(&mut self, session: &Session) {
        self.former_subscriptions.insert(session);
        // A node of an earlier protocol version could not read the patterns in a snapshot.
        if self.active_version().get() < 4 {
            return;
        }
        let spec = &session.spec;
        if let Some(TopicSelector::Pattern(pattern)) = &spec.options.selector {
            let principal = spec.principal.as_ref().map(|it| it.name.clone());
            self.last_patterns
                .insert(spec.group_id.clone(), pattern.clone(), principal);
        } else if session.mode == AssignmentMode::Subscribed && !spec.topics.is_empty() {
            self.last_patterns.remove(&spec.group_id);
        }
    }

    /// Changes one session. `change` returns whether the session is then as requested.
    pub(super) fn change_session(
        &mut self,
        claim: &Claim,
        change: impl FnOnce(&mut Session) -> bool,
    ) -> CommandOutcome {
        self.sessions
            .change(claim, change)
            .map_or(CommandOutcome::Stale, CommandOutcome::SessionChanged)
    }

    /// Marks a session as being deleted, and records the lost rights that caused this, if any.
    pub(super) fn delete(
        &mut self,
        claim: &Claim,
        at: Timestamp,
        lost_rights: Vec<Right>,
    ) -> CommandOutcome {
        let outcome = self.change_session(claim, |session| session.delete(at));
        let CommandOutcome::SessionChanged(session) = &outcome else {
            return outcome;
        };
        self.remember_subscription(session);
        self.former_subscriptions
            .note_session_end(&session.spec.group_id, at);
        if !lost_rights.is_empty() {
            self.tombstones.insert_lost_rights(session, lost_rights, at);
        }
        outcome
    }

    /// Removes a session that is being deleted, and keeps a tombstone for it.
    pub(super) fn remove(&mut self, claim: &Claim, at: Timestamp) -> CommandOutcome {
        self.tombstones.remove_expired(at);
        match self.sessions.get(&claim.id) {
            Some(session) if session.epoch == claim.epoch && session.is_deleting() => {}
            _ => return CommandOutcome::Stale,
        }
        match self.sessions.remove(&claim.id) {
            Some(session) => {
                self.tombstones.insert(&session, at);
                CommandOutcome::SessionChanged(session)
            }
            None => CommandOutcome::Stale,
        }
    }

    pub(super) fn remember_group(
        &mut self,
        claim: &Claim,
        partitions: Partitions,
        at: Timestamp,
    ) -> CommandOutcome {
        let outcome = self.change_session(claim, |session| session.is_active());
        if let CommandOutcome::SessionChanged(session) = &outcome {
            self.remembered_groups.insert(session, partitions, at);
        }
        outcome
    }

    pub(super) fn forget_group(&mut self, group: &GroupId) -> CommandOutcome {
        let is_in_use = (self.sessions.after(None))
            .any(|session| session.is_active() && session.spec.group_id == *group);
        if is_in_use {
            return CommandOutcome::Stale;
        }
        self.remembered_groups.remove(group);
        self.former_subscriptions.remove(group);
        self.last_patterns.remove(group);
        CommandOutcome::GroupForgotten
    }

    pub(super) fn limit_responses(
        &mut self,
        claim: &Claim,
        max_records: Option<NonZeroU32>,
        at: Timestamp,
    ) -> CommandOutcome {
        let outcome = self.change_session(claim, |session| session.is_active());
        if let CommandOutcome::SessionChanged(session) = &outcome {
            let group = &session.spec.group_id;
            self.response_limits.set(group, max_records, at);
        }
        outcome
    }
}
