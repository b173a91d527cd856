//! Tests a topic that is deleted and created again while the session has no owner.

use sluice_actors::{Commit, GroupMembershipOperation, ResumeFrom, Seek, SessionError};
use sluice_kafka::{Error, SeekTarget};
use sluice_types::OffsetReset;

use super::fixture::{
    MoveFixture, deadline, offset, offsets_from, poll_after, poll_records, poll_request,
};

#[tokio::test(flavor = "multi_thread")]
async fn the_next_owner_reads_the_new_topic_from_its_beginning() {
    // If it did not notice the new topic, the next owner would continue at the former position, at
    // the sought offset, or at the end.
    for (is_planned, is_sought) in [(true, false), (false, true), (false, false)] {
        let mut fixture = MoveFixture::start(1).await;
        fixture.spec.auto_offset_reset = OffsetReset::Latest;
        let one = fixture.start_node();
        let other = fixture.start_node();
        fixture.record_partition_counts(&one).await;
        let session = fixture.open_ready(&one).await;
        fixture.fill(5).await;
        let first = poll_records(&session, 5).await;
        assert_eq!(first.partition_offsets, offsets_from(0, 5));
        if is_sought {
            let target = SeekTarget::Offset(offset(3));
            let seek =
                Seek::Partitions([(fixture.topic_partition(0), target)].into_iter().collect());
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

#[tokio::test(flavor = "multi_thread")]
async fn a_late_commit_for_the_old_topic_skips_nothing_under_any_owner() {
    let fixture = MoveFixture::start(1).await;
    let node = fixture.start_node();
    fixture.record_partition_counts(&node).await;
    fixture.fill(5).await;
    let session = fixture.open_ready(&node).await;
    poll_records(&session, 5).await;
    let remain = GroupMembershipOperation::RemainInGroup;
    assert!(session.close(remain, deadline()).await);
    fixture.recreate_topic().await;
    fixture.fill(8).await;

    for position in 0..3 {
        fixture.start_next_epoch(None);
        let session = fixture.open_ready(&node).await;
        let next = poll_after(&session, 1, None).await.unwrap();
        assert_eq!(next.partition_offsets, [(0, position)]);
        let received = Commit::Offsets(fixture.offsets([(0, position + 1)]));
        session.commit(received, deadline()).await.unwrap();

        let late = fixture.offsets([(0, 5)]);
        let refusal = Error::NotAssigned(late.partitions());
        // A response with that offset is on its way, and gets lost.
        let request = poll_request(8, deadline().remaining() / 2, None);
        let response = session.poll(request, deadline()).await.unwrap();
        let committing = session.commit(Commit::Offsets(late), deadline());
        let losing = async {
            // The session has taken the commit from its mailbox when it responds to this one.
            let nothing = Commit::Offsets(fixture.offsets([]));
            session.commit(nothing, deadline()).await.unwrap();
            drop(response);
        };
        let (result, ()) = futures::join!(committing, losing);
        assert_eq!(result, Err(SessionError::Kafka(refusal)));
        assert!(session.close(remain, deadline()).await);
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cursor_of_the_old_topic_does_not_start_a_partition_that_waits_for_a_seek() {
    let mut fixture = MoveFixture::start(1).await;
    let one = fixture.start_node();
    let other = fixture.start_node();
    fixture.record_partition_counts(&one).await;
    fixture.fill(5).await;
    let session = fixture.open_ready(&one).await;
    // A manual assignment keeps its revision under the next owner, and so do its cursors.
    let wanted = [fixture.topic_partition(0)].into_iter().collect();
    session.assign(wanted, deadline()).await.unwrap();
    let old = poll_records(&session, 5).await;
    let remain = GroupMembershipOperation::RemainInGroup;
    assert!(session.close(remain, deadline()).await);
    fixture.start_next_epoch(None);
    fixture.recreate_topic().await;
    fixture.fill(8).await;

    // The policy is set only now, because the first owner had no committed offset to start at.
    fixture.spec.auto_offset_reset = OffsetReset::None;
    let session = fixture.open(&other);
    let ready = session.wait_until_ready(ResumeFrom::Position, deadline());
    assert!(matches!(
        ready.await,
        Err(SessionError::Kafka(Error::NoCommittedOffset(_)))
    ));
    let refused = poll_after(&session, 8, Some(&old.cursor)).await;
    assert!(
        matches!(
            refused,
            Err(SessionError::Kafka(Error::OffsetOutOfRange { .. }))
        ),
        "{refused:?}"
    );
    let to_start = Seek::Partitions(
        [(fixture.topic_partition(0), SeekTarget::Earliest)]
            .into_iter()
            .collect(),
    );
    session.seek(to_start, deadline()).await.unwrap();
    let new = poll_records(&session, 8).await;
    assert_eq!(new.partition_offsets, offsets_from(0, 8));
    other.stop().await;
}
