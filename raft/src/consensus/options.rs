//! Defines the options of a Raft member, and translates them for openraft.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use openraft::{Config, SnapshotPolicy};

use super::ConsensusError;
use crate::Transport;
use crate::types::RaftMember;

/// Number of election slots. The ordinals 0 and 8 share the first slot, 1 and 9 the second, and so
/// on.
const ELECTION_SLOTS: u64 = 8;

pub struct Options {
    /// The directory of its volume. It is created if it does not exist.
    pub data_dir: PathBuf,
    /// The configured name of the cluster. Members with different names never form a cluster
    /// together.
    pub cluster_name: String,
    /// The name and address under which others know this member.
    pub member: RaftMember,
    /// The number of its node, from 0. The lower the number, the sooner it starts an election.
    pub ordinal: u64,
    /// The transport for its requests to other members.
    pub transport: Arc<dyn Transport>,
    /// The size of the largest snapshot that it accepts from a leader.
    pub max_snapshot_bytes: u64,
    /// Its timeouts and intervals.
    pub timing: ConsensusTiming,
}

impl fmt::Debug for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Options")
            .field("data_dir", &self.data_dir)
            .field("cluster_name", &self.cluster_name)
            .field("member", &self.member)
            .field("ordinal", &self.ordinal)
            .field("max_snapshot_bytes", &self.max_snapshot_bytes)
            .field("timing", &self.timing)
            .finish_non_exhaustive()
    }
}

/// The timeouts and intervals of Raft members. They must be the same on all members.
///
/// ```text
///   last contact with the leader        others may get votes        this member starts an election
///   |------- election_timeout_max ------|---- its election slot ----|
///                         a time between election_timeout_min and election_timeout_max
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsensusTiming {
    /// Time between two Raft heartbeats of the leader, and the time limit for one. A shorter time
    /// detects a dead leader sooner, a longer one tolerates a slower network.
    pub heartbeat_interval: Duration,
    /// Start of the first election slot: how long member 0 waits before it starts an election. An
    /// election slot is the part of the timeout range from which a member takes its election
    /// timeout.
    pub election_timeout_min: Duration,
    /// End of the last election slot. Twice this time must be less than half a lease.
    pub election_timeout_max: Duration,
    /// How long a proposal or a linearizable read is retried.
    pub request_timeout: Duration,
    /// Time limit for one chunk of a snapshot, including the installation.
    pub snapshot_chunk_timeout: Duration,
    /// Number of log entries between two snapshots.
    pub snapshot_every: u64,
    /// Time between two checks of the membership.
    pub membership_interval: Duration,
    /// How long a learner may be silent, and a node dead, before it is removed.
    pub forget_after: Duration,
    /// For simulations, which must be repeatable: writes of the log block the runtime, and the
    /// election timeout is not random.
    pub is_deterministic: bool,
}

impl Default for ConsensusTiming {
    fn default() -> Self {
        Self {
            heartbeat_interval: Duration::from_millis(150),
            election_timeout_min: Duration::from_millis(400),
            election_timeout_max: Duration::from_millis(720),
            request_timeout: Duration::from_secs(3),
            snapshot_chunk_timeout: Duration::from_secs(10),
            snapshot_every: 5_000,
            membership_interval: Duration::from_millis(500),
            forget_after: Duration::from_secs(600),
            is_deterministic: false,
        }
    }
}

impl ConsensusTiming {
    /// Returns how old a majority's confirmation of the leader may be when a command is appended.
    pub(super) fn confirmation_validity(&self) -> Duration {
        self.heartbeat_interval / 2
    }

    /// Returns the start and the width of this member's election slot.
    fn election_slot(&self, ordinal: u64) -> (Duration, Duration) {
        let all = self
            .election_timeout_max
            .saturating_sub(self.election_timeout_min);
        let width = all / u32::try_from(ELECTION_SLOTS).unwrap_or(u32::MAX);
        let before = u32::try_from(ordinal % ELECTION_SLOTS).unwrap_or_default();
        (self.election_timeout_min + width * before, width)
    }

    /// Returns how long after the last contact with a leader this member refuses its vote to
    /// others, except to a successor that the leader has named.
    fn leader_lease(&self, ordinal: u64) -> Duration {
        let (begin, width) = self.election_slot(ordinal);
        begin + width
    }

    /// Returns how long a leader that is certainly gone must be silent before this member starts an
    /// election. By then the members in the next three slots vote for others again. And no other
    /// member should start an election at the same time.
    pub(super) fn early_election_timeout(&self, ordinal: u64) -> Duration {
        let (begin, width) = self.election_slot(ordinal);
        begin + width * 4
    }

    /// Returns the settings of openraft for the member with this ordinal.
    ///
    /// Each member has its own election slot: members that start an election at once split the
    /// votes.
    pub(super) fn openraft_config(&self, ordinal: u64) -> Result<Config, ConsensusError> {
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let begin = if self.is_deterministic {
            self.leader_lease(ordinal) - Duration::from_millis(1)
        } else {
            self.election_slot(ordinal).0
        };
        let config = Config {
            cluster_name: "sluice".to_owned(),
            heartbeat_interval: millis(self.heartbeat_interval),
            election_timeout_min: millis(begin),
            election_timeout_max: millis(self.leader_lease(ordinal)),
            install_snapshot_timeout: millis(self.snapshot_chunk_timeout),
            snapshot_policy: SnapshotPolicy::LogsSinceLast(self.snapshot_every),
            max_in_snapshot_log_to_keep: self.snapshot_every / 5,
            enable_pre_vote: Some(true),
            // Otherwise a restarted leader would start an election without a pre-vote, and could
            // depose its successor.
            enable_leader_restore: Some(false),
            // openraft sees a reversion only when it is safe to follow: see `net/lost_entries.rs`.
            allow_log_reversion: Some(true),
            ..Config::default()
        };
        let config = config.validate();
        config.map_err(|error| ConsensusError::InvalidTiming(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn election_slots_do_not_overlap() {
        let configs = (0..ELECTION_SLOTS)
            .map(|ordinal| ConsensusTiming::default().openraft_config(ordinal).unwrap());
        let configs: Vec<Config> = configs.collect();
        for pair in configs.windows(2) {
            assert!(pair[0].election_timeout_max <= pair[1].election_timeout_min);
        }
        let last = configs.last().map(|config| config.election_timeout_max);
        assert!(last.is_some_and(|last| last <= 720));
    }

    #[test]
    fn an_early_election_has_voters_and_is_earlier_than_a_normal_one() {
        let timing = ConsensusTiming::default();
        for ordinal in 0..ELECTION_SLOTS - 3 {
            let timeout = timing.early_election_timeout(ordinal);
            let millis = u64::try_from(timeout.as_millis()).unwrap();
            for voter in 0..=ordinal + 3 {
                assert!(timing.openraft_config(voter).unwrap().election_timeout_max <= millis);
            }
            assert!(timeout < 2 * timing.election_slot(ordinal).0, "{ordinal}");
        }
    }

    #[test]
    fn a_timing_without_election_slots_is_refused() {
        let timing = ConsensusTiming {
            election_timeout_max: Duration::from_millis(400),
            ..ConsensusTiming::default()
        };
        assert!(matches!(
            timing.openraft_config(0),
            Err(ConsensusError::InvalidTiming(_))
        ));
    }
}
