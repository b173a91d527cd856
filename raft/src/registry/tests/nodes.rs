//! Tests nodes: their incarnations, their states, and the version that they have in common.

use super::*;

fn state(registry: &Registry, name: &str) -> (NodeId, NodeState) {
    let node = registry.node(&name.parse().unwrap()).expect("it is known");
    (node.id.clone(), node.state)
}

#[track_caller]
fn assert_applied(registry: &mut Registry, command: Command) {
    assert_eq!(
        registry.apply(command.clone()),
        CommandOutcome::ClusterChanged,
        "{command:?}"
    );
}

/// The command must return this outcome and change nothing.
#[track_caller]
fn assert_refused(registry: &mut Registry, command: Command, with: CommandOutcome) {
    let before = registry.clone();
    assert_eq!(registry.apply(command.clone()), with, "{command:?}");
    assert_eq!(*registry, before, "{command:?} changed something");
}

fn remove_node(node: NodeId) -> Command {
    Command::RemoveNode { node, at: time(2) }
}

#[test]
fn a_node_that_registers_is_alive() {
    let registry = registry_of(&["a"]);
    assert_eq!(state(&registry, "a"), (node("a"), NodeState::Alive));
    assert_eq!(registry.node_state(&node("a")), NodeState::Alive);
    assert_eq!(registry.node_state(&node("b")), NodeState::Dead);
}

#[test]
fn a_registration_that_comes_again_changes_nothing() {
    let mut registry = registry_of(&["a"]);
    assert_applied(
        &mut registry,
        change_node(node("a"), 0, NodeState::Draining),
    );
    let before = registry.clone();
    assert_applied(&mut registry, register("a", 1));
    assert_eq!(registry, before);
}

#[test]
fn a_new_incarnation_ends_the_old_one_and_leaves_its_sessions_to_be_found() {
    let mut registry = registry_after([create("c", 1)]);
    assert_eq!(registry.dead_owners().count(), 0);
    assert_applied(&mut registry, register("a", 2));
    assert_eq!(state(&registry, "a"), (node_id("a", 2), NodeState::Alive));
    let dead_owners: Vec<&NodeId> = registry.dead_owners().collect();
    assert_eq!(dead_owners, [&node("a")]);
    assert_eq!(registry.owned_by(&node("a")).count(), 1);
    assert_refused(
        &mut registry,
        reopen("a", &[claim("c", 1)]),
        CommandOutcome::NodeNotAlive,
    );
}

#[test]
fn a_late_registration_does_not_end_a_younger_incarnation() {
    let mut registry = registry_of(&["a"]);
    assert_applied(&mut registry, register("a", 2));
    // Decided while the first incarnation was still current, and never applied before.
    let late = Command::RegisterNode(registration(node_id("a", 9), Some(1)));
    assert_refused(&mut registry, late, CommandOutcome::Stale);
    // Applied before, and ended long ago.
    assert_refused(
        &mut registry,
        register("a", 1),
        CommandOutcome::NodeNotAlive,
    );
}

#[test]
fn dead_is_final_for_an_incarnation() {
    let mut registry = registry_of(&["a"]);
    assert_applied(&mut registry, change_node(node("a"), 0, NodeState::Dead));
    assert_refused(
        &mut registry,
        change_node(node("a"), 1, NodeState::Alive),
        CommandOutcome::Stale,
    );
    assert_refused(
        &mut registry,
        register("a", 1),
        CommandOutcome::NodeNotAlive,
    );
    assert_applied(&mut registry, register("a", 2));
    assert_applied(
        &mut registry,
        change_node(node_id("a", 2), 0, NodeState::Dead),
    );
    assert_applied(&mut registry, remove_node(node_id("a", 2)));
    assert_refused(
        &mut registry,
        register("a", 2),
        CommandOutcome::NodeNotAlive,
    );
    assert_refused(
        &mut registry,
        register("a", 1),
        CommandOutcome::NodeNotAlive,
    );
    let again = Command::RegisterNode(registration(node_id("a", 3), None));
    assert_applied(&mut registry, again);
}

#[test]
fn a_change_that_was_decided_on_an_older_state_changes_nothing() {
    let mut registry = registry_of(&["a"]);
    let drain = change_node(node("a"), 0, NodeState::Draining);
    assert_applied(&mut registry, drain.clone());
    assert_applied(&mut registry, drain.clone());
    assert_applied(&mut registry, change_node(node("a"), 1, NodeState::Alive));
    assert_refused(&mut registry, drain, CommandOutcome::Stale);
    assert_refused(
        &mut registry,
        change_node(node_id("a", 7), 2, NodeState::Dead),
        CommandOutcome::Stale,
    );
}

#[test]
fn only_a_dead_node_is_removed() {
    let mut registry = registry_of(&["a"]);
    assert_refused(&mut registry, remove_node(node("a")), CommandOutcome::Stale);
    assert_applied(&mut registry, change_node(node("a"), 0, NodeState::Dead));
    assert_applied(&mut registry, remove_node(node("a")));
    assert_eq!(registry.nodes().count(), 0);
    assert_applied(&mut registry, remove_node(node("a")));
}

#[test]
fn ended_incarnations_are_forgotten_in_the_end() {
    let mut registry = registry_of(&["a"]);
    assert_applied(&mut registry, register("a", 2));
    let late = Command::RegisterNode(NodeRegistration {
        at: time(600),
        ..registration(node_id("b", 1), None)
    });
    assert_applied(&mut registry, late);
    let written = serde_json::to_string(&registry.nodes).unwrap();
    assert!(written.contains(r#""ended_incarnations":{}"#), "{written}");
}

#[test]
fn a_session_begins_only_on_a_node_that_is_alive_and_does_not_drain() {
    let mut registry = registry_of(&["b"]);
    assert_refused(&mut registry, create("c", 1), CommandOutcome::NodeNotAlive);
    assert_applied(&mut registry, register("a", 1));
    assert_applied(
        &mut registry,
        change_node(node("a"), 0, NodeState::Draining),
    );
    assert_refused(&mut registry, create("c", 1), CommandOutcome::NodeNotAlive);
    assert_applied(&mut registry, change_node(node("a"), 1, NodeState::Alive));
    apply_done(&mut registry, create("c", 1));
}

#[test]
fn no_session_begins_on_an_excluded_node() {
    let mut registry = registry_of(&["a"]);
    let exclusion = Command::ExcludeNode {
        node: node("a"),
        revision: 0,
        is_excluded: true,
        at: time(1),
    };
    assert_applied(&mut registry, exclusion);
    assert_refused(&mut registry, create("c", 1), CommandOutcome::NodeNotAlive);
}

#[test]
fn a_node_begins_no_more_sessions_than_it_may_have_and_may_be_given_more() {
    let mut registry = registry_of(&["b"]);
    let small = NodeRegistration {
        capacity: 1,
        ..registration(node("a"), None)
    };
    assert_applied(&mut registry, Command::RegisterNode(small));
    apply_done(&mut registry, create("c", 1));
    assert_refused(&mut registry, create("d", 2), CommandOutcome::NodeFull);
    let found = registry.apply(create("c", 3));
    assert!(
        matches!(found, CommandOutcome::AlreadyExists(_)),
        "{found:?}"
    );
    apply_done(&mut registry, move_to(node("b"), &[claim("c", 1)], None));
    apply_done(&mut registry, create("d", 2));
    apply_done(&mut registry, move_to(node("a"), &[claim("c", 2)], None));
    assert_refused(&mut registry, create("e", 4), CommandOutcome::NodeFull);
}

#[test]
fn a_node_that_drains_may_still_open_and_a_dead_one_may_not() {
    let mut registry = registry_after([create("c", 1)]);
    assert_applied(
        &mut registry,
        change_node(node("a"), 0, NodeState::Draining),
    );
    apply_done(&mut registry, reopen("a", &[claim("c", 1)]));
    assert_applied(&mut registry, change_node(node("a"), 1, NodeState::Dead));
    assert_refused(
        &mut registry,
        reopen("a", &[claim("c", 2)]),
        CommandOutcome::NodeNotAlive,
    );
}

#[test]
fn a_session_of_an_ended_owner_does_not_become_an_assigned_one() {
    let mut registry = registry_after([create("c", 1)]);
    assert_applied(&mut registry, change_node(node("a"), 0, NodeState::Dead));
    let assign = assign(1, 1, partitions([0]));
    assert_refused(&mut registry, assign.clone(), CommandOutcome::NodeNotAlive);
    // A move that was decided before is then still a move of a group session.
    apply_done(&mut registry, move_to(node("b"), &[claim("c", 1)], None));
    assert_refused(&mut registry, assign, CommandOutcome::Stale);
}

#[test]
fn an_existing_session_is_returned_even_if_its_node_is_dead() {
    let mut registry = registry_after([create("c", 1)]);
    assert_applied(&mut registry, change_node(node("a"), 0, NodeState::Dead));
    assert!(matches!(
        registry.apply(create("c", 1)),
        CommandOutcome::AlreadyExists(_)
    ));
}

#[test]
fn a_new_generation_ends_every_ownership_and_forgets_every_node() {
    let mut registry = registry_after([create("c", 1), create("d", 2)]);
    let recover = |generation| Command::Recover {
        generation,
        at: time(3),
    };
    assert_applied(&mut registry, recover(1));
    assert_eq!((registry.nodes().count(), registry.generation()), (0, 1));
    assert_eq!(session(&registry).epoch, epoch(2));
    let dead_owners: Vec<&NodeId> = registry.dead_owners().collect();
    assert_eq!(dead_owners, [&node("a")]);
    assert_refused(&mut registry, partition_counts(1, 9), CommandOutcome::Stale);
    assert_refused(
        &mut registry,
        register("a", 1),
        CommandOutcome::NodeNotAlive,
    );
    assert_refused(&mut registry, recover(1), CommandOutcome::ClusterChanged);
    assert_refused(&mut registry, recover(0), CommandOutcome::Stale);
    assert_applied(
        &mut registry,
        Command::RegisterNode(registration(node_id("a", 2), None)),
    );
    apply_done(
        &mut registry,
        move_to(node_id("a", 2), &[claim("c", 2)], None),
    );
}

#[test]
fn the_active_version_is_never_above_what_some_node_knows() {
    let knows = |name: &str, version: u32| {
        Command::RegisterNode(NodeRegistration {
            protocol_version: ProtocolVersion::from_number(version),
            ..registration(node(name), None)
        })
    };
    let raise = |to: u32| Command::RaiseVersion {
        to: ProtocolVersion::from_number(to),
    };
    let mut registry = Registry::default();
    assert_refused(&mut registry, raise(2), CommandOutcome::Stale);
    assert_applied(&mut registry, knows("a", 3));
    assert_applied(&mut registry, knows("b", 2));
    assert_eq!(
        registry.next_version(),
        Some(ProtocolVersion::from_number(2))
    );
    assert_refused(&mut registry, raise(3), CommandOutcome::Stale);
    assert_applied(&mut registry, raise(2));
    assert_eq!(registry.active_version(), ProtocolVersion::from_number(2));
    assert_eq!(registry.next_version(), None);
    // A late command does not lower the version.
    assert_refused(&mut registry, raise(1), CommandOutcome::ClusterChanged);
    assert_refused(
        &mut registry,
        knows("c", 1),
        CommandOutcome::UnsupportedVersion,
    );
    // A dead node may come back and read the log.
    assert_applied(&mut registry, change_node(node("b"), 0, NodeState::Dead));
    assert_refused(&mut registry, raise(3), CommandOutcome::Stale);
    assert_applied(&mut registry, remove_node(node("b")));
    assert_applied(&mut registry, raise(3));
}

fn drain_node(name: &str, revision: u32) -> Command {
    Command::DrainNode(crate::NodeDrain {
        node: node(name),
        revision,
        at: time(1),
    })
}

#[test]
fn of_two_drains_at_once_the_one_that_would_leave_no_node_is_refused() {
    let mut registry = registry_of(&["a", "b"]);
    assert_applied(&mut registry, drain_node("a", 0));
    assert_eq!(registry.apply(drain_node("b", 0)), CommandOutcome::Stale);
    assert_eq!(state(&registry, "b").1, NodeState::Alive);
    // The last node can still stop.
    assert_applied(
        &mut registry,
        change_node(node("b"), 0, NodeState::Draining),
    );
}

#[test]
fn a_drained_node_is_stopping_only_after_it_has_said_so() {
    let mut registry = registry_of(&["a", "b"]);
    for (command, is_stopping) in [
        (drain_node("a", 0), false),
        // A late copy of an earlier change.
        (change_node(node("a"), 0, NodeState::Draining), false),
        (change_node(node("a"), 1, NodeState::Draining), true),
        (drain_node("a", 2), true),
    ] {
        registry.apply(command.clone());
        let known = registry.node(&node("a").name).unwrap();
        assert_eq!(known.state, NodeState::Draining);
        assert_eq!(known.is_stopping(), is_stopping, "{command:?}");
    }
}
