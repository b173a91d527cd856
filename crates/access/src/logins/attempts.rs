//! Limits the logins that Kafka is asked about for the first time.
//!
//! A failed one keeps its place for a pause, and the others wait in order. Counting failures for each
//! user would be simpler, but then anybody could lock that user out. Here nothing is left of wrong
//! passwords a second after the last one, and a login that Kafka has accepted does not come here.

use std::net::IpAddr;
use std::time::Duration;

use sluice_runtime::{Permit, Permits};
use sluice_types::PrincipalName;
use tokio::time::{sleep, timeout};

/// How long a failed login keeps its place.
pub(super) const PAUSE: Duration = Duration::from_secs(1);
/// The places of the node, and of one address. One user has one place for each address.
const PLACES: usize = 16;
pub(super) const PLACES_OF_ADDRESS: usize = 4;
/// How long a login waits behind others. After a restart, hundreds of users can come from one address,
/// and a new password can share its address with clients that keep sending wrong ones.
const MAX_WAIT: Duration = Duration::from_secs(20);

pub(super) struct Attempts {
    of_user: Permits<(Option<IpAddr>, PrincipalName)>,
    of_address: Permits<Option<IpAddr>>,
}

/// The place of one login, until it is dropped.
pub(super) struct Attempt {
    _of_user: Permit,
    _of_address: Permit,
}

impl Default for Attempts {
    fn default() -> Self {
        Self {
            of_user: Permits::per_key(1),
            of_address: Permits::new(PLACES, PLACES_OF_ADDRESS),
        }
    }
}

impl Attempts {
    /// Waits for a place. Returns `None` if that takes too long.
    pub(super) async fn begin(
        &self,
        address: Option<IpAddr>,
        principal: &PrincipalName,
    ) -> Option<Attempt> {
        let user = (address, principal.clone());
        let waiting = async {
            Attempt {
                _of_user: self.of_user.acquire(Some(&user)).await,
                _of_address: self.of_address.acquire(Some(&address)).await,
            }
        };
        timeout(MAX_WAIT, waiting).await.ok()
    }
}

impl Attempt {
    /// Frees the place after the pause.
    pub(super) async fn fail(self) {
        sleep(PAUSE).await;
    }
}
