//! Limits how many tasks run at once, fairly between principals.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use sluice_types::PrincipalName;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Limits how many tasks run at once, in total and for each principal. A principal waits for its
/// own tasks first, so the number of its waiting tasks does not matter to others.
pub struct Permits {
    total: Arc<Semaphore>,
    per_principal: usize,
    principals: Mutex<HashMap<PrincipalName, Weak<Semaphore>>>,
}

/// The right to run one task, until it is dropped.
pub struct Permit {
    _own: Option<OwnedSemaphorePermit>,
    _total: Option<OwnedSemaphorePermit>,
}

impl Permits {
    pub fn new(total: usize, per_principal: usize) -> Self {
        Self {
            total: Arc::new(Semaphore::new(total)),
            per_principal,
            principals: Mutex::default(),
        }
    }

    /// Waits for a permit. Without a principal, only the total counts.
    pub async fn acquire(&self, principal: Option<&PrincipalName>) -> Permit {
        // The semaphores are never closed.
        Permit {
            _own: match principal {
                Some(principal) => self.of(principal).acquire_owned().await.ok(),
                None => None,
            },
            _total: Arc::clone(&self.total).acquire_owned().await.ok(),
        }
    }

    pub fn available(&self) -> usize {
        self.total.available_permits()
    }

    fn of(&self, principal: &PrincipalName) -> Arc<Semaphore> {
        let mut all = self.principals.lock();
        let known = all.get(principal).and_then(Weak::upgrade);
        known.unwrap_or_else(|| {
            if all.len() == all.capacity() {
                all.retain(|_, own| own.strong_count() > 0);
            }
            let own = Arc::new(Semaphore::new(self.per_principal));
            all.insert(principal.clone(), Arc::downgrade(&own));
            own
        })
    }
}
