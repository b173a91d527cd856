//! Serves the probes on both ports: `/livez` and `/readyz`.

use std::time::Duration;

use sluice_api_types::access::ApiAccessMode;
use sluice_api_types::health::{ComponentStatus, LivezResponse, ReadyzResponse};
use sluice_calls::problem::{node_excluded, shutting_down};
use sluice_cluster::{Absence, RaftMembership};

use crate::prelude::*;

/// How long a thread may make no progress before the probes fail.
const MAX_BLOCKED_TIME: Duration = Duration::from_secs(4);

pub(crate) static API: ApiDefinition = ApiDefinition::new(
    &[PortKind::Client, PortKind::Admin],
    "health",
    &[&LIVEZ, &READYZ],
);

operation! {
    /// Reports that the process works.
    ///
    /// This does not depend on Kafka, on other nodes or on the load. The response is 503
    /// `thread_blocked` while a thread makes no progress.
    LIVEZ: GET "/livez" => serve_here(livez),
    access: Public,
    errors: &[&[ThreadBlocked]],
    openapi: {
        operation_id = "livez",
        responses((status = 200, description = "The process works", body = LivezResponse)),
    }
}

async fn livez(request: &RequestContext, _: NoParameters) -> Result<Reply, Problem> {
    check_threads(request.state())?;
    let node = request.state().config.cluster.node_name.to_string();
    Reply::json(&LivezResponse { node, status: "ok" })
}

operation! {
    /// Reports whether the node accepts requests.
    ///
    /// The response is 200 from when the node has joined its cluster until it begins to stop. It is
    /// 503 `volume_nearly_full` while the volume of the cluster's registry has too little space, 503
    /// `node_name_taken` while another running node has the same name, 503 `thread_blocked`
    /// while a thread makes no progress, 503 `volume_of_former_cluster` if the peers
    /// refuse that volume, 503 `node_excluded` while other nodes reach Kafka and this one does not, and
    /// 503 `node_lagging` while its copy of the cluster's registry falls behind the others. It is
    /// 503 `no_quorum` while the node reaches neither Kafka nor a majority, and after it was
    /// declared dead until it has joined again.
    ///
    /// `access` says whether the node has access rules, and whether it enforces them.
    ///
    /// A fault that all nodes have at the same time, for example that Kafka cannot be reached, is otherwise
    /// only reported in the body: the node stays ready.
    READYZ: GET "/readyz" => serve_here(readyz),
    access: Public,
    errors: &[&[NoQuorum, NodeNameTaken, NodeExcluded, NodeLagging, VolumeOfFormerCluster, VolumeNearlyFull, ThreadBlocked, ShuttingDown]],
    openapi: {
        operation_id = "readyz",
        responses((status = 200, description = "The node accepts requests", body = ReadyzResponse)),
    }
}

async fn readyz(request: &RequestContext, _: NoParameters) -> Result<Reply, Problem> {
    let state = request.state();
    let readiness = check_readiness(state).await;
    state.readiness.log_change(readiness.as_ref().err());
    let error_code = readiness
        .as_ref()
        .err()
        .map(|problem| problem.code.info().code);
    state.monitor.note_probe(error_code);
    match readiness {
        Ok(ready) => Reply::json(&ready),
        Err(problem) => Ok(Reply::problem(&problem, API.dialect)),
    }
}

/// Returns the response of a node that is ready, or the reason why it is not.
async fn check_readiness(state: &AppState) -> Result<ReadyzResponse, Problem> {
    if state.tasks.is_shutting_down() {
        return Err(shutting_down());
    }
    let agent = state.member.membership().map(|member| &member.agent);
    if let Some(holder) = agent.and_then(|agent| agent.status().name_taken_by) {
        return Err(Problem::new(
            Code::NodeNameTaken,
            "Another running node of the cluster has this node's name: give each node its own cluster.node_name.",
        )
        .with("node", state.config.cluster.node_name.as_str())
        .with("address", holder.as_str()));
    }
    if !*state.member.has_joined().borrow() {
        let membership = state.member.membership();
        if membership.is_some_and(|it| it.consensus.has_former_volume()) {
            return Err(Problem::new(
                Code::VolumeOfFormerCluster,
                "The volume of cluster.data_dir belongs to a former cluster, so the peers refuse this node: give it an empty volume.",
            ));
        }
        return Err(Problem::new(
            Code::NoQuorum,
            "The node has not joined its cluster since it started: wait, or check its log, which has the responses of the other nodes.",
        ));
    }
    if state.member.is_excluded() {
        return Err(node_excluded());
    }
    // A blocked thread comes first, because it is the cause if the node has declared itself dead.
    check_threads(state)?;
    if let Some(absence) = state.member.absence(state.node_health.reaches_kafka()) {
        return Err(absence_problem(absence));
    }
    if let Some(membership) = state.member.membership() {
        check_disk_space(membership, state.config.cluster.min_free_bytes).await?;
    }
    // This is the last known state. A probe waits for about a second, and Kafka may take longer to
    // respond.
    let kafka = component_status(state.node_health.reaches_kafka());
    let membership = state.member.membership();
    Ok(ReadyzResponse {
        access: ApiAccessMode(state.access.mode()),
        kafka,
        leader: membership.map(|member| component_status(member.agent.has_leader())),
        lease: membership.map(|_| component_status(!state.identity.remaining_lease().is_zero())),
        node: state.config.cluster.node_name.to_string(),
        registry: ComponentStatus::Ok,
        status: "ready".to_owned(),
    })
}

fn absence_problem(absence: Absence) -> Problem {
    match absence {
        Absence::Lagging => Problem::new(
            Code::NodeLagging,
            "This node's copy of the cluster's registry does not get what the other nodes commit: check its volume, and the network from the leader to its internal port.",
        ),
        Absence::DeclaredDead => Problem::new(
            Code::NoQuorum,
            "The node was declared dead, and has not joined its cluster again: wait, or check the network to the other nodes.",
        ),
        Absence::CutOff => Problem::new(
            Code::NoQuorum,
            "The node reaches neither Kafka nor a majority of its cluster: check its network.",
        ),
    }
}

fn check_threads(state: &AppState) -> Result<(), Problem> {
    let health = &state.node_health;
    let threads = if health.client_threads.blocked_for() >= MAX_BLOCKED_TIME {
        "the client port"
    } else if health.owner_threads.blocked_for() >= MAX_BLOCKED_TIME {
        "queues or other nodes"
    } else {
        return Ok(());
    };
    let detail =
        format!("A thread that serves {threads} is blocked: if this lasts, restart the node.");
    Err(Problem::new(Code::ThreadBlocked, detail))
}

/// Returns an error before the volume is full, because a node that can no longer write to it exits.
async fn check_disk_space(membership: &RaftMembership, min_free_bytes: u64) -> Result<(), Problem> {
    match membership.consensus.disk_space().await {
        Ok(space) if space.free_bytes < space.needed_bytes.max(min_free_bytes) => {
            Err(Problem::new(
                Code::VolumeNearlyFull,
                "The volume of cluster.data_dir is nearly full: free space on it, or enlarge it.",
            )
            .with("free_bytes", space.free_bytes)
            .with("needed_bytes", space.needed_bytes.max(min_free_bytes)))
        }
        // If the volume cannot be checked, the next write reports the problem.
        Ok(_) | Err(_) => Ok(()),
    }
}

fn component_status(is_ok: bool) -> ComponentStatus {
    if is_ok {
        ComponentStatus::Ok
    } else {
        ComponentStatus::Degraded
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[actix_web::test]
    async fn readyz_reports_the_last_known_state_of_kafka() {
        let state = AppState::for_tests();
        let kafka_status = async || serde_json::json!(check_readiness(&state).await.unwrap().kafka);
        assert_eq!(kafka_status().await, "degraded");
        // A new check would fail, because there is no broker.
        state.node_health.record_check(Ok(()), "localhost:9092");
        assert_eq!(kafka_status().await, "ok");
    }
}
