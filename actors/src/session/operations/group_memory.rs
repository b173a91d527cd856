//! Tells the registry in which partitions the session's group has commits, so that the group is not
//! taken for a new one after Kafka has expired them. This runs beside the ops, and delays none.

use std::time::Duration;

use sluice_types::Partitions;
use tokio::time::{Instant, timeout};

use super::OP_TIMEOUT;
use crate::session::Member;
use crate::session::setup::Setup;

/// How often a session offers the same partitions again. The registry keeps the groups longest that are
/// still in use.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(60 * 60);
/// The delay after a failure. During a rolling upgrade, failures last until all nodes have the command.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// When a session must next offer its partitions to the registry.
#[derive(Default)]
pub(in crate::session) struct GroupMemory {
    offered_count: usize,
    repeat_at: Option<Instant>,
}

impl GroupMemory {
    /// Returns the request to the registry if one is due. Its result says whether it has succeeded.
    pub(in crate::session) fn next_request(
        &mut self,
        setup: &Setup,
        member: &Member,
    ) -> Option<impl Future<Output = bool> + use<>> {
        let partitions = member.state.committed_partitions();
        let now = Instant::now();
        if partitions.len() == self.offered_count && self.repeat_at.is_none_or(|at| now < at) {
            return None;
        }
        self.offered_count = partitions.len();
        self.repeat_at = Some(now + RENEWAL_INTERVAL);
        Some(remember(setup.clone(), partitions.clone()))
    }

    pub(in crate::session) fn note_result(&mut self, has_succeeded: bool) {
        if !has_succeeded {
            self.repeat_at = Some(Instant::now() + RETRY_DELAY);
        }
    }
}

/// Returns whether the registry has these partitions for the session's group afterwards.
pub(super) async fn remember(setup: Setup, partitions: Partitions) -> bool {
    if partitions.is_empty() {
        return true;
    }
    if !setup.node_has_lease() {
        return false;
    }
    let env = &setup.env;
    let group = &setup.spec.group_id;
    let storing =
        env.registry
            .remember_partitions(&setup.claim, group, partitions, env.clock.now());
    matches!(timeout(OP_TIMEOUT, storing).await, Ok(Ok(())))
}
