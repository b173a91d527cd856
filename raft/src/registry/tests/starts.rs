//! Tests the data that a session's next owner needs: start overrides, assignments, partition
//! counts.

use super::*;

#[test]
fn a_seek_replaces_the_points_of_its_partitions() {
    let first = start_overrides([(0, seek_override(5, 1)), (1, seek_override(6, 1))]);
    let mut registry = registry_after([create("c", 1), seek(1, 1, first)]);
    apply_done(
        &mut registry,
        seek(1, 2, start_overrides([(1, seek_override(9, 2))])),
    );
    let session = session(&registry);
    assert_eq!(
        session.start_overrides,
        start_overrides([(0, seek_override(5, 1)), (1, seek_override(9, 2))])
    );
    assert_eq!(session.seek_seq, SeekSeq::from_number(2));
}

#[test]
fn a_repeated_seek_is_done_and_another_of_its_number_is_not() {
    let mine = start_overrides([(0, seek_override(5, 2))]);
    let mut registry = registry_after([create("c", 1), seek(1, 2, mine.clone())]);
    apply_done(&mut registry, seek(1, 2, mine));
    assert_stale(
        &mut registry,
        seek(1, 2, start_overrides([(0, seek_override(6, 2))])),
    );
    assert_stale(
        &mut registry,
        seek(1, 1, start_overrides([(0, seek_override(6, 1))])),
    );
}

#[test]
fn an_assignment_replaces_mode_and_points() {
    let mut registry = registry_after([
        create("c", 1),
        seek(1, 1, start_overrides([(2, seek_override(9, 1))])),
    ]);
    apply_done(&mut registry, assign(1, 1, partitions([0, 1])));
    let mode = AssignmentMode::Assigned {
        partitions: partitions([0, 1]),
        revision: 1,
    };
    assert_eq!(session(&registry).mode, mode);
    assert_eq!(
        session(&registry).start_overrides,
        start_overrides([(0, seek_override(5, 0))])
    );
}

#[test]
fn a_repeated_assignment_does_not_undo_the_seek_behind_it() {
    let mut registry = registry_after([
        create("c", 1),
        assign(1, 1, partitions([0])),
        seek(1, 1, start_overrides([(0, seek_override(8, 1))])),
    ]);
    apply_done(&mut registry, assign(1, 1, partitions([0])));
    assert_eq!(
        session(&registry).start_overrides,
        start_overrides([(0, seek_override(8, 1))])
    );
    assert_stale(&mut registry, assign(1, 1, partitions([1])));
    assert_stale(&mut registry, assign(1, 0, partitions([0])));
}

#[test]
fn seen_partition_counts_only_grow() {
    let mut registry = registry_after([
        create("c", 1),
        partition_counts(1, 5),
        partition_counts(1, 4),
    ]);
    apply_done(&mut registry, partition_counts(1, 2));
    let orders = "orders".parse().unwrap();
    assert_eq!(
        session(&registry).known_topics.partition_count(&orders),
        Some(5)
    );
    assert_eq!(
        BTreeMap::from(&session(&registry).initial_partition_counts).remove(&orders),
        Some(3)
    );
}
