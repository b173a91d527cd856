//! Applies configurations to an open queue, and keeps requests from the topics that these add.
//!
//! The engine shows and changes only messages of the topics that the queue has at that moment. A request
//! thus stays within its caller's rights as long as the queue gains no topic after they were checked.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use parking_lot::{Mutex, RwLock};
use sluice_queues::{Error, Queue};
use sluice_raft::QueueRevision;
use sluice_types::TopicName;

use super::KnownQueue;

/// A queue that is open on this node. Clones share it.
#[derive(Clone)]
pub struct RunningQueue {
    pub queue: Queue,
    /// The revision that the queue had when this clone was made. Reading it needs no lock.
    pub(super) revision: QueueRevision,
    pub revisions: Arc<Revisions>,
}

impl RunningQueue {
    pub(super) fn new(queue: Queue) -> Self {
        Self {
            queue,
            revision: QueueRevision::default(),
            revisions: Arc::default(),
        }
    }

    pub(super) fn configure(&mut self, known: &KnownQueue) {
        self.revisions
            .advance_to(known, || self.queue.set_spec(&known.spec));
        self.revision = known.revision;
    }
}

/// The revisions that an open queue has been given.
#[derive(Default)]
pub struct Revisions {
    topics: Mutex<BTreeSet<TopicName>>,
    /// The last one that has added a topic. The first counts as such, because a new owner does not know
    /// the earlier ones. Requests hold the lock while they are polled.
    topic_added_in: RwLock<QueueRevision>,
}

impl Revisions {
    /// Calls `apply` for a later revision. If it adds a topic, no request that was authorized for an earlier
    /// one runs by then.
    fn advance_to(&self, known: &KnownQueue, apply: impl FnOnce()) {
        let mut topics = self.topics.lock();
        if !known.spec.topics.is_subset(&topics) {
            *self.topic_added_in.write() = known.revision;
        }
        apply();
        topics.clone_from(&known.spec.topics);
    }

    /// Runs a request whose rights were checked for the revision `authorized`, until the queue gains a topic.
    ///
    /// # Errors
    /// Those of the request, [`Error::TopicAdded`] before it has begun, and [`Error::Closed`] later.
    pub async fn run_authorized<T>(
        &self,
        authorized: QueueRevision,
        request: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        if *self.topic_added_in.read() > authorized {
            return Err(Error::TopicAdded);
        }
        let mut request = pin!(request);
        let running = poll_fn(|context| {
            let topic_added_in = self.topic_added_in.read();
            if *topic_added_in > authorized {
                return Poll::Ready(Err(Error::Closed));
            }
            request.as_mut().poll(context)
        });
        running.await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
    use std::thread;

    use futures::FutureExt;
    use futures::future::{ok, pending};
    use sluice_types::QueueSpec;

    use super::*;

    fn revision(number: u64) -> QueueRevision {
        serde_json::from_value(number.into()).unwrap()
    }

    fn known(number: u64, topics: &[&str]) -> KnownQueue {
        let topics = topics.iter().map(|topic| topic.parse().unwrap()).collect();
        KnownQueue {
            revision: revision(number),
            spec: Arc::new(QueueSpec::new(topics, "dead".parse().unwrap())),
        }
    }

    #[test]
    fn a_request_ends_when_a_topic_is_added_even_if_that_is_taken_out_again() {
        let revisions = Revisions::default();
        let run_for = |number| {
            revisions
                .run_authorized(revision(number), ok(()))
                .now_or_never()
        };
        revisions.advance_to(&known(1, &["open", "other"]), || ());
        let mut waiting = pin!(revisions.run_authorized::<()>(revision(1), pending()));
        revisions.advance_to(&known(2, &["open"]), || ());
        assert_eq!(waiting.as_mut().now_or_never(), None);

        revisions.advance_to(&known(3, &["open", "secret"]), || ());
        revisions.advance_to(&known(4, &["open"]), || ());

        assert_eq!(waiting.now_or_never(), Some(Err(Error::Closed)));
        assert_eq!(run_for(2), Some(Err(Error::TopicAdded)));
        assert_eq!(run_for(3), Some(Ok(())));
    }

    #[test]
    fn no_topic_is_added_during_a_step_of_a_request() {
        let revisions = Revisions::default();
        revisions.advance_to(&known(1, &["open"]), || ());
        let has_secret = AtomicBool::new(false);
        let add_secret = || {
            revisions.advance_to(&known(2, &["open", "secret"]), || {
                has_secret.store(true, SeqCst)
            });
        };

        let has_seen_secret = thread::scope(|scope| {
            let step = async {
                let adding = scope.spawn(add_secret);
                // A waiting writer keeps further readers out.
                while !adding.is_finished() && revisions.topic_added_in.try_read().is_some() {
                    thread::yield_now();
                }
                Ok(has_secret.load(SeqCst))
            };
            revisions.run_authorized(revision(1), step).now_or_never()
        });

        assert_eq!(has_seen_secret, Some(Ok(false)));
        assert!(has_secret.load(SeqCst));
    }
}
