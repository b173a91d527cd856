//! Limits the logins that Kafka is asked about for the first time.
//!
//! A failed one keeps its place for a pause, and the others wait in order. Counting failures for each
//! user would be simpler, but then anybody could lock that user out. Here nothing is left of wrong
//! passwords a few seconds after the last one, and a login that Kafka has accepted does not come here.

use std::net::IpAddr;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use sluice_runtime::{Permit, Permits};
use sluice_types::PrincipalName;
use tokio::time::{Instant, sleep, timeout_at};

use super::login::Login;

/// How long a wrong password keeps the one place that its user has for each address.
pub(super) const PAUSE: Duration = Duration::from_secs(1);
/// The places of the node, and of one address. There are many, because a check takes several round
/// trips to Kafka, and hundreds of users can come from one address after a restart.
const PLACES: usize = 64;
pub(super) const PLACES_OF_ADDRESS: usize = 16;
/// How long a failed login keeps one of these. An address thus gets four guesses a second.
pub(super) const PAUSE_OF_ADDRESS: Duration = Duration::from_secs(4);
/// How long a login waits behind failed ones. A new password can share its address with clients that
/// keep sending wrong ones.
const MAX_WAIT: Duration = Duration::from_secs(20);

pub(super) struct Attempts {
    of_user: Permits<(Option<IpAddr>, PrincipalName)>,
    of_address: Permits<Option<IpAddr>>,
    failures: AtomicUsize,
}

/// The places of one login, until it is dropped.
pub(super) struct Attempt {
    of_user: Option<Permit>,
    _of_address: Permit,
}

impl Default for Attempts {
    fn default() -> Self {
        Self {
            of_user: Permits::per_key(1),
            of_address: Permits::new(PLACES, PLACES_OF_ADDRESS),
            failures: AtomicUsize::new(0),
        }
    }
}

impl Attempts {
    /// Waits for a place. Returns `None` if that takes too long because of failed logins. Behind
    /// others, it waits as long as its request does.
    pub(super) async fn begin(&self, address: Option<IpAddr>, login: &Login) -> Option<Attempt> {
        let end = Instant::now() + MAX_WAIT;
        let failures = self.failures.load(Ordering::Relaxed);
        let mut of_user = None;
        // Each instance of a service has its own token, and nobody can guess one.
        if login.end().is_none() {
            let user = (address, login.principal.name.clone());
            let waiting = self.of_user.acquire(Some(&user));
            of_user = Some(timeout_at(end, waiting).await.ok()?);
        }
        let mut waiting = pin!(self.of_address.acquire(Some(&address)));
        let of_address = match timeout_at(end, &mut waiting).await {
            Ok(place) => place,
            Err(_) if self.failures.load(Ordering::Relaxed) - failures < PLACES_OF_ADDRESS => {
                waiting.await
            }
            Err(_) => return None,
        };
        Some(Attempt {
            of_user,
            _of_address: of_address,
        })
    }

    /// Frees the places of a failed login after their pauses.
    pub(super) async fn fail(&self, mut attempt: Attempt) {
        self.failures.fetch_add(1, Ordering::Relaxed);
        sleep(PAUSE).await;
        drop(attempt.of_user.take());
        sleep(PAUSE_OF_ADDRESS - PAUSE).await;
    }
}
