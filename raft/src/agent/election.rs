//! Starts a Raft election when a majority would vote for this member, and starts it early if the
//! leader is certainly gone.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::NodeAgent;
use crate::consensus::{LeaderHandle, LeaderStatus};
use crate::liveness::ProbeResult;
use crate::net::frame::{RequestBody, Response};
use crate::{RaftId, types::RaftMember};

/// Time between two checks of a silent leader.
const CHECK_INTERVAL: Duration = Duration::from_millis(25);

/// Time between two pre-votes while no leader is known.
const PRE_VOTE_INTERVAL: Duration = Duration::from_millis(150);

/// Time limit for a reachable leader to answer whether it still leads.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(200);

/// How many checks in a row must find that the leader is gone: a port may be closed for a moment.
const GONE_CHECKS: u32 = 2;

impl NodeAgent {
    /// Monitors the leader that this member follows, and starts an election when it is gone.
    /// openraft may start elections only while a majority would vote for this member.
    pub(super) async fn run_elections(&self) {
        let requirement = PreVoteRequirement(&self.consensus.leader_handle);
        let mut gone_checks = 0;
        loop {
            let leader_status = self.consensus.leader_status();
            if let LeaderStatus::InContact(left) = leader_status {
                // This is set now, because this process may be frozen or cut off later.
                requirement.0.set_has_pre_votes(false);
                gone_checks = 0;
                sleep(left).await;
                continue;
            }
            let pre_vote = async {
                let has_pre_votes = self.consensus.has_pre_votes().await;
                requirement.0.set_has_pre_votes(has_pre_votes);
                has_pre_votes
            };
            let (has_pre_votes, is_leader_gone) =
                tokio::join!(pre_vote, self.is_leader_gone(&leader_status));
            gone_checks = if is_leader_gone { gone_checks + 1 } else { 0 };
            let is_returning_leader = || {
                leader_status == LeaderStatus::Unknown && self.consensus.take_led_before_restart()
            };
            if has_pre_votes && (gone_checks >= GONE_CHECKS || is_returning_leader()) {
                self.consensus.campaign(&leader_status).await;
                gone_checks = 0;
            }
            sleep(match leader_status {
                LeaderStatus::Unknown => PRE_VOTE_INTERVAL,
                LeaderStatus::TimedOut { .. } | LeaderStatus::InContact(_) => CHECK_INTERVAL,
            })
            .await;
        }
    }

    /// Returns whether the leader's process is gone, or answers that it does not lead any more. If
    /// there is no response, the leader may still run.
    async fn is_leader_gone(&self, leader_status: &LeaderStatus) -> bool {
        let LeaderStatus::TimedOut {
            leader: (id, member),
            ..
        } = leader_status
        else {
            return false;
        };
        let Ok(address) = member.address.parse() else {
            return false;
        };
        match self.options.prober.probe(&address).await {
            ProbeResult::Refused => true,
            ProbeResult::Unknown => false,
            ProbeResult::Connected => self.has_stepped_down(*id, member).await,
        }
    }

    async fn has_stepped_down(&self, leader: RaftId, member: &RaftMember) -> bool {
        let name = self.consensus.cluster_name.clone();
        let body = RequestBody::Identify { cluster_name: name };
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        let peers = &self.consensus.raft_client;
        let response = peers.send_request(&member.address, Some(leader), body, deadline);
        match response.await {
            Ok(Response::Identified { leader: known, .. }) => {
                known.is_none_or(|(known, _)| known != leader)
            }
            Ok(_) | Err(_) => false,
        }
    }
}

/// When this is dropped, openraft starts an election whenever the leader is silent for too long.
struct PreVoteRequirement<'a>(&'a LeaderHandle);

impl Drop for PreVoteRequirement<'_> {
    fn drop(&mut self) {
        self.0.set_has_pre_votes(true);
    }
}
