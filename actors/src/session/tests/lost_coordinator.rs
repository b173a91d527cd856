//! Tests a session that can fetch, but cannot reach the coordinator of its group.

use std::time::Duration;

use sluice_kafka::mock_broker::separate_coordinator;
use tokio::time::{interval, timeout};

use super::{GROUP, SessionFixture, poll, spec, test_deadline};
use crate::PollRequest;

#[tokio::test]
async fn a_session_without_its_coordinator_stops_at_the_session_timeout_even_in_a_rebalance() {
    let mut spec = spec(true);
    spec.auto_commit_interval = Duration::from_millis(100);
    let deleted = separate_coordinator::DELETED_TOPIC.parse().unwrap();
    spec.topics.push(deleted);
    let node = SessionFixture::open(separate_coordinator::start(GROUP), spec);
    node.read(5).await;
    separate_coordinator::cut_off_in_rebalance(&node.broker);
    let mut appends = interval(Duration::from_millis(500));
    let reading = async {
        loop {
            appends.tick().await;
            separate_coordinator::append(&node.broker);
            let poll = PollRequest {
                wait: Duration::from_secs(3),
                ..poll()
            };
            let response = node.session.poll(poll, test_deadline()).await.unwrap();
            response.delivery_ack.ack();
            if response.record_count == 0 {
                return;
            }
        }
    };
    let stopped = timeout(Duration::from_secs(30), reading).await;
    assert!(stopped.is_ok(), "the session still delivers records");
    separate_coordinator::reconnect(&node.broker);
    node.stop().await;
}
