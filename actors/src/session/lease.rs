//! A manually assigned session is served only while its node has a lease.
//!
//! It is not a member of its group, so Kafka does not fence a previous owner. Instead, another node
//! opens the session only after the lease has ended. The session checks the lease when a request
//! arrives, before it commits, and before the first byte of a response is written. A subscribed
//! session needs a lease only to join as a new member.

use std::sync::Arc;
use std::time::Duration;

use sluice_types::AssignmentMode;

use crate::SessionRegistry;

/// A handle to check the lease that a session needs to be served. Its time is read anew at each
/// check.
#[derive(Clone)]
pub(super) enum SessionLease {
    /// Kafka fences the session's previous owners.
    NotNeeded,
    OfNode(Arc<dyn SessionRegistry>),
}

impl SessionLease {
    /// Returns the lease that a session needs in this mode.
    pub(super) fn for_mode(mode: &AssignmentMode, registry: &Arc<dyn SessionRegistry>) -> Self {
        match mode {
            AssignmentMode::Subscribed => Self::NotNeeded,
            AssignmentMode::Assigned { .. } => Self::OfNode(registry.clone()),
        }
    }

    /// Returns whether the session may be served now.
    pub(super) fn is_valid(&self) -> bool {
        !self.remaining().is_zero()
    }

    pub(super) fn remaining(&self) -> Duration {
        match self {
            Self::NotNeeded => Duration::MAX,
            Self::OfNode(registry) => registry.remaining_lease(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::tests::OwnerStub;

    #[test]
    fn the_lease_is_read_anew_at_each_check() {
        let stub = Arc::new(OwnerStub::new(Default::default()));
        let lease = SessionLease::OfNode(stub.clone());
        assert!(lease.is_valid());
        // This also happens when the process was suspended, which other clocks may not show.
        stub.set_lease(Duration::ZERO);
        assert!(!lease.is_valid());
        stub.set_lease(Duration::from_secs(3));
        assert!(lease.is_valid());
        assert!(SessionLease::NotNeeded.is_valid());
    }
}
