//! Every request passes [`admit`] before it has an effect, whether it comes from a client or from
//! another node. With one step for both ports, an owner cannot forget a check of the entry node.

use std::ops::Deref;

use sluice_access_rules::{Caller, RequiredRights};
use sluice_kafka::admin::Admin;
use sluice_services::Services;
use sluice_types::{ConsumerId, Limit};

use crate::overload::Gate;
use crate::problem::{Problem, invalid_field};
use crate::{
    Addressed, Call, LocalNode, OwnerCall, Recipient, RequestTimes, ServedCall, WhenBusy, Work,
};

/// A call that this node has admitted. It cannot be changed, because its rights were checked for
/// these arguments.
pub struct Admitted<C: OwnerCall>(Addressed<C>);

impl<C: OwnerCall> Deref for Admitted<C> {
    type Target = Addressed<C>;

    fn deref(&self) -> &Addressed<C> {
        &self.0
    }
}

/// What only the port of a request knows and records. The defaults are those for another node's call.
pub trait Requester {
    fn note_session(&self, id: &ConsumerId);

    /// Records for the audit log which topics and which group the request is about.
    fn note_rights(&self, _required: &RequiredRights<'_>) {}

    /// Returns the topic in the request's path, or an empty text.
    fn named_topic(&self) -> &str {
        ""
    }

    fn has_client_left(&self) -> bool {
        false
    }
}

/// A request that asks to be admitted.
pub struct Applicant<'a> {
    pub node: &'a LocalNode,
    pub requester: &'a dyn Requester,
    pub caller: &'a Caller,
    pub times: &'a RequestTimes,
    pub work: Work,
    pub required: &'a RequiredRights<'a>,
    pub session: Option<&'a ConsumerId>,
}

/// Checks the rights of a request, and waits for its turn. Returns the limit at which
/// [`Work::Continued`] is refused.
///
/// # Errors
/// If the caller may not send the request, or this node is too busy for new work.
pub async fn admit(gate: &mut Gate, applicant: &Applicant<'_>) -> Result<Option<Limit>, Problem> {
    let required = applicant.required;
    applicant.requester.note_rights(required);
    applicant.caller.check(required)?;
    refuse_reserved_topics(required)?;
    refuse_reserved_group(applicant.node, required)?;
    let refusal = gate.take_turn(applicant).await?;
    require_group_acl(applicant).await?;
    Ok(refusal)
}

/// Asks Kafka about the group or queue of a request with a Kafka login, whose rights allow every name.
async fn require_group_acl(applicant: &Applicant<'_>) -> Result<(), Problem> {
    let group = applicant.required.group_or_queue();
    let Some(group) = group.filter(|_| applicant.caller.has_kafka_login()) else {
        return Ok(());
    };
    let admin = Admin {
        kafka: &applicant.node.kafka,
        identity: applicant.caller.kafka_identity(),
        deadline: applicant.times.work_deadline,
    };
    let acl = applicant.required.group_acl;
    // Boxed, because the future would enlarge that of every request.
    Ok(Box::pin(admin.require_group_acl(group, acl)).await?)
}

/// Completes a call with this node's rules and registry, sets its time limits, and [admits](admit) it.
///
/// # Errors
/// If this node refuses the call.
pub async fn admit_call<C: ServedCall>(
    node: &LocalNode,
    requester: &dyn Requester,
    gate: &mut Gate,
    call: &mut Call<'_>,
    mut addressed: Addressed<C>,
) -> Result<Admitted<C>, Problem> {
    let Addressed { to, arguments } = &mut addressed;
    if let Some(id) = to.consumer_id() {
        requester.note_session(id);
    }
    arguments.resolve(to, node, call).await?;
    call.times.set_limit(arguments.time_limit());
    let applicant = Applicant {
        node,
        requester,
        caller: call.caller(),
        times: &call.times,
        work: arguments.work(),
        required: &arguments.required_rights(to),
        session: to.consumer_id(),
    };
    let refusal = admit(gate, &applicant).await?;
    if arguments.has_own_queue() {
        gate.leave_inconclusive();
    }
    call.routed.refusal = refusal.or(call.routed.refusal);
    Ok(Admitted(addressed))
}

/// Admits a call of a request that has had its turn. Its rights are checked like those of any call, but
/// it neither waits nor is refused because the node is busy, and it keeps its time limits.
///
/// # Errors
/// If the caller may not make the call.
pub async fn admit_further_call<C: ServedCall>(
    node: &LocalNode,
    call: &mut Call<'_>,
    addressed: Addressed<C>,
) -> Result<Admitted<C>, Problem> {
    let times = call.times;
    let mut gate = Gate::new(WhenBusy::Serve);
    let admitted = admit_call(node, &AdmittedRequest, &mut gate, call, addressed).await;
    call.times = times;
    admitted
}

/// A request that has been admitted. Its log lines already say what it is about.
struct AdmittedRequest;

impl Requester for AdmittedRequest {
    fn note_session(&self, _: &ConsumerId) {}
}

/// Hides the topics in which Sluice keeps its own data, whatever the access rules allow.
fn refuse_reserved_topics(required: &RequiredRights<'_>) -> Result<(), Problem> {
    let topics = required.read.iter().chain(&required.write).copied();
    let reserved: Vec<_> = topics
        .chain(required.manage_topic)
        .filter(|topic| topic.is_reserved())
        .cloned()
        .collect();
    if reserved.is_empty() {
        Ok(())
    } else {
        Err(sluice_kafka::Error::TopicNotFound(reserved).into())
    }
}

/// Keeps clients out of the groups of writers. A member would stop the writer.
fn refuse_reserved_group(state: &Services, required: &RequiredRights<'_>) -> Result<(), Problem> {
    let Some(group) = required
        .group
        .filter(|group| state.guarded.is_reserved_group(group))
    else {
        return Ok(());
    };
    let message = format!(
        "may not be {group}: ids that begin with kafka.transaction_prefix and `:writer:` are reserved for writers"
    );
    Err(invalid_field("group_id", message))
}
