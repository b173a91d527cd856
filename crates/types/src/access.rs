//! Names the modes of access control, the kinds of credentials, and the ports that check them.

use serde::{Deserialize, Serialize};

/// Whether access rules are off, only observed, or enforced for requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessMode {
    /// There are no rules: everybody can do everything.
    Off,
    /// Rules are evaluated and reported, but nothing is refused.
    Observe,
    /// Requests that the rules do not allow are refused.
    Enforce,
}

impl AccessMode {
    pub const ALL: [Self; 3] = [Self::Off, Self::Observe, Self::Enforce];

    /// Returns the name of the mode, as responses and metrics have it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Observe => "observe",
            Self::Enforce => "enforce",
        }
    }
}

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
    /// The password or token with which the sender logs in to Kafka. An older node cannot read a call
    /// with this kind, and so never serves it as another Kafka user.
    KafkaLogin,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PortKind {
    Client,
    Admin,
}
