//! Limits something that all requests of a node share, and keeps one principal from taking all of
//! it. Usually this is memory. To limit a number of requests, count each as one byte.
//!
//! ```text
//!   A principal may use as much as is still free. So there is always room for others:
//!
//!   one that wants everything  |aaaaaaaaaaaa            |  half
//!   two                        |aaaaaaaabbbbbbbb        |  a third each
//!   three                      |aaaaaabbbbbbcccccc      |  a quarter each
//! ```
//! For produce requests, the bytes count from the first one of a body until Kafka has acknowledged
//! the records.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use prometheus::IntGauge;
use sluice_types::PrincipalName;

/// The table of principals looks for idle ones when it has at least this many.
const MIN_SWEEP_SIZE: usize = 64;

/// Reports that the budget has no memory for a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("other requests leave no memory for this one")]
pub struct BufferExhausted;

/// Limits the bytes that all requests of a node hold in memory. Clones share it.
#[derive(Clone)]
pub struct BufferBudget(Arc<BufferBudgetInner>);

struct BufferBudgetInner {
    limit: u64,
    /// The share of the buffer that a principal may use even if less is free.
    min_share: u64,
    used: AtomicU64,
    principals: Mutex<PrincipalTable>,
    gauge: Option<IntGauge>,
}

impl BufferBudgetInner {
    fn report(&self, change: i64) {
        if let Some(gauge) = &self.gauge {
            gauge.add(change);
        }
    }
}

/// The share of one principal.
#[derive(Debug)]
struct Share {
    /// `None` stands for all callers without a principal.
    name: Option<PrincipalName>,
    used: AtomicU64,
    /// Locked by the first of those who wait for room in this share.
    queue: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct PrincipalTable {
    by_name: HashMap<Option<PrincipalName>, Arc<Share>>,
    /// At which size idle principals are looked for again.
    sweep_size: usize,
}

impl PrincipalTable {
    fn get(&mut self, name: Option<PrincipalName>) -> Arc<Share> {
        if let Some(share) = self.by_name.get(&name) {
            return Arc::clone(share);
        }
        if self.by_name.len() >= self.sweep_size.max(MIN_SWEEP_SIZE) {
            // The requests of a principal share the counter with the table.
            self.by_name.retain(|_, share| Arc::strong_count(share) > 1);
            self.sweep_size = 2 * self.by_name.len();
        }
        let share = Arc::new(Share {
            name: name.clone(),
            used: AtomicU64::new(0),
            queue: tokio::sync::Mutex::default(),
        });
        self.by_name.insert(name, Arc::clone(&share));
        share
    }
}

impl BufferBudget {
    /// Creates a budget of `limit` bytes for requests. A principal may always use `min_share`, as
    /// long as there is room: this must be enough for the largest request. The gauge, if there is
    /// one, shows how many bytes are used.
    pub fn new(limit: u64, min_share: u64, gauge: impl Into<Option<IntGauge>>) -> Self {
        Self(Arc::new(BufferBudgetInner {
            limit,
            min_share,
            used: AtomicU64::new(0),
            principals: Mutex::default(),
            gauge: gauge.into(),
        }))
    }

    /// Begins to count the bytes of a request, with none so far. Without a principal, only the
    /// limit for all requests counts.
    pub fn begin_buffering(&self, principal: Option<&PrincipalName>) -> BufferedBytes {
        self.begin(principal.map(|name| self.0.principals.lock().get(Some(name.clone()))))
    }

    /// Like [`begin_buffering`](Self::begin_buffering), but all callers without a principal count
    /// as one.
    pub(crate) fn begin_in_share(&self, principal: Option<&PrincipalName>) -> BufferedBytes {
        self.begin(Some(self.0.principals.lock().get(principal.cloned())))
    }

    fn begin(&self, share: Option<Arc<Share>>) -> BufferedBytes {
        BufferedBytes {
            budget: self.clone(),
            share,
            bytes: 0,
            excess_bytes: 0,
        }
    }

    /// Returns how many bytes all requests use.
    pub fn used(&self) -> u64 {
        self.0.used.load(Ordering::Relaxed)
    }
}

impl fmt::Debug for BufferBudget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BufferBudget")
            .field("limit", &self.0.limit)
            .field("used", &self.used())
            .finish()
    }
}

/// Counts the bytes that a request uses. When it is dropped, they are free again.
#[derive(Debug)]
pub struct BufferedBytes {
    budget: BufferBudget,
    share: Option<Arc<Share>>,
    bytes: u64,
    /// Further bytes, which count only for the principal.
    excess_bytes: u64,
}

impl BufferedBytes {
    /// Returns a new, empty count of bytes for the same budget and principal.
    #[must_use]
    pub fn begin_more(&self) -> Self {
        self.budget.begin(self.share.clone())
    }

    /// Returns the principal for whom the bytes count.
    pub fn principal(&self) -> Option<&PrincipalName> {
        self.share.as_ref()?.name.as_ref()
    }

    /// Returns how many bytes one request can have if there are no others, whoever sends it.
    pub fn max_request_bytes(&self) -> u64 {
        (self.budget.0.limit / 2).max(self.budget.0.min_share)
    }

    /// Waits until the earlier callers with the same share have dropped their guards.
    pub(crate) async fn queue(&self) -> Option<tokio::sync::MutexGuard<'_, ()>> {
        Some(self.share.as_ref()?.queue.lock().await)
    }

    fn used_by_principal(&self) -> Option<&AtomicU64> {
        self.share.as_ref().map(|share| &share.used)
    }

    /// Returns how many bytes of this request are counted.
    pub fn bytes(&self) -> u64 {
        self.bytes + self.excess_bytes
    }

    /// Returns how many bytes the principal uses; without one, how many all requests use.
    pub(crate) fn used_by_owner(&self) -> u64 {
        let used = self.used_by_principal();
        used.unwrap_or(&self.budget.0.used).load(Ordering::Relaxed)
    }

    /// Returns how many bytes are free, less those that the principal uses.
    pub(crate) fn headroom(&self) -> u64 {
        let free = self.budget.0.limit.saturating_sub(self.budget.used());
        match self.share {
            Some(_) => free.saturating_sub(self.used_by_owner()),
            None => free,
        }
    }

    /// Adds bytes that cannot be refused. Those above the principal's share count only for the
    /// principal, so that they take no room from others.
    pub(crate) fn grow_beyond_share(&mut self, bytes: u64) {
        let Some(principal) = self.used_by_principal() else {
            return self.grow_beyond_limit(bytes);
        };
        let excess = bytes.saturating_sub(self.headroom() / 2);
        principal.fetch_add(excess, Ordering::Relaxed);
        self.excess_bytes += excess;
        self.grow_beyond_limit(bytes - excess);
    }

    /// Takes over the bytes of another count of the same budget and principal.
    pub fn merge(&mut self, other: &mut Self) {
        self.bytes += std::mem::take(&mut other.bytes);
        self.excess_bytes += std::mem::take(&mut other.excess_bytes);
    }

    /// Adds this many bytes to the request's count, or none if the budget has no room.
    ///
    /// # Errors
    /// [`BufferExhausted`] if the budget does not have enough, or if the principal would use more
    /// than its share.
    pub fn grow(&mut self, bytes: u64) -> Result<(), BufferExhausted> {
        let inner = &*self.budget.0;
        let free_after = |used: u64| inner.limit.checked_sub(used.checked_add(bytes)?);
        let more = |used: u64| free_after(used).map(|_| used + bytes);
        let used = add(&inner.used, more)?;
        if let Some(principal) = self.used_by_principal() {
            let share = free_after(used).unwrap_or(0).max(inner.min_share);
            let more = |used: u64| Some(used + bytes).filter(|sum| *sum <= share);
            if add(principal, more).is_err() {
                inner.used.fetch_sub(bytes, Ordering::Relaxed);
                return Err(BufferExhausted);
            }
        }
        self.bytes += bytes;
        inner.report(signed(bytes));
        Ok(())
    }

    /// Adds this many bytes to the request's count, although the budget may have no room. Requests
    /// that come later are refused then.
    pub fn grow_beyond_limit(&mut self, bytes: u64) {
        let inner = &*self.budget.0;
        inner.used.fetch_add(bytes, Ordering::Relaxed);
        if let Some(principal) = self.used_by_principal() {
            principal.fetch_add(bytes, Ordering::Relaxed);
        }
        self.bytes += bytes;
        inner.report(signed(bytes));
    }
}

impl Drop for BufferedBytes {
    fn drop(&mut self) {
        let inner = &*self.budget.0;
        inner.used.fetch_sub(self.bytes, Ordering::Relaxed);
        if let Some(principal) = self.used_by_principal() {
            principal.fetch_sub(self.bytes(), Ordering::Relaxed);
        }
        inner.report(-signed(self.bytes));
    }
}

/// Changes a counter if `more` allows it. Returns its value before.
fn add(counter: &AtomicU64, more: impl FnMut(u64) -> Option<u64>) -> Result<u64, BufferExhausted> {
    let added = counter.fetch_update(Ordering::Relaxed, Ordering::Relaxed, more);
    added.map_err(|_| BufferExhausted)
}

fn signed(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn budget(limit: u64, min_share: u64) -> (BufferBudget, IntGauge) {
        let gauge = IntGauge::new("bytes", "bytes").unwrap();
        (BufferBudget::new(limit, min_share, gauge.clone()), gauge)
    }

    /// Sends requests of one byte until one is refused. Returns them.
    fn fill(budget: &BufferBudget, principal: &str) -> Vec<BufferedBytes> {
        let name = principal.parse().unwrap();
        let one_byte = || {
            let mut request = budget.begin_buffering(Some(&name));
            request.grow(1).ok().map(|()| request)
        };
        std::iter::from_fn(one_byte).collect()
    }

    #[test]
    fn what_does_not_fit_takes_nothing_and_what_is_dropped_is_free() {
        let (budget, gauge) = budget(10, 0);
        let (mut one, mut other) = (budget.begin_buffering(None), budget.begin_buffering(None));
        one.grow(6).unwrap();
        assert_eq!(other.grow(5), Err(BufferExhausted));
        assert_eq!(budget.used(), 6);
        other.grow(4).unwrap();
        assert_eq!(one.grow(u64::MAX), Err(BufferExhausted));
        drop(one);
        assert_eq!((budget.used(), gauge.get()), (4, 4));
        other.grow(6).unwrap();
        other.grow_beyond_limit(3);
        assert_eq!((budget.used(), gauge.get()), (13, 13));
        assert_eq!(budget.begin_buffering(None).grow(1), Err(BufferExhausted));
        drop(other);
        assert_eq!((budget.used(), gauge.get()), (0, 0));
    }

    // INV-282
    #[test]
    fn a_principal_leaves_room_for_others_however_much_it_wants() {
        let (budget, _) = budget(120, 0);
        let one = fill(&budget, "one");
        assert_eq!(one.len(), 60);
        let two = fill(&budget, "two");
        assert_eq!(two.len(), 30);
        let three = fill(&budget, "three");
        assert_eq!(three.len(), 15);
        // Without a principal, everything that is free can be used.
        let mut other = budget.begin_buffering(None);
        assert_eq!(
            (other.grow(16), other.grow(15)),
            (Err(BufferExhausted), Ok(()))
        );
        drop((one, two, three, other));
        assert_eq!(budget.used(), 0);
        assert_eq!(fill(&budget, "one").len(), 60);
    }

    // INV-282
    #[test]
    fn the_largest_request_fits_if_there_is_room() {
        let (budget, _) = budget(100, 80);
        let [one, two] = ["one", "two"].map(|name| name.parse().unwrap());
        let mut largest = budget.begin_buffering(Some(&one));
        largest.grow(50).unwrap();
        let mut records = largest.begin_more();
        assert_eq!(
            (records.grow(31), records.grow(30)),
            (Err(BufferExhausted), Ok(()))
        );
        let mut other = budget.begin_buffering(Some(&two));
        assert_eq!(
            (other.grow(21), other.grow(20)),
            (Err(BufferExhausted), Ok(()))
        );
    }

    #[test]
    fn idle_principals_are_forgotten() {
        let (budget, _) = budget(1, 0);
        let active = budget.begin_buffering(Some(&"active".parse().unwrap()));
        for number in 0..1_000 {
            let name = format!("p{number}").parse().unwrap();
            drop(budget.begin_buffering(Some(&name)));
        }
        let principals = budget.0.principals.lock();
        assert!(principals.by_name.len() <= MIN_SWEEP_SIZE);
        assert!(principals.by_name.contains_key(&"active".parse().ok()));
        drop((principals, active));
    }
}
