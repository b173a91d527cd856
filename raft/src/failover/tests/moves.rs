//! Tests which node gets the sessions of ended nodes, and when.

use super::*;

#[test]
fn a_process_that_is_gone_is_replaced_at_once_where_kafka_fences() {
    let mut cluster = FailoverCluster::new();
    cluster.apply(create_on(node("a"), "g", 1));
    cluster.crash(&node("a"));
    let took = cluster.time_until(|registry| *owner(registry, "g") != node("a"));
    assert!(took <= ms(100), "{took:?}");
    assert!(is_dead(&cluster.registry, "a"));
}

#[test]
fn an_assigned_session_waits_for_the_last_lease_whatever_a_probe_says() {
    let mut cluster = FailoverCluster::new();
    cluster.apply(create_on(node("a"), "m", 1));
    cluster.apply(make_assigned("m", 1));
    // The last heartbeat was at 100 s, and a quorum was asked at that time: the lease ends at
    // 103 s.
    cluster.crash(&node("a"));
    let end = boot_instant(103_050);
    assert_eq!(cluster.liveness.lease_end(&node("a")), end);
    cluster.time_until(|registry| is_dead(registry, "a"));
    cluster.time_until(|registry| *owner(registry, "m") != node("a"));
    assert_eq!(cluster.instant(), end);
}

#[test]
fn a_restarted_node_gets_its_group_sessions_back_at_once_and_assigned_ones_after_the_old_lease() {
    let mut cluster = FailoverCluster::new();
    for (stamp, name) in ["g", "h", "m"].into_iter().enumerate() {
        cluster.apply(create_on(node("a"), name, stamp as u64));
    }
    cluster.apply(make_assigned("m", 1));
    let restarted = cluster.restart("a", 2);
    let took = cluster.time_until(|registry| registry.owned_count(&node_id("a", 2)) == 2);
    assert_eq!(took, ms(50));
    assert_eq!(*cluster.owner("m"), node("a"));
    cluster.time_until(|registry| *owner(registry, "m") == restarted);
    assert_eq!(cluster.instant(), boot_instant(103_050));
}

#[test]
fn a_restarted_node_that_is_not_ready_does_not_get_them() {
    let mut cluster = FailoverCluster::new();
    cluster.apply(create_on(node("a"), "g", 1));
    let restarted = cluster.restart("a", 2);
    cluster.unready.insert(restarted.clone());
    let now = cluster.instant();
    let registry = &cluster.registry;
    cluster
        .liveness
        .handle_heartbeat(registry, &restarted, false, now);
    cluster.time_until(|registry| *owner(registry, "g") == node("b"));
}

#[test]
fn without_any_node_that_reaches_kafka_sessions_have_owners_all_the_same() {
    let mut cluster = FailoverCluster::new();
    cluster.apply(create_on(node("a"), "g", 1));
    cluster.unready = [node("l"), node("b")].into();
    cluster.crash(&node("a"));
    cluster.time_until(|registry| *owner(registry, "g") != node("a"));
}

#[test]
fn a_session_being_deleted_finds_somebody_to_leave_its_group() {
    let mut cluster = FailoverCluster::new();
    cluster.apply(create_on(node("a"), "g", 1));
    cluster.apply(delete_of("g", 1));
    cluster.crash(&node("a"));
    cluster.time_until(|registry| *owner(registry, "g") != node("a"));
}

#[test]
fn sessions_with_waiting_requests_go_first_and_the_rate_is_bounded() {
    let mut cluster = FailoverCluster::new();
    for number in 0..90 {
        cluster.apply(create_on(node("a"), &format!("s{number:02}"), number));
    }
    cluster.awaited_sessions = [id("s77"), id("s88")].into();
    cluster.planner = FailoverPlanner::new(FailoverRate {
        max_per_node: 5,
        interval: ms(100),
    });
    cluster.crash(&node("a"));
    let mut batches = Vec::new();
    let start = cluster.now;
    let mut times = Vec::new();
    while cluster.registry.owned_count(&node("a")) > 0 {
        let plan = cluster.step();
        cluster.execute(&plan);
        if !plan.moves.is_empty() {
            times.push(cluster.now - start);
            batches.push(plan.moves);
        }
    }
    assert!(batches[0].contains_key(&id("s77")) && batches[0].contains_key(&id("s88")));
    for (index, batch) in batches.iter().enumerate() {
        for taker in ["l", "b"] {
            let given = batch.values().filter(|m| m.to == node(taker)).count();
            assert_eq!(given, 5, "batch {index} to {taker}");
        }
    }
    assert!(
        times.windows(2).all(|pair| pair[1] - pair[0] == 100),
        "{times:?}"
    );
    assert_eq!(batches.len(), 9);
}

#[test]
fn the_planner_asks_to_be_woken_when_there_may_be_more_to_do() {
    let mut cluster = FailoverCluster::new();
    let silent_at = cluster.instant() + ms(5_000);
    assert_eq!(cluster.plan().next_check_at, Some(silent_at));
    cluster.apply(create_on(node("a"), "m", 1));
    cluster.apply(make_assigned("m", 1));
    cluster.crash(&node("a"));
    let plan = cluster.plan();
    cluster.execute(&plan);
    assert_eq!(
        cluster.plan().next_check_at,
        Some(cluster.liveness.lease_end(&node("a")))
    );
}

#[test]
fn a_plan_moves_only_what_nobody_has_moved_meanwhile() {
    let mut cluster = FailoverCluster::new();
    cluster.apply(create_on(node("a"), "g", 1));
    cluster.crash(&node("a"));
    let plan = cluster.step();
    cluster.execute(&plan);
    let plan = cluster.step();
    let expected = Move {
        epoch: claim("g", 1).epoch,
        assignment_revision: 0,
        to: node("b"),
        handover: None,
    };
    assert_eq!(plan.moves, BTreeMap::from([(id("g"), expected)]));
    cluster.apply(move_to(node("l"), &[claim("g", 1)], None));
    cluster.execute(&plan);
    assert_eq!(*cluster.owner("g"), node("l"));
}
