//! Limits something that all requests of a node share, such as bytes of memory or open streams, and
//! keeps one principal from taking all of it.
//!
//! ```text
//!   A principal may use as much as is still free. So there is always capacity for others:
//!
//!   one that wants everything  |aaaaaaaaaaaa            |  half
//!   two                        |aaaaaaaabbbbbbbb        |  a third each
//!   three                      |aaaaaabbbbbbcccccc      |  a quarter each
//! ```
//!
//! | to take a part | if there is no capacity |
//! |---|---|
//! | `try_reserve`, `try_grow` | fails, and takes nothing |
//! | `force_reserve`, `force_grow`, `force_set` | exceeds the limit, so that later tries fail |
//!
//! Use `force_*` only for what is already allocated, or limited elsewhere.
//! [`ResponseBudget`](crate::ResponseBudget) can also wait.

use std::collections::HashMap;
use std::fmt;
use std::marker::PhantomData;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use prometheus::IntGauge;
use sluice_types::{PrincipalName, QueueName};

/// The table of shares looks for idle ones when it has at least this many.
const MIN_SWEEP_SIZE: usize = 64;

/// Returns the most that a principal may use, if it uses `own` and `free` is still free: half of
/// what the others leave, or the last unit.
pub fn fair_share(own: u64, free: u64) -> u64 {
    (own.saturating_add(free) / 2).max(free.min(1))
}

/// The error for a budget, or a principal's share of it, that is used up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("other requests leave no capacity for this one")]
pub struct BudgetExhausted;

/// The unit of a [`Budget`] of bytes.
#[derive(Clone, Debug)]
pub enum Memory {}

/// The unit of a [`Budget`] of things, such as connections, open files or streams.
#[derive(Clone, Debug)]
pub enum Count {}

/// A limit for the sum of all reservations, or of those of [one principal](Self::of), in the unit
/// `U`. Clones share it.
#[derive(Clone)]
pub struct Budget<U = Memory> {
    total: Arc<Total>,
    share: Option<Arc<Share>>,
    unit: PhantomData<U>,
}

struct Total {
    limit: u64,
    min_share: u64,
    used: AtomicU64,
    shares: Mutex<ShareTable>,
    gauge: Option<IntGauge>,
}

/// The party whose reservations count together in one share.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum ShareOwner {
    Principal(PrincipalName),
    /// All callers without a principal.
    Unidentified,
    Queue(QueueName),
    Network(IpAddr),
}

#[derive(Debug)]
struct Share {
    owner: ShareOwner,
    used: AtomicU64,
    /// Locked by the first of those who wait for capacity in this share.
    queue: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct ShareTable {
    by_owner: HashMap<ShareOwner, Arc<Share>>,
    /// At which size idle shares are looked for again.
    sweep_size: usize,
}

impl ShareTable {
    fn get(&mut self, owner: ShareOwner) -> Arc<Share> {
        if let Some(share) = self.by_owner.get(&owner) {
            return Arc::clone(share);
        }
        if self.by_owner.len() >= self.sweep_size.max(MIN_SWEEP_SIZE) {
            // The requests of a principal share the counter with the table.
            self.by_owner
                .retain(|_, share| Arc::strong_count(share) > 1);
            self.sweep_size = 2 * self.by_owner.len();
        }
        let share = Arc::new(Share {
            owner: owner.clone(),
            used: AtomicU64::new(0),
            queue: tokio::sync::Mutex::default(),
        });
        self.by_owner.insert(owner, Arc::clone(&share));
        share
    }
}

impl Budget<Memory> {
    pub fn bytes(limit: u64) -> Self {
        Self::new(limit, 0, None)
    }
}

impl Budget<Count> {
    pub fn count(limit: u64) -> Self {
        Self::new(limit, 0, None)
    }
}

impl<U> Budget<U> {
    fn new(limit: u64, min_share: u64, gauge: Option<IntGauge>) -> Self {
        let total = Arc::new(Total {
            limit,
            min_share,
            used: AtomicU64::new(0),
            shares: Mutex::default(),
            gauge,
        });
        Self {
            total,
            share: None,
            unit: PhantomData,
        }
    }

    /// Returns a new budget in which a principal may always use this much, as long as there is
    /// capacity. It should be enough for the largest request.
    #[must_use]
    pub fn with_min_share(self, min_share: u64) -> Self {
        Self::new(self.limit(), min_share, self.total.gauge.clone())
    }

    /// Returns a new budget whose use this gauge shows.
    #[must_use]
    pub fn with_gauge(self, gauge: IntGauge) -> Self {
        Self::new(self.limit(), self.total.min_share, Some(gauge))
    }

    /// Returns a principal's share of the budget. Without a principal, this is the whole budget.
    #[must_use]
    pub fn of(&self, principal: Option<&PrincipalName>) -> Self {
        match principal {
            Some(name) => self.owned_by(ShareOwner::Principal(name.clone())),
            None => Self {
                total: Arc::clone(&self.total),
                share: None,
                unit: PhantomData,
            },
        }
    }

    /// Like [`of`](Self::of), but all callers without a principal have one share together.
    pub(crate) fn share_of(&self, principal: Option<&PrincipalName>) -> Self {
        match principal {
            Some(name) => self.owned_by(ShareOwner::Principal(name.clone())),
            None => self.owned_by(ShareOwner::Unidentified),
        }
    }

    /// Returns a queue's share of the budget, which follows the same rule as a principal's.
    #[must_use]
    pub fn of_queue(&self, queue: &QueueName) -> Self {
        self.owned_by(ShareOwner::Queue(queue.clone()))
    }

    /// Returns the share of the senders in a network, which follows the same rule as a principal's.
    #[must_use]
    pub fn of_network(&self, network: IpAddr) -> Self {
        self.owned_by(ShareOwner::Network(network))
    }

    fn owned_by(&self, owner: ShareOwner) -> Self {
        Self {
            total: Arc::clone(&self.total),
            share: Some(self.total.shares.lock().get(owner)),
            unit: PhantomData,
        }
    }

    /// Returns a reservation that is still empty.
    pub fn begin(self) -> Reservation<U> {
        Reservation {
            budget: self,
            amount: 0,
            excess: 0,
        }
    }

    /// # Errors
    /// As [`Reservation::try_grow`].
    pub fn try_reserve(self, amount: u64) -> Result<Reservation<U>, BudgetExhausted> {
        let mut reservation = self.begin();
        reservation.try_grow(amount).map(|()| reservation)
    }

    /// Reserves an amount although the budget may have no capacity.
    pub fn force_reserve(self, amount: u64) -> Reservation<U> {
        let mut reservation = self.begin();
        reservation.force_set(amount);
        reservation
    }

    pub fn principal(&self) -> Option<&PrincipalName> {
        match &self.share.as_ref()?.owner {
            ShareOwner::Principal(name) => Some(name),
            ShareOwner::Unidentified | ShareOwner::Queue(_) | ShareOwner::Network(_) => None,
        }
    }

    pub fn limit(&self) -> u64 {
        self.total.limit
    }

    /// Returns the sum of the reservations of all principals.
    pub fn used(&self) -> u64 {
        self.total.used.load(Ordering::Relaxed)
    }

    pub fn free(&self) -> u64 {
        self.total.limit.saturating_sub(self.used())
    }

    /// Returns the sum of the principal's reservations; `None` for the whole budget.
    pub fn used_in_share(&self) -> Option<u64> {
        Some(self.share.as_ref()?.used.load(Ordering::Relaxed))
    }

    fn max_share(&self, own: u64, free: u64) -> u64 {
        fair_share(own, free).max(self.total.min_share)
    }

    /// Returns how much one request can have if there are no others, whoever sends it.
    pub fn max_reservation(&self) -> u64 {
        self.max_share(0, self.total.limit)
    }

    /// Returns how much is free, less what the principal uses.
    pub(crate) fn headroom(&self) -> u64 {
        self.free()
            .saturating_sub(self.used_in_share().unwrap_or(0))
    }

    /// Waits until the earlier callers with the same share have dropped their guards.
    pub(crate) async fn queue(&self) -> Option<tokio::sync::MutexGuard<'_, ()>> {
        Some(self.share.as_ref()?.queue.lock().await)
    }

    fn report(&self, change: i64) {
        if let Some(gauge) = &self.total.gauge {
            gauge.add(change);
        }
    }
}

impl<U> fmt::Debug for Budget<U> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Budget({} of {})", self.used(), self.total.limit)
    }
}

/// A part of a [`Budget`], which is released when this is dropped.
#[derive(Debug)]
pub struct Reservation<U = Memory> {
    budget: Budget<U>,
    amount: u64,
    /// A further amount, which counts only for the principal.
    excess: u64,
}

impl<U> Reservation<U> {
    /// Returns the budget or the share in which this counts.
    pub fn budget(&self) -> &Budget<U> {
        &self.budget
    }

    pub fn principal(&self) -> Option<&PrincipalName> {
        self.budget.principal()
    }

    /// Returns a new, empty reservation for the same budget and principal.
    #[must_use]
    pub fn begin_more(&self) -> Self
    where
        U: Clone,
    {
        self.budget.clone().begin()
    }

    pub fn amount(&self) -> u64 {
        self.amount + self.excess
    }

    /// Takes over another reservation of the same budget and principal.
    pub fn merge(&mut self, other: &mut Self) {
        self.amount += std::mem::take(&mut other.amount);
        self.excess += std::mem::take(&mut other.excess);
    }

    /// Adds the whole amount, or nothing.
    ///
    /// # Errors
    /// The budget does not have enough, or the principal would use more than its share.
    pub fn try_grow(&mut self, amount: u64) -> Result<(), BudgetExhausted> {
        let total = &*self.budget.total;
        let more = |used: u64| used.checked_add(amount).filter(|sum| *sum <= total.limit);
        let free = total.limit - add(&total.used, more)?;
        if let Some(share) = &self.budget.share {
            let more =
                |own| Some(own + amount).filter(|sum| *sum <= self.budget.max_share(own, free));
            if add(&share.used, more).is_err() {
                total.used.fetch_sub(amount, Ordering::Relaxed);
                return Err(BudgetExhausted);
            }
        }
        self.amount += amount;
        self.budget.report(signed(amount));
        Ok(())
    }

    /// Adds an amount although the budget may have no capacity. Later requests are refused then.
    pub fn force_grow(&mut self, amount: u64) {
        self.force_set(self.amount + amount);
    }

    /// Adds an amount that cannot be refused. The part above the principal's share counts only for
    /// the principal, so that it takes no capacity from others.
    pub(crate) fn force_grow_in_share(&mut self, mut amount: u64) {
        if let Some(share) = &self.budget.share {
            let excess = amount.saturating_sub(self.budget.headroom() / 2);
            share.used.fetch_add(excess, Ordering::Relaxed);
            self.excess += excess;
            amount -= excess;
        }
        self.force_grow(amount);
    }

    /// Sets the amount, although the budget may have no capacity for it.
    pub fn force_set(&mut self, amount: u64) {
        // Atomic addition wraps around, so this can also subtract.
        let change = amount.wrapping_sub(self.amount);
        self.budget.total.used.fetch_add(change, Ordering::Relaxed);
        if let Some(share) = &self.budget.share {
            share.used.fetch_add(change, Ordering::Relaxed);
        }
        self.budget.report(signed(amount) - signed(self.amount));
        self.amount = amount;
    }

    /// Releases what is above this amount.
    pub fn shrink_to(&mut self, amount: u64) {
        self.force_set(self.amount.min(amount));
    }

    pub(crate) fn release(&mut self) {
        self.shrink_to(0);
        if let Some(share) = self.budget.share.as_ref().filter(|_| self.excess > 0) {
            share
                .used
                .fetch_sub(std::mem::take(&mut self.excess), Ordering::Relaxed);
        }
    }
}

impl<U> Drop for Reservation<U> {
    fn drop(&mut self) {
        self.release();
    }
}

/// Changes a counter if `more` allows it. Returns its value before.
fn add(counter: &AtomicU64, more: impl FnMut(u64) -> Option<u64>) -> Result<u64, BudgetExhausted> {
    let added = counter.try_update(Ordering::Relaxed, Ordering::Relaxed, more);
    added.map_err(|_| BudgetExhausted)
}

fn signed(amount: u64) -> i64 {
    i64::try_from(amount).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn budget(limit: u64, min_share: u64) -> (Budget, IntGauge) {
        let gauge = IntGauge::new("bytes", "bytes").unwrap();
        let budget = Budget::bytes(limit).with_min_share(min_share);
        (budget.with_gauge(gauge.clone()), gauge)
    }

    /// Sends requests of one byte until one is refused. Returns them.
    fn fill(budget: &Budget, principal: &str) -> Vec<Reservation> {
        let name = principal.parse().unwrap();
        std::iter::from_fn(|| budget.of(Some(&name)).try_reserve(1).ok()).collect()
    }

    #[test]
    fn what_does_not_fit_takes_nothing_and_what_is_dropped_is_free() {
        let (budget, gauge) = budget(10, 0);
        let mut one = budget.of(None).begin();
        let mut other = budget.of(None).begin();
        one.try_grow(6).unwrap();
        assert_eq!(other.try_grow(5), Err(BudgetExhausted));
        assert_eq!(budget.used(), 6);
        other.try_grow(4).unwrap();
        assert_eq!(one.try_grow(u64::MAX), Err(BudgetExhausted));
        drop(one);
        assert_eq!((budget.used(), gauge.get()), (4, 4));
        other.try_grow(6).unwrap();
        other.force_grow(3);
        assert_eq!((budget.used(), gauge.get()), (13, 13));
        assert_eq!(budget.of(None).begin().try_grow(1), Err(BudgetExhausted));
        other.force_set(9);
        assert_eq!((budget.used(), gauge.get()), (9, 9));
        drop(other);
        assert_eq!((budget.used(), gauge.get()), (0, 0));
    }

    #[test]
    fn a_principal_leaves_capacity_for_others_however_much_it_wants() {
        let (budget, _) = budget(120, 0);
        let one = fill(&budget, "one");
        assert_eq!(one.len(), 60);
        let two = fill(&budget, "two");
        assert_eq!(two.len(), 30);
        let three = fill(&budget, "three");
        assert_eq!(three.len(), 15);
        // Without a principal, everything that is free can be used.
        let mut other = budget.of(None).begin();
        assert_eq!(
            (other.try_grow(16), other.try_grow(15)),
            (Err(BudgetExhausted), Ok(()))
        );
        drop((one, two, three, other));
        assert_eq!(budget.used(), 0);
        assert_eq!(fill(&budget, "one").len(), 60);
    }

    #[test]
    fn the_largest_request_fits_if_there_is_capacity() {
        let (budget, _) = budget(100, 80);
        let [one, two] = ["one", "two"].map(|name| name.parse().unwrap());
        let mut largest = budget.of(Some(&one)).begin();
        largest.try_grow(50).unwrap();
        let mut records = largest.begin_more();
        assert_eq!(
            (records.try_grow(31), records.try_grow(30)),
            (Err(BudgetExhausted), Ok(()))
        );
        let mut other = budget.of(Some(&two)).begin();
        assert_eq!(
            (other.try_grow(21), other.try_grow(20)),
            (Err(BudgetExhausted), Ok(()))
        );
    }

    #[test]
    fn idle_principals_are_forgotten() {
        let (budget, _) = budget(1, 0);
        let active = budget.of(Some(&"active".parse().unwrap()));
        for number in 0..1_000 {
            let name = format!("p{number}").parse().unwrap();
            drop(budget.of(Some(&name)).begin());
        }
        let shares = budget.total.shares.lock();
        assert!(shares.by_owner.len() <= MIN_SWEEP_SIZE);
        let owner = ShareOwner::Principal("active".parse().unwrap());
        assert!(shares.by_owner.contains_key(&owner));
        drop((shares, active));
    }

    #[test]
    fn the_gauge_follows_a_reservation_that_is_set() {
        let (budget, gauge) = budget(u64::MAX, 0);
        let mut reservation = budget.begin();
        for amount in [1_u8, 1, 0, 0, 1] {
            reservation.force_set(amount.into());
            assert_eq!(gauge.get(), i64::from(amount));
        }
        drop(reservation);
        assert_eq!(gauge.get(), 0);
    }
}
