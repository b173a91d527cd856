//! Tracks messages on their way to a client.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use sluice_actors::{AnswerBudget, HeldBytes};
use sluice_queues::{Action, Message, Queues, ReceiptNumber};
use sluice_types::{GroupId, NodeId, Timestamp, TopicName};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::Receipt;

/// The most bytes of an answer that every connection takes at once.
const MAX_QUICK_BYTES: u64 = 64 * 1024;

/// How often the client's time for the messages is extended while it receives the answer. Shorter
/// times are extended when half of them is over.
const EXTENSION_INTERVAL: Duration = Duration::from_secs(5);

/// Holds the queue messages that the answer to a client contains. If this is dropped before
/// [`set_delivered`](Self::set_delivered) is called, they go to the next request.
pub(crate) struct ReceivedMessages {
    queues: Queues,
    queue: GroupId,
    messages: Vec<(ReceiptNumber, Arc<Message>)>,
    /// How long the client has the messages for itself.
    visibility: Duration,
    /// The budget for the answers of all queues.
    answer_budget: AnswerBudget,
    /// The memory of the answer, which counts in this budget and in that for all answers of the
    /// node.
    held: Option<[HeldBytes; 2]>,
    /// Extends the client's time while a large answer is being sent. Ends when this value is
    /// dropped.
    extension: Option<JoinSet<()>>,
}

impl ReceivedMessages {
    /// Collects the messages of a queue for one answer to a client.
    pub(super) fn new(
        queues: Queues,
        queue: GroupId,
        messages: Vec<(ReceiptNumber, Arc<Message>)>,
        visibility: Duration,
        answer_budget: AnswerBudget,
    ) -> Self {
        Self {
            queues,
            queue,
            messages,
            visibility,
            answer_budget,
            held: None,
            extension: None,
        }
    }

    /// Returns the messages with the texts of their receipts. `node` is this node.
    pub(crate) fn iter(
        &self,
        node: &NodeId,
        received_at: Timestamp,
    ) -> impl Iterator<Item = (String, &Message)> {
        self.messages.iter().map(move |(number, message)| {
            let receipt = Receipt::text_of(*number, &self.queue, node, received_at);
            (receipt, &**message)
        })
    }

    /// Returns the topics of the messages.
    pub(crate) fn topics(&self) -> BTreeSet<&TopicName> {
        let messages = self.messages.iter();
        messages.map(|(_, message)| &message.topic).collect()
    }

    /// Returns how many messages there are.
    pub(crate) fn count(&self) -> usize {
        self.messages.len()
    }

    /// Keeps the memory of the answer reserved until the client has it. Call it when the answer is
    /// complete. From then on, the client also keeps the messages, however slowly it receives them.
    pub(crate) fn hold(&mut self, held: HeldBytes) {
        let is_large = held.bytes() > MAX_QUICK_BYTES;
        self.extension = is_large.then(|| self.extend_while_sending());
        let of_queues = self.answer_budget.hold(held.bytes());
        self.held = Some([held, of_queues]);
    }

    /// Extends the client's time for the messages at regular intervals. Otherwise, it could be over
    /// before a slow client has the answer. The same messages would be sent again and again, until
    /// they are dead letters that no client has seen.
    fn extend_while_sending(&self) -> JoinSet<()> {
        let (queues, queue) = (self.queues.clone(), self.queue.clone());
        let receipts: Vec<ReceiptNumber> = self.receipts().collect();
        let visibility = self.visibility;
        let mut task = JoinSet::new();
        task.spawn(async move {
            loop {
                sleep(EXTENSION_INTERVAL.min(visibility / 2)).await;
                let extensions = receipts
                    .iter()
                    .map(|receipt| (*receipt, Action::Extend(visibility)));
                let deadline = Instant::now() + visibility;
                // This starts the extension. Nobody needs its outcome.
                let _ = queues
                    .finish(&queue, extensions.collect(), deadline)
                    .now_or_never();
            }
        });
        task
    }

    fn receipts(&self) -> impl Iterator<Item = ReceiptNumber> {
        self.messages.iter().map(|(number, _)| *number)
    }

    /// Records that the client's connection has taken the whole answer. The messages stay open
    /// until the client finishes them.
    pub(crate) fn set_delivered(mut self) {
        self.messages.clear();
    }
}

impl fmt::Debug for ReceivedMessages {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut output = f.debug_struct("ReceivedMessages");
        output.field("count", &self.count()).finish_non_exhaustive()
    }
}

impl Drop for ReceivedMessages {
    fn drop(&mut self) {
        if !self.messages.is_empty() {
            let unread: Vec<ReceiptNumber> = self.receipts().collect();
            self.queues.return_unread(&self.queue, &unread);
        }
    }
}
