//! Defines the kinds of credentials with which a request is authenticated.

use serde::{Deserialize, Serialize};

/// Names the kind of credential with which a request was authenticated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CredentialKind {
    /// With an API key.
    ApiKey,
    /// With a token of an OIDC issuer.
    Token,
    /// With the client certificate of its connection.
    Certificate,
    /// With a certificate that the sidecar of a service mesh has checked.
    MeshHeader,
    /// Not at all. Its principal is `anonymous`.
    Anonymous,
}
