//! Collects the state of all parts of a node for its monitor.

use std::sync::Arc;

use sluice_calls::peer::Forward;
use sluice_calls::problem::Code;
use sluice_http::state::AppState;
use sluice_http::tls::TlsMetrics;
use sluice_monitor::{NodeSnapshot, RequestErrors};
use sluice_raft::NodeState;

use super::connections::ConnectionMetrics;

/// Lets the monitor take snapshots for as long as the node runs.
pub(super) fn connect(state: &Arc<AppState>, ports: ConnectionMetrics, tls: TlsMetrics) {
    // The state owns the monitor.
    let node = Arc::downgrade(state);
    state.monitor.set_snapshot_source(move || {
        let snapshot = node.upgrade().map(|state| take(&state, &ports, &tls));
        snapshot.unwrap_or_default()
    });
}

fn take(state: &AppState, ports: &ConnectionMetrics, tls: &TlsMetrics) -> NodeSnapshot {
    let membership = state.member.membership();
    let cluster = membership.map(|member| member.agent.cluster_condition());
    let mut unreachable = state.monitor.registry().nodes();
    unreachable
        .retain(|node| node.state != NodeState::Dead && state.peers.is_unreachable(&node.id));
    let kafka_expiries = state.kafka_credentials.expiries().into_iter();
    let rejected_for_kafka = state.kafka_credentials.rejected();
    NodeSnapshot {
        cluster: cluster.unwrap_or_default(),
        producers: state.guarded.producer_totals(),
        sessions: state.sessions.totals(),
        errors: request_errors(state),
        unreachable_nodes: unreachable.into_iter().map(|node| node.id.name).collect(),
        is_kafka_unreachable: !state.node_health.reaches_kafka(),
        fenced_brokers: state.kafka.fenced_brokers(),
        delivered_messages: state.queues.metrics().delivered_messages(),
        failing_pushes: state.pushers.failing_queues(),
        streamed_records: state.streams.sent_records(),
        streams_catching_up: state.guarded.streams_catching_up(),
        used_capacity: state.ownership.used_ratio(),
        used_connections: ports.used_ratio(),
        used_streams: state.streams.used_ratio(),
        is_access_file_rejected: state.access.is_file_rejected(),
        unreachable_issuers: state.access.unreachable_issuers(),
        dropped_audit_lines: state.access.audit.dropped_lines(),
        certificate_expiry: tls.expiry_by_port(),
        rejected_certificates: tls.ports_with_rejected_files(),
        kafka_certificate_expiry: kafka_expiries
            .map(|(owner, expiry)| (owner.to_string(), expiry))
            .collect(),
        rejected_kafka_credentials: rejected_for_kafka.iter().map(ToString::to_string).collect(),
    }
}

fn request_errors(state: &AppState) -> RequestErrors {
    let by_code = state.http_metrics.errors_by_code();
    let count = |codes: &[Code]| -> u64 {
        codes
            .iter()
            .filter_map(|code| by_code.get(code.info().code))
            .sum()
    };
    RequestErrors {
        kafka_unavailable: count(&[Code::KafkaUnavailable]),
        refused_joins: count(&[Code::GroupJoinRefused, Code::InconsistentGroupProtocol]),
        at_limits: count(&[
            Code::Overloaded,
            Code::TooManySessions,
            Code::TooManyStreams,
        ]),
        unauthorized: count(&[Code::Unauthorized]),
        internal: state.http_metrics.internal_errors(),
        by_code,
    }
}
