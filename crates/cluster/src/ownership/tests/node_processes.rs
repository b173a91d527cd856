//! Tests how the process of a node is found, for data that only this process has.

use sluice_raft::NodeState;

use super::*;

#[tokio::test(start_paused = true)]
async fn the_process_of_a_dead_node_may_still_run_until_the_node_is_removed() {
    let node = node();
    let other = node.register_other_node().await;
    let find = async || {
        let ownership = &node.ownership;
        let finding = ownership.find_process(&other.name, default_deadline(), &FROM_CLIENT);
        finding.await
    };
    let owner = Owner {
        node: other.clone(),
        address: "other:7000".parse().unwrap(),
        epoch: None,
    };
    assert_eq!(find().await, Ok(Located::At(owner.clone())));
    node.change_state(&other, NodeState::Dead).await;
    assert_eq!(
        find().await,
        Ok(Located::Here(NodeProcess::DeclaredDead(owner)))
    );
    // It may have registered again, at another address.
    node.registry.set_quorum_for_tests(false);
    assert_eq!(find().await, Err(Error::NoQuorum));
    node.registry.set_quorum_for_tests(true);
    let removal = Command::RemoveNode {
        node: other.clone(),
        at: Timestamp::from_millis(2_000),
    };
    node.registry.propose(removal).await.unwrap();
    assert_eq!(find().await, Ok(Located::Here(NodeProcess::Removed)));
}
