//! Tests queues with real nodes and a real Kafka.
//!
//! ```text
//! receiving.rs         what a receive request returns, and when
//! slow_workers.rs      workers that receive a large response slowly
//! actions.rs           what workers do with their messages, and when messages come again
//! failures.rs          the backoff of failed messages, stuck messages, retry and pause
//! waiting_messages.rs  delays, cancelling, long jobs and late acknowledgements
//! order.rs             the messages of a key come one after the other
//! limits.rs            how tenants share the workers, and their limits
//! delivery_counts.rs   what does not count as a delivery
//! dead_letters.rs      messages that are rejected or delivered too often
//! redrive.rs           dead letters become messages again
//! repair.rs            operators look up messages, act on them, and replay them
//! moving.rs            a queue takes over from a consumer group, and hands back
//! purge.rs             queues are emptied
//! push/                the nodes deliver messages to a URL
//! configuration.rs     queues are created, changed and deleted
//! preconditions.rs     a request leaves alone what has changed since its client has read it
//! names.rs             names that other groups have, or a deleted queue had
//! delivery_log.rs      logs that are missing, have wrong settings or belong to another cluster
//! nodes.rs             several nodes, which are killed, frozen, cut off and stopped
//! round_trips.rs       many topics or partitions take no more requests to Kafka than one
//! invalid_requests.rs  invalid requests
//! broker_faults.rs     brokers that respond with errors or without records
//! random_faults.rs     many workers, while nodes and brokers fail at random
//! rolling_restart.rs   the brokers restart one after the other
//! ```
//! Who may use a queue is tested in `tests/tests/access/rules/`.

mod actions;
mod broker_faults;
mod configuration;
mod dead_letters;
mod delivery_counts;
mod delivery_log;
mod failures;
mod invalid_requests;
mod limits;
mod moving;
mod names;
mod nodes;
mod order;
mod preconditions;
mod purge;
mod push;
mod random_faults;
mod receiving;
mod redrive;
mod repair;
mod rolling_restart;
mod round_trips;
mod slow_workers;
mod waiting_messages;

use std::time::Duration;

use futures::future::join;
use serde_json::{Value, json};
use sluice_tests::kafka::StoredRecord;
use sluice_tests::queue::{ReceiptOutcome, ReceivedMessage};
use sluice_tests::{TestQueue, TestTopic, eventually};
use tokio::time::timeout;

/// The longest time to wait for a condition. Normally it takes far less, even on a busy machine.
const DEADLINE: Duration = Duration::from_secs(60);

/// Creates a topic, and returns it with a queue that does not exist yet.
async fn new_queue(partitions: i32) -> (TestTopic, TestQueue) {
    let topic = TestTopic::create(partitions).await;
    let queue = TestQueue::new(topic.client(), &[topic.name()]);
    (topic, queue)
}

fn offsets(messages: &[ReceivedMessage]) -> Vec<i64> {
    messages.iter().map(|message| message.offset).collect()
}

/// Returns how often each message has been delivered.
fn delivery_counts(messages: &[ReceivedMessage]) -> Vec<u32> {
    let counts = messages.iter().map(|message| message.delivery_count);
    counts.collect()
}

/// Sends a receive request that waits for five minutes, and does something as soon as it waits.
/// Returns the messages of its response, which must come much earlier.
async fn receive_during(
    queue: &TestQueue,
    event: impl Future<Output = ()>,
) -> Vec<ReceivedMessage> {
    let event = async {
        wait_for_description(queue, "waiting", 1).await;
        event.await;
    };
    // Without `topics`, the request cannot create the queue again.
    let waiting = queue.post("receive", json!({"timeout_ms": 300_000}));
    let responded = timeout(DEADLINE, join(waiting, event)).await;
    let (response, ()) = responded.expect("it does not wait to the end");
    ReceivedMessage::all_of(&response.expect(200))
}

/// Waits until a queue exists and a member of its description has this value. Returns the
/// description.
async fn wait_for_description(queue: &TestQueue, member: &str, value: impl Into<Value>) -> Value {
    let value = value.into();
    let reason = format!("{member} is {value}");
    eventually(DEADLINE, &reason, async || {
        let shown = queue.describe().await.response().json;
        if shown[member] == value {
            Ok(shown)
        } else {
            Err(shown)
        }
    })
    .await
}

async fn reject_next(queue: &TestQueue, count: usize) -> Vec<ReceivedMessage> {
    let messages = queue.receive_count(count, json!({})).await;
    let results = queue.finish("reject", &messages, json!({})).await;
    assert_eq!(results, vec![ReceiptOutcome::Confirmed; count]);
    messages
}

/// Returns the name of the default dead-letter topic of a queue.
fn letter_topic(queue: &TestQueue) -> String {
    format!("{}.dead-letters", queue.name())
}

/// Returns the name of the topic with the delivery log of a queue.
pub(crate) fn log_topic(queue: &str) -> String {
    format!(
        "__sluice-deliveries-{queue}-{:08x}",
        crc32fast::hash(queue.as_bytes())
    )
}

/// Waits until the topic `letters` has this number of dead letters, and returns them.
async fn wait_for_letters(topic: &TestTopic, letters: &str, count: usize) -> Vec<StoredRecord> {
    let reason = format!("there are {count} dead letters");
    eventually(DEADLINE, &reason, async || {
        match topic.kafka().read_all(letters).await {
            Ok(letters) if letters.len() == count => Ok(letters),
            other => Err(other.map(|letters| letters.len())),
        }
    })
    .await
}

/// Waits until the delivery log of a queue has a copy of a record.
async fn wait_until_copied(topic: &TestTopic, queue: &TestQueue) {
    eventually(DEADLINE, "the record is copied", async || {
        let ends = topic.kafka().end_offsets(&log_topic(queue.name())).await;
        ends.is_ok_and(|ends| ends[&1] > 0)
    })
    .await;
}
