//! Provides sessions for unit tests. The cluster's simulation tests this module as a whole.

use std::time::Duration;

use sluice_raft::{PartitionCounts, Session, SessionState};
use sluice_types::{
    AssignmentMode, AssignmentStrategy, CreationStamp, Epoch, Format, Incarnation, IsolationLevel,
    NodeId, OffsetReset, PartitionMap, SeekSeq, SessionSpec, Timestamp,
};

/// Returns the specification of a session that reads these topics in the group `g`.
pub(super) fn spec(topics: &[&str]) -> SessionSpec {
    SessionSpec {
        principal: None,
        kafka_user: None,
        group_id: "g".parse().unwrap(),
        topics: topics.iter().map(|t| t.parse().unwrap()).collect(),
        auto_offset_reset: OffsetReset::Latest,
        session_timeout: Duration::from_secs(30),
        auto_commit: false,
        auto_commit_interval: Duration::from_secs(5),
        isolation_level: IsolationLevel::ReadCommitted,
        key_format: Format::String,
        value_format: Format::String,
        assignment_strategy: AssignmentStrategy::CooperativeSticky,
        client_id: "sluice".to_owned(),
        options: Default::default(),
    }
}

/// Returns a session that reads `orders`, as the registry stores it.
pub(super) fn new_session(created_at: Timestamp) -> Session {
    Session {
        id: "c".parse().unwrap(),
        creation_stamp: CreationStamp::from_number(1),
        spec: spec(&["orders"]),
        owner: NodeId {
            name: "n".parse().unwrap(),
            incarnation: Incarnation::from_number(1),
        },
        epoch: Epoch::FIRST,
        state: SessionState::Active,
        mode: AssignmentMode::Subscribed,
        seek_seq: SeekSeq::NONE,
        start_overrides: PartitionMap::new(),
        initial_partition_counts: PartitionCounts::default(),
        known_topics: Default::default(),
        created_at,
        handover: None,
    }
}
