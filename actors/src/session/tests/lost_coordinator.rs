//! Tests a session that can fetch, but cannot reach the coordinator of its group.

use std::time::Duration;

use sluice_kafka::mock_broker::separate_coordinator;
use tokio::time::{Instant, interval};

use super::{GROUP, MEMBER_TIMEOUT, SessionFixture, poll, spec, test_deadline};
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
    let cut_at = Instant::now();
    let member_timeout = Duration::from_millis(MEMBER_TIMEOUT.parse().unwrap());
    let mut appends = interval(Duration::from_millis(500));
    // librdkafka pauses all partitions until the revocation, which waits for the pending commit.
    // So one empty response proves nothing.
    while cut_at.elapsed() < 3 * member_timeout {
        appends.tick().await;
        separate_coordinator::append(&node.broker);
        let since_cut = cut_at.elapsed();
        let poll = PollRequest {
            wait: Duration::from_secs(2),
            ..poll()
        };
        let response = node.session.poll(poll, test_deadline()).await.unwrap();
        response.delivery_ack.ack();
        assert!(
            response.record_count == 0 || since_cut < member_timeout + Duration::from_secs(2),
            "the session delivers records {since_cut:?} after it has lost its coordinator"
        );
    }
    separate_coordinator::reconnect(&node.broker);
    node.stop().await;
}
