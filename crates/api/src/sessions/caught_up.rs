//! Tells a job when it can end. An empty poll does not: another member can hold partitions with records, for
//! example the session of a run that was killed.

use bytes::Bytes;
use sluice_actors::{PollResponse, SessionError, SnapshotState};
use sluice_kafka::admin::Admin;
use sluice_kafka::{Error, LagRequest};
use sluice_types::AssignmentMode;

use super::ToSession;
use crate::prelude::*;

/// Adds the member `caught_up` to the response of a poll.
pub(super) async fn add_caught_up(
    here: &Here<'_, ToSession>,
    response: &mut PollResponse,
) -> Result<(), Problem> {
    // A client that ends on `true` must not hold records that it has not committed.
    let caught_up = response.record_count == 0 && is_caught_up(here).await?;
    if let Some(first) = response.body.first_mut() {
        *first = first.slice(1..);
    }
    let start = format!("{{\"caught_up\":{caught_up},");
    response.body.insert(0, Bytes::from(start));
    Ok(())
}

async fn is_caught_up(here: &Here<'_, ToSession>) -> Result<bool, Problem> {
    let deadline = here.call.times.step_deadline(RequestStep::CheckCaughtUp);
    let session = here.target.handle().snapshot(deadline).await?;
    if session.state != SnapshotState::Running {
        return Ok(false);
    }
    let spec = session.spec;
    let caller = here.call.caller();
    // A selector leaves a deleted topic out by itself. Otherwise the job would never end.
    let follows_topics = spec.options.selector.is_some();
    let (topics, counts_uncommitted) = match session.mode {
        // The session finds a new topic only some seconds later.
        AssignmentMode::Subscribed if follows_topics => {
            let ownership = &here.node.ownership;
            match ownership
                .select_topics(spec.clone(), caller, deadline)
                .await
            {
                Ok(selected) => (selected.topics, true),
                Err(SessionError::Kafka(error)) if is_temporary(&error) => return Ok(false),
                Err(error) => return Err(error.into()),
            }
        }
        AssignmentMode::Subscribed => (spec.topics, true),
        // The other partitions may be of no interest to the group.
        AssignmentMode::Assigned { partitions, .. } => {
            (partitions.topics().keys().cloned().collect(), false)
        }
    };
    let request = LagRequest {
        group: spec.group_id,
        topics,
        positions: session.positions,
        counts_uncommitted,
    };
    let admin = Admin {
        kafka: &here.node.kafka,
        identity: caller.kafka_identity(),
        deadline,
    };
    match here.node.guarded.group_lag(caller, &admin, request).await {
        Ok(lag) => Ok(lag == 0),
        Err(error) if is_temporary(&error) => Ok(false),
        Err(Error::TopicNotFound(_)) if follows_topics => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Returns whether the next poll can ask again.
fn is_temporary(error: &Error) -> bool {
    matches!(
        error,
        Error::KafkaTimeout | Error::KafkaUnavailable(_) | Error::LimitReached(_)
    )
}
