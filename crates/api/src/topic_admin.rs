//! Decides who creates and deletes topics, for all APIs that can.

use sluice_kafka::admin::Admin;

use crate::prelude::*;

/// Returns what creates or deletes this topic.
///
/// # Errors
/// If the caller does not have the right. If no rules are enforced that could give it, and the
/// configuration does not give it to everybody. For Kafka's own topics.
pub(crate) fn topic_admin<'a>(
    request: &'a RequestContext,
    topic: &TopicName,
) -> Result<Admin<'a>, Problem> {
    let caller = request.caller();
    let settings = &request.state().config.access;
    let required = RequiredRights {
        manage_topic: Some(topic),
        ..RequiredRights::default()
    };
    if !caller.has_rights(&required) {
        return Err(Problem::internal(
            "the required rights of a request leave out the topic that it manages",
        ));
    }
    let detail = if !caller.has_enforced_rules() && !settings.anyone_manages_topics {
        "Nobody may create or delete topics here: give a role the right manage_topics, or set access.anyone_manages_topics."
    } else if topic.is_internal() {
        "Topics whose names begin with __ or with kafka.internal_topic_prefix are internal, and cannot be created or deleted."
    } else {
        return Ok(request.admin());
    };
    Err(Problem::new(Code::TopicManagementDisabled, detail))
}
