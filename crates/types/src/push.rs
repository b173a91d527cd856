//! Defines how a queue delivers its messages to a URL.

use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};

use crate::id::text_id;
use crate::{Format, Principal, ProtobufJson};

/// The configuration of a queue's push, with the defaults filled in.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushSpec {
    pub url: String,
    pub secret: Option<SecretName>,
    /// The most requests at a time, in the whole cluster.
    pub concurrency: NonZeroU32,
    pub timeout_ms: u32,
    pub key_format: Format,
    /// `None` means that the content type follows from the value.
    pub value_format: Option<Format>,
    pub protobuf: ProtobufJson,
    /// Who has configured it. Messages are read with the current rights of this principal.
    pub principal: Option<Principal>,
    /// The names of the record headers to send. `None` means all that fit into a request.
    pub headers: Option<Vec<String>>,
}

text_id! {
    /// The name of a secret for push: 1 to 64 characters of `A-Z a-z 0-9 . _ -`.
    pub struct SecretName(max 64, check_url_safe);
}
