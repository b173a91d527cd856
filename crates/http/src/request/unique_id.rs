//! Creates the ids of requests and responses.

use uuid::{Builder, Uuid};

/// Returns a random id without a system call, which `Uuid::new_v4` needs. The id can be predicted
/// from earlier ones, so it must not be used as a secret.
pub(crate) fn unique_id() -> Uuid {
    Builder::from_random_bytes(fastrand::u128(..).to_ne_bytes()).into_uuid()
}
