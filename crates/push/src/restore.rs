//! A node without a volume starts with an empty registry. A worker's first request brings its queue back
//! from the delivery log. A queue with push has no such worker, so the node does that itself.

use std::time::Duration;

use sluice_cluster::queues::{ClusterQueues, Error};
use sluice_config::PushSettings;
use sluice_runtime::{Backoff, Deadline};
use tokio::time::sleep;

use crate::target::allowed_url;

const STEP_TIMEOUT: Duration = Duration::from_secs(60);
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

/// Returns when this node has all queues that it has pushed before it started.
pub(crate) async fn restore_queues(queues: &ClusterQueues, settings: &PushSettings) {
    if queues.has_volume() || settings.allowed_urls.is_empty() {
        return;
    }
    for attempt in 1.. {
        match try_restore(queues, settings).await {
            Ok(true) => return,
            Ok(false) => {}
            Err(error) => tracing::warn!(%error, "cannot look for queues with push yet"),
        }
        sleep(BACKOFF.delay(attempt)).await;
    }
}

/// Returns whether no further attempt is needed.
async fn try_restore(queues: &ClusterQueues, settings: &PushSettings) -> Result<bool, Error> {
    let lost = queues.find_lost(Deadline::after(STEP_TIMEOUT)).await?;
    let mut is_complete = true;
    for (queue, error) in &lost.unreadable {
        tracing::warn!(%error, %queue, "cannot read a delivery log, whose queue may have a push");
        is_complete &= !matches!(error, sluice_queues::Error::Kafka(_));
    }
    for (queue, found) in &lost.queues {
        let Some(push) = found.spec.push.as_ref().filter(|_| !found.needs_recovery) else {
            continue;
        };
        // The queue may be that of another node with the default `cluster.id`, which would lose it.
        if allowed_url(&settings.allowed_urls, &push.url).is_err() {
            tracing::warn!(%queue, "a push is not continued, because push.allowed_urls lacks its url");
            continue;
        }
        match queues.restore(queue, Deadline::after(STEP_TIMEOUT)).await {
            Ok(true) => tracing::info!(%queue, "restored a queue with push from its delivery log"),
            Ok(false) => is_complete = false,
            Err(error) => {
                tracing::warn!(%error, %queue, "cannot restore a queue with push yet");
                is_complete = false;
            }
        }
    }
    Ok(is_complete)
}
