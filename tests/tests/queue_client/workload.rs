//! Tests many workers of a queue while workers, brokers and nodes fail.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, RwLock};
use std::time::Duration;

use sluice_queues::{Action, Outcome};
use sluice_tests::{SeededRng, TestKafka, eventually};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::{DEADLINE, DeliveredMessage, QueueClient};

const MESSAGES: u64 = 3000;
const WORKERS: u64 = 60;

/// How long workers have a message. Some of them take longer.
const VISIBILITY: Duration = Duration::from_secs(2);

/// Records which messages the workers have finished or may have finished, by partition and offset.
#[derive(Default)]
struct WorkLog {
    /// When a message was confirmed as done.
    done: HashMap<(i32, i64), Instant>,
    /// The messages that can be done although nobody was told.
    maybe_done: HashSet<(i32, i64)>,
}

type Nodes = Arc<RwLock<Vec<Arc<QueueClient>>>>;

async fn work(nodes: Nodes, log: Arc<Mutex<WorkLog>>, mut random: SeededRng) {
    loop {
        let node = {
            let nodes = nodes.read().unwrap();
            random.choose(&nodes).clone()
        };
        let asked_at = Instant::now();
        let wait = Duration::from_secs(2);
        let count = 1 + random.below(5) as usize;
        // Errors are normal while a broker is down.
        let Ok(messages) = node.try_receive(count, wait, VISIBILITY).await else {
            continue;
        };
        {
            let log = log.lock().unwrap();
            for key in messages.iter().map(key) {
                let again = log.done.get(&key).filter(|done| **done < asked_at);
                assert!(again.is_none(), "{key:?} came again after it was done");
            }
        }
        let action = match random.below(10) {
            0 => Action::Reject,
            1 => Action::Release(Duration::from_millis(200)),
            // The worker takes too long.
            2 => {
                sleep(VISIBILITY + Duration::from_millis(500)).await;
                Action::Acknowledge
            }
            // The worker fails.
            3 => continue,
            _ => Action::Acknowledge,
        };
        let outcomes = node.finish(&messages, action).await;
        let mut log = log.lock().unwrap();
        for (message, outcome) in messages.iter().zip(outcomes) {
            match (action, outcome) {
                (Action::Release(_) | Action::Extend(_), _) | (_, Outcome::Expired) => {}
                (_, Outcome::Confirmed) => {
                    log.done.insert(key(message), Instant::now());
                }
                (_, Outcome::NotConfirmed) => {
                    log.maybe_done.insert(key(message));
                }
            }
        }
    }
}

fn key((_, message): &DeliveredMessage) -> (i32, i64) {
    (message.partition.get(), message.offset.get())
}

// INV-300, INV-302, INV-303
#[tokio::test(flavor = "multi_thread")]
async fn every_message_is_done_or_a_dead_letter_whatever_fails() {
    let kafka = TestKafka::start().await;
    let first = QueueClient::create(&kafka, 3, MESSAGES).await;
    let queue = first.queue.clone();
    let new_node = || Arc::new(QueueClient::new(&kafka, queue.clone(), &[]));
    let nodes: Nodes = Arc::new(RwLock::new(vec![Arc::new(first), new_node()]));
    let log = Arc::new(Mutex::new(WorkLog::default()));
    let mut workers = JoinSet::new();
    let mut random = SeededRng::from_env();
    for _ in 0..WORKERS {
        workers.spawn(work(nodes.clone(), log.clone(), random.fork()));
    }

    let finished = || {
        let log = log.lock().unwrap();
        log.done
            .keys()
            .chain(&log.maybe_done)
            .collect::<HashSet<_>>()
            .len()
    };
    let part = MESSAGES as usize / 4;
    eventually(DEADLINE, "a quarter is done", async || finished() > part).await;
    // A node is lost with its messages, and replaced.
    let lost = std::mem::replace(&mut nodes.write().unwrap()[0], new_node());
    drop(lost);
    eventually(DEADLINE, "half is done", async || finished() > 2 * part).await;
    kafka.kill().unwrap();
    kafka.restart().await.unwrap();

    let letters = queue.spec.dead_letter_topic.as_str();
    eventually(DEADLINE * 2, "all messages are done", async || {
        assert!(workers.try_join_next().is_none(), "a worker has failed");
        // Messages that were delivered too often have no worker that knows it.
        let letters: i64 = kafka.end_offsets(letters).await.unwrap().values().sum();
        let node = nodes.read().unwrap()[0].clone();
        let depth = node.queues.depth(&queue, Instant::now() + DEADLINE).await;
        match depth.map(|depth| depth.messages) {
            Ok(Some(0)) => Ok(()),
            depth => Err((finished(), letters, depth)),
        }
    })
    .await;

    let mut all: HashSet<(i32, i64)> = HashSet::new();
    for letter in kafka.read_all(letters).await.unwrap() {
        let number: serde_json::Value = serde_json::from_str(letter.text()).unwrap();
        let number = number["n"].as_i64().unwrap();
        // This is how `fill` spreads them.
        all.insert(((number % 3) as i32, number / 3));
    }
    // Kafka knows that a message is done a moment before its worker does.
    eventually(DEADLINE, "each message has its end", async || {
        let log = log.lock().unwrap();
        let ended = log.done.keys().chain(&log.maybe_done).chain(&all);
        match ended.collect::<HashSet<_>>().len() as u64 {
            MESSAGES => Ok(()),
            count => Err(count),
        }
    })
    .await;
    workers.shutdown().await;
}
