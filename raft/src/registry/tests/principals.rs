//! Tests the limit of a principal's sessions, and the sessions that end because of lost rights.

use super::any_order::any_command;
use super::*;

/// Creates a session of `billing`, which can have two.
fn create_limited(name: &str, creation_stamp: u64) -> Command {
    of_principal(create(name, creation_stamp), "billing", Some(2))
}

/// Deletes a session because its principal has lost the right to read its topic.
fn delete_denied(name: &str, number: u64, seconds: i64) -> Command {
    Command::Delete {
        claim: claim(name, number),
        at: time(seconds),
        lost_rights: orders_right(),
    }
}

fn orders_right() -> Vec<Right> {
    vec![Right::Read("orders".parse().unwrap())]
}

/// Returns the principal and the rights that are reported for the id `c`.
fn lost_rights(registry: &Registry, seconds: i64) -> Option<(String, Vec<Right>)> {
    let lost = registry.lost_rights(&id("c"), time(seconds))?;
    Some((lost.principal.to_string(), lost.rights.clone()))
}

#[test]
fn a_principal_gets_no_more_sessions_than_its_limit() {
    let mut registry = registry_after([create_limited("a", 1), create_limited("b", 2)]);
    let before = registry.clone();
    let third = create_limited("c", 3);
    assert_eq!(
        registry.apply(third.clone()),
        CommandOutcome::SessionLimitReached
    );
    assert_eq!(registry, before);
    // A repeated subscribe finds the session that exists.
    let again = registry.apply(create_limited("a", 4));
    assert!(matches!(again, CommandOutcome::AlreadyExists(_)));
    // Neither other principals nor shared sessions count.
    apply_done(
        &mut registry,
        of_principal(create("other", 5), "shop", Some(1)),
    );
    apply_done(&mut registry, create("shared", 6));

    // A session that no longer exists for the client does not count either.
    apply_done(&mut registry, delete_of("a", 1));
    apply_done(&mut registry, third);
    assert_eq!(registry.active_count(&"billing".parse().unwrap()), 2);
}

#[test]
fn a_lower_limit_ends_no_session() {
    let mut registry = registry_after([create_limited("a", 1), create_limited("b", 2)]);
    let lower = of_principal(create("c", 3), "billing", Some(1));
    assert_eq!(registry.apply(lower), CommandOutcome::SessionLimitReached);
    assert_eq!(registry.active_count(&"billing".parse().unwrap()), 2);
    let unlimited = of_principal(create("c", 3), "billing", None);
    apply_done(&mut registry, unlimited);
}

#[test]
fn lost_rights_are_known_from_the_delete_on_for_ten_minutes() {
    let session = of_principal(create("c", 1), "billing", None);
    let mut registry = registry_after([session, delete_denied("c", 1, 100)]);
    let lost = Some(("billing".to_owned(), orders_right()));
    assert_eq!(lost_rights(&registry, 100), lost);
    apply_done(&mut registry, remove_at(2, 102));
    assert_eq!(lost_rights(&registry, 699), lost);
    assert_eq!(lost_rights(&registry, 700), None);
    apply_done(&mut registry, create_at("d", 2, 702));
    assert_eq!(registry.tombstones, {
        let mut expired = registry.tombstones.clone();
        expired.remove_lost_rights(&id("c"));
        expired
    });
}

#[test]
fn lost_rights_are_forgotten_when_the_id_is_subscribed_again() {
    let session = |stamp| of_principal(create("c", stamp), "billing", None);
    let mut registry = registry_after([session(1), delete_denied("c", 1, 1), remove(2)]);
    assert!(lost_rights(&registry, 3).is_some());
    apply_done(&mut registry, session(2));
    assert_eq!(lost_rights(&registry, 3), None);
    // A late copy of the earlier command does not bring them back.
    assert_stale(&mut registry, delete_denied("c", 1, 1));
    apply_done(&mut registry, delete(3));
    assert_eq!(lost_rights(&registry, 3), None);
}

#[test]
fn lost_rights_outlive_the_tombstone_of_an_earlier_session() {
    let session = |stamp, at| of_principal(create_at("c", stamp, at), "billing", None);
    let mut registry = registry_after([
        session(1, 0),
        delete(1),
        remove(2),
        session(2, 10),
        delete_denied("c", 3, 500),
        remove_at(4, 501),
    ]);
    apply_done(&mut registry, create_at("d", 3, 603));
    assert!(lost_rights(&registry, 603).is_some());
}

proptest! {
    /// No accepted session exceeds the limit that came with it, whatever happened before. The
    /// counts are those of the active sessions, also after encoding and decoding.
    #[test]
    fn the_limit_of_a_principal_is_exact(commands in prop::collection::vec(any_command(), 0..60)) {
        let mut registry = registry_of(&["a", "b"]);
        for command in commands {
            let outcome = registry.apply(command.clone());
            if let (Command::Create(new_session), CommandOutcome::SessionChanged(session)) = (&command, &outcome)
                && let (Some(principal), Some(limit)) = (&session.spec.principal, new_session.session_limit)
            {
                prop_assert!(registry.active_count(&principal.name) <= limit, "{command:?}");
            }
        }
        let text = serde_json::to_string(&registry).unwrap();
        for registry in [&registry, &serde_json::from_str(&text).unwrap()] {
            for name in ["p", "q"] {
                let name = name.parse().unwrap();
                let is_counted = |session: &&SessionView| {
                    let principal = session.spec.principal.as_ref();
                    session.is_active() && principal.is_some_and(|principal| principal.name == name)
                };
                let counted = registry.sessions_after(None).filter(is_counted).count();
                prop_assert_eq!(registry.active_count(&name) as usize, counted);
            }
        }
    }
}
