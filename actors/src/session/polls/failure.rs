//! Explains why a poll ends without records.

use std::sync::Arc;
use std::time::Duration;

use sluice_kafka::Error;
use sluice_kafka::member::GroupConnection;
use sluice_types::Limit;
use tokio::time::{Instant, sleep};

use crate::session::Member;
use crate::session::setup::Setup;

const RECONNECT_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Returns the error of a partition whose position Kafka no longer has, or not yet.
pub(in crate::session) fn out_of_range_error(member: &Member) -> Option<Error> {
    let (topic_partition, details) = member.state.out_of_range()?;
    Some(details.error(topic_partition))
}

/// Returns why the session cannot read records that Kafka may have.
pub(in crate::session) fn read_error(member: &Member) -> Option<Error> {
    if let Some(error) = out_of_range_error(member).or_else(|| member.fetch_buffer.fetch_error()) {
        return Some(error);
    }
    // After an empty response, the client may pause until the batch has lost its turn again.
    let awaits_memory = member.connection()?.consumer.awaits_memory();
    awaits_memory.then_some(Error::LimitReached(Limit::LargeBatches))
}

/// Returns whether the Kafka consumer reaches a broker again. If the node does, this waits for that at
/// most for `wait`. One request checks it for all sessions, because many polls may end at the same time.
pub(in crate::session) async fn await_reconnect(
    setup: Setup,
    connection: Arc<GroupConnection>,
    wait: Duration,
) -> bool {
    let until = Instant::now() + wait;
    let is_back = setup.env.kafka.was_reachable().await;
    while is_back && connection.consumer.is_disconnected() && Instant::now() < until {
        sleep(RECONNECT_CHECK_INTERVAL).await;
    }
    !connection.consumer.is_disconnected()
}
