//! These tests open sessions whose topic was created again while another node owned them.

use sluice_types::TopicId;

use super::*;

#[tokio::test]
async fn the_next_owner_reads_a_recreated_topic_from_its_beginning() {
    // The former owner has recorded the new id. It has stored no start, because the partition had
    // no leader yet.
    let mut both_ids = KnownTopics::default();
    for id in [1, 2] {
        both_ids.add_ids(&[(TOPIC.parse().unwrap(), TopicId::new(id).unwrap())].into());
    }
    let spec = SessionSpec {
        auto_offset_reset: OffsetReset::Latest,
        ..spec(false)
    };
    let node = SessionFixture::open_with_topics(mock_broker(1), spec, both_ids);
    node.read(5).await;
    node.stop().await;
}
