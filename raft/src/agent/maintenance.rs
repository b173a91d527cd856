//! Decides the routine commands of the leader: it raises the protocol version, and removes dead
//! nodes. Pure.

use std::collections::BTreeSet;
use std::time::Duration;

use sluice_types::Timestamp;

use crate::{Command, Node, NodeState, RaftId, Registry};

/// Returns the leader's routine commands that are due, and returns them again until they are
/// applied.
///
/// The protocol version is raised when every node supports a later one. A node is removed when it
/// has been dead for `forget_after`, its sessions have other owners, and its Raft member is not in
/// `members` any more. While that member still counts for the majority, operators must be able to
/// see which node is missing. If the member runs under another name, as in a new container, none is.
pub(super) fn due_commands(
    registry: &Registry,
    members: &BTreeSet<RaftId>,
    forget_after: Duration,
    at: Timestamp,
) -> Vec<Command> {
    let raise = registry.next_version();
    let raise = raise.map(|to| Command::RaiseVersion { to });
    let is_gone =
        |node: &Node| node.dead_for(at) >= Some(forget_after) && !members.contains(&node.raft_id);
    let is_renamed = |node: &Node| {
        let mut living = registry.nodes().filter(|it| it.state != NodeState::Dead);
        node.state == NodeState::Dead && living.any(|it| it.raft_id == node.raft_id)
    };
    let without_sessions = registry
        .nodes()
        .filter(|node| registry.owned_count(&node.id) == 0);
    let forgotten = without_sessions.filter(|node| is_gone(node) || is_renamed(node));
    let remove = forgotten.map(|node| Command::RemoveNode {
        node: node.id.clone(),
        at,
    });
    raise.into_iter().chain(remove).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::tests::{change_node, create_on, node, registration};
    use crate::{NodeRegistration, ProtocolVersion};

    /// Returns the time this many seconds after the death of node "b".
    fn seconds(seconds: i64) -> Timestamp {
        Timestamp::from_millis(1_000 * (seconds + 1))
    }

    /// Returns a registry with node "a", which is alive, and node "b", which died after one second.
    fn registry_with_a_dead_node() -> Registry {
        let mut registry = crate::registry::tests::registry_of(&["a", "b"]);
        registry.apply(create_on(node("b"), "c", 1));
        registry.apply(change_node(node("b"), 0, NodeState::Dead));
        registry
    }

    fn due_commands_at(registry: &Registry, members: &[RaftId], at: Timestamp) -> Vec<Command> {
        let members = members.iter().copied().collect();
        due_commands(registry, &members, Duration::from_secs(600), at)
    }

    #[test]
    fn dead_nodes_are_removed_when_they_have_no_session_and_no_member() {
        let mut registry = registry_with_a_dead_node();
        let member = registry.nodes().last().map(|node| node.raft_id);
        let at = seconds(600);
        assert_eq!(due_commands_at(&registry, &[], at), [], "it owns a session");
        registry.apply(crate::registry::tests::delete(1));
        registry.apply(crate::registry::tests::remove(2));
        assert_eq!(
            due_commands_at(&registry, &[], seconds(599)),
            [],
            "not long dead"
        );
        let members: Vec<RaftId> = member.into_iter().collect();
        assert_eq!(
            due_commands_at(&registry, &members, at),
            [],
            "it is still a member"
        );
        let removal = [Command::RemoveNode {
            node: node("b"),
            at,
        }];
        assert_eq!(due_commands_at(&registry, &[], at), removal);
        let [remove] = removal;
        registry.apply(remove);
        assert_eq!(due_commands_at(&registry, &[], at), []);
    }

    #[test]
    fn a_dead_node_is_removed_at_once_if_its_member_runs_under_another_name() {
        let mut registry = crate::registry::tests::registry_of(&["a"]);
        let raft_id = registration(node("a"), None).raft_id;
        registry.apply(change_node(node("a"), 0, NodeState::Dead));
        let at = seconds(0);
        assert_eq!(due_commands_at(&registry, &[raft_id], at), []);
        registry.apply(Command::RegisterNode(NodeRegistration {
            raft_id,
            ..registration(node("b"), None)
        }));
        let removal = Command::RemoveNode {
            node: node("a"),
            at,
        };
        assert_eq!(due_commands_at(&registry, &[raft_id], at), [removal]);
    }

    #[test]
    fn the_version_is_raised_when_all_know_a_later_one() {
        let mut registry = Registry::default();
        for (name, version) in [("a", 3), ("b", 2)] {
            let mut registration = registration(node(name), None);
            registration.protocol_version = ProtocolVersion::from_number(version);
            registry.apply(Command::RegisterNode(registration));
        }
        let to = ProtocolVersion::from_number(2);
        let due = due_commands_at(&registry, &[], seconds(0));
        assert_eq!(due, [Command::RaiseVersion { to }]);
        registry.apply(Command::RaiseVersion { to });
        assert_eq!(due_commands_at(&registry, &[], seconds(0)), []);
    }
}
