//! Defines the requests and responses of `/api/whoami` and `/api/tickets`.

use std::collections::BTreeSet;

use sluice_types::{AccessMode, AdminRight, CredentialKind, PortKind};

use crate::filter::ApiFilter;
use crate::prelude::*;

/// The principal that sends the request, with its rights and limits.
#[derive(Serialize, ToSchema)]
#[schema(example = json!({
    "access": "enforce", "port": "client_port", "principal": "billing", "credential": "api_key", "roles": ["billing"],
    "read": ["orders", "payments.*"], "read_where": [], "write": ["billing.*"], "groups": ["billing-*"],
    "view_queues": ["billing-*"], "manage_queues": [], "deny": ["payments.cards"], "admin": null,
    "view_schemas": ["*"], "register_schemas": [], "manage_topics": [], "topic_configs": [], "push_queues": [],
    "limits": {"sessions": 20, "max_partitions": 100, "requests_per_second": 200, "produce_bytes_per_second": 20971520}
}))]
#[schema(as = WhoamiResult)]
pub struct WhoamiResponse {
    pub access: ApiAccessMode,
    /// The principal's right at the admin port: `metrics`, `read` or `write`, each of which
    /// includes the ones before it; `null` if it has none.
    #[schema(required)]
    pub admin: Option<ApiAdminRight>,
    /// How you have shown who you are; `null` without access control.
    #[schema(required)]
    pub credential: Option<ApiCredentialKind>,
    /// Topics that it may neither read nor write, whatever `read` and `write` say.
    #[schema(value_type = Vec<String>)]
    pub deny: BTreeSet<String>,
    /// The consumer groups that it may use, and the queues on whose messages it may work.
    #[schema(required, value_type = Option<Vec<String>>)]
    pub groups: Option<BTreeSet<String>>,
    /// `true` if Kafka's ACLs decide what it may do, because it has a Kafka login or a role with its own
    /// Kafka user. Otherwise absent. For a login, the rights to topics, groups and queues are `null`, or
    /// empty if the access rules allow none.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    pub kafka_acls_decide: bool,
    pub limits: PrincipalLimits,
    /// The queues that it may create, change and delete.
    #[schema(required, value_type = Option<Vec<String>>)]
    pub manage_queues: Option<BTreeSet<String>>,
    /// The topics that it may create, change and delete.
    #[schema(required, value_type = Option<Vec<String>>)]
    pub manage_topics: Option<BTreeSet<String>>,
    pub port: ApiPort,
    /// The name of the principal; `null` without access control.
    #[schema(required)]
    pub principal: Option<String>,
    /// The queues whose messages it may have sent to a URL.
    #[schema(required, value_type = Option<Vec<String>>)]
    pub push_queues: Option<BTreeSet<String>>,
    /// The topics that it may read.
    #[schema(required, value_type = Option<Vec<String>>)]
    pub read: Option<BTreeSet<String>>,
    /// The topics of which it may read only some records.
    #[schema(required)]
    pub read_where: Option<Vec<FilteredTopics>>,
    /// The subjects under which it may register schemas.
    #[schema(value_type = Vec<String>)]
    pub register_schemas: BTreeSet<String>,
    /// The roles of the principal that the access file defines.
    pub roles: Vec<String>,
    /// The settings that it may give any value in the topics that it manages.
    #[schema(required, value_type = Option<Vec<String>>)]
    pub topic_configs: Option<BTreeSet<String>>,
    /// The queues that it may describe, besides those that it may manage.
    #[schema(required, value_type = Option<Vec<String>>)]
    pub view_queues: Option<BTreeSet<String>>,
    /// The subjects whose schemas it may look up, besides those of `register_schemas`.
    #[schema(value_type = Vec<String>)]
    pub view_schemas: BTreeSet<String>,
    /// The topics to which it may write.
    #[schema(required, value_type = Option<Vec<String>>)]
    pub write: Option<BTreeSet<String>>,
}

/// Topics of which a principal may read the records that match a filter.
#[derive(Serialize, ToSchema)]
pub struct FilteredTopics {
    /// The filter of its role, filled in with its name and claims.
    pub filter: ApiFilter,
    #[schema(value_type = Vec<String>)]
    pub topics: BTreeSet<String>,
}

/// The limits of a principal; `null` for what is not limited.
#[derive(Serialize, ToSchema)]
pub struct PrincipalLimits {
    /// How many partitions it can give a topic.
    #[schema(required)]
    pub max_partitions: Option<u32>,
    /// How many bytes it can write.
    #[schema(required)]
    pub produce_bytes_per_second: Option<u64>,
    /// How many requests it can send.
    #[schema(required)]
    pub requests_per_second: Option<u64>,
    /// How many sessions it can have in the whole cluster. If `null`, as many as are still free.
    #[schema(required)]
    pub sessions: Option<u32>,
}

choice! {
    /// How the sender of a request has shown who it is: with an API key, with a token of an OIDC issuer,
    /// with the client certificate of its connection, with a certificate that the sidecar of a service
    /// mesh has checked, not at all, with a ticket, with the signature of a webhook, or with its Kafka login.
    pub ApiCredentialKind(CredentialKind) as "CredentialKind" {
        ApiKey = "api_key", Token = "token", Certificate = "certificate",
        MeshHeader = "mesh_header", Anonymous = "anonymous", Ticket = "ticket",
        Signature = "signature",
        KafkaLogin = "kafka_login",
    }
}

choice! {
    /// Names the right of a principal at the admin port.
    pub ApiAdminRight(AdminRight) as "AdminRight" {
        Metrics = "metrics", Read = "read", Write = "write",
    }
}

choice! {
    /// The port that has got the request. The admin port shows the whole cluster, and the client port
    /// only what your rights cover.
    pub ApiPort(PortKind) as "Port" {
        // With the value "client", the code that oapi-codegen generates for Go does not compile.
        Client = "client_port", Admin = "admin_port",
    }
}

choice! {
    /// Whether access is controlled. `off`: everybody can do everything; `observe`: the rules are
    /// evaluated and reported, but nothing is refused; `enforce`: requests that the rules do not allow
    /// are refused.
    pub ApiAccessMode(AccessMode) as "AccessMode" {
        Off = "off", Observe = "observe", Enforce = "enforce",
    }
}

/// The options of a ticket.
#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
#[schema(example = json!({"lifetime_ms": 900000}))]
pub struct TicketRequest {
    /// How long the ticket is valid at most, in milliseconds: {min} to {max}, by default {default}.
    #[schema(default = 900_000)]
    pub lifetime_ms: Integer<1_000, 3_600_000>,
}

/// A ticket.
#[derive(Serialize, ToSchema)]
#[schema(example = json!({"ticket": "ticket_…", "expires_at": 1704538500000i64}))]
#[schema(as = TicketResult)]
pub struct TicketResponse {
    /// When the ticket ends, in milliseconds since 1970-01-01 UTC.
    pub expires_at: i64,
    /// Send it as the query parameter `ticket`. It needs no percent-encoding.
    pub ticket: String,
}
