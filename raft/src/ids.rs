//! Defines the ids of Raft members and of clusters.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// The id of a Raft member. The id is stored on the node's volume: a new volume is a new member.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct RaftId(u64);

impl RaftId {
    pub fn from_number(number: u64) -> Self {
        Self(number)
    }

    pub fn get(self) -> u64 {
        self.0
    }

    pub fn random() -> Self {
        Self::from_number(Uuid::new_v4().as_u64_pair().0)
    }
}

impl fmt::Display for RaftId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// No volume uses this id.
impl Default for RaftId {
    fn default() -> Self {
        Self::from_number(0)
    }
}

impl From<u64> for RaftId {
    fn from(number: u64) -> Self {
        Self::from_number(number)
    }
}

/// The id of a cluster. The id is random and is chosen when the cluster is formed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ClusterId(u128);

impl ClusterId {
    pub fn random() -> Self {
        Self(Uuid::new_v4().as_u128())
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Uuid::from_u128(self.0).fmt(f)
    }
}

impl FromStr for ClusterId {
    type Err = uuid::Error;

    fn from_str(text: &str) -> Result<Self, uuid::Error> {
        Ok(Self(text.parse::<Uuid>()?.as_u128()))
    }
}
