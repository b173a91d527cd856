//! Tests how a session is created and removed.

use super::*;

#[test]
fn a_new_session_is_active_under_the_first_epoch() {
    let registry = registry_after([create("c", 1)]);
    let session = session(&registry);
    assert_eq!(session.epoch, Epoch::FIRST);
    assert!(session.is_active());
    assert_eq!(session.mode, AssignmentMode::Subscribed);
    assert_eq!(
        BTreeMap::from(&session.initial_partition_counts),
        session.known_topics.partition_counts().collect()
    );
}

#[test]
fn an_id_has_one_session() {
    let mut registry = registry_after([create("c", 1)]);
    let first = registry.session(&id("c")).cloned().unwrap();
    let second = registry.apply(create("c", 2));
    assert_eq!(second, CommandOutcome::AlreadyExists(first.clone()));
    // A repeated command is recognised by its creation stamp.
    assert_eq!(
        registry.apply(create("c", 1)),
        CommandOutcome::AlreadyExists(first)
    );
}

#[test]
fn a_session_being_deleted_can_only_be_removed() {
    let mut registry = registry_after([create("c", 1), delete(1)]);
    assert_eq!(
        session(&registry).state,
        SessionState::Deleting { since: time(1) }
    );
    assert_eq!(session(&registry).epoch, epoch(2));
    let nothing = CommandOutcome::NewEpochs(Vec::new());
    assert_eq!(registry.apply(reopen("a", &[claim("c", 2)])), nothing);
    assert_stale(
        &mut registry,
        seek(2, 1, start_overrides([(0, seek_override(5, 1))])),
    );
    assert_stale(&mut registry, assign(2, 1, partitions([0])));
    assert_stale(&mut registry, partition_counts(2, 9));
    assert_stale(&mut registry, delete(2));
    assert!(matches!(
        registry.apply(create("c", 2)),
        CommandOutcome::AlreadyExists(_)
    ));
    apply_done(&mut registry, remove(2));
    assert!(registry.session(&id("c")).is_none());
}

#[test]
fn an_active_session_cannot_be_removed() {
    let mut registry = registry_after([create("c", 1)]);
    assert_stale(&mut registry, remove(1));
}

#[test]
fn a_removed_session_does_not_come_back() {
    let mut registry = registry_after([create("c", 1), delete(1), remove(2)]);
    assert_stale(&mut registry, create("c", 1));
    assert_stale(&mut registry, remove(2));
    assert_stale(&mut registry, delete(1));
}

#[test]
fn a_new_session_with_a_used_id_gets_a_higher_epoch() {
    let mut registry = registry_after([create("c", 1), delete(1), remove(2), create("c", 2)]);
    assert_eq!(session(&registry).epoch, epoch(3));
    assert_stale(&mut registry, delete(1));
    assert_stale(&mut registry, remove(2));
    apply_done(&mut registry, delete(3));
    assert_stale(&mut registry, remove(2));
}

#[test]
fn an_expired_tombstone_leaves_its_epoch_as_a_floor() {
    let much_later = 2 + 600;
    let mut registry = registry_after([create("c", 1), delete(1), remove(2)]);
    let other = apply_done(&mut registry, create_at("d", 2, much_later - 1));
    assert_eq!(other.epoch, Epoch::FIRST);
    let recreated = apply_done(&mut registry, create_at("c", 3, much_later));
    assert_eq!(recreated.epoch, epoch(3));
    let new = apply_done(&mut registry, create_at("e", 4, much_later));
    assert_eq!(new.epoch, epoch(3));
    assert_eq!(
        format!("{:?}", registry.tombstones)
            .matches("\"c\"")
            .count(),
        0
    );
}

#[test]
fn sessions_are_listed_behind_an_id() {
    let registry = registry_after([create("b", 1), create("a", 2), create("c", 3)]);
    let names = |after: Option<&str>| -> Vec<String> {
        let after = after.map(id);
        let sessions = registry.sessions_after(after.as_ref());
        sessions.map(|session| session.id.to_string()).collect()
    };
    assert_eq!(names(None), ["a", "b", "c"]);
    assert_eq!(names(Some("b")), ["c"]);
    assert_eq!(names(Some("bb")), ["c"]);
}
