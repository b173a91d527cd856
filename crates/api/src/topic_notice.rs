//! Tells all nodes that a topic was created, emptied, deleted or given partitions, so that their next
//! write or page uses the partitions and records that it has now.

use std::time::Duration;

use sluice_cluster::peers::{PeerCall, ask_living_nodes};
use sluice_kafka::Error as KafkaError;
use tokio::time::{Instant, sleep};

use crate::prelude::*;

/// The time after which a node that does not respond knows of a change anyway, because its producers
/// refresh their metadata every 10 s.
const REFRESH_TIME: Duration = Duration::from_secs(12);
const RETRY_DELAY: Duration = Duration::from_millis(200);

pub(crate) static PEER_ROUTES: &[PeerRoute] = &[query_route!(TopicNotice, take_notice)];

#[derive(Serialize, Deserialize)]
struct TopicNotice {
    topic: TopicName,
}

impl PeerCall for TopicNotice {
    const NAME: &'static str = "topic_changed";

    type Response = ();
}

fn take_notice(state: &AppState, notice: &TopicNotice) {
    state.guarded.note_topic_change(&notice.topic);
    state.kafka.note_topic_change();
}

/// Returns when every node knows of a change that all brokers have applied, or is dead.
///
/// # Errors
/// [`KafkaError::OutcomeUnknown`] if that takes until the deadline.
pub(crate) async fn tell_all_nodes(
    state: &AppState,
    topic: &TopicName,
    deadline: Instant,
) -> Result<(), KafkaError> {
    let notice = TopicNotice {
        topic: topic.clone(),
    };
    let refreshed_at = Instant::now() + REFRESH_TIME;
    let mut told = Vec::new();
    // The registry does not list a node that is still joining.
    take_notice(state, &notice);
    while Instant::now() < refreshed_at {
        let mut nodes = state.monitor.registry().nodes();
        nodes.retain(|node| !told.contains(&node.id.name));
        let until = deadline.min(Instant::now() + RequestStep::AskNodesBriefly.max_time());
        let asking = ask_living_nodes(&state.peers, &state.identity, &nodes, &notice, || (), until);
        let mut is_complete = true;
        for (node, response) in asking.await {
            match response {
                Some(()) => told.push(node),
                None => is_complete = false,
            }
        }
        if is_complete {
            break;
        }
        if Instant::now() + RETRY_DELAY >= deadline {
            let reason = "kafka has made the change, but a node may not know it for some seconds";
            return Err(KafkaError::OutcomeUnknown(reason.to_owned()));
        }
        sleep(RETRY_DELAY).await;
    }
    Ok(())
}
