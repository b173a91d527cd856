//! Tests which nodes are excluded while some or all of them do not reach Kafka.

use nodes::TestNodes;

use super::*;
use crate::CommandOutcome;
use crate::agent::KafkaContact::{Lost, New, Stable, Unsteady};
use crate::registry::tests::create_on;

/// Sets the contact of each node, and checks that the exclusions become and stay as expected.
async fn assert_excluded(nodes: &TestNodes, steps: &[(usize, KafkaContact, bool)]) {
    for (number, contact, _) in steps {
        *nodes.process(*number).heartbeat_source.kafka_contact.lock() = *contact;
    }
    let is_as_expected = || {
        steps.iter().all(|&(number, _, expected)| {
            let known = nodes
                .registry(number)
                .node(&nodes.process(number).node().name);
            let decided = *nodes.agent(number).watch_exclusion().borrow();
            decided == expected && known.unwrap().is_excluded == expected
        })
    };
    eventually(&format!("{steps:?}"), || async {
        is_as_expected().then_some(())
    })
    .await;
    let check = || assert!(is_as_expected(), "{steps:?}");
    always(Duration::from_secs(1), check).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_is_excluded_only_while_another_one_can_do_its_work() {
    let mut nodes = TestNodes::of(3).await;
    let leader = nodes.leader().await;
    let [a, b] = [1, 2].map(|n| (leader + n) % 3);
    // Kafka comes back for one node after the other.
    assert_excluded(
        &nodes,
        &[(leader, Lost, false), (a, Unsteady, false), (b, New, false)],
    )
    .await;
    // Two of three nodes are without it, and one of them leads.
    assert_excluded(
        &nodes,
        &[(leader, Lost, true), (a, Lost, true), (b, Stable, false)],
    )
    .await;
    let refused = create_on(nodes.process(a).node(), "c", 1);
    let refused = nodes.registry(a).propose(refused).await;
    assert_eq!(refused, Ok(CommandOutcome::NodeNotAlive));
    // Nothing changes while no node has it for long.
    assert_excluded(
        &nodes,
        &[(leader, Lost, true), (a, Unsteady, true), (b, Lost, false)],
    )
    .await;
    assert_excluded(
        &nodes,
        &[(leader, Lost, true), (a, Stable, false), (b, Lost, true)],
    )
    .await;
    // The last working node is lost. At least one other must be ready then.
    nodes.crash(a).await;
    eventually("a node that is not excluded", || async {
        let all = nodes.registry(b).nodes();
        let working = all.iter().filter(|node| node.accepts_work());
        let names: Vec<_> = working.map(|node| node.id.name.to_string()).collect();
        (!names.is_empty() && !names.contains(&format!("n{a}"))).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_returns_without_kafka_is_excluded_from_its_registration_on() {
    let nodes = TestNodes::of(3).await;
    let leader = nodes.leader().await;
    let silent = (leader + 1) % 3;
    assert_excluded(&nodes, &[(leader, Stable, false)]).await;
    let before = nodes.process(silent).node();
    nodes.cut_off(&[silent]);
    *nodes.process(silent).heartbeat_source.kafka_contact.lock() = Unsteady;
    nodes.wait_until_dead(leader, &before).await;

    nodes.network.heal();

    let returned = eventually("the node is registered again", || async {
        nodes.agent(silent).renew_incarnation();
        let known = nodes.registry(leader).node(&before.name);
        known.filter(|known| known.id != before)
    })
    .await;
    assert!(returned.is_excluded);
    assert_eq!(returned.revision, 0);
}

/// With one thread, the new process does nothing before the test has set its contact.
#[tokio::test]
async fn a_restart_does_not_end_an_exclusion_while_no_node_is_known_to_reach_kafka() {
    let mut nodes = TestNodes::of(3).await;
    let leader = nodes.leader().await;
    let excluded = (leader + 1) % 3;
    assert_excluded(&nodes, &[(leader, Stable, false), (excluded, Lost, true)]).await;
    assert_excluded(&nodes, &[(leader, New, false), (excluded, Lost, true)]).await;
    let before = nodes.process(excluded).node();

    nodes.restart(excluded);
    let contact = &nodes.process(excluded).heartbeat_source.kafka_contact;
    *contact.lock() = Lost;

    let restarted = eventually("the node is registered again", || async {
        let known = nodes.registry(leader).node(&before.name);
        known.filter(|known| known.id != before)
    })
    .await;
    assert!(restarted.is_excluded);
}
