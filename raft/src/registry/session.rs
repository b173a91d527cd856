//! Describes a session in the registry, and applies the changes that are allowed.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use sluice_types::{
    AssignmentMode, Claim, ConsumerId, CreationStamp, Epoch, Handover, KnownTopics,
    NewSubscription, NodeId, PartitionMap, Partitions, SeekSeq, SessionSpec, StartOverride,
    Timestamp,
};

use super::partition_counts::PartitionCounts;
use crate::NewSession;

/// Whether a session is active or being deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionState {
    /// It serves its client.
    Active,
    /// It has ended for its client. Its owner must still leave the consumer group.
    Deleting {
        /// When the deletion started.
        since: Timestamp,
    },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Session {
    pub id: ConsumerId,
    /// The value that distinguishes this session from earlier and later ones with the same id.
    pub creation_stamp: CreationStamp,
    /// The session's configuration, as the client requested it.
    pub spec: SessionSpec,
    pub owner: NodeId,
    /// The fencing token. It increases with every new owner, and before the owner opens another
    /// Kafka consumer.
    pub epoch: Epoch,
    /// Whether it is active or being deleted.
    pub state: SessionState,
    /// How it gets its partitions.
    pub mode: AssignmentMode,
    /// The number of its last seek or change of topics.
    pub seek_seq: SeekSeq,
    /// Start positions that differ from the group's committed offsets.
    pub start_overrides: PartitionMap<StartOverride>,
    /// How many partitions each topic had when the group began to read it, or 0 if the topic is newer.
    /// Later partitions start at their beginning.
    pub initial_partition_counts: PartitionCounts,
    /// The partition counts and the ids that the topics were seen to have.
    pub known_topics: KnownTopics,
    /// When it was created.
    pub created_at: Timestamp,
    /// The handover from the previous owner, with the position of each partition. It is valid for
    /// one partition assignment: the first one after the consumer that is opened in this epoch has
    /// joined the group.
    ///
    /// The node that opens the session also gets the handover. Before it takes the partitions, the
    /// handover is removed here ([`Command::HandoverUsed`]), so that no later opening finds a used
    /// one. An unused handover is kept for the next epoch. If an owner dies between this log entry
    /// and its first response, records are repeated from the group's committed offset or from the
    /// start override, but none is lost. In the opposite order, a position could be used twice, and
    /// the second use could skip records that another member of the group got in between.
    ///
    /// A handover takes precedence over `start_overrides` and does not change them, since they are
    /// valid again after it was used.
    ///
    /// [`Command::HandoverUsed`]: crate::Command::HandoverUsed
    pub handover: Option<Box<Handover>>,
}

/// A session as it was in the registry at one time. It never changes.
pub type SessionView = Arc<Session>;

impl Session {
    /// Creates an active, subscribed session with this epoch.
    pub(super) fn new(new_session: NewSession, epoch: Epoch) -> Self {
        let mut initial_counts = BTreeMap::from_iter(new_session.known_topics.partition_counts());
        initial_counts.extend(new_session.group_partition_counts);
        Self {
            id: new_session.id,
            creation_stamp: new_session.creation_stamp,
            spec: new_session.spec,
            owner: new_session.owner,
            epoch,
            state: SessionState::Active,
            mode: AssignmentMode::Subscribed,
            seek_seq: SeekSeq::NONE,
            start_overrides: PartitionMap::new(),
            initial_partition_counts: initial_counts.into(),
            known_topics: new_session.known_topics,
            created_at: new_session.created_at,
            handover: None,
        }
    }

    /// Returns the claim that allows the owner to run or delete the session.
    pub fn claim(&self) -> Claim {
        Claim {
            id: self.id.clone(),
            epoch: self.epoch,
        }
    }

    /// Returns whether the session serves its client.
    pub fn is_active(&self) -> bool {
        self.state == SessionState::Active
    }

    pub fn is_deleting(&self) -> bool {
        !self.is_active()
    }

    /// Returns the number of the session's last manual assignment; 0 if its group assigns the
    /// partitions.
    pub fn assignment_revision(&self) -> u32 {
        match self.mode {
            AssignmentMode::Subscribed => 0,
            AssignmentMode::Assigned { revision, .. } => revision,
        }
    }
}

/// The changes. Each returns whether the session is then as requested. If not, it is unchanged.
impl Session {
    /// Begins a new epoch if the session is active and belongs to `owner`, and returns whether it
    /// did.
    pub(super) fn reopen(&mut self, owner: &NodeId) -> bool {
        if self.is_deleting() || self.owner != *owner {
            return false;
        }
        self.begin_epoch();
        true
    }

    /// Moves the session to an owner, which must accept sessions.
    pub(super) fn move_to(&mut self, owner: NodeId, handover: Option<Handover>) -> bool {
        self.owner = owner;
        self.begin_epoch();
        if let Some(mut handover) = handover.filter(|_| self.is_active()) {
            // A late handover must not undo a seek that was made in the meantime.
            handover.start_overrides.retain(|at, point| {
                let own = self
                    .start_overrides
                    .get(at)
                    .map(|own| own.source.seek_seq());
                own.is_none_or(|own| own <= point.source.seek_seq())
            });
            self.handover = Some(Box::new(handover));
        }
        true
    }

    /// Ends the ownership of the session without a new owner.
    pub(super) fn end_ownership(&mut self) -> bool {
        self.begin_epoch();
        true
    }

    /// Drops the handover that the owner has used. Returns false if the session is being deleted.
    pub(super) fn use_handover(&mut self) -> bool {
        if self.is_deleting() {
            return false;
        }
        self.handover = None;
        true
    }

    /// Starts a new epoch, in which one more Kafka consumer may be opened. It gets an unused
    /// handover.
    fn begin_epoch(&mut self) {
        self.epoch = self.epoch.next();
    }

    /// Stores the start overrides of a seek, and returns whether this seek has taken effect.
    pub(super) fn seek(
        &mut self,
        seq: SeekSeq,
        start_overrides: PartitionMap<StartOverride>,
    ) -> bool {
        if self.is_deleting() {
            return false;
        }
        if seq <= self.seek_seq {
            // The same seek has already taken effect. A different seek with the same number has
            // not.
            let is_same = start_overrides
                .iter()
                .all(|(at, point)| self.start_overrides.get(&at) == Some(point));
            return seq == self.seek_seq && is_same;
        }
        self.seek_seq = seq;
        for (at, point) in start_overrides.iter() {
            self.start_overrides.insert(&at, point.clone());
            if let Some(handed_over) = &mut self.handover {
                handed_over.start_overrides.remove(&at);
            }
        }
        true
    }

    /// Assigns partitions to the session manually, and returns whether this assignment is in
    /// effect.
    pub(super) fn assign(
        &mut self,
        partitions: Partitions,
        revision: u32,
        start_overrides: PartitionMap<StartOverride>,
    ) -> bool {
        if self.is_deleting() {
            return false;
        }
        let mode = AssignmentMode::Assigned {
            partitions,
            revision,
        };
        if revision <= self.assignment_revision() {
            // The same assignment has already taken effect, a different one with the same number
            // has not. The overrides of a later seek are kept.
            return self.mode == mode;
        }
        self.mode = mode;
        self.start_overrides = start_overrides;
        self.handover = None;
        true
    }

    /// Replaces the specification under a new epoch, and keeps the positions in the topics that stay.
    pub(super) fn resubscribe(&mut self, new: NewSubscription, handover: Option<Handover>) -> bool {
        if self.is_deleting() {
            return false;
        }
        self.move_to(self.owner.clone(), handover);
        self.update_topics(&new);
        if new.spec.topics.is_empty() {
            // No Kafka consumer would use it up.
            self.handover = None;
        }
        self.mode = AssignmentMode::Subscribed;
        self.spec.update_roles(new.spec.principal.as_ref());
        self.spec = SessionSpec {
            principal: self.spec.principal.take(),
            group_id: self.spec.group_id.clone(),
            ..new.spec
        };
        true
    }

    /// Replaces the topics and the options under the same epoch, and returns whether this change has
    /// taken effect.
    pub(super) fn change_topics(&mut self, seq: SeekSeq, new: NewSubscription) -> bool {
        if self.is_deleting() || self.mode != AssignmentMode::Subscribed {
            return false;
        }
        if seq <= self.seek_seq {
            return seq == self.seek_seq && self.spec == new.spec;
        }
        self.seek_seq = seq;
        self.update_topics(&new);
        self.spec.update_roles(new.spec.principal.as_ref());
        self.spec.topics = new.spec.topics;
        self.spec.options = new.spec.options;
        true
    }

    /// Forgets what is stored about the topics that `new` removes, and adds the facts about new ones.
    fn update_topics(&mut self, new: &NewSubscription) {
        let mut initial_counts = BTreeMap::from(&self.initial_partition_counts);
        new.update_topics(
            &self.spec.topics,
            &mut self.known_topics,
            &mut initial_counts,
        );
        self.initial_partition_counts = initial_counts.into();
        let kept = new.spec.topic_set();
        let handed_over = self.handover.iter_mut().map(|it| &mut it.start_overrides);
        for start_overrides in handed_over.chain([&mut self.start_overrides]) {
            start_overrides.retain(|at, _| kept.contains(&at.topic));
        }
    }

    /// Adds to what is known about the topics. Returns false if the session is being deleted.
    pub(super) fn record_topics(&mut self, topics: KnownTopics) -> bool {
        if self.is_deleting() {
            return false;
        }
        self.known_topics.merge(topics);
        true
    }

    /// Marks the session as being deleted, under a new epoch. Returns false if it already was.
    pub(super) fn delete(&mut self, at: Timestamp) -> bool {
        if self.is_deleting() {
            return false;
        }
        self.state = SessionState::Deleting { since: at };
        self.epoch = self.epoch.next();
        self.handover = None;
        true
    }
}
