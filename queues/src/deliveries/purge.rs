//! Empties a queue. Its delivery log gets an offset for each partition, before which all messages
//! count as done: those with entries (`view.rs`), and those that the share group still delivers.

use std::collections::HashSet;
use std::time::Duration;

use sluice_types::{TopicId, TopicName};
use tokio::time::{Instant, sleep};

use super::entry::{Entry, EntryState, later};
use super::letters::stored;
use super::log::{DeliveryLog, MAX_BATCH};
use super::signature::place_of_key;
use super::view::View;
use crate::Error;
use crate::kafka::PartitionKey;
use crate::state::RecordKey;

/// How long a purge keeps others waiting at most. It can move the share group in the first half.
const LOCK_TIME: Duration = Duration::from_secs(20);
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(200);

impl DeliveryLog {
    /// Waits until no other purge runs. Returns until when this one can move the share group. If it
    /// did so after another one, Kafka would deliver the messages again that were acknowledged since.
    pub(crate) async fn lock_purge(&self, id: u64) -> Result<Instant, Error> {
        loop {
            let (topic, until) = (self.topic(), Instant::now() + LOCK_TIME / 2);
            let locking = self.update(lock_key(), move |lock, rules| {
                let own = EntryState::Purging(id);
                let is_free =
                    lock.is_none_or(|it| it.is_done() || it.due <= rules.now || it.state == own);
                let entry = Entry::new(topic.clone(), rules.now);
                is_free.then(|| entry.with(own, later(rules.now, LOCK_TIME)))
            });
            match locking.await {
                Ok(_) => return Ok(until),
                Err(_) => sleep(LOCK_POLL_INTERVAL).await,
            }
            // It names the cause if the log cannot be used.
            self.sync().await?;
        }
    }

    /// If this fails, the lock ends after its time.
    pub(crate) async fn unlock_purge(&self, id: u64) {
        let unlocking = self.update(lock_key(), move |lock, rules| {
            let own = lock.filter(|lock| lock.state == EntryState::Purging(id))?;
            Some(own.clone().closed(rules.now))
        });
        let _ = unlocking.await;
    }

    /// Ends all messages of these partitions before their offsets, and all of other topics. `bundles`
    /// are those that the log had before the offsets were read.
    pub(crate) async fn purge(
        &self,
        ends: Vec<(PartitionKey, TopicName, i64)>,
        bundles: Vec<RecordKey>,
    ) -> Result<(), Error> {
        let topics = ends.iter().map(|(partition, ..)| partition.topic).collect();
        let marks = ends.into_iter().map(|(partition, topic, end)| {
            self.update(purge_key(partition), move |known, rules| {
                let state = EntryState::Purge(end.max(purged_before(known)));
                Some(Entry::new(topic.clone(), rules.now).with(state, rules.now))
            })
        });
        stored(marks.collect::<Vec<_>>()).await?;
        self.close(&bundles).await?;
        // They can have messages from before and after the offsets.
        for key in self.bundles() {
            self.unpack(key).await?;
        }
        // Again if some were packed or unpacked meanwhile.
        loop {
            let others = pending_outside(&self.view(), &topics);
            if self.close(&others).await? == others.len() as u64 {
                return Ok(());
            }
        }
    }

    /// Returns how many of the messages and bundles were still there.
    async fn close(&self, keys: &[RecordKey]) -> Result<u64, Error> {
        let mut count = 0;
        for keys in keys.chunks(MAX_BATCH) {
            let closing = keys.iter().map(|key| {
                self.update(*key, |entry, rules| {
                    let entry = entry.filter(|entry| entry.is_pending() || entry.is_bundle())?;
                    Some(entry.clone().closed(rules.now))
                })
            });
            count += stored(closing.collect::<Vec<_>>()).await?;
        }
        Ok(count)
    }
}

/// Returns the messages and bundles of other topics: redriven ones, and those of topics that were
/// taken out of the queue, or deleted and created again.
pub(super) fn pending_outside(view: &View, topics: &HashSet<TopicId>) -> Vec<RecordKey> {
    let others = view.entries().filter(|(key, entry)| {
        (entry.is_pending() || entry.is_bundle()) && !topics.contains(&key.partition.topic)
    });
    others.map(|(key, _)| key).collect()
}

fn lock_key() -> RecordKey {
    RecordKey {
        offset: -3,
        ..place_of_key()
    }
}

/// Returns the key under which the view has the last purge of a partition.
pub(super) fn purge_key(partition: PartitionKey) -> RecordKey {
    RecordKey {
        partition,
        offset: -2,
    }
}

pub(super) fn purged_before(entry: Option<&Entry>) -> i64 {
    match entry.map(|entry| &entry.state) {
        Some(EntryState::Purge(end)) => *end,
        _ => 0,
    }
}
