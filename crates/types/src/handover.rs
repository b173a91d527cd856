//! Defines the handover: the positions that the owner of a session passes to the next owner.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{Offsets, PartitionMap, StartOverride};

/// The partition positions and the idle time that a session's owner passes to the next owner
/// in a planned move.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Handover {
    /// Where each assigned partition continues: after the last delivered record.
    pub start_overrides: PartitionMap<StartOverride>,
    /// The position of the client, in partitions where it is before the start override: the client
    /// may not have received the last response. An entry without a start override has no meaning.
    pub client_positions: Offsets,
    /// The first delivered record that is not committed, in partitions that have one. Only operators
    /// see it. The group's commit cannot replace it: there may be none, or only a gap may follow it.
    pub first_uncommitted: Offsets,
    /// Since when the session has held its partitions.
    pub held_since: HeldSince,
    /// How long the client has sent no request. The next owner's idle timer continues from there.
    pub idle_time: Duration,
}

/// The generations in which a member got the partitions that it has kept through a rebalance.
/// Cursors from then on are still valid in them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldSince {
    /// The group's generation when this was noted. A later one may have interrupted the member.
    pub current_generation: i32,
    /// The generation of each partition that the member got in an earlier one.
    pub partitions: PartitionMap<i32>,
}
