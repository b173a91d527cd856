//! Reports what happens to the sessions of this node.

use sluice_actors::EndReason;
use sluice_raft::Session;
use sluice_types::{Offsets, PrincipalName};

use super::DeleteReason;

/// A callback for each change of a session that this node owns. It must not block.
pub type SessionObserver = dyn Fn(&Session, SessionChange<'_>) + Send + Sync;

#[derive(Clone, Copy, Debug)]
pub enum SessionChange<'a> {
    /// It was opened for the first time.
    Created,
    /// It was opened again, after it had run on this node or on another one.
    Opened,
    /// Its actor has ended unexpectedly. It will be opened again.
    Stopped(&'a EndReason),
    /// An operator has reset it to these offsets. Without access control, the operator has no name.
    Sought(Option<&'a PrincipalName>, &'a Offsets),
    /// It no longer exists for its client.
    Ended(&'a DeleteReason),
}
