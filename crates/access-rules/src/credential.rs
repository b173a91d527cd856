//! Defines the kinds of credentials with which a request is authenticated.

use serde::{Deserialize, Serialize};

/// The kind of credential with which a request was authenticated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CredentialKind {
    ApiKey,
    /// A token of an OIDC issuer.
    Token,
    /// The client certificate of the request's connection.
    Certificate,
    /// A client certificate that the sidecar of a service mesh has checked.
    MeshHeader,
    /// The signature of a webhook. It is valid only for the request that has it.
    Signature,
    /// No credential. The principal of the request is `anonymous`.
    Anonymous,
    /// A ticket, which stands in for one of the others. Other nodes are told that other one.
    Ticket,
}
