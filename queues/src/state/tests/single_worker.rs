//! Runs a worker that receives again and again, with a broker that responds in time.

use proptest::prelude::*;

use super::*;
use crate::state::broker::RESPONSE_TIME;

/// A broker with one partition. It responds as soon as it has a message, or when the time of the
/// fetch is over.
struct PunctualBroker {
    /// When the messages are written, in order.
    writes: Vec<Instant>,
    delivered: usize,
    /// How long a response is on its way.
    delay: Duration,
}

impl PunctualBroker {
    /// Returns the response to a fetch, and when it arrives.
    fn respond(&mut self, now: Instant, limits: FetchLimits) -> (Instant, Vec<AcquiredOffset>) {
        let latest = now + limits.wait;
        let left = &self.writes[self.delivered..];
        let responded_at = left
            .first()
            .map_or(latest, |written| (*written).clamp(now, latest));
        let ready = left.iter().take_while(|written| **written <= responded_at);
        let count = ready.count().min(limits.max_messages);
        let offsets = self.delivered..self.delivered + count;
        self.delivered += count;
        let messages = offsets.map(|offset| acquired(offset as i64, 1));
        (responded_at + self.delay, messages.collect())
    }
}

proptest! {
    #[test]
    fn the_only_worker_waits_until_the_broker_has_responded(
        polls in prop::collection::vec((0..2_000_u64, 0..2_000_u64, 1..4_usize), 1..8),
        writes in prop::collection::vec(0..10_000_u64, 0..20),
        delay in 0..20_u64,
    ) {
        let mut queue = QueueFixture::new(1);
        let start = queue.now;
        let writes = writes.iter().map(|time| start + Duration::from_millis(*time));
        let mut broker = PunctualBroker {
            writes: writes.collect(),
            delivered: 0,
            delay: Duration::from_millis(delay),
        };
        broker.writes.sort_unstable();
        for (pause, wait, max_messages) in polls {
            queue.advance(Duration::from_millis(pause));
            queue.receive_within(0, max_messages, Duration::from_millis(wait));
            let mut responses = Vec::new();
            while responses.is_empty() {
                match queue.step(0) {
                    BrokerStep::Fetch(_, limits) => {
                        let (arrives_at, messages) = broker.respond(queue.now, limits);
                        queue.advance(arrives_at - queue.now);
                        prop_assert!(queue.responses().is_empty(), "nobody takes the messages");
                        queue.fetched(0, messages);
                    }
                    BrokerStep::Acknowledge(_) => queue.acknowledged(AckResult::Done),
                    BrokerStep::Wait(_) => queue.advance(RESPONSE_TIME),
                    BrokerStep::Leave => panic!("the broker leads the partition"),
                }
                responses = queue.responses();
            }
        }
    }
}
