//! Tests a topic that is deleted and created again while the session has no owner.

use sluice_actors::{Commit, GroupMembershipOperation, Seek, SeekTarget};
use sluice_types::OffsetReset;

use super::fixture::{MoveFixture, deadline, offset, offsets_from, poll_after, poll_records};

// INV-130
#[tokio::test(flavor = "multi_thread")]
async fn the_next_owner_reads_the_new_topic_from_its_beginning() {
    // If it did not notice the new topic, the next owner would continue at the former position, at
    // the sought offset, or at the end.
    for (is_planned, is_sought) in [(true, false), (false, true), (false, false)] {
        let mut fixture = MoveFixture::start(1).await;
        fixture.spec.auto_offset_reset = OffsetReset::Latest;
        let (one, other) = (fixture.start_node(), fixture.start_node());
        fixture.record_partition_counts(&one).await;
        let session = fixture.open_ready(&one).await;
        fixture.fill(5).await;
        let first = poll_records(&session, 5).await;
        assert_eq!(first.partition_offsets, offsets_from(0, 5));
        if is_sought {
            let target = SeekTarget::Offset(offset(3));
            let seek = Seek::Partitions(vec![(fixture.topic_partition(0), target)]);
            session.seek(seek, deadline()).await.unwrap();
        }
        let handed_over = session.hand_over(deadline()).await.unwrap();
        assert!(
            session
                .close(GroupMembershipOperation::RemainInGroup, deadline())
                .await
        );
        fixture.start_next_epoch(handed_over.filter(|_| is_planned));
        fixture.recreate_topic().await;
        fixture.fill(8).await;

        let session = fixture.open_ready(&other).await;
        let positions = session.positions(deadline()).await.unwrap();
        assert_eq!(positions.offsets, fixture.offsets([(0, 0)]));
        let next = poll_after(&session, 8, Some(&first.cursor)).await.unwrap();
        assert_eq!(
            next.partition_offsets,
            offsets_from(0, 8),
            "planned: {is_planned}"
        );
        let committed = session.commit(Commit::Delivered, deadline()).await.unwrap();
        assert_eq!(committed.offsets, fixture.offsets([(0, 8)]));

        // From now on, the registry knows the new topic.
        assert!(
            session
                .close(GroupMembershipOperation::RemainInGroup, deadline())
                .await
        );
        fixture.start_next_epoch(None);
        let session = fixture.open_ready(&one).await;
        let positions = session.positions(deadline()).await.unwrap();
        assert_eq!(positions.offsets, fixture.offsets([(0, 8)]));
        one.stop().await;
    }
}
