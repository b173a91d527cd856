//! Tells a client who it is and what it may do: `/api/whoami`.

use std::collections::BTreeSet;

use sluice_access_rules::{CredentialKind, Identity, Pattern, Rate, Rights, RoleList};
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
    WHOAMI: GET "/api/whoami" => serve_here(whoami),
    access: OwnIdentity,
    errors: &[],
    openapi: {
        operation_id = "whoami",
        responses((status = 200, description = "The principal and its rights", body = WhoamiResponse)),
    }
}

/// The principal that sends the request, with its rights and limits.
#[derive(Serialize, ToSchema)]
#[schema(example = json!({
    "access": "enforce", "port": "client_port", "principal": "billing", "credential": "api_key", "roles": ["billing"],
    "read": ["orders", "payments.*"], "read_where": [], "write": ["billing.*"], "groups": ["billing-*"],
    "view_queues": ["billing-*"], "manage_queues": [], "deny": ["payments.cards"], "admin": null,
    "view_schemas": ["*"], "register_schemas": [], "manage_topics": [], "push_queues": [],
    "limits": {"sessions": 20, "requests_per_second": 200, "produce_bytes_per_second": 20971520}
}))]
#[schema(as = WhoamiResult)]
struct WhoamiResponse {
    access: ApiAccessMode,
    /// The principal's right at the admin port: `metrics`, `read` or `write`, each of which
    /// includes the ones before it; `null` if it has none.
    #[schema(required)]
    admin: Option<ApiAdminRight>,
    /// How you have shown who you are; `null` without access control.
    #[schema(required)]
    credential: Option<ApiCredentialKind>,
    /// Topics that it may neither read nor write, whatever `read` and `write` say.
    #[schema(value_type = Vec<String>)]
    deny: BTreeSet<String>,
    /// The consumer groups that it may use, and the queues on whose messages it may work.
    #[schema(value_type = Vec<String>)]
    groups: BTreeSet<String>,
    limits: PrincipalLimits,
    /// The queues that it may create, change and delete.
    #[schema(value_type = Vec<String>)]
    manage_queues: BTreeSet<String>,
    /// The topics that it may create and delete.
    #[schema(value_type = Vec<String>)]
    manage_topics: BTreeSet<String>,
    port: ApiPort,
    /// The name of the principal; `null` without access control.
    #[schema(required)]
    principal: Option<String>,
    /// The queues whose messages it may have sent to a URL.
    #[schema(value_type = Vec<String>)]
    push_queues: BTreeSet<String>,
    /// The topics that it may read.
    #[schema(value_type = Vec<String>)]
    read: BTreeSet<String>,
    /// The topics of which it may read only some records.
    read_where: Vec<FilteredTopics>,
    /// The subjects under which it may register schemas.
    #[schema(value_type = Vec<String>)]
    register_schemas: BTreeSet<String>,
    /// The roles of the principal that the access file defines.
    roles: Vec<String>,
    /// The queues that it may describe, besides those that it may manage.
    #[schema(value_type = Vec<String>)]
    view_queues: BTreeSet<String>,
    /// The subjects whose schemas it may look up, besides those of `register_schemas`.
    #[schema(value_type = Vec<String>)]
    view_schemas: BTreeSet<String>,
    /// The topics to which it may write.
    #[schema(value_type = Vec<String>)]
    write: BTreeSet<String>,
}

/// Topics of which a principal may read the records that match a filter.
#[derive(Serialize, ToSchema)]
struct FilteredTopics {
    /// The filter of its role, filled in with its name and claims.
    filter: ApiFilter,
    #[schema(value_type = Vec<String>)]
    topics: BTreeSet<String>,
}

/// The limits of a principal; `null` for what is not limited.
#[derive(Serialize, ToSchema)]
struct PrincipalLimits {
    /// How many bytes it can write.
    #[schema(required)]
    produce_bytes_per_second: Option<u64>,
    /// How many requests it can send.
    #[schema(required)]
    requests_per_second: Option<u64>,
    /// How many sessions it can have in the whole cluster. If `null`, as many as are still free.
    #[schema(required)]
    sessions: Option<u32>,
}

choice! {
    /// How the sender of a request has shown who it is: with an API key, with a token of an OIDC issuer,
    /// with the client certificate of its connection, with a certificate that the sidecar of a service
    /// mesh has checked, not at all, with a ticket, or with the signature of a webhook.
    ApiCredentialKind(CredentialKind) as "CredentialKind" {
        ApiKey = "api_key", Token = "token", Certificate = "certificate",
        MeshHeader = "mesh_header", Anonymous = "anonymous", Ticket = "ticket",
        Signature = "signature",
    }
}

choice! {
    /// Names the right of a principal at the admin port.
    ApiAdminRight(AdminRight) as "AdminRight" {
        Metrics = "metrics", Read = "read", Write = "write",
    }
}

choice! {
    /// The port that has got the request. The admin port shows the whole cluster, and the client port
    /// only what your rights cover.
    ApiPort(PortKind) as "Port" {
        // With the value "client", the code that oapi-codegen generates for Go does not compile.
        Client = "client_port", Admin = "admin_port",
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
    let admin = rights.map_or(Some(AdminRight::Write), Rights::admin);
    let filters = rights.into_iter().flat_map(|rights| rights.read_where());
    let read_where = filters.map(|(topics, filter)| FilteredTopics {
        filter: ApiFilter(filter.clone()),
        topics: sorted_texts(topics),
    });
    let roles = principal.iter().flat_map(|it| state.access.role_names(it));
    let manages_topics = state.config.access.anyone_manages_topics;
    Reply::json(&WhoamiResponse {
        access: ApiAccessMode(state.access.mode()),
        admin: admin.map(ApiAdminRight),
        credential: caller.credential().map(ApiCredentialKind),
        deny: listed(|role| &role.deny, false),
        groups: listed(|role| &role.groups, true),
        limits: PrincipalLimits {
            produce_bytes_per_second: rights.and_then(Rights::produce_rate).map(Rate::per_second),
            requests_per_second: rights.and_then(Rights::request_rate).map(Rate::per_second),
            sessions: rights.and_then(Rights::max_sessions),
        },
        manage_queues: listed(|role| &role.manage_queues, true),
        manage_topics: listed(|role| &role.manage_topics, manages_topics),
        port: ApiPort(request.port()),
        principal: principal.map(|it| it.name.to_string()),
        push_queues: listed(|role| &role.push_queues, true),
        read: listed(|role| &role.read, true),
        read_where: read_where.collect(),
        register_schemas: listed(|role| &role.register_schemas, true),
        roles: roles.map(|role| role.to_string()).collect(),
        view_queues: listed(|role| &role.view_queues, true),
        view_schemas: listed(|role| &role.view_schemas, true),
        write: listed(|role| &role.write, true),
    })
}

/// Returns each pattern once: several roles can have the same entry.
fn sorted_texts<'a>(patterns: impl Iterator<Item = &'a Pattern>) -> BTreeSet<String> {
    patterns.map(ToString::to_string).collect()
}
