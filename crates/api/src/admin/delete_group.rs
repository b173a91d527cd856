//! Deletes a consumer group that nobody uses.

use std::collections::BTreeSet;

use sluice_cluster::sessions;
use sluice_kafka::Error;
use sluice_kafka::admin::Admin;
use sluice_raft::{Command, CommandOutcome};
use sluice_types::{GroupAcl, KafkaIdentity};

use super::groups::{group_etag, group_in_path};
use super::scope::Scope;
use crate::precondition::{Precondition, precondition_failed};
use crate::prelude::*;

operation! {
    /// Deletes a group that has neither sessions nor other members, with its offsets.
    ///
    /// Its next session starts as that of a new group, by its `auto_offset_reset`.
    ///
    /// It needs the rights for the group and to read every topic in which it has offsets. The group is
    /// then no longer listed or measured, so its alerts end. On the client port, you must also see all
    /// sessions that it has had in the last 6 hours. A Kafka login without a role needs only the ACL
    /// `Delete` on the group.
    DELETE: DELETE "/api/groups/{group}" => serve_here(delete),
    effect: Delete,
    audit: DeleteGroup,
    response_type: Other,
    errors: &[KAFKA_ERRORS, &[
        GroupNotFound, GroupHasMembers, NoQuorum, OutcomeUnknown, UnsupportedByDevBroker, PreconditionFailed,
    ]],
    openapi: {
        operation_id = "deleteGroup",
        params(("group" = ApiGroupId, Path, description = "The group")),
        responses((status = 204, description = "The group is deleted")),
    }
}

struct DeletedGroup(GroupId);

impl Input for DeletedGroup {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        request.check_no_query()?;
        group_in_path(request).map(Self)
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        RequiredRights {
            group: Some(&self.0),
            group_acl: GroupAcl::Delete,
            ..RequiredRights::default()
        }
    }
}

async fn delete(
    request: &RequestContext,
    DeletedGroup(id): DeletedGroup,
) -> Result<Reply, Problem> {
    let precondition = Precondition::of(request)?;
    let scope = Scope::with_acls(request).await?;
    let admin = request.admin();
    let described = admin.describe_groups(vec![id.clone()]).await?;
    refuse_used(request.state(), &id).await?;
    let remembered = request.state().monitor.registry().remembered_group(&id);
    if described.is_empty() && remembered.is_none() && scope.group(&id).is_none() {
        let detail = format!("There is no consumer group {id}.");
        return Err(Problem::new(Code::GroupNotFound, detail));
    }
    // Such a login could delete the group with Kafka's own tool, whatever its topics are.
    let checks_topics = !request.caller().is_left_to_acls();
    if checks_topics && !scope.sees_whole_group(&id) {
        let detail = "The group has recently had a session that you may not see. Only a principal that sees all its sessions can delete it.";
        return Err(Problem::new(Code::AccessDenied, detail));
    }
    if checks_topics && let Some(remembered) = &remembered {
        let topics = Vec::from_iter(remembered.partitions.topics().keys());
        if !scope.may_delete_offsets(request.caller(), topics).await? {
            return Err(unreadable_topic());
        }
    }
    if described.is_empty() && request.caller().kafka_user().is_some() {
        // Only the node remembers the group, so no request would make Kafka check this.
        admin.require_group_acl(&id, GroupAcl::Delete).await?;
    }
    if !described.is_empty() && checks_topics {
        require_all_topics(request, &scope, &id).await?;
    }
    // Kafka's request takes no precondition, so this is the last step before it.
    check_precondition(&scope, &id, &precondition).await?;
    if !described.is_empty() {
        let deleted = admin.delete_group(id.clone()).await;
        deleted.map_err(|error| match error {
            Error::GroupHasMembers => has_members(),
            Error::KafkaTimeout => outcome_unknown(),
            error => error.into(),
        })?;
    }
    let last_pattern = request.state().monitor.registry().last_pattern(&id);
    if remembered.is_some() || last_pattern.is_some() {
        forget(request.state(), &id).await?;
    }
    let principal = request.caller().principal().map(|it| &it.name);
    request.state().monitor.note_group_deleted(&id, principal);
    Ok(Reply::no_content())
}

async fn check_precondition(
    scope: &Scope,
    id: &GroupId,
    precondition: &Precondition,
) -> Result<(), Problem> {
    if !precondition.is_given() {
        return Ok(());
    }
    let (offsets, _) = scope.offsets(id).await?;
    if precondition.holds_for(Some(&group_etag(&offsets))) {
        return Ok(());
    }
    let cause = "The offsets of the group have changed since you read them.";
    Err(precondition_failed(cause))
}

/// Kafka refuses to delete a group with members, but queues and manually assigned sessions are none.
async fn refuse_used(state: &AppState, id: &GroupId) -> Result<(), Problem> {
    let registry = state.monitor.registry();
    let caught_up = registry.catch_up().await;
    caught_up.map_err(|_| sessions::Error::NoQuorum)?;
    if state.queues.uses_group(id) {
        let detail = "This is the group of a queue. Delete the queue instead.";
        return Err(Problem::new(Code::GroupHasMembers, detail));
    }
    if !registry.list(Some(id), None, 1).is_empty() {
        return Err(has_members());
    }
    Ok(())
}

/// Without this, the group would look like one whose offsets Kafka has expired.
async fn forget(state: &AppState, id: &GroupId) -> Result<(), Problem> {
    let command = Command::ForgetGroup { group: id.clone() };
    match state.monitor.registry().propose(command).await {
        Ok(CommandOutcome::GroupForgotten) => Ok(()),
        Ok(_) => Err(has_members()),
        // Kafka may have deleted the offsets, so the error must not say that nothing has changed.
        Err(_) => Err(outcome_unknown()),
    }
}

fn has_members() -> Problem {
    let detail =
        "The group has sessions or other members. Stop them, and delete it when they have left.";
    Problem::new(Code::GroupHasMembers, detail)
}

/// Protects the offsets of others who share the group. The error must not name their topics.
async fn require_all_topics(
    request: &RequestContext,
    scope: &Scope,
    id: &GroupId,
) -> Result<(), Problem> {
    let shown = committed_topics(&request.admin(), id).await?;
    let of_node = topics_shown_to_node(request, id).await?;
    let topics = Vec::from_iter(&shown);
    if of_node.is_subset(&shown) && scope.may_delete_offsets(request.caller(), topics).await? {
        return Ok(());
    }
    Err(unreadable_topic())
}

fn unreadable_topic() -> Problem {
    let detail = "The group has offsets in a topic that you may not read. Only a principal that may read all its topics can delete it.";
    Problem::new(Code::AccessDenied, detail)
}

/// Kafka leaves out the topics that the caller's user may not describe, but deletes their offsets too.
/// Returns none if the caller has no user of its own, or if the node's may not describe the group.
async fn topics_shown_to_node(
    request: &RequestContext,
    id: &GroupId,
) -> Result<BTreeSet<TopicName>, Error> {
    if request.caller().kafka_user().is_none() {
        return Ok(BTreeSet::new());
    }
    let admin = Admin {
        identity: KafkaIdentity::NODE,
        ..request.admin()
    };
    match committed_topics(&admin, id).await {
        Err(Error::AccessDenied(_)) => Ok(BTreeSet::new()),
        topics => topics,
    }
}

async fn committed_topics(admin: &Admin<'_>, id: &GroupId) -> Result<BTreeSet<TopicName>, Error> {
    let commits = admin.committed(id.clone(), None).await?;
    Ok(commits.topics().keys().cloned().collect())
}
