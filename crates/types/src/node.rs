//! Defines the names and the incarnations of the nodes in the cluster.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::id::text_conversions;

/// The reason why a text is not a valid node name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a node name has 1 to 253 characters of A-Z a-z 0-9 . _ -, not {0:?}")]
pub struct InvalidNodeName(pub String);

/// The name of a node, which stays the same when the node restarts. It is a host name: 1 to 253
/// characters of `A-Z a-z 0-9 . _ -`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct NodeName(Arc<str>);

impl NodeName {
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for NodeName {
    type Err = InvalidNodeName;

    fn from_str(text: &str) -> Result<Self, InvalidNodeName> {
        let legal = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-');
        if (1..=253).contains(&text.len()) && text.bytes().all(legal) {
            Ok(Self(text.into()))
        } else {
            Err(InvalidNodeName(text.to_owned()))
        }
    }
}

text_conversions!(NodeName);

/// An incarnation is one run of a node. A process gets a new incarnation when it starts and after
/// it was declared dead.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Incarnation(u64);

impl Incarnation {
    pub fn random() -> Self {
        Self(Uuid::new_v4().as_u64_pair().0)
    }

    pub fn from_number(number: u64) -> Self {
        Self(number)
    }

    pub fn get(self) -> u64 {
        self.0
    }
}

/// The id of one run of one node. A restarted node has another id, so it is not the owner of the
/// sessions that it had before.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct NodeId {
    pub name: NodeName,
    /// The run of the node: a process gets a new one when it starts and after it was declared dead.
    pub incarnation: Incarnation,
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}#{:08x}", self.name, self.incarnation.0 >> 32)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restarted_node_is_another_owner() {
        let name: NodeName = "sluice-0".parse().unwrap();
        let first = NodeId {
            name: name.clone(),
            incarnation: Incarnation::random(),
        };
        let second = NodeId {
            name,
            incarnation: Incarnation::random(),
        };
        assert_ne!(first, second);
        assert!(first.to_string().starts_with("sluice-0#"));
        assert!("a b".parse::<NodeName>().is_err());
    }
}
