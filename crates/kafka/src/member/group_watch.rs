//! Notices rebalances for all idle members of a node, so that they need fewer heartbeats.
//!
//! A member learns of a rebalance only from the response to its next heartbeat. Instead, the node
//! asks each broker once a second which groups are rebalancing (KIP-518). The members of those
//! groups then send heartbeats at their usual rate, and so do all members if a broker does not
//! respond.

use std::collections::HashSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use sluice_types::KafkaIdentity;
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::GroupConnection;
use crate::Kafka;
use crate::client::ffi;

/// As the default of `heartbeat.interval.ms`.
const INTERVAL: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_millis(500);
/// With fewer idle members, the requests would cost more than the heartbeats that they save.
const MIN_MEMBERS_PER_BROKER: usize = 3;

const LIST_GROUPS: u8 = 16;
/// An older broker would list all its groups.
const VERSION_WITH_STATES: i32 = 4;

/// The watched members. A task runs while there are any.
#[derive(Default)]
pub(crate) struct GroupWatch(Mutex<Vec<Weak<GroupConnection>>>);

impl GroupWatch {
    fn members(&self) -> Vec<Arc<GroupConnection>> {
        let mut members = self.0.lock();
        let living: Vec<_> = members.iter().filter_map(Weak::upgrade).collect();
        *members = living.iter().map(Arc::downgrade).collect();
        living
    }
}

impl Kafka {
    /// Watches the group of a member until the member is dropped. It must use the node's own Kafka
    /// user, because Kafka may not list the groups of others. Call this within a tokio runtime.
    pub fn watch_group(self: &Arc<Self>, member: &Arc<GroupConnection>) {
        let mut members = self.group_watch.0.lock();
        if members.is_empty() {
            tokio::spawn(self.clone().watch_groups());
        }
        members.push(Arc::downgrade(member));
    }

    async fn watch_groups(self: Arc<Self>) {
        let mut ticks = interval(INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let idle = match self.group_watch.members().as_slice() {
                [] => return,
                members => members.iter().filter(|it| it.consumer.is_idle()).count(),
            };
            let rebalancing = self.rebalancing_groups(idle).await;
            // Only the check above may empty the list, or a second task could start.
            for member in self.group_watch.0.lock().iter().filter_map(Weak::upgrade) {
                let group = &member.consumer.group_id;
                let is_stable = rebalancing.as_ref().is_some_and(|it| !it.contains(group));
                member.consumer.set_group_stable(is_stable);
            }
        }
    }

    /// Returns `None` if they are not known, or not worth a request.
    async fn rebalancing_groups(&self, idle_members: usize) -> Option<HashSet<String>> {
        let account = self.accounts.own();
        let client = account.cluster.native();
        if idle_members < MIN_MEMBERS_PER_BROKER * ffi::broker_count(client).max(1)
            || ffi::max_version(client, LIST_GROUPS) < VERSION_WITH_STATES
        {
            return None;
        }
        let listed = self.run(&KafkaIdentity::NODE, |cluster| {
            ffi::list_groups(cluster.native(), true, TIMEOUT)
        });
        let groups = timeout(TIMEOUT, listed).await.ok()?.ok()?.ok()?;
        Some(groups.into_iter().collect())
    }
}
