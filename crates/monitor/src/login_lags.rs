//! Measures the lag of a group as the Kafka login of one of its sessions, so that the node's own user
//! needs no ACL for it. Only that session's owner is sure to have the login, so the first node asks it.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use sluice_cluster::peers::{PeerCall, Peers, ask_living_nodes};
use sluice_raft::SessionView;
use sluice_types::GroupId;
use tokio::time::Instant;

use crate::Monitor;
use crate::exchange::TIMEOUT;
use crate::groups::GroupLags;
use crate::measured::Measurement;

/// A request to a node for the lags that it has last measured as the logins of its sessions.
#[derive(Serialize, Deserialize)]
pub struct LoginLagsQuery;

impl PeerCall for LoginLagsQuery {
    const NAME: &'static str = "login_lags";

    type Response = Option<Arc<Measurement<GroupLags>>>;
}

/// What the owners of the sessions of logins have measured.
#[derive(Default)]
pub(crate) struct LoginLags {
    pub(crate) known: GroupLags,
    /// The groups that their owner will measure for the first time now.
    pub(crate) pending: Vec<GroupId>,
}

impl Monitor {
    /// Responds to a [`LoginLagsQuery`].
    pub fn latest_login_lags(&self) -> Option<Arc<Measurement<GroupLags>>> {
        self.login_lags.refresh();
        self.login_lags.latest()
    }

    /// Returns one session of a login for each group that has any. All nodes choose the same.
    pub(crate) fn sessions_of_logins(&self) -> BTreeMap<GroupId, SessionView> {
        let mut sessions = self.registry().list(None, None, usize::MAX);
        sessions.retain(|it| {
            it.spec
                .kafka_user
                .as_ref()
                .is_some_and(|user| user.is_login())
        });
        // The newest one is the most likely to have a token that is still valid.
        sessions.sort_by_key(|it| it.created_at);
        let by_group = sessions
            .into_iter()
            .map(|it| (it.spec.group_id.clone(), it));
        by_group.collect()
    }

    pub(crate) async fn measure_own_login_lags(&self) -> GroupLags {
        let mut sessions = self.sessions_of_logins();
        sessions.retain(|_, it| self.parts.identity.is(&it.owner));
        if sessions.is_empty() {
            return GroupLags::new();
        }
        let mut groups = self.recent_groups();
        groups.retain(|id, reading| {
            reading.kafka_user = sessions.get(id).and_then(|it| it.spec.kafka_user.clone());
            reading.kafka_user.is_some()
        });
        self.measure_lags(&groups).await
    }

    /// Leaves out the lags that a login cannot measure, such as that of a group which it shares with
    /// readers of other topics. The node's own user may be able to.
    pub(crate) async fn collect_login_lags(&self, peers: &impl Peers) -> LoginLags {
        let sessions = self.sessions_of_logins();
        let mut owners = self.registry().nodes();
        let identity = &self.parts.identity;
        owners.retain(|node| {
            !identity.is(&node.id) && sessions.values().any(|it| it.owner == node.id)
        });
        let deadline = Instant::now() + TIMEOUT;
        let responses =
            ask_living_nodes(peers, identity, &owners, &LoginLagsQuery, || None, deadline).await;
        let mut collected = LoginLags {
            known: self.measure_own_login_lags().await,
            pending: Vec::new(),
        };
        for (node, response) in responses {
            let Some(latest) = response else { continue };
            let latest = latest.filter(|it| it.is_within(self.parts.max_age_ms(), self.now()));
            let latest = latest.and_then(Arc::into_inner);
            let mut lags = latest.map(|it| it.value).unwrap_or_default();
            for (group, _) in sessions.iter().filter(|(_, it)| it.owner.name == node) {
                match lags.remove(group) {
                    Some(lag) => drop(collected.known.insert(group.clone(), lag)),
                    None => collected.pending.push(group.clone()),
                }
            }
        }
        collected.known.retain(|_, lag| lag.records().is_some());
        collected
    }
}
