//! Tests sessions that are subscribed again.

use std::time::Duration;

use rdkafka::types::{RDKafkaApiKey, RDKafkaRespErr};

use super::{SessionFixture, poll, test_deadline};
use crate::{Commit, PollRequest, ResumeFrom};

#[tokio::test]
async fn a_second_rewind_returns_no_committed_record_while_the_first_one_fails() {
    let node = SessionFixture::start(false).await;
    node.read(5).await;
    let session = &node.session;
    let committed = session.commit(Commit::Delivered, test_deadline()).await;
    committed.unwrap();
    let denied = RDKafkaRespErr::RD_KAFKA_RESP_ERR_GROUP_AUTHORIZATION_FAILED;
    (node.broker).request_errors(RDKafkaApiKey::OffsetFetch, &[denied; 2]);
    let subscribe = || session.wait_until_ready(ResumeFrom::Committed, test_deadline());
    assert!(subscribe().await.is_err());
    let _ = subscribe().await;
    let deadline = test_deadline();
    let mut retries = tokio::time::interval(Duration::from_millis(50));
    let response = loop {
        retries.tick().await;
        let request = PollRequest {
            wait: Duration::from_secs(1),
            ..poll()
        };
        match session.poll(request, test_deadline()).await {
            Ok(response) => break response,
            Err(error) => assert!(!deadline.remaining().is_zero(), "{error}"),
        }
    };
    assert_eq!(response.record_count, 0);
    node.stop().await;
}
