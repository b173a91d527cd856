//! Limits the memory for request bodies. Produce requests have their own limit,
//! `limits.produce_buffer_bytes`.
//!
//! If there is no memory for its body, an acknowledgement waits, and any other request is refused. An
//! acknowledgement waits only once, for its whole body, so partly received bodies cannot block each other.

use std::net::{IpAddr, Ipv6Addr};

use sluice_config::LimitSettings;
use sluice_runtime::{Budget, HeldBytes, Reservation, ResponseBudget};
use sluice_types::{Limit, PrincipalName};

use crate::problem::{Code, Problem};

const KIB: usize = 1024;

/// The largest body of a request that writes no records. It stays in memory as long as the request
/// waits.
pub const MAX_CONTROL_BODY_BYTES: usize = 1 << 20;

/// The largest arguments of a call. With their defaults, they can be longer than the client's body.
pub(crate) const MAX_ARGUMENT_BYTES: usize = 2 * MAX_CONTROL_BODY_BYTES;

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
    acknowledgements: ResponseBudget,
    /// Separate too, or two nodes could fill their budgets with acknowledgements for each other.
    forwarded_acknowledgements: ResponseBudget,
    /// The division of the share of `anonymous` in `bodies` among the addresses of unverified
    /// senders.
    by_address: Budget,
}

impl RequestMemory {
    pub fn new(limits: &LimitSettings) -> Self {
        let bodies = Budget::bytes(limits.other_body_bytes());
        Self {
            acknowledgements: ResponseBudget::new(limits.acknowledgement_bytes()),
            forwarded_acknowledgements: ResponseBudget::new(limits.acknowledgement_bytes()),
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
            .and_then(|()| self.of_anonymous.grow(memory, Some(&anonymous), bytes))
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
    of_acknowledgement: Option<HeldBytes>,
}

impl BodyReservation {
    /// Waits for memory for an acknowledgement from another node, which keeps the body meanwhile.
    pub(crate) async fn for_forwarded_acknowledgement(
        memory: &RequestMemory,
        principal: Option<&PrincipalName>,
        bytes: usize,
    ) -> Self {
        let mut reservation = Self::default();
        let budget = &memory.forwarded_acknowledgements;
        reservation.wait_in(budget, principal, bytes, bytes).await;
        reservation
    }

    /// Waits for memory for more bytes of a client's acknowledgement, which has at most `max_bytes`.
    pub async fn grow_acknowledgement(
        &mut self,
        memory: &RequestMemory,
        principal: Option<&PrincipalName>,
        bytes: usize,
        max_bytes: usize,
    ) {
        let budget = &memory.acknowledgements;
        self.wait_in(budget, principal, bytes, max_bytes).await;
    }

    async fn wait_in(
        &mut self,
        budget: &ResponseBudget,
        principal: Option<&PrincipalName>,
        bytes: usize,
        max_bytes: usize,
    ) {
        self.bytes += bytes;
        if self.bytes > MAX_UNCOUNTED_BYTES && self.of_acknowledgement.is_none() {
            let share = budget.waiting_share(principal);
            self.of_acknowledgement = Some(share.hold(max_bytes as u64).await);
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
        bytes: usize,
    ) -> Result<(), Problem> {
        self.grow_in(|| memory.bodies.of(principal), bytes)
    }

    /// Like [`grow`](Self::grow), for the tree of a JSON body that is about to be parsed. That of an
    /// acknowledgement is not counted: it must not wait a second time, and its tree is dropped before the
    /// HTTP worker parses another.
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
        if is_acknowledgement {
            return Ok(());
        }
        self.grow(memory, principal, bytes)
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

    const MIB: usize = 1 << 20;

    /// Receives the body of a client's acknowledgement in parts.
    async fn acknowledge(
        memory: &RequestMemory,
        principal: Option<&PrincipalName>,
        bytes: usize,
    ) -> BodyReservation {
        let mut body = BodyReservation::default();
        for _ in 0..4 {
            body.grow_acknowledgement(memory, principal, bytes / 4, bytes)
                .await;
        }
        body
    }

    #[test]
    fn an_acknowledgement_waits_only_for_large_ones_of_its_own_kind() {
        let limits = sluice_config::Config::for_tests().limits;
        let memory = RequestMemory::new(&limits);
        let billing: PrincipalName = "billing".parse().unwrap();
        let shop: PrincipalName = "shop".parse().unwrap();
        let share = limits.acknowledgement_bytes() as usize / 2;
        let of_client = || acknowledge(&memory, Some(&billing), MIB);
        let forwarded =
            || BodyReservation::for_forwarded_acknowledgement(&memory, Some(&billing), MIB);

        let mut of_clients = Vec::from_iter(from_fn(|| of_client().now_or_never()).take(100));
        let mut of_nodes = Vec::from_iter(from_fn(|| forwarded().now_or_never()).take(100));
        assert_eq!(of_clients.len(), share / MIB);
        assert_eq!(of_nodes.len(), share / MIB);

        let mut client_waits = pin!(of_client());
        let mut node_waits = pin!(forwarded());
        assert!(client_waits.as_mut().now_or_never().is_none());
        assert!(node_waits.as_mut().now_or_never().is_none());
        let small = acknowledge(&memory, Some(&billing), MAX_UNCOUNTED_BYTES);
        assert!(small.now_or_never().is_some());
        let of_other = acknowledge(&memory, Some(&shop), MIB);
        assert!(of_other.now_or_never().is_some());

        of_nodes.pop();
        assert!(node_waits.now_or_never().is_some());
        of_clients.pop();
        assert!(client_waits.now_or_never().is_some());
    }

    #[test]
    fn large_bodies_leave_capacity_for_small_ones_for_acknowledgements_and_for_other_principals() {
        let memory = RequestMemory::new(&sluice_config::Config::for_tests().limits);
        let whole = |principal: Option<&str>, bytes: usize| {
            let principal = principal.map(|name| name.parse().unwrap());
            let mut body = BodyReservation::default();
            for part in [bytes / 2, bytes - bytes / 2] {
                body.grow(&memory, principal.as_ref(), part).ok()?;
            }
            Some(body)
        };
        let fill = |principal| {
            let bodies = (0..100).filter_map(|_| whole(principal, 1 << 20));
            bodies.collect::<Vec<_>>()
        };
        let held = [Some("billing"), Some("shop"), None].map(fill);
        assert_eq!(held.each_ref().map(Vec::len), [32, 16, 16]);
        assert!(whole(None, MAX_UNCOUNTED_BYTES + 1).is_none());
        assert!(whole(None, MAX_UNCOUNTED_BYTES).is_some());
        assert!(acknowledge(&memory, None, MIB).now_or_never().is_some());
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
