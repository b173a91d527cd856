//! The delivery acknowledgement of a response reports to the session whether its client has
//! received the response.
//!
//! Usually nothing waits for it, because the client's next request comes later. Then it wakes no
//! thread, and the session applies it before that request. It wakes the session only if something
//! waits for it, or if the response was lost and its records must be read again.
//!
//! # Response size
//! The session limits the size of its responses, so that its client receives each within seconds.
//!
//! Over a slow connection, a large response would take minutes. Other clients that share the
//! session would wait for its end, and its bytes would be missing from the node's response budget.
//! A client with a timeout for the whole request would abort the same response again and again.

use parking_lot::Mutex;
use sluice_runtime::HeldBytes;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::lease::SessionLease;

/// If the delivery of a response takes longer than this, the next response is smaller.
const TARGET_TIME: Duration = Duration::from_secs(2);
/// Lowest limit, in bytes. Any connection takes this much at once.
const MIN_BYTES: u64 = 64 * 1024;

/// The number of all responses without records. Their delivery needs no acknowledgement.
pub(super) const EMPTY_RESPONSE: u64 = 0;
/// How long the last commit before a revocation or a delete waits for a delivery acknowledgement.
pub(super) const DELIVERY_ACK_TIMEOUT: Duration = Duration::from_secs(3);

/// The event that acknowledges the records of a response, so that auto-commit may commit them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Acknowledgement {
    ByNextRequest,
    ByDelivery,
}

/// The end of a response's way to its client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Delivery {
    pub(super) response_number: u64,
    /// Whether the client's connection has taken the whole response.
    pub(super) is_delivered: bool,
}

/// What a session has sent to its client, and what has arrived.
pub(super) struct Deliveries {
    latest: Arc<LatestDelivery>,
    /// That of the latest response with records.
    acknowledgement: Acknowledgement,
    size_limit: ResponseSizeLimit,
}

impl Deliveries {
    pub(super) fn new(wake: Arc<Notify>) -> Self {
        Self {
            latest: Arc::new(LatestDelivery::new(wake)),
            acknowledgement: Acknowledgement::ByNextRequest,
            size_limit: ResponseSizeLimit::default(),
        }
    }

    /// Returns the maximum bytes of keys, values and headers in the next response. Its first record
    /// may exceed it.
    pub(super) fn max_bytes(&self) -> u64 {
        self.size_limit.max_bytes()
    }

    /// Notes that a response with records is about to be sent.
    pub(super) fn begin(&mut self, number: u64, bytes: u64, acknowledgement: Acknowledgement) {
        self.acknowledgement = acknowledgement;
        // Other callers wait for the delivery of such a response, and it is committed soon after.
        let is_awaited = self.is_acknowledged_by_delivery();
        self.latest.start(number, is_awaited);
        self.size_limit.record_sent(number, bytes);
    }

    /// Creates the delivery acknowledgement of a response that is not delivered yet.
    pub(super) fn create_ack(
        &self,
        response_number: u64,
        lease: SessionLease,
        held: HeldBytes,
    ) -> DeliveryAck {
        DeliveryAck::new(response_number, self.latest.clone(), lease, held)
    }

    pub(super) fn is_acknowledged_by_delivery(&self) -> bool {
        self.acknowledgement == Acknowledgement::ByDelivery
    }

    /// Makes the outcome of the response in flight wake the session, even if it is already known.
    pub(super) fn wake_on_outcome(&self) {
        self.latest.await_outcome();
    }

    /// Returns the outcome of the latest response, once, as soon as it is known.
    pub(super) fn take_outcome(&mut self) -> Option<Delivery> {
        let (response_number, outcome) = self.latest.take_outcome()?;
        self.size_limit.adapt(response_number, outcome);
        Some(Delivery {
            response_number,
            is_delivered: outcome.is_delivered,
        })
    }
}

/// A handle that reports to the session whether the client's connection has taken the whole
/// response.
///
/// If it is dropped without [`ack`](Self::ack), the response counts as lost, and the next poll
/// returns its records again.
pub struct DeliveryAck {
    response_number: u64,
    is_delivered: bool,
    latest: Arc<LatestDelivery>,
    lease: SessionLease,
    _held: HeldBytes,
}

impl DeliveryAck {
    /// Creates the delivery acknowledgement of a response that is not delivered yet.
    fn new(
        response_number: u64,
        latest: Arc<LatestDelivery>,
        lease: SessionLease,
        held: HeldBytes,
    ) -> Self {
        Self {
            response_number,
            is_delivered: false,
            latest,
            lease,
            _held: held,
        }
    }

    /// Returns whether this node still has its lease, so that it may send the response. Check this
    /// directly before the first byte. If it is false, another node may already serve the session,
    /// and the request must be sent there.
    pub fn may_send(&self) -> bool {
        self.lease.is_valid()
    }

    /// Acknowledges that the whole response was sent.
    pub fn ack(mut self) {
        self.is_delivered = true;
    }
}

impl Drop for DeliveryAck {
    fn drop(&mut self) {
        self.latest
            .complete(self.response_number, self.is_delivered);
    }
}

impl fmt::Debug for DeliveryAck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DeliveryAck")
            .field("response_number", &self.response_number)
            .finish_non_exhaustive()
    }
}

/// The delivery state of the latest response with records. The session shares it with the
/// response's [`DeliveryAck`].
#[derive(Debug)]
struct LatestDelivery {
    response: Mutex<Option<UnsettledResponse>>,
    wake: Arc<Notify>,
}

/// A response whose outcome the session has not applied yet.
#[derive(Debug)]
struct UnsettledResponse {
    number: u64,
    /// Whether something in the session waits for the outcome.
    is_awaited: bool,
    outcome: Option<ResponseOutcome>,
}

/// Whether a response was delivered, and when.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ResponseOutcome {
    /// Whether the client's connection has taken the whole response.
    is_delivered: bool,
    /// When this became known. The session may apply it later.
    completed_at: Instant,
}

impl LatestDelivery {
    /// Creates the delivery state of a session that has sent no response yet.
    fn new(wake: Arc<Notify>) -> Self {
        Self {
            response: Mutex::default(),
            wake,
        }
    }

    /// Starts the delivery of a response. The outcome of an earlier one no longer matters.
    fn start(&self, response_number: u64, is_awaited: bool) {
        *self.response.lock() = Some(UnsettledResponse {
            number: response_number,
            is_awaited,
            outcome: None,
        });
    }

    /// Makes the outcome wake the session, even if it is already known.
    fn await_outcome(&self) {
        if let Some(response) = &mut *self.response.lock() {
            response.is_awaited = true;
            if response.outcome.is_some() {
                self.wake.notify_one();
            }
        }
    }

    /// Returns the number of the response and its outcome, if this is known. Returns it only once.
    fn take_outcome(&self) -> Option<(u64, ResponseOutcome)> {
        let settled = self
            .response
            .lock()
            .take_if(|response| response.outcome.is_some())?;
        Some((settled.number, settled.outcome?))
    }

    /// Sets the outcome of a response, unless there is a later response.
    fn complete(&self, response_number: u64, is_delivered: bool) {
        if let Some(response) = &mut *self.response.lock()
            && response.number == response_number
        {
            response.outcome = Some(ResponseOutcome {
                is_delivered,
                completed_at: Instant::now(),
            });
            if response.is_awaited || !is_delivered {
                self.wake.notify_one();
            }
        }
    }
}

/// The size limit that keeps the responses of a session to what its client receives in
/// [`TARGET_TIME`].
#[derive(Debug)]
struct ResponseSizeLimit {
    max_bytes: u64,
    sent: Option<SentResponse>,
}

/// The latest response, while it is in flight.
#[derive(Debug)]
struct SentResponse {
    number: u64,
    bytes: u64,
    sent_at: Instant,
}

impl Default for ResponseSizeLimit {
    fn default() -> Self {
        Self {
            max_bytes: u64::MAX,
            sent: None,
        }
    }
}

impl ResponseSizeLimit {
    fn max_bytes(&self) -> u64 {
        self.max_bytes
    }

    /// Starts to measure the delivery of a response. `bytes` counts its keys, values and headers.
    fn record_sent(&mut self, number: u64, bytes: u64) {
        let sent_at = Instant::now();
        self.sent = Some(SentResponse {
            number,
            bytes,
            sent_at,
        });
    }

    /// Adapts the limit to the time that the delivery took. A lost response lowers it: the response
    /// may have been too large for its client.
    fn adapt(&mut self, number: u64, outcome: ResponseOutcome) {
        let Some(sent) = self.sent.take_if(|sent| sent.number == number) else {
            return;
        };
        let elapsed = outcome.completed_at.saturating_duration_since(sent.sent_at);
        let next_max = if !outcome.is_delivered {
            sent.bytes / 4
        } else if elapsed > TARGET_TIME {
            let next_max = u128::from(sent.bytes) * TARGET_TIME.as_millis() / elapsed.as_millis();
            u64::try_from(next_max).unwrap_or(u64::MAX)
        } else if sent.bytes >= self.max_bytes / 2 {
            self.max_bytes.saturating_mul(2)
        } else {
            return;
        };
        self.max_bytes = next_max.max(MIN_BYTES);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use sluice_runtime::ResponseBudget;
    use tokio::time::sleep;

    use super::*;

    fn latest_delivery() -> Arc<LatestDelivery> {
        Arc::new(LatestDelivery::new(Arc::default()))
    }

    fn delivery_ack(latest: &Arc<LatestDelivery>, response_number: u64) -> DeliveryAck {
        let held = ResponseBudget::new(1).hold(1);
        let lease = SessionLease::NotNeeded;
        DeliveryAck::new(response_number, latest.clone(), lease, held)
    }

    /// Takes the number of the response, and whether it was delivered.
    fn take_outcome(latest: &LatestDelivery) -> Option<(u64, bool)> {
        let (number, outcome) = latest.take_outcome()?;
        Some((number, outcome.is_delivered))
    }

    /// Whether the session was woken since the last call.
    fn was_woken(latest: &LatestDelivery) -> bool {
        latest.wake.notified().now_or_never().is_some()
    }

    #[test]
    fn a_delivery_wakes_the_session_only_if_something_waits_for_it() {
        let latest = latest_delivery();
        latest.start(1, false);
        assert_eq!(take_outcome(&latest), None);
        delivery_ack(&latest, 1).ack();
        assert!(!was_woken(&latest));
        assert_eq!(take_outcome(&latest), Some((1, true)));
        assert_eq!(take_outcome(&latest), None, "it is returned once");

        latest.start(2, false);
        latest.await_outcome();
        assert!(!was_woken(&latest));
        delivery_ack(&latest, 2).ack();
        assert!(was_woken(&latest));

        latest.start(3, true);
        delivery_ack(&latest, 3).ack();
        assert!(was_woken(&latest));
    }

    #[test]
    fn an_outcome_that_comes_just_before_something_waits_for_it_wakes_the_session() {
        let latest = latest_delivery();
        latest.start(1, false);
        delivery_ack(&latest, 1).ack();
        latest.await_outcome();
        assert!(was_woken(&latest));
        assert_eq!(take_outcome(&latest), Some((1, true)));
        latest.await_outcome();
        assert!(!was_woken(&latest), "the outcome was already taken");
    }

    #[test]
    fn a_lost_response_wakes_the_session() {
        let latest = latest_delivery();
        latest.start(1, false);
        drop(delivery_ack(&latest, 1));
        assert!(was_woken(&latest));
        assert_eq!(take_outcome(&latest), Some((1, false)));
    }

    #[test]
    fn only_the_outcome_of_the_latest_response_counts() {
        let latest = latest_delivery();
        drop(delivery_ack(&latest, 0));
        latest.start(1, false);
        latest.start(2, false);
        drop(delivery_ack(&latest, 1));
        assert!(!was_woken(&latest));
        assert_eq!(take_outcome(&latest), None);
        delivery_ack(&latest, 2).ack();
        assert_eq!(take_outcome(&latest), Some((2, true)));
    }

    const MIB: u64 = 1 << 20;

    /// The outcome of a response that was delivered or lost just now.
    fn outcome(is_delivered: bool) -> ResponseOutcome {
        ResponseOutcome {
            is_delivered,
            completed_at: Instant::now(),
        }
    }

    /// Simulates a client that receives `rate` bytes per second. Each response has the largest size
    /// that the limit allows, up to 16 MiB.
    async fn take_responses(limit: &mut ResponseSizeLimit, responses: u64, rate: u64) {
        for number in 1..=responses {
            let bytes = limit.max_bytes().min(16 * MIB);
            limit.record_sent(number, bytes);
            sleep(Duration::from_millis(bytes * 1000 / rate)).await;
            limit.adapt(number, outcome(true));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_gets_as_much_as_it_takes_in_two_seconds() {
        let mut limit = ResponseSizeLimit::default();
        take_responses(&mut limit, 9, 100 * MIB).await;
        assert_eq!(limit.max_bytes(), u64::MAX);
        for responses in 1..6 {
            take_responses(&mut limit, responses, MIB / 2).await;
            assert!(
                (MIB / 2..=2 * MIB).contains(&limit.max_bytes()),
                "{limit:?}"
            );
        }
        take_responses(&mut limit, 3, 1_000).await;
        assert_eq!(limit.max_bytes(), MIN_BYTES);
        take_responses(&mut limit, 9, 100 * MIB).await;
        assert!(limit.max_bytes() >= 16 * MIB, "{limit:?}");
    }

    // The session may notice the delivery only at the client's next request.
    #[tokio::test(start_paused = true)]
    async fn the_time_after_the_delivery_does_not_count() {
        let mut limit = ResponseSizeLimit::default();
        limit.record_sent(1, MIB);
        let delivered = outcome(true);
        sleep(10 * TARGET_TIME).await;
        limit.adapt(1, delivered);
        assert_eq!(limit.max_bytes(), u64::MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn a_response_that_was_lost_is_followed_by_smaller_ones() {
        let mut limit = ResponseSizeLimit::default();
        for (number, next) in [
            (1, 4 * MIB),
            (2, MIB),
            (3, MIB / 4),
            (4, MIN_BYTES),
            (5, MIN_BYTES),
        ] {
            limit.record_sent(number, limit.max_bytes().min(16 * MIB));
            limit.adapt(number - 1, outcome(false));
            limit.adapt(number, outcome(false));
            assert_eq!(limit.max_bytes(), next);
        }
    }
}
