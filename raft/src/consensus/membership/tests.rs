//! Tests the decisions about Raft membership, with examples and with random members.

use proptest::prelude::*;

use super::*;

fn ids(numbers: &[u64]) -> BTreeSet<RaftId> {
    numbers.iter().copied().map(RaftId::from).collect()
}

/// Returns a view of `members` members that response and have caught up. The first `voters` of them
/// vote, and member 1 is the leader.
fn view(members: u64, voters: u64) -> MembershipView {
    let member = |number: u64| ObservedMember {
        name: format!("n{number}"),
        is_caught_up: true,
        ..ObservedMember::default()
    };
    MembershipView {
        leader: RaftId::from(1),
        voters: vec![(1..=voters).map(RaftId::from).collect()],
        members: (1..=members).map(|n| (n.into(), member(n))).collect(),
        forget_after: Duration::from_secs(600),
    }
}

impl MembershipView {
    fn with(mut self, number: u64, change: impl Fn(&mut ObservedMember)) -> Self {
        change(self.members.get_mut(&number.into()).unwrap());
        self
    }

    fn dead(self, number: u64) -> Self {
        self.with(number, |member| {
            member.unreachable_for = Some(Duration::from_secs(9))
        })
    }

    fn stopping(self, number: u64) -> Self {
        self.with(number, |member| {
            member.stopping_for = Some(STOP_BEFORE_DEMOTION)
        })
    }
}

#[track_caller]
fn assert_voters(view: &MembershipView, numbers: &[u64]) {
    assert_eq!(
        next_change(view),
        Some(MembershipChange::ReplaceVoters(ids(numbers)))
    );
}

#[test]
fn a_healthy_cluster_does_not_change() {
    assert_eq!(next_change(&view(3, 3)), None);
    assert_eq!(next_change(&view(3, 3).dead(3)), None);
    assert_eq!(next_change(&MembershipView::default()), None);
}

#[test]
fn a_learner_votes_when_it_is_alive_and_has_caught_up() {
    assert_voters(&view(4, 3), &[1, 2, 3, 4]);
    let lags = view(4, 3).with(4, |member| member.is_caught_up = false);
    assert_eq!(next_change(&lags), None);
    assert_eq!(next_change(&view(4, 3).dead(4)), None);
    assert_eq!(next_change(&view(4, 3).stopping(4)), None);
}

#[test]
fn a_joint_configuration_is_completed_before_anything_else() {
    let mut joint = view(5, 3);
    joint.voters.push(ids(&[1, 2]));
    assert_voters(&joint.stopping(2), &[1, 2]);
}

#[test]
fn a_leader_stays_a_voter_when_an_unfinished_change_is_completed() {
    let mut joint = view(3, 3);
    joint.voters.push(ids(&[2, 3]));
    assert_voters(&joint, &[1, 2, 3]);
}

#[test]
fn a_stopping_voter_is_demoted_after_a_delay() {
    let just_begun = view(3, 3).with(3, |member| member.stopping_for = Some(Duration::ZERO));
    assert_eq!(next_change(&just_begun), None);
    assert_voters(&view(3, 3).stopping(3), &[1, 2]);
    assert_voters(&view(5, 5).stopping(4).stopping(5), &[1, 2, 3]);
}

#[test]
fn a_stopping_leader_stays_a_voter() {
    assert_eq!(next_change(&view(3, 3).stopping(1)), None);
    let two_stop = view(3, 3).stopping(1).stopping(2);
    assert_eq!(next_change(&two_stop), None);
    let leader = RaftId::from(3);
    assert_voters(&MembershipView { leader, ..two_stop }, &[3]);
}

#[test]
fn stopping_all_nodes_changes_nothing() {
    let all = view(3, 3).stopping(1).stopping(2).stopping(3);
    assert_eq!(next_change(&all), None);
    let rest = view(5, 5).dead(4).dead(5).stopping(1).stopping(2);
    assert_eq!(next_change(&rest.stopping(3)), None);
}

#[test]
fn a_live_learner_takes_over_from_voters_that_all_stop() {
    assert_voters(&view(2, 1).stopping(1), &[1, 2]);
    let both_stop = view(3, 2).stopping(1).stopping(2);
    assert_voters(&both_stop, &[1, 2, 3]);
    let joined = MembershipView {
        voters: vec![ids(&[1, 2, 3])],
        ..both_stop
    };
    assert_eq!(next_change(&joined), None, "the leader stops");
    let leader = RaftId::from(3);
    assert_voters(&MembershipView { leader, ..joined }, &[3]);
    // If all stop, nothing changes: the same voters come back.
    assert_eq!(next_change(&view(2, 1).stopping(1).stopping(2)), None);
}

#[test]
fn dead_voters_are_removed_with_a_stopping_one_if_that_keeps_a_majority() {
    // The voters 1, 2 and 4 remain. 4 is dead, but 1 and 2 are a majority.
    assert_voters(&view(4, 4).dead(4).stopping(3), &[1, 2, 4]);
    // Of 1, 2, 4 and 5, two would be dead: no majority.
    assert_voters(&view(5, 5).dead(4).dead(5).stopping(3), &[1, 2]);
    assert_eq!(
        next_change(&view(5, 5).dead(3).dead(4).dead(5).stopping(2)),
        None
    );
}

#[test]
fn a_new_volume_takes_the_place_of_the_old_in_one_change() {
    let replaced = view(4, 3)
        .dead(3)
        .with(4, |member| member.name = "n3".to_owned());
    assert_voters(&replaced, &[1, 2, 4]);
    let mut after = replaced;
    after.voters = vec![ids(&[1, 2, 4])];
    assert_eq!(
        next_change(&after),
        Some(MembershipChange::RemoveLearner(RaftId::from(3)))
    );
    // Two running nodes that have the same name by mistake do not remove each other.
    let both = view(4, 4).with(4, |member| member.name = "n3".to_owned());
    assert_eq!(next_change(&both), None);
}

#[test]
fn a_silent_voter_without_a_node_is_removed() {
    let removed =
        |number| move |view: MembershipView| view.with(number, |seen| seen.is_node_removed = true);
    assert_voters(&removed(3)(view(4, 4).dead(3)), &[1, 2, 4]);
    // The member responds, or has not been silent for long: it is about to register.
    assert_eq!(next_change(&removed(3)(view(4, 4))), None);
    let begins = view(4, 4).with(3, |member| {
        member.unreachable_for = Some(Duration::from_secs(1))
    });
    assert_eq!(next_change(&removed(3)(begins)), None);
    // No majority runs, so nothing can be changed.
    assert_eq!(next_change(&removed(3)(view(3, 3).dead(2).dead(3))), None);
}

#[test]
fn a_learner_that_stays_silent_is_removed() {
    let away = |seconds| {
        view(4, 3).with(4, move |member| {
            member.unreachable_for = Some(Duration::from_secs(seconds));
        })
    };
    assert_eq!(next_change(&away(599)), None);
    assert_eq!(
        next_change(&away(600)),
        Some(MembershipChange::RemoveLearner(RaftId::from(4)))
    );
    let voter = view(3, 3).with(3, |member| {
        member.unreachable_for = Some(Duration::from_secs(9999))
    });
    assert_eq!(next_change(&voter), None);
}

fn any_view() -> impl Strategy<Value = MembershipView> {
    let member = (
        0..8_u64,
        prop::option::weighted(0.3, 0..1000_u64),
        any::<bool>(),
        prop::option::weighted(0.3, 0..3_u64),
        any::<bool>(),
    );
    let member =
        member.prop_map(
            |(name, away, is_caught_up, stopping, is_node_removed)| ObservedMember {
                name: format!("n{name}"),
                unreachable_for: away.map(Duration::from_secs),
                is_caught_up,
                stopping_for: stopping.map(Duration::from_secs),
                is_node_removed,
            },
        );
    (prop::collection::vec(member, 1..8), 1..8_usize).prop_map(|(members, voters)| {
        let voters = 1..=voters.min(members.len()) as u64;
        let members = (1..).map(RaftId::from).zip(members);
        let mut view = MembershipView {
            leader: RaftId::from(1),
            voters: vec![voters.map(RaftId::from).collect()],
            members: members.collect(),
            forget_after: Duration::from_secs(600),
        };
        // The leader always reaches itself.
        if let Some(leader) = view.members.get_mut(&view.leader) {
            leader.unreachable_for = None;
            leader.is_caught_up = true;
        }
        view
    })
}

proptest! {
    #[test]
    fn no_change_loses_the_majority(view in any_view()) {
        let mut view = view;
        // After some changes, there must be nothing left to change.
        for _ in 0..20 {
            match next_change(&view) {
                None => return Ok(()),
                Some(MembershipChange::RemoveLearner(id)) => {
                    prop_assert!(!view.voters[0].contains(&id));
                    view.members.remove(&id);
                }
                Some(MembershipChange::ReplaceVoters(voters)) => {
                    let alive = |id| view.member_is(id, ObservedMember::is_alive);
                    let can_vote = |id| view.member_is(id, ObservedMember::can_vote);
                    prop_assert!(has_majority(&view.voters[0], alive));
                    prop_assert!(has_majority(&voters, alive));
                    let mut joined = voters.difference(&view.voters[0]);
                    let only_grows = voters.is_superset(&view.voters[0])
                        && joined.all(|id| can_vote(*id));
                    prop_assert!(has_majority(&voters, can_vote) || only_grows);
                    prop_assert!(voters.contains(&view.leader));
                    view.voters = vec![voters];
                }
            }
        }
        prop_assert!(false, "the changes never end: {view:?}");
    }
}
