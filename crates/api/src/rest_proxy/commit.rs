//! Commits the offsets of a consumer instance, and reads those of its group.
//!
//! | a partition that the instance | its offset is |
//! |---|---|
//! | holds | committed by the session |
//! | does not hold, and it is no member of its group | passed to Kafka, which takes it if the group is empty |
//! | does not hold, although it is a member | left to the partition's owner, and refused unless the group has it or it is a [leftover](leftovers) |

use sluice_actors::{AnsweredCommit, Commit, SessionError};
use sluice_kafka::admin::Admin;
use sluice_kafka::{AclOperation, Error as KafkaError};
use sluice_types::{Offsets, RestInstance, RestServer};

use super::errors::{Numbered, REFUSED, illegal_state};
use super::input::{Position, offsets_of, read};
use super::instances::{ToInstance, is_assigned, read_partitions, settings_of};
use crate::admin::scope::lists::readable_commits;
use crate::prelude::*;

/// The offsets of a commit. `partitions` is the form of Redpanda's proxy.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SentOffsets {
    offsets: Option<Vec<Position>>,
    partitions: Option<Vec<Position>>,
}

impl SentOffsets {
    fn to_commit(&self, settings: RestInstance) -> Result<Commit, Problem> {
        let as_sent = |positions| offsets_of(positions, Some).map(Commit::Held);
        match (&self.offsets, &self.partitions) {
            (Some(_), Some(_)) => Err(invalid_field(
                "partitions",
                "cannot be combined with offsets",
            )),
            (Some(next), None) if settings.server == RestServer::Strimzi => as_sent(next),
            // Adding 1 by mistake skips a record, and not adding it repeats one. -1 is the last record
            // of a client that has read none.
            (Some(either), None) if settings.is_server_assumed() => {
                let offset = |sent| Some(if sent == -1 { 0 } else { sent });
                offsets_of(either, offset).map(Commit::Held)
            }
            (Some(last_read), None) => {
                offsets_of(last_read, |sent| sent.checked_add(1)).map(Commit::Incremented)
            }
            (None, Some(next)) => as_sent(next),
            (None, None) => Ok(Commit::Delivered),
        }
    }
}

pub(super) async fn commit(request: &mut RequestContext) -> Result<Reply, Problem> {
    let to = ToInstance::in_path(request)?;
    let sent: SentOffsets = read(request).await?;
    Ok(match request.call_owner(to, sent).await? {
        RestServer::Confluent => Reply::new(JSON, "[]"),
        RestServer::Strimzi | RestServer::Karapace => Reply::no_content(),
    })
}

/// Commits the offsets, and returns the server that the instance imitates.
impl OwnerCall for SentOffsets {
    const NAME: &'static str = "instance/commit";
    const EFFECT: Effect = Effect::Write;
    const WHEN_BUSY: WhenBusy = WhenBusy::Acknowledge;

    type To = ToInstance;
    type Output = RestServer;

    async fn run(&self, here: Here<'_, ToInstance>) -> Result<Self::Output, Problem> {
        let session = here.target;
        let settings = settings_of(session)?;
        let what = self.to_commit(settings)?;
        let sent = match &what {
            Commit::Held(sent) | Commit::Incremented(sent) if sent.is_empty() => {
                return Ok(settings.server);
            }
            Commit::Held(sent) | Commit::Incremented(sent) => sent.clone(),
            _ => Offsets::new(),
        };
        let is_member = !is_assigned(session) && !session.handle().spec().topics.is_empty();
        let mut stored_before = None;
        if is_member && !not_held(session, sent.clone()).await?.is_empty() {
            stored_before = Some(stored_offsets(&here, &sent).await?);
        }
        let committed = commit_held(&here, what).await?;
        let mut remaining = sent.clone();
        remaining.retain(|at, _| !committed.contains(at));
        // In its own partitions, the session leaves out only what a reset or a new topic has replaced.
        let remaining = not_held(session, remaining).await?;
        if !is_member {
            if !remaining.is_empty() {
                commit_from_outside(&here, remaining).await?;
            }
            return Ok(settings.server);
        }
        let mut result = Ok(());
        if !remaining.is_empty() {
            let stored = match stored_before {
                Some(stored) => stored,
                None => stored_offsets(&here, &sent).await?,
            };
            let previous = session.handle().previous_commit();
            let leftovers = leftovers(previous, &sent, &committed, &stored);
            result = require_reached(&remaining, &stored, &leftovers);
        }
        session.handle().remember_commit(AnsweredCommit {
            offsets: sent,
            is_confirmed: result.is_ok(),
        });
        result.map(|()| settings.server)
    }
}

/// Returns those of the offsets whose partitions the session does not hold.
async fn not_held(session: &LocalSession, mut offsets: Offsets) -> Result<Offsets, Problem> {
    if !offsets.is_empty() {
        let held = session.handle().assignment().await?.assignment;
        offsets.retain(|at, _| !held.contains(at));
    }
    Ok(offsets)
}

/// Returns the group's commits in the partitions of `sent` that the caller may know of.
async fn stored_offsets(here: &Here<'_, ToInstance>, sent: &Offsets) -> Result<Offsets, Problem> {
    let group = here.target.handle().spec().group_id.clone();
    let caller = here.call.caller();
    let partitions = Some(sent.partitions());
    let stored =
        readable_commits(here.node, caller, group, partitions, here.call.deadline()).await?;
    Ok(stored.map(|_, (offset, _)| *offset))
}

/// Returns the offsets that the instance can repeat in other members' partitions.
///
/// kafka-bridge-client sends the last offset of every partition that it has ever read. Kafka would store
/// them, and so undo the commits of the partitions' owners. Refusing them would fail all its commits
/// after a rebalance. So only a new offset is refused. A client that wants to move its group back gets
/// the same refusal when it tries again, because it makes no progress in its own partitions.
fn leftovers(
    previous: AnsweredCommit,
    sent: &Offsets,
    committed: &Offsets,
    stored: &Offsets,
) -> Offsets {
    let mut own = committed.iter();
    let advances = own.any(|(at, new)| Some(new) > stored.get(&at));
    let is_repeat = previous.is_confirmed && previous.offsets == *sent && !committed.is_empty();
    if advances || is_repeat {
        previous.offsets
    } else {
        Offsets::new()
    }
}

/// Has the session commit in the partitions that it holds. Returns what it has committed.
async fn commit_held(here: &Here<'_, ToInstance>, what: Commit) -> Result<Offsets, Problem> {
    let handle = here.target.handle();
    match handle.commit(what, here.call.deadline()).await {
        Ok(committed) if committed.not_assigned.is_empty() => Ok(committed.offsets),
        // A success would confirm all offsets. Confluent's proxy reports a `CommitFailedException` with
        // this number.
        Ok(_) | Err(SessionError::Kafka(KafkaError::NotAssigned(_))) => {
            let detail = "At least one offset was not committed, because it may be from before the group's offsets were reset or the topic was created again. Poll again, and commit the records that you get then.";
            Err(illegal_state(detail).numbered(REFUSED))
        }
        Err(error @ SessionError::DeliveryUnknown) => Err(Problem::from(error).numbered(REFUSED)),
        Err(error) => Err(error.into()),
    }
}

/// Commits as a consumer does that has not joined its group. Clients reset a group in this way.
async fn commit_from_outside(here: &Here<'_, ToInstance>, offsets: Offsets) -> Result<(), Problem> {
    let caller = here.call.caller();
    let group = here.target.handle().spec().group_id.clone();
    let topics = Vec::from_iter(offsets.topics().keys().cloned());
    let filter = caller.read_filter(Filter::default(), &topics);
    caller.check(&RequiredRights::reading(&topics, &filter))?;
    let admin = admin_of(here);
    require_existing(&admin, &offsets).await?;
    let refusal = |detail| Problem::new(Code::GroupHasMembers, detail).numbered(REFUSED);
    if here.node.queues.uses_group(&group) {
        let detail = "The offsets were not committed, because this is the group of a queue. Use another group.";
        return Err(refusal(detail));
    }
    match admin.commit(group, offsets).await {
        Err(KafkaError::GroupHasMembers) => {
            let detail = "Kafka has refused the commit, because the group has members and this instance is not one of them. Stop the members first, or subscribe the instance.";
            Err(refusal(detail))
        }
        committed => Ok(committed?),
    }
}

/// Kafka would refuse only the missing partitions, which leaves the commit half done.
async fn require_existing(admin: &Admin<'_>, offsets: &Offsets) -> Result<(), KafkaError> {
    let topics = offsets.topics().keys();
    let reserved = Vec::from_iter(topics.clone().filter(|it| it.is_reserved()).cloned());
    if !reserved.is_empty() {
        return Err(KafkaError::TopicNotFound(reserved));
    }
    let mut missing = offsets.partitions();
    missing.take(&admin.partitions_for(AclOperation::Read, topics).await?);
    if missing.is_empty() {
        Ok(())
    } else {
        Err(KafkaError::PartitionNotFound(missing))
    }
}

/// Succeeds if the group has each of these offsets of other members' partitions, or has passed one that
/// is a leftover.
fn require_reached(
    offsets: &Offsets,
    stored: &Offsets,
    leftovers: &Offsets,
) -> Result<(), Problem> {
    let is_reached = |at: &TopicPartition, sent: Offset| match stored.get(at) {
        Some(offset) if leftovers.get(at) == Some(&sent) => *offset >= sent,
        Some(offset) => *offset == sent,
        None => false,
    };
    let Some((at, _)) = offsets.iter().find(|(at, sent)| !is_reached(at, **sent)) else {
        return Ok(());
    };
    let detail = format!(
        "The offset in partition {} of {} was not committed, because the instance does not hold that partition. Its owner reads the uncommitted records again. The offsets in the partitions of this instance were committed.",
        at.partition, at.topic
    );
    let refusal = Problem::new(Code::PartitionNotAssigned, detail);
    Err(refusal.numbered(REFUSED))
}

fn admin_of<'a>(here: &Here<'a, ToInstance>) -> Admin<'a> {
    Admin {
        kafka: &here.node.kafka,
        identity: here.call.caller().kafka_identity(),
        deadline: here.call.deadline(),
    }
}

pub(super) async fn committed(request: &mut RequestContext) -> Result<Reply, Problem> {
    let to = ToInstance::in_path(request)?;
    let named = read_partitions(request).await?;
    let offsets = request.call_owner(to, GetCommitted(named)).await?;
    Reply::json(&json!({"offsets": offsets}))
}

#[derive(Serialize, Deserialize)]
pub(super) struct GetCommitted(Partitions);

impl OwnerCall for GetCommitted {
    const NAME: &'static str = "instance/offsets";
    const EFFECT: Effect = Effect::Read;

    type To = ToInstance;
    type Output = Vec<Value>;

    async fn run(&self, here: Here<'_, ToInstance>) -> Result<Self::Output, Problem> {
        let group = here.target.handle().spec().group_id.clone();
        let caller = here.call.caller();
        let committed =
            readable_commits(here.node, caller, group, None, here.call.deadline()).await?;
        let offsets = self.0.iter().filter_map(|at| {
            let (offset, metadata) = committed.get(&at)?;
            Some(json!({"topic": at.topic, "partition": at.partition, "offset": offset, "metadata": metadata}))
        });
        Ok(offsets.collect())
    }
}
