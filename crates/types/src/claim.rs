//! Defines epochs, creation stamps and claims, which identify the owner of a session.

use std::fmt;
use std::num::NonZeroU64;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{ConsumerId, Partitions};

/// An epoch is a number of a session that grows with every new owner, every reopening and the
/// delete. A command with an older epoch changes nothing.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Epoch(NonZeroU64);

impl Epoch {
    /// The first epoch of a new session.
    pub const FIRST: Self = Self(NonZeroU64::MIN);

    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    pub fn get(self) -> u64 {
        self.0.get()
    }

    /// Makes an epoch from the number that another node sent. 0 is not an epoch.
    pub fn from_number(number: u64) -> Option<Self> {
        NonZeroU64::new(number).map(Self)
    }
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A creation stamp is a random number that a session gets when it is created. It distinguishes
/// sessions that used the same consumer id one after the other.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct CreationStamp(u64);

impl CreationStamp {
    pub fn random() -> Self {
        Self(Uuid::new_v4().as_u64_pair().0)
    }

    pub fn get(self) -> u64 {
        self.0
    }

    /// Makes a stamp from the number in a cursor or a commit.
    pub fn from_number(number: u64) -> Self {
        Self(number)
    }
}

/// A seek number counts the seeks of a session. The start overrides that a seek writes have its
/// number.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize,
)]
pub struct SeekSeq(u64);

impl SeekSeq {
    /// The value for a session that has had no seek yet.
    pub const NONE: Self = Self(0);

    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// Returns the seek number, which is 0 before the first seek.
    pub fn get(self) -> u64 {
        self.0
    }

    /// Makes a seek number from the number in a cursor or a commit.
    pub fn from_number(number: u64) -> Self {
        Self(number)
    }
}

impl fmt::Display for SeekSeq {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A claim is the right to run a session. The registry changes a session only if the epoch of the
/// claim is still the current one (compare-and-set).
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Claim {
    pub id: ConsumerId,
    pub epoch: Epoch,
}

impl fmt::Display for Claim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.id, self.epoch)
    }
}

/// How a session gets its partitions.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AssignmentMode {
    /// The consumer group assigns the partitions.
    Subscribed,
    /// The client named the partitions. The session takes no part in the group's rebalancing.
    Assigned {
        /// The partitions that the client named.
        partitions: Partitions,
        /// The number of assignments that the client made. Responses return it as `generation`.
        revision: u32,
    },
}
