//! Starts a Raft election early if the leader's process is certainly gone.

use std::time::Duration;

use tokio::time::sleep;

use super::NodeAgent;
use crate::consensus::LeaderStatus;
use crate::liveness::ProbeResult;
use crate::types::RaftMember;

/// Time between two probes of a silent leader.
const PROBE_INTERVAL: Duration = Duration::from_millis(25);

/// How many probes in a row must be refused: a port may be closed for a moment.
const REFUSAL_THRESHOLD: u32 = 2;

impl NodeAgent {
    /// Monitors the leader that this member follows, and starts an election when it is gone.
    pub(super) async fn run_early_elections(&self) {
        let mut refusals = 0;
        loop {
            let next_check_in = match self.consensus.leader_status() {
                LeaderStatus::InContact(left) => {
                    refusals = 0;
                    left
                }
                LeaderStatus::Unknown => {
                    refusals = 0;
                    self.consensus.timing.heartbeat_interval
                }
                LeaderStatus::TimedOut(leader) => {
                    let is_refused = self.refuses_connections(&leader).await;
                    refusals = if is_refused { refusals + 1 } else { 0 };
                    PROBE_INTERVAL
                }
            };
            if refusals >= REFUSAL_THRESHOLD {
                self.consensus.campaign().await;
                refusals = 0;
            }
            sleep(next_check_in).await;
        }
    }

    async fn refuses_connections(&self, member: &RaftMember) -> bool {
        let Ok(address) = member.address.parse() else {
            return false;
        };
        self.options.prober.probe(&address).await == ProbeResult::Refused
    }
}
