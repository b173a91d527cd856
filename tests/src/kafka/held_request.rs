//! Holds a request to Kafka back, so that it reaches the broker after the client has given up on it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kacrab_protocol::generated::ApiKey;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use super::kafka::REQUEST_TIMEOUT;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Armed,
    Held,
    Released,
    Processed,
}

#[derive(Debug)]
struct Shared {
    key: Option<ApiKey>,
    text: String,
    stage: watch::Sender<Stage>,
    reset: Notify,
    is_refused: AtomicBool,
}

/// Controls one request that a proxy holds back, together with all later requests of its connection.
/// Other connections are not affected. Dropping it releases the requests.
///
/// ```no_run
/// # async fn example(kafka: sluice_tests::TestKafka) {
/// use sluice_tests::kafka::ApiKey;
///
/// let commit = kafka.hold_request(ApiKey::EndTxn, "my-transactional-id");
/// // Let a client commit.
/// commit.wait_until_held().await;
/// commit.reset_client(); // The client sends the request again on a new connection.
/// commit.deliver().await;
/// # }
/// ```
#[derive(Debug)]
#[must_use = "nothing is held after this value is dropped"]
pub struct HeldRequest(Arc<Shared>);

impl HeldRequest {
    pub(super) fn new(key: Option<ApiKey>, text: &str) -> Self {
        Self(Arc::new(Shared {
            key,
            text: text.to_owned(),
            stage: watch::Sender::new(Stage::Armed),
            reset: Notify::new(),
            is_refused: AtomicBool::new(false),
        }))
    }

    /// Returns a trigger for one proxy. Only one of all triggers fires.
    pub(super) fn trigger(&self) -> Trigger {
        Trigger(Arc::clone(&self.0))
    }

    /// Waits until a client has sent the request.
    ///
    /// # Panics
    /// If none does within a minute.
    pub async fn wait_until_held(&self) {
        let held = timeout(REQUEST_TIMEOUT, self.held()).await;
        assert!(held.is_ok(), "no client sends the request: {:?}", self.0);
    }

    pub(super) async fn held(&self) {
        self.0.wait_for(Stage::Held).await;
    }

    /// Resets the client's side of the connection, now or as soon as the request is held. The
    /// broker's side stays open.
    pub fn reset_client(&self) {
        self.0.reset.notify_one();
    }

    /// Waits for the request, which must be a Produce. Its topics whose names contain the awaited
    /// text get `NOT_LEADER_OR_FOLLOWER`, as from a new leader that is not ready. The other topics
    /// and the later requests are delivered.
    ///
    /// # Panics
    /// As [`wait_until_held`](Self::wait_until_held) and [`deliver`](Self::deliver).
    pub async fn refuse(self) {
        self.wait_until_held().await;
        self.0.is_refused.store(true, Ordering::Release);
        self.deliver().await;
    }

    /// Delivers the held requests, even if the client has closed its connection. Returns when the
    /// broker has responded to all of them or has closed the connection, and at once if nothing is
    /// held.
    ///
    /// # Panics
    /// If the broker does neither within a minute.
    pub async fn deliver(self) {
        if self.0.advance(Stage::Released) != Stage::Armed {
            let processed = timeout(REQUEST_TIMEOUT, self.0.wait_for(Stage::Processed)).await;
            assert!(processed.is_ok(), "Kafka does not respond: {:?}", self.0);
        }
    }
}

impl Drop for HeldRequest {
    fn drop(&mut self) {
        self.0.advance(Stage::Released);
    }
}

/// Selects the request to hold.
#[derive(Debug)]
pub(super) struct Trigger(Arc<Shared>);

impl Trigger {
    pub(super) fn is_armed(&self) -> bool {
        *self.0.stage.borrow() == Stage::Armed
    }

    /// Returns a hold if this is the first request that matches.
    pub(super) fn fire(&self, request: &[u8]) -> Option<Hold> {
        let Shared { key, text, .. } = &*self.0;
        let has_key = key.is_none_or(|key| request.starts_with(&(key as i16).to_be_bytes()));
        let mut parts = request.windows(text.len().max(1));
        let matches = has_key && (text.is_empty() || parts.any(|part| part == text.as_bytes()));
        (matches && self.0.advance(Stage::Held) == Stage::Armed).then(|| Hold(Arc::clone(&self.0)))
    }
}

/// The proxy's side of a [`HeldRequest`]. Dropping it reports the request as processed.
#[derive(Debug)]
pub(super) struct Hold(Arc<Shared>);

impl Hold {
    /// Returns the text in the names of the topics to refuse, if the test refuses the request.
    pub(super) fn refused_topics(&self) -> Option<&str> {
        let is_refused = self.0.is_refused.load(Ordering::Acquire);
        is_refused.then_some(&self.0.text)
    }

    /// Waits until the test releases the request. Notifies `reset_client` if the test asks for it.
    pub(super) async fn wait_for_release(&self, reset_client: &Notify) {
        loop {
            tokio::select! {
                biased;
                () = self.0.reset.notified() => reset_client.notify_one(),
                () = self.0.wait_for(Stage::Released) => return,
            }
        }
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.0.advance(Stage::Processed);
    }
}

impl Shared {
    /// Returns the previous stage. The stage never goes back.
    fn advance(&self, to: Stage) -> Stage {
        let mut previous = to;
        self.stage.send_modify(|stage| {
            previous = *stage;
            *stage = to.max(previous);
        });
        previous
    }

    async fn wait_for(&self, expected: Stage) {
        let mut stage = self.stage.subscribe();
        let _ = stage.wait_for(|stage| *stage >= expected).await;
    }
}
