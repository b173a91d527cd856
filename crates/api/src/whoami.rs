//! Tells a client who it is and what it may do: `/api/whoami`.

use std::collections::BTreeSet;

use sluice_access_rules::{Identity, Pattern, Rate, Rights, RoleList};
use sluice_api_types::access::{
    ApiAccessMode, ApiAdminRight, ApiCredentialKind, ApiPort, FilteredTopics, PrincipalLimits,
    WhoamiResponse,
};
use sluice_types::AdminRight;

use crate::prelude::*;

pub(crate) static API: ApiDefinition =
    ApiDefinition::new(&[PortKind::Client, PortKind::Admin], "access", &[&WHOAMI]);

operation! {
    /// Returns who you are for this node, and what you may do.
    ///
    /// `read`, `write`, `groups`, `view_queues`, `manage_queues`, `push_queues`, `view_schemas`, `register_schemas`,
    /// `manage_topics`, `deny` and `admin` have the entries of all your roles together, as in the access file. A `*` at the end of a name means all names that
    /// begin like this. Without access control, `principal` is `null`, and everything is allowed.
    /// With `kafka_acls_decide`, a request also needs Kafka's ACLs. A Kafka login gets `null` where they decide.
    WHOAMI: GET "/api/whoami" => serve_here(whoami),
    access: OwnIdentity,
    errors: &[],
    openapi: {
        operation_id = "whoami",
        responses((status = 200, description = "The principal and its rights", body = WhoamiResponse)),
    }
}

async fn whoami(request: &RequestContext, _: NoParameters) -> Result<Reply, Problem> {
    let state = request.state();
    let caller = request.caller();
    // No rules apply to a caller without an identity: there are none, or they are only observed and
    // the caller has no valid credential.
    let principal = caller.principal();
    let rights = caller.identity().map(Identity::rights);
    let listed = |list: RoleList, has_all_without_rules: bool| match rights {
        Some(rights) => sorted_texts(rights.patterns(list)),
        None => BTreeSet::from_iter(has_all_without_rules.then(|| "*".to_owned())),
    };
    // The rules leave a login's rights to Kafka, so they are only sure of what they forbid.
    let is_login = caller.has_kafka_login();
    let if_sure = |list: BTreeSet<String>| (!is_login || list.is_empty()).then_some(list);
    let admin = rights.map_or(Some(AdminRight::Write), Rights::admin);
    let filters = rights.into_iter().flat_map(|rights| rights.read_where());
    let read_where = filters.map(|(topics, filter)| FilteredTopics {
        filter: ApiFilter(filter.clone()),
        topics: sorted_texts(topics),
    });
    let read_where = Vec::from_iter(read_where);
    let roles = principal.iter().flat_map(|it| state.access.role_names(it));
    let manages_topics = state.config.access.anyone_manages_topics;
    let bounds = caller.topic_bounds();
    let topic_configs = match &bounds {
        Some(bounds) => sorted_texts(bounds.configs.iter()),
        None => BTreeSet::from(["*".to_owned()]),
    };
    Reply::json(&WhoamiResponse {
        access: ApiAccessMode(state.access.mode_of(request.port())),
        admin: admin.map(ApiAdminRight),
        credential: caller.credential().map(ApiCredentialKind),
        deny: listed(|role| &role.deny, false),
        groups: if_sure(listed(|role| &role.groups, true)),
        kafka_acls_decide: caller.kafka_user().is_some(),
        limits: PrincipalLimits {
            max_partitions: bounds.map(|it| it.max_partitions),
            produce_bytes_per_second: rights.and_then(Rights::produce_rate).map(Rate::per_second),
            requests_per_second: rights.and_then(Rights::request_rate).map(Rate::per_second),
            sessions: rights.and_then(Rights::max_sessions),
        },
        manage_queues: if_sure(listed(|role| &role.manage_queues, true)),
        manage_topics: if_sure(listed(|role| &role.manage_topics, manages_topics)),
        port: ApiPort(request.port()),
        principal: principal.map(|it| it.name.to_string()),
        push_queues: if_sure(listed(|role| &role.push_queues, true)),
        read: if_sure(listed(|role| &role.read, true)),
        read_where: (!is_login || read_where.is_empty()).then_some(read_where),
        register_schemas: listed(|role| &role.register_schemas, true),
        roles: roles.map(|role| role.to_string()).collect(),
        topic_configs: if_sure(topic_configs),
        view_queues: if_sure(listed(|role| &role.view_queues, true)),
        view_schemas: listed(|role| &role.view_schemas, true),
        write: if_sure(listed(|role| &role.write, true)),
    })
}

/// Returns each pattern once: several roles can have the same entry.
fn sorted_texts<'a>(patterns: impl Iterator<Item = &'a Pattern>) -> BTreeSet<String> {
    patterns.map(ToString::to_string).collect()
}
