//! Finds the brokers that lead the partitions of a queue, and runs a task for each of them.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;
use tracing::Instrument;

use super::broker;
use super::context::ShareMemberContext;
use crate::Error;
use crate::kafka::BrokerId;
use crate::retry::FailureCount;

/// How often the member looks for new partitions, and for leaders that were replaced without
/// noticing it.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);

/// The same while a partition has no leader or its leader is not connected. The failures of that
/// connection also cause a lookup, but after up to 2 s.
const SEARCH_INTERVAL: Duration = Duration::from_millis(300);

/// How long to wait between two requests for metadata at least.
const MIN_INTERVAL: Duration = Duration::from_millis(200);

/// Keeps a task for each broker that leads a partition, until the future is dropped.
pub(super) async fn run(context: Arc<ShareMemberContext>, member_id: String) {
    let mut tasks = JoinSet::new();
    let mut running: HashMap<BrokerId, AbortHandle> = HashMap::new();
    let mut failures = FailureCount::default();
    loop {
        let interval = match find(&context).await {
            Ok((brokers, lacks_leaders)) => {
                for broker in brokers {
                    if running.get(&broker).is_none_or(AbortHandle::is_finished) {
                        let task = broker::run(context.clone(), broker, member_id.clone());
                        running.insert(broker, tasks.spawn(task.in_current_span()));
                    }
                }
                failures.reset();
                match lacks_leaders || context.read(|state, _| state.has_offline_broker()) {
                    true => SEARCH_INTERVAL,
                    false => REFRESH_INTERVAL,
                }
            }
            Err(error) => {
                let delay = failures.add("cannot find the partitions", &error);
                context.update(|state, now| state.set_problem(error, now));
                delay
            }
        };
        sleep(MIN_INTERVAL).await;
        tokio::select! {
            () = sleep(interval) => {}
            () = context.moved_partitions.notified() => {}
            () = wait_until_unwatched(&context) => {}
            Some(_) = tasks.join_next() => {}
        }
    }
}

/// Waits until a partition could move unnoticed, while clients have messages of it.
async fn wait_until_unwatched(context: &ShareMemberContext) {
    while !context.read(|state, now| state.has_unwatched_messages(MIN_INTERVAL, now)) {
        sleep(MIN_INTERVAL).await;
    }
}

/// Finds the leaders. Returns the brokers that need a task, and whether a partition has no leader.
pub(super) async fn find(context: &ShareMemberContext) -> Result<(Vec<BrokerId>, bool), Error> {
    let leaders = context.resources.client.leaders(context.topics()).await?;
    if leaders.missing.len() == context.topics().len() {
        return Err(Error::TopicNotFound(leaders.missing));
    }
    let brokers = context.update(|state, now| state.set_leaders(leaders.partitions, now));
    Ok((brokers, leaders.lacks_leaders))
}
