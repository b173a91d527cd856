//! Limits the memory for request bodies. Produce requests have their own limit,
//! `limits.produce_buffer_bytes`.

use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use sluice_config::LimitSettings;
use sluice_runtime::{Budget, Reservation};
use sluice_types::{Limit, PrincipalName};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::problem::{Code, Problem};

const KIB: usize = 1024;

/// The largest body of a request that writes no records. It stays in memory as long as the request
/// waits.
pub const MAX_CONTROL_BODY_BYTES: usize = 1 << 20;

/// The largest arguments of a call. With their defaults, they can be longer than the client's body.
pub(crate) const MAX_ARGUMENT_BYTES: usize = 2 * MAX_CONTROL_BODY_BYTES;

/// The memory for which the acknowledgements of other nodes wait if their budget is full.
const RESERVE_BYTES: usize = 2 * MAX_ARGUMENT_BYTES;

/// The size up to which bodies are not counted, so that small requests are always accepted. The
/// HTTP server reads this much of a body for each connection in any case.
const MAX_UNCOUNTED_BYTES: usize = 32 * KIB;

/// A parsed body up to this size is not counted. An HTTP worker has one at a time.
const MAX_UNCOUNTED_TREE_BYTES: usize = 1024 * KIB;

/// The limit on the memory that requests can use on a node. A principal can use as much as is still
/// free.
#[derive(Debug)]
pub struct RequestMemory {
    bodies: Budget,
    /// Separate, because other requests keep their bodies for as long as they wait.
    acknowledgements: Budget,
    /// See [`RESERVE_BYTES`]. They cannot wait for the budget itself: two nodes could fill theirs with
    /// acknowledgements for each other.
    reserve: Arc<Semaphore>,
    /// The division of the share of `anonymous` in `bodies` among the addresses of unverified
    /// senders.
    by_address: Budget,
}

impl RequestMemory {
    pub fn new(limits: &LimitSettings) -> Self {
        let bodies = Budget::bytes(limits.other_body_bytes());
        Self {
            acknowledgements: Budget::bytes(limits.other_body_bytes()),
            reserve: Arc::new(Semaphore::new(RESERVE_BYTES)),
            by_address: Budget::bytes(bodies.max_reservation()),
            bodies,
        }
    }

    /// Returns the size of the largest body for which an [`UnverifiedBody`] can get memory.
    pub fn max_unverified_bytes(&self) -> usize {
        usize::try_from(self.by_address.max_reservation()).unwrap_or(usize::MAX)
    }
}

/// The memory of a body whose signature has not been checked yet.
#[derive(Debug, Default)]
pub struct UnverifiedBody {
    of_address: BodyReservation,
    of_anonymous: BodyReservation,
}

impl UnverifiedBody {
    /// Like [`BodyReservation::grow`]. The addresses of one IPv6 subnet count as one.
    pub fn grow(
        &mut self,
        memory: &RequestMemory,
        sender: Option<IpAddr>,
        bytes: usize,
    ) -> Result<(), Problem> {
        let share = || match sender {
            Some(address) => memory.by_address.of_network(network_of(address)),
            None => memory.by_address.clone(),
        };
        let anonymous = PrincipalName::anonymous();
        self.of_address
            .grow_in(share, bytes)
            .and_then(|()| {
                self.of_anonymous
                    .grow(memory, Some(&anonymous), false, bytes)
            })
            .inspect_err(|_| *self = Self::default())
    }
}

fn network_of(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
    }
}

/// The memory that is reserved for the body of a request. It is released on drop.
#[derive(Debug, Default)]
pub struct BodyReservation {
    bytes: usize,
    counted: Option<Reservation>,
    _of_reserve: Option<OwnedSemaphorePermit>,
}

impl BodyReservation {
    /// Waits for memory for an acknowledgement of at most [`MAX_ARGUMENT_BYTES`] from another node.
    /// Its body stays there meanwhile, and counts in that node's budget.
    pub(crate) async fn for_forwarded_acknowledgement(
        memory: &RequestMemory,
        principal: Option<&PrincipalName>,
        bytes: usize,
    ) -> Self {
        let mut reservation = Self::default();
        if reservation.grow(memory, principal, true, bytes).is_ok() {
            return reservation;
        }
        let waiting = Arc::clone(&memory.reserve).acquire_many_owned(bytes as u32);
        Self {
            _of_reserve: Some(waiting.await.expect("the semaphore is never closed")),
            ..reservation
        }
    }

    /// Reserves memory for more bytes of the body.
    ///
    /// # Errors
    /// 429 if the limit is reached. Then the memory of this body is released.
    pub fn grow(
        &mut self,
        memory: &RequestMemory,
        principal: Option<&PrincipalName>,
        is_acknowledgement: bool,
        bytes: usize,
    ) -> Result<(), Problem> {
        let budget = if is_acknowledgement {
            &memory.acknowledgements
        } else {
            &memory.bodies
        };
        self.grow_in(|| budget.of(principal), bytes)
    }

    /// Like [`grow`](Self::grow), for the tree of a JSON body that is about to be parsed.
    ///
    /// # Errors
    /// 413 if it can never fit, otherwise as [`grow`](Self::grow).
    pub fn grow_for_tree(
        &mut self,
        memory: &RequestMemory,
        principal: Option<&PrincipalName>,
        is_acknowledgement: bool,
        body: &[u8],
    ) -> Result<(), Problem> {
        let bytes = sluice_formats::tree_bytes(body);
        let limit = memory.bodies.max_reservation();
        if bytes <= MAX_UNCOUNTED_TREE_BYTES {
            return Ok(());
        }
        if (self.bytes + bytes) as u64 > limit {
            let detail = format!(
                "Parsed, the body needs more than the {limit} bytes of memory that this request can have: send fewer objects and items, or raise limits.memory_bytes."
            );
            return Err(Problem::new(Code::BodyTooLarge, detail).with("limit", limit));
        }
        self.grow(memory, principal, is_acknowledgement, bytes)
    }

    /// Looks up the share only for a body that is large enough to count, because that takes a lock.
    fn grow_in(&mut self, share: impl FnOnce() -> Budget, bytes: usize) -> Result<(), Problem> {
        self.bytes += bytes;
        if self.bytes <= MAX_UNCOUNTED_BYTES {
            return Ok(());
        }
        let (mut counted, more) = match self.counted.take() {
            Some(counted) => (counted, bytes),
            None => (share().begin(), self.bytes),
        };
        counted
            .try_grow(more as u64)
            .map_err(|_| Limit::LargeBodies)?;
        self.counted = Some(counted);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::iter::from_fn;
    use std::pin::pin;

    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_forwarded_acknowledgement_waits_for_memory_that_only_others_of_its_kind_hold() {
        const BYTES: usize = 1 << 20;
        let memory = RequestMemory::new(&sluice_config::Config::for_tests().limits);
        let budget = memory.acknowledgements.clone();
        let _of_own_clients = budget.force_reserve(memory.acknowledgements.limit());
        let forwarded = || BodyReservation::for_forwarded_acknowledgement(&memory, None, BYTES);
        let mut served = Vec::from_iter(from_fn(|| forwarded().now_or_never()).take(100));
        assert_eq!(served.len(), RESERVE_BYTES / BYTES);

        let mut waiting = pin!(forwarded());
        assert!(waiting.as_mut().now_or_never().is_none());
        served.pop();
        assert!(waiting.now_or_never().is_some());
    }

    #[test]
    fn large_bodies_leave_capacity_for_small_ones_for_acknowledgements_and_for_other_principals() {
        let memory = RequestMemory::new(&sluice_config::Config::for_tests().limits);
        let whole = |principal: Option<&str>, is_acknowledgement, bytes: usize| {
            let principal = principal.map(|name| name.parse().unwrap());
            let mut body = BodyReservation::default();
            for part in [bytes / 2, bytes - bytes / 2] {
                body.grow(&memory, principal.as_ref(), is_acknowledgement, part)
                    .ok()?;
            }
            Some(body)
        };
        let fill = |principal| {
            let bodies = (0..100).filter_map(|_| whole(principal, false, 1 << 20));
            bodies.collect::<Vec<_>>()
        };
        let held = [Some("billing"), Some("shop"), None].map(fill);
        assert_eq!(held.each_ref().map(Vec::len), [32, 16, 16]);
        assert!(whole(None, false, MAX_UNCOUNTED_BYTES + 1).is_none());
        assert!(whole(None, false, MAX_UNCOUNTED_BYTES).is_some());
        assert!(whole(Some("billing"), true, 1 << 20).is_some());
        drop(held);
        assert_eq!(memory.bodies.used(), 0);
    }

    #[test]
    fn unverified_bodies_of_one_address_leave_capacity_for_other_addresses() {
        let memory = RequestMemory::new(&sluice_config::Config::for_tests().limits);
        let fill = |address: &str| {
            let bodies = (0..100).filter_map(|_| {
                let mut body = UnverifiedBody::default();
                body.grow(&memory, address.parse().ok(), 1 << 20).ok()?;
                Some(body)
            });
            bodies.collect::<Vec<_>>()
        };
        let held = ["192.0.2.1", "2001:db8::1", "2001:db8::2", "192.0.2.2"].map(fill);
        assert_eq!(held.each_ref().map(Vec::len), [16, 8, 0, 4]);
        assert_eq!(memory.bodies.used(), 28 << 20);
    }
}
