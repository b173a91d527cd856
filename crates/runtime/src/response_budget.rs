//! Limits the memory for responses that are being sent to clients. The bodies of acknowledgements also
//! have such budgets, because they must wait for capacity.

use std::num::NonZeroU64;
use std::sync::Arc;

use sluice_types::PrincipalName;
use tokio::sync::Notify;

use crate::work::{self, Allowance, Stop};
use crate::{BlockingError, Budget, Reservation};

/// One response may use this part of the free bytes (1/8). If many clients read slowly, further
/// responses get smaller, but never empty. The rest is also needed because records take more bytes
/// as JSON.
const FREE_SPACE_DIVISOR: u64 = 8;

/// A conversion reserves twice what it is known to need, but at most this much more.
const MAX_EXTRA_BYTES: u64 = 16 << 20;

/// The limit on the total size of the responses that a node is sending, for its own sessions and
/// for those of other nodes, or of those for [one principal](Self::of). Clones share it.
#[derive(Clone, Debug)]
pub struct ResponseBudget {
    bytes: Budget,
    freed: Arc<Notify>,
}

impl ResponseBudget {
    /// Makes a budget of `limit` bytes for responses, all of them free.
    pub fn new(limit: u64) -> Self {
        Self {
            bytes: Budget::bytes(limit),
            freed: Arc::default(),
        }
    }

    /// Makes another budget with half as many bytes, for responses that must not use the other
    /// half.
    pub fn half(&self) -> Self {
        Self::new(self.bytes.limit() / 2)
    }

    /// Returns a principal's share of this budget: as much as is still free. Without a principal,
    /// this is the whole budget.
    #[must_use]
    pub fn of(&self, principal: Option<&PrincipalName>) -> Self {
        Self {
            freed: Arc::clone(&self.freed),
            bytes: self.bytes.of(principal),
        }
    }

    /// Returns a principal's share for memory that waits for capacity. Callers without a principal have
    /// one share together, so that they leave half of the budget to responses that do not wait.
    pub fn waiting_share(&self, principal: Option<&PrincipalName>) -> WaitingShare {
        WaitingShare(Self {
            freed: Arc::clone(&self.freed),
            bytes: self.bytes.share_of(principal),
        })
    }

    /// Returns how many bytes of records another response may have now. It is never less than 1,
    /// which allows one record.
    pub fn max_response_bytes(&self) -> NonZeroU64 {
        NonZeroU64::new(self.bytes.headroom() / FREE_SPACE_DIVISOR).unwrap_or(NonZeroU64::MIN)
    }

    /// Counts a response, even if it exceeds the limit, until the returned value is dropped.
    pub fn hold(&self, bytes: u64) -> HeldBytes {
        let mut counted = self.bytes.clone().begin();
        counted.force_grow_in_share(bytes);
        self.held(counted)
    }

    fn held(&self, counted: Reservation) -> HeldBytes {
        HeldBytes {
            freed: Arc::clone(&self.freed),
            counted,
        }
    }

    /// Waits until there is capacity for a response, then counts it like [`hold`](Self::hold). A
    /// response that is larger than the whole budget waits until no other response of its principal
    /// is being sent. Smaller responses may overtake it.
    ///
    /// If the future is dropped, nothing is counted.
    pub async fn hold_when_free(&self, bytes: u64) -> HeldBytes {
        self.wait_for(|| self.try_hold(bytes)).await
    }

    async fn wait_for(&self, try_hold: impl Fn() -> Option<HeldBytes>) -> HeldBytes {
        loop {
            // Register before the check, so that no notification between the check and the wait is
            // missed.
            let mut freed = std::pin::pin!(self.freed.notified());
            freed.as_mut().enable();
            if let Some(held) = try_hold() {
                return held;
            }
            freed.await;
        }
    }

    fn try_hold(&self, bytes: u64) -> Option<HeldBytes> {
        if let Ok(counted) = self.bytes.clone().try_reserve(bytes) {
            return Some(self.held(counted));
        }
        let used = self.bytes.used_in_share().unwrap_or(self.bytes.used());
        (used == 0).then(|| self.hold(bytes))
    }
}

/// A handle that reserves memory for large records and their conversion, within the share of a
/// principal.
#[derive(Clone, Debug)]
pub struct WaitingShare(ResponseBudget);

impl WaitingShare {
    pub fn principal(&self) -> Option<&PrincipalName> {
        self.0.bytes.principal()
    }

    /// Counts bytes at once, even if there is no capacity.
    pub fn hold_now(&self, bytes: u64) -> HeldBytes {
        self.0.hold(bytes)
    }

    /// Counts bytes if there is capacity. An eighth of the budget is enough for any number, so that
    /// every record can be read.
    pub fn try_hold(&self, bytes: u64) -> Option<HeldBytes> {
        let required = bytes.min(self.0.bytes.limit() / FREE_SPACE_DIVISOR);
        let mut counted = self.0.bytes.clone().try_reserve(required).ok()?;
        counted.force_grow_in_share(bytes - required);
        Some(self.0.held(counted))
    }

    /// Waits until [`try_hold`](Self::try_hold) succeeds, behind the principal's earlier callers.
    pub async fn hold(&self, bytes: u64) -> HeldBytes {
        self.hold_before(bytes, async {}).await.0
    }

    /// Like [`hold`](Self::hold), and later callers also wait for `next`.
    pub async fn hold_before<T>(
        &self,
        bytes: u64,
        next: impl Future<Output = T>,
    ) -> (HeldBytes, T) {
        // Only the first one is woken whenever bytes become free.
        let _first = self.0.bytes.queue().await;
        (self.0.wait_for(|| self.try_hold(bytes)).await, next.await)
    }

    /// Runs work on the pool that has ended inline with `stop`. Whenever it needs more memory, this
    /// waits for it and repeats the work. Returns the result with the memory that was reserved.
    ///
    /// # Errors
    /// As [`work::on_pool`].
    pub async fn convert<T: Send + 'static>(
        &self,
        mut stop: Stop,
        mut work: impl FnMut(&mut Allowance) -> Result<T, Stop> + Send + 'static,
    ) -> Result<(T, HeldBytes), BlockingError> {
        loop {
            let held = match stop {
                // The work may not know all that it needs yet.
                Stop::Bytes(needed) => self.hold(needed + needed.min(MAX_EXTRA_BYTES)).await,
                Stop::Steps | Stop::Abandoned => self.hold_now(0),
            };
            let running = work::on_pool(self.principal(), move || {
                let mut allowance = Allowance::POOLED;
                allowance.set_reserved(held.bytes());
                (work(&mut allowance).map(|result| (result, held)), work)
            });
            (stop, work) = match running.await? {
                (Ok(done), _) => return Ok(done),
                (Err(stop), work) => (stop, work),
            };
        }
    }
}

/// A guard that counts the bytes of a response that is being sent. When it is dropped, they are
/// free again.
#[derive(Debug)]
pub struct HeldBytes {
    freed: Arc<Notify>,
    counted: Reservation,
}

impl HeldBytes {
    pub fn bytes(&self) -> u64 {
        self.counted.amount()
    }

    fn budget(&self) -> ResponseBudget {
        ResponseBudget {
            freed: Arc::clone(&self.freed),
            bytes: self.counted.budget().clone(),
        }
    }

    fn merge(&mut self, mut more: Self) {
        self.counted.merge(&mut more.counted);
    }
}

/// A guard that counts a response that is still being written, so that its length is not yet known.
#[derive(Debug)]
pub struct StreamedResponse {
    held: HeldBytes,
}

impl StreamedResponse {
    /// Counts the first `length` bytes of the response at once, even if there is no capacity.
    pub fn hold(&mut self, length: u64) {
        let more = length.saturating_sub(self.held.bytes());
        let more = self.held.budget().hold(more);
        self.held.merge(more);
    }

    pub fn bytes(&self) -> u64 {
        self.held.bytes()
    }

    /// Ends the response, and returns its bytes, which are still counted.
    pub fn finish(self) -> HeldBytes {
        self.held
    }
}

impl From<HeldBytes> for StreamedResponse {
    fn from(held: HeldBytes) -> Self {
        Self { held }
    }
}

impl Drop for HeldBytes {
    fn drop(&mut self) {
        // The bytes must be free before those who wait for them wake up.
        self.counted.release();
        self.freed.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn responses_in_flight_leave_less_capacity_but_always_for_one_record() {
        let budget = ResponseBudget::new(80);
        assert_eq!(budget.max_response_bytes().get(), 10);
        let first = budget.hold(56);
        assert_eq!(budget.max_response_bytes().get(), 3);
        let second = budget.hold(56);
        assert_eq!(budget.max_response_bytes().get(), 1);
        drop((first, second));
        assert_eq!(budget.max_response_bytes().get(), 10);
    }

    #[test]
    fn large_responses_that_nobody_takes_leave_capacity_for_others() {
        const MIB: u64 = 1 << 20;
        let budget = ResponseBudget::new(256 * MIB);
        let mut stuck = Vec::new();
        for (responses, capacity) in [(3, 16 * MIB), (20, 2 * MIB), (40, 128 << 10)] {
            stuck.resize_with(responses, || budget.hold(budget.max_response_bytes().get()));
            assert!(
                budget.max_response_bytes().get() > capacity,
                "{responses}: {}",
                budget.max_response_bytes()
            );
        }
    }

    #[test]
    fn the_responses_of_one_principal_leave_half_for_others_however_large_they_are() {
        let budget = ResponseBudget::new(1600);
        let [slow, other] = ["slow", "other"].map(|name| budget.of(Some(&name.parse().unwrap())));
        assert_eq!(slow.max_response_bytes().get(), 200);
        let stuck: Vec<_> = (0..5).map(|_| slow.hold(700)).collect();
        assert_eq!(slow.max_response_bytes().get(), 1);
        assert!(slow.hold_when_free(1).now_or_never().is_none());
        assert_eq!(other.max_response_bytes().get(), 100);
        assert!(other.hold_when_free(400).now_or_never().is_some());
        drop(stuck);
        assert_eq!(slow.max_response_bytes().get(), 200);
    }

    #[tokio::test]
    async fn a_conversion_waits_for_its_memory_and_leaves_capacity_for_others() {
        const MIB: u64 = 1 << 20;
        let budget = ResponseBudget::new(64 * MIB);
        let [slow, other] =
            [None, "other".parse().ok()].map(|it| budget.waiting_share(it.as_ref()));
        let needing = |bytes: u64| {
            move |allowance: &mut Allowance| {
                allowance.run(|| work::allocate(bytes as usize).is_ok())
            }
        };
        let (_, held) = slow.convert(Stop::Steps, needing(100 * MIB)).await.unwrap();
        assert!(held.bytes() >= 100 * MIB, "more than the whole budget");
        assert!(slow.try_hold(1).is_none());

        let (_, others) = other.convert(Stop::Steps, needing(4 * MIB)).await.unwrap();
        assert!(others.bytes() >= 4 * MIB);
        let mut waiting = Box::pin(slow.hold(4 * MIB));
        assert!(waiting.as_mut().now_or_never().is_none());
        drop(held);
        assert_eq!(waiting.await.bytes(), 4 * MIB);
    }

    #[test]
    fn a_response_is_admitted_when_there_is_capacity_for_it() {
        let budget = ResponseBudget::new(10);
        let first = budget.hold_when_free(7).now_or_never().unwrap();
        let second = budget.hold_when_free(3).now_or_never().unwrap();
        let mut waiting = Box::pin(budget.hold_when_free(4));
        assert!(waiting.as_mut().now_or_never().is_none());
        drop(second);
        assert!(waiting.as_mut().now_or_never().is_none(), "three are free");
        drop(first);
        assert!(waiting.as_mut().now_or_never().is_some());
    }

    #[test]
    fn a_response_beyond_the_budget_is_admitted_alone() {
        let budget = ResponseBudget::new(10);
        let first = budget.hold(1);
        let mut large = Box::pin(budget.hold_when_free(100));
        assert!(large.as_mut().now_or_never().is_none());
        drop(first);
        let held = large.as_mut().now_or_never().unwrap();
        assert!(budget.hold_when_free(1).now_or_never().is_none());
        drop(held);
    }
}
