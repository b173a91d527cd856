//! Tests random commands to the registry in any order.

use super::*;

/// Generates commands as they may arrive: for two session ids, of any age, from and about any
/// incarnation of two nodes.
pub(super) fn any_command() -> impl Strategy<Value = Command> {
    let claims = (prop_oneof!["c", "d"], 1..8_u64).prop_map(|(name, number)| claim(&name, number));
    let principal = prop::option::of((prop_oneof!["p", "q"], prop::option::of(0..3_u32)));
    let create = (
        prop_oneof!["c", "d"],
        0..6_u64,
        any_run(),
        0..500_i64,
        principal,
    );
    let create = create.prop_map(|(name, stamp, owner, seconds, principal)| {
        let command = create_at(&name, stamp, seconds);
        let command = match principal {
            Some((principal, limit)) => of_principal(command, &principal, limit),
            None => command,
        };
        match command {
            // A creation stamp belongs to one id only.
            Command::Create(new_session) => Command::Create(NewSession {
                creation_stamp: CreationStamp::from_number(stamp * 2 + u64::from(name == "c")),
                owner,
                ..new_session
            }),
            other => other,
        }
    });
    let some_claims = prop::collection::vec(claims.clone(), 0..3);
    let open = (any_run(), some_claims.clone()).prop_map(|(owner, claims)| Command::Reopen {
        owner,
        claims: claims.into_iter().map(|c| (c.id, c.epoch)).collect(),
    });
    let handover = prop::option::of((0..3_i64).prop_map(|offset| Handover {
        start_overrides: start_overrides([(0, handover_override(offset))]),
        client_positions: [(topic_partition(0), Offset::ZERO)].into_iter().collect(),
        first_uncommitted: Default::default(),
        held_since: Default::default(),
        idle_time: Duration::from_secs(1),
    }));
    let moves = (any_run(), some_claims, handover)
        .prop_map(|(to, claims, handover)| move_to(to, &claims, handover.as_ref()));
    prop_oneof![
        3 => create,
        2 => open,
        3 => moves,
        2 => any_node_command(),
        1 => claims.clone().prop_map(|claim| Command::HandoverUsed { claim }),
        1 => (claims.clone(), 0..4_u64, 0..3_i64).prop_map(|(claim, seq, offset)| Command::Seek {
            claim,
            seq: SeekSeq::from_number(seq),
            start_overrides: start_overrides([(0, seek_override(offset, seq))]),
        }),
        1 => (claims.clone(), 0..4_u32).prop_map(|(claim, revision)| Command::Assign {
            claim,
            partitions: partitions([0]),
            revision,
            start_overrides: PartitionMap::new(),
        }),
        1 => (claims.clone(), 0..500_i64, any::<bool>()).prop_map(|(claim, seconds, is_allowed)| {
            let lost = || vec![Right::Read("orders".parse().unwrap())];
            Command::Delete {
                claim,
                at: time(seconds),
                lost_rights: if is_allowed { Vec::new() } else { lost() },
            }
        }),
        1 => (claims, 0..500_i64).prop_map(|(claim, seconds)| Command::Remove {
            claim,
            at: time(seconds),
        }),
        2 => any_queue_command(),
    ]
}

fn any_queue_command() -> impl Strategy<Value = Command> {
    let names = prop_oneof!["q", "r"];
    (names, 0..6_usize, 0..4_usize, 1..3_u16).prop_map(|(name, changes, which, deliveries)| {
        let mut revision = QueueRevision::default();
        for _ in 0..changes {
            revision = revision.next();
        }
        match which {
            0 => put_queue(&name, revision, deliveries),
            1 => delete_queue(&name, revision),
            2 => put_queue_as("billing", &name, revision),
            _ => remove_queue(&name, revision),
        }
    })
}

fn any_run() -> impl Strategy<Value = NodeId> {
    (prop_oneof!["a", "b"], 1..4_u64).prop_map(|(name, number)| node_id(&name, number))
}

fn any_node_command() -> impl Strategy<Value = Command> {
    let state = prop_oneof![
        Just(NodeState::Alive),
        Just(NodeState::Draining),
        Just(NodeState::Dead),
    ];
    prop_oneof![
        (any_run(), prop::option::of(1..4_u64), 1..3_u32).prop_map(|(id, replaces, version)| {
            Command::RegisterNode(NodeRegistration {
                protocol_version: ProtocolVersion::from_number(version),
                ..registration(id, replaces)
            })
        }),
        (any_run(), 0..4_u32, state)
            .prop_map(|(node, revision, to)| change_node(node, revision, to)),
        (any_run(), 0..4_u32).prop_map(|(node, revision)| {
            let at = time(1);
            Command::DrainNode(crate::NodeDrain { node, revision, at })
        }),
        any_run().prop_map(|node| Command::RemoveNode { node, at: time(2) }),
        (0..3_u32).prop_map(|generation| Command::Recover {
            generation,
            at: time(2),
        }),
        (1..3_u32).prop_map(|to| Command::RaiseVersion {
            to: ProtocolVersion::from_number(to),
        }),
    ]
}

/// Returns the command without the parts of a batch that had no effect, which they may have later.
fn effective_part(mut command: Command, outcome: &CommandOutcome) -> Command {
    let CommandOutcome::NewEpochs(views) = outcome else {
        return command;
    };
    let has_effect = |id: &ConsumerId| views.iter().any(|view| view.id == *id);
    match &mut command {
        Command::Reopen { claims, .. } => claims.retain(|id, _| has_effect(id)),
        Command::Move { moves } => moves.retain(|id, _| has_effect(id)),
        _ => {}
    }
    command
}

/// Creates a registry with the first incarnations of both nodes.
fn start() -> Registry {
    registry_of(&["a", "b"])
}

proptest! {
    /// Commands may come late, twice or in another order. An epoch always has one owner and one
    /// session, and is never used again. A removed session stays removed. A repeated command
    /// changes nothing.
    #[test]
    fn no_order_of_commands_breaks_ownership(commands in prop::collection::vec(any_command(), 0..60)) {
        let mut registry = start();
        let mut owners: BTreeMap<(ConsumerId, u64), (NodeId, CreationStamp)> = BTreeMap::new();
        let mut highest: BTreeMap<ConsumerId, Epoch> = BTreeMap::new();
        let mut lives: BTreeMap<ConsumerId, CreationStamp> = BTreeMap::new();
        let mut gone: Vec<CreationStamp> = Vec::new();
        for command in commands {
            registry.apply(command.clone());
            for name in ["c", "d"] {
                let id = id(name);
                let now = registry.session(&id);
                if let Some(last) = lives.get(&id).copied()
                    && now.is_none_or(|session| session.creation_stamp != last)
                {
                    gone.push(last);
                    lives.remove(&id);
                }
                let Some(session) = now else { continue };
                lives.insert(id.clone(), session.creation_stamp);
                prop_assert!(!gone.contains(&session.creation_stamp), "{command:?} brought back {session:?}");
                let highest = highest.entry(id.clone()).or_insert(session.epoch);
                prop_assert!(session.epoch >= *highest, "{command:?} lowered {session:?}");
                *highest = session.epoch;
                let claimed = (session.owner.clone(), session.creation_stamp);
                let first = owners
                    .entry((id, session.epoch.get()))
                    .or_insert_with(|| claimed.clone());
                prop_assert_eq!(&*first, &claimed);
            }
            let once = format!("{registry:?}");
            registry.apply(command);
            prop_assert_eq!(format!("{registry:?}"), once);
        }
    }

    #[test]
    fn the_same_commands_make_the_same_registry(commands in prop::collection::vec(any_command(), 0..40)) {
        let run = || {
            let mut registry = start();
            let outcomes: Vec<CommandOutcome> = commands.iter().map(|c| registry.apply(c.clone())).collect();
            let sessions: Vec<_> = registry.sessions_after(None).cloned().collect();
            (outcomes, sessions)
        };
        prop_assert_eq!(run(), run());
    }

    /// A command that took effect has no effect when it comes again, however late.
    #[test]
    fn a_command_that_comes_again_late_changes_nothing(
        commands in prop::collection::vec((any_command(), any::<prop::sample::Index>()), 1..60),
    ) {
        let mut registry = start();
        let mut effective = Vec::new();
        for (command, earlier) in commands {
            let before = registry.clone();
            let outcome = registry.apply(command.clone());
            if registry != before {
                effective.push(effective_part(command, &outcome));
            }
            if effective.is_empty() {
                continue;
            }
            let late = earlier.get(&effective);
            let before = registry.clone();
            registry.apply(late.clone());
            prop_assert_eq!(&registry, &before, "{:?} came again", late);
        }
    }

    /// An incarnation that has ended never takes part again.
    #[test]
    fn dead_is_final(commands in prop::collection::vec(any_command(), 0..80)) {
        let mut registry = start();
        let mut alive = Vec::new();
        let mut ended = Vec::new();
        for command in commands {
            registry.apply(command.clone());
            let is_dead = |registry: &Registry, id: &NodeId| registry.node_state(id) == NodeState::Dead;
            for id in &ended {
                prop_assert!(is_dead(&registry, id), "{command:?} brought {id:?} back");
            }
            alive.extend(registry.nodes().map(|node| node.id.clone()));
            ended.extend(alive.extract_if(.., |id| is_dead(&registry, id)));
        }
    }

    /// The index by owner matches the sessions, also after encoding and decoding.
    #[test]
    fn the_sessions_of_a_node_are_those_that_name_it(commands in prop::collection::vec(any_command(), 0..40)) {
        let mut registry = start();
        for command in commands {
            registry.apply(command);
        }
        let text = serde_json::to_string(&registry).unwrap();
        for registry in [&registry, &serde_json::from_str(&text).unwrap()] {
            let mut by_owner: BTreeMap<NodeId, Vec<ConsumerId>> = BTreeMap::new();
            for session in registry.sessions_after(None) {
                by_owner.entry(session.owner.clone()).or_default().push(session.id.clone());
            }
            prop_assert!(registry.owners().eq(by_owner.keys()));
            for (owner, ids) in by_owner {
                prop_assert_eq!(registry.owned_count(&owner), ids.len());
                prop_assert!(registry.owned_by(&owner).map(|s| s.id.clone()).eq(ids));
            }
        }
    }
}
