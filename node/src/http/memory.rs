//! Limits the memory for request bodies. Produce requests have their own limit,
//! `limits.produce_buffer_bytes`.

use std::cell::OnceCell;
use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::error::{Code, Problem};

const KIB: usize = 1024;

/// Bodies up to this size are not counted, so small requests are always accepted. The HTTP server
/// reads this much of a body for each connection in any case.
const MAX_UNCOUNTED_BYTES: usize = 32 * KIB;
/// The limit for all larger bodies together, in KiB.
const MAX_BODIES_KIB: usize = 64 * KIB;

/// Sets the size above which a request body counts as large. A connection that has sent more than
/// this at once keeps a read buffer of up to 512 KiB until it is closed.
pub(crate) const LARGE_BODY_BYTES: usize = 64 * KIB;
/// How many connections with such a buffer can stay open.
const MAX_LARGE_BUFFERS: usize = 256;

/// Limits the memory that requests can use on a node.
#[derive(Debug)]
pub(crate) struct RequestMemory {
    bodies: Arc<Semaphore>,
    buffers: Arc<Semaphore>,
}

impl Default for RequestMemory {
    fn default() -> Self {
        Self {
            bodies: Arc::new(Semaphore::new(MAX_BODIES_KIB)),
            buffers: Arc::new(Semaphore::new(MAX_LARGE_BUFFERS)),
        }
    }
}

/// Holds the memory that is reserved for the body of a request. It is released on drop.
#[derive(Debug, Default)]
pub(crate) struct BodyReservation {
    bytes: usize,
    permit: Option<OwnedSemaphorePermit>,
}

impl BodyReservation {
    /// Reserves memory for more bytes of the body.
    ///
    /// # Errors
    /// 429 if the limit is reached. Then the memory of this body is released.
    pub(crate) fn grow(&mut self, memory: &RequestMemory, bytes: usize) -> Result<(), Problem> {
        self.bytes += bytes;
        if self.bytes <= MAX_UNCOUNTED_BYTES {
            return Ok(());
        }
        let held_kib = self.permit.as_ref().map_or(0, |held| held.num_permits());
        let more_kib = self.bytes.div_ceil(KIB).saturating_sub(held_kib);
        let more_kib = u32::try_from(more_kib).unwrap_or(u32::MAX);
        let bodies = Arc::clone(&memory.bodies);
        let Ok(more_permits) = bodies.try_acquire_many_owned(more_kib) else {
            self.permit = None;
            return Err(too_many_large_bodies());
        };
        match &mut self.permit {
            Some(permit) => permit.merge(more_permits),
            none => *none = Some(more_permits),
        }
        Ok(())
    }
}

fn too_many_large_bodies() -> Problem {
    Problem::new(
        Code::QueueFull,
        format!(
            "The node is already reading too many large request bodies, and this request has changed nothing; try again, or send less than {} KiB.",
            MAX_UNCOUNTED_BYTES / KIB
        ),
    )
}

/// Allows a connection to keep a large read buffer. It is stored in the connection's data.
#[derive(Debug, Default)]
pub(crate) struct ReadBufferPermit(OnceCell<Option<OwnedSemaphorePermit>>);

impl ReadBufferPermit {
    /// Gets the permit when a large body arrives. Returns whether the connection can stay open
    /// after it.
    pub(crate) fn try_grow(&self, memory: &RequestMemory) -> bool {
        let permit = || Arc::clone(&memory.buffers).try_acquire_owned().ok();
        self.0.get_or_init(permit).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // INV-173
    #[test]
    fn small_bodies_are_taken_when_there_is_no_room_for_large_ones() {
        let memory = RequestMemory::default();
        let whole = |bytes: usize| {
            let mut body = BodyReservation::default();
            body.grow(&memory, bytes / 2)?;
            body.grow(&memory, bytes - bytes / 2).map(|()| body)
        };
        let held: Vec<_> = (0..64).map(|_| whole(1 << 20).unwrap()).collect();
        let refused = whole(MAX_UNCOUNTED_BYTES + 1).unwrap_err();
        assert_eq!(refused.code, Code::QueueFull);
        let small: Vec<_> = (0..9_000)
            .map(|_| whole(MAX_UNCOUNTED_BYTES).unwrap())
            .collect();
        drop((held, small));
        assert_eq!(memory.bodies.available_permits(), MAX_BODIES_KIB);
    }

    // INV-173
    #[test]
    fn the_number_of_connections_with_large_buffers_is_limited() {
        let memory = RequestMemory::default();
        let mut open: Vec<_> = (0..=MAX_LARGE_BUFFERS)
            .map(|_| ReadBufferPermit::default())
            .collect();
        let kept_open = open
            .iter()
            .filter(|buffer| buffer.try_grow(&memory))
            .count();
        assert_eq!(kept_open, MAX_LARGE_BUFFERS);
        assert!(open[0].try_grow(&memory), "it has a permit already");
        open.truncate(MAX_LARGE_BUFFERS - 1);
        assert!(ReadBufferPermit::default().try_grow(&memory));
    }
}
