//! Carries out what the engine of a queue decides.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use sluice_kafka::{Error as KafkaError, Record};
use sluice_types::{Offset, Offsets};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::dead_letters::{from_copy, reason_of, to_copy};
use crate::engine::{Location, PageEntries};
use crate::log::{decode, encode, new_record, value_of};
use crate::message::millis;
use crate::queue::{Inner, Shared};
use crate::state::{Id, Source, Stored};
use crate::{Error, Queue, Received};

/// How often rights, progress and memory are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A queue without a worker for this long drops its records, and has a reader only to catch up.
pub(crate) const IDLE_TIME: Duration = Duration::from_secs(60);
/// Workers that have not asked for this long do not wait in vain.
const WORKER_PAUSE: Duration = Duration::from_secs(10);
const BUSY_SURVEY_INTERVAL: Duration = Duration::from_secs(10);
/// The pause after an error, and how long a partition is not loaded from after one.
const ERROR_PAUSE: Duration = Duration::from_millis(200);
const AVOID_TIME: Duration = Duration::from_secs(2);
const PUBLISH_INTERVAL: Duration = Duration::from_secs(5);
/// Kafka deletes the offsets of a group without members some days after their last commit.
const REPUBLISH_INTERVAL: Duration = Duration::from_secs(3_600);

/// A task ends only with the queue.
type Ended = Result<Infallible, Error>;

/// A guard that closes a queue when its tasks end, for whatever reason.
struct Running<'a>(&'a Inner);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl Queue {
    /// Does the work of the queue, until the log cannot be written any more: usually because another
    /// node has claimed it. The queue is closed then, and also if the future is dropped.
    pub async fn run(&self) -> Error {
        let Running(this) = &Running(&self.0);
        let Err(error) = futures::try_join!(
            self.write_log(),
            this.read_topics(),
            this.load_records(),
            this.load_pages(),
            this.write_copies(),
            this.write_dead_letters(),
            this.delete_garbage(),
            this.survey_regularly(),
            this.publish_progress(),
        );
        error
    }

    async fn write_log(&self) -> Ended {
        let (this, mut check_at) = (&*self.0, Instant::now());
        let (storage, mut log) = (
            &*this.parts.storage,
            this.lock().log.take().ok_or(Error::Closed)?,
        );
        loop {
            let (served, write, next_due) = {
                let shared = &mut *this.lock();
                this.parts.metrics.timed_out.inc_by(shared.engine.advance());
                if check_at <= Instant::now() {
                    check_at = Instant::now() + CHECK_INTERVAL;
                    this.check(shared);
                }
                let served = shared.dispatch();
                shared.update_limits();
                shared.engine.trim(false);
                let write =
                    (shared.next_write.is_some() || shared.engine.has_changes()).then(|| {
                        let wall = this.parts.clock.latest().as_millis();
                        (shared.next_write.take(), shared.engine.take_write(wall))
                    });
                (served, write, shared.engine.next_due())
            };
            let Some((written, write)) = write else {
                this.changed.notify_waiters();
                let next_due = next_due.map(|due| due.min(this.lock().engine.now + 60_000));
                let wake_at = next_due.map_or(check_at, |due| this.instant_of(due).min(check_at));
                let _ = timeout_at(wake_at, this.wake.notified()).await;
                continue;
            };
            let frame = (&write.frame[..], write.first_needed_copy.is_some());
            let offset = log
                .append(storage, frame, |error| this.note(error.clone().into()))
                .await?;
            for (reply, messages) in served {
                this.parts.metrics.count_received(&messages);
                let _ = reply.send(Received::new(self, messages));
            }
            if let Some(written) = written {
                let _ = written.send(());
            }
            let garbage = &mut this.lock().garbage;
            garbage.0.extend(write.garbage);
            if let Some(copy) = write.first_needed_copy {
                // The first snapshot follows only its claim.
                let before = storage
                    .own_partitions()
                    .into_iter()
                    .zip([offset, copy])
                    .filter(|it| it.1 > 1);
                garbage.1 = before
                    .filter_map(|(at, it)| Some((at, Offset::new(it).ok()?)))
                    .collect();
            }
            this.changed.notify_waiters();
        }
    }
}

impl Inner {
    fn check(&self, shared: &mut Shared) {
        let (has_workers, is_idle) = (
            shared.has_workers(WORKER_PAUSE),
            !shared.has_workers(IDLE_TIME),
        );
        let engine = &mut shared.engine;
        shared.holders.retain_mut(|(rights, receipts)| {
            receipts.retain(|it| engine.held(*it).is_some());
            if !receipts.is_empty() && !rights.can_finish(engine.spec()) {
                receipts.drain(..).for_each(|it| engine.take_back(it, true));
            }
            !receipts.is_empty()
        });
        engine.check_progress(has_workers, !shared.waiters.is_empty());
        while let Some(Source { at, next, .. }) =
            engine.take_stall(2 * millis(self.parts.survey_interval))
        {
            tracing::warn!(partition = %at, offset = next, "a queue is stalled: its workers get no record");
        }
        if is_idle {
            engine.trim(true);
        }
    }

    /// Shows an error in the status, and logs it unless it is the same as the last one.
    fn note(&self, error: Error) {
        let last = self
            .lock()
            .kafka_error
            .replace((error.clone(), Instant::now()));
        if last.is_none_or(|(last, at)| last != error || at.elapsed() > IDLE_TIME) {
            tracing::warn!(%error, "a queue has a problem with kafka");
        }
    }

    async fn pause_after(&self, error: Error) {
        self.note(error);
        sleep(ERROR_PAUSE).await;
    }

    /// Waits until `plan` returns work.
    async fn next<T>(&self, mut plan: impl FnMut(&mut Shared) -> Option<T>) -> Result<T, Error> {
        self.until(|shared| {
            shared.update_limits();
            plan(shared)
        })
        .await
    }

    /// Asks Kafka about the partitions. Calls at the same time share a survey that begins after them.
    pub(crate) async fn survey(&self) -> Result<(), Error> {
        let earlier = self.lock().surveys_begun;
        let mut last = self.surveys.lock().await;
        if last.0 <= earlier {
            let (number, (topics, positions)) = {
                let mut shared = self.lock();
                shared.surveys_begun += 1;
                (shared.surveys_begun, shared.engine.plan_survey())
            };
            let found = self
                .parts
                .storage
                .survey(topics.clone(), positions.clone())
                .await;
            let is_complete =
                found.map(|found| self.change(|it| it.survey(&topics, &positions, &found)));
            let mut shared = self.lock();
            shared.knows_ends = is_complete == Ok(true);
            if !shared.is_following {
                shared.engine.forget_ends();
            }
            *last = (number, is_complete.map(drop).map_err(Error::from));
        }
        last.1.clone()
    }

    async fn survey_regularly(&self) -> Ended {
        let mut was_missing = false;
        loop {
            let surveyed = self.survey().await;
            let (missing, is_known, is_busy) = {
                let shared = self.lock();
                (
                    shared.engine.missing_topics(),
                    shared.knows_ends,
                    shared.has_workers(IDLE_TIME),
                )
            };
            let is_missing = !missing.is_empty();
            match surveyed {
                Err(error @ Error::Kafka(KafkaError::AccessDenied(_))) => self.note(error),
                // A broker may not know a new topic yet.
                Ok(()) if is_missing && was_missing => {
                    self.note(KafkaError::TopicNotFound(missing).into())
                }
                _ => {}
            }
            was_missing = is_missing;
            let interval = match (is_busy, is_known && !is_missing) {
                (true, false) => CHECK_INTERVAL,
                (true, true) => self.parts.survey_interval.min(BUSY_SURVEY_INTERVAL),
                (false, _) => self.parts.survey_interval,
            };
            let _ = timeout(interval, self.wants_survey.notified()).await;
        }
    }

    async fn read_topics(&self) -> Ended {
        loop {
            let planned = self.next(|shared| {
                let engine = &shared.engine;
                if !shared.has_workers(IDLE_TIME) && !engine.reads_ahead() {
                    shared.is_following = false;
                    self.parts.storage.stop_following();
                    return None;
                }
                let bytes = match shared.is_following {
                    true => Some(engine.plan_read(!shared.waiters.is_empty())?),
                    false => None,
                };
                Some((
                    engine.positions(false),
                    engine.spec().isolation_level,
                    bytes,
                ))
            });
            let (sources, isolation, bytes) = planned.await?;
            let Some(bytes) = bytes else {
                // A topic may have been replaced while nobody read it.
                let _ = self.survey().await;
                self.lock().is_following = true;
                self.wake.notify_one();
                // The messages that were read before should come first.
                let loaded = self.until(|it| {
                    let load = it.engine.plan_load(it.has_workers(IDLE_TIME), |_| false);
                    (load.is_none() || it.engine.has_loaded_messages()).then_some(())
                });
                let _ = timeout(CHECK_INTERVAL, loaded).await;
                continue;
            };
            let positions = sources
                .iter()
                .filter_map(|(at, id)| Some((at, Offset::new(id.offset).ok()?)));
            let followed = match self
                .parts
                .storage
                .follow(positions.collect(), isolation, bytes)
                .await
            {
                Ok(followed) => followed,
                Err(error) => {
                    self.pause_after(error.into()).await;
                    continue;
                }
            };
            let wall = self.parts.clock.earliest().as_millis();
            self.change(|engine| {
                let id = |at: &_, offset: Offset| {
                    Some(Id {
                        offset: offset.get(),
                        ..*sources.get(at)?
                    })
                };
                for record in followed.records {
                    if let Some(id) = id(&record.topic_partition(), record.offset)
                        .filter(|it| engine.accepts(*it))
                    {
                        engine.admit(id, record, wall);
                    }
                }
                for (at, next) in followed.positions.iter() {
                    if let Some(next) = id(&at, *next) {
                        engine.read_up_to(next.source, next.offset);
                        followed.ended.contains(&at).then(|| engine.note_end(next));
                    }
                }
            });
            followed
                .error
                .into_iter()
                .for_each(|error| self.note(error.into()));
            if followed.is_outdated {
                let _ = self.survey().await;
                sleep(ERROR_PAUSE).await;
            }
        }
    }

    /// Reads the records of those messages again that are in the same place as the first, up to about
    /// `max_bytes`. `None` means that Kafka no longer has a record.
    async fn fetch(
        &self,
        ids: &[Id],
        max_bytes: u64,
    ) -> Result<(Location, Vec<(Id, Option<Record>)>), Error> {
        let (place, wanted, (at, has_dead_letters, exists), _memory) = {
            let shared = self.lock();
            let (engine, [_, copies]) = (&shared.engine, self.parts.storage.own_partitions());
            let (place, _) = engine.locate(ids[0]);
            let located = ids
                .iter()
                .map(|id| (engine.locate(*id), *id))
                .filter(|it| it.0.0 == place);
            let wanted = BTreeMap::from_iter(located.map(|((_, offset), id)| (offset, id)));
            let source = match place {
                Location::Copies => (copies, false, true),
                Location::Source(source) => engine.describe(source),
            };
            (place, wanted, source, shared.reserve(max_bytes))
        };
        let (mut found, mut end) = (BTreeMap::new(), i64::MAX);
        if exists {
            let ranges = wanted.keys().map(|offset| *offset..offset + 1).collect();
            let fetched = self.parts.storage.fetch(at, ranges, max_bytes).await?;
            for record in fetched.records {
                let offset = record.offset.get();
                let record = match place {
                    Location::Copies => Some(from_copy(&record)?),
                    Location::Source(_) if has_dead_letters => self.dead_letters.message(record),
                    Location::Source(_) => Some(record),
                };
                found.extend(record.map(|it| (offset, it)));
            }
            end = fetched.end;
        }
        Ok((
            place,
            wanted
                .range(..end)
                .map(|(offset, id)| (*id, found.remove(offset)))
                .collect(),
        ))
    }

    async fn load_records(&self) -> Ended {
        // Places that have failed come after all others, and take turns.
        let mut failed = Vec::<(Location, Instant)>::new();
        loop {
            let planned = self.next(|shared| {
                let has_workers = shared.is_following && shared.has_workers(IDLE_TIME);
                let engine = &shared.engine;
                let mut again = failed.iter().filter(|it| it.1.elapsed() >= AVOID_TIME);
                let planned =
                    engine.plan_load(has_workers, |place| failed.iter().any(|it| it.0 == place));
                planned.or_else(|| {
                    again.find_map(|it| engine.plan_load(has_workers, |place| place != it.0))
                })
            });
            let (ids, bytes) = planned.await?;
            let first = self.lock().engine.locate(ids[0]).0;
            failed.retain(|it| it.0 != first);
            match self.fetch(&ids, bytes).await {
                Ok((place, records)) => self.change(|engine| {
                    records
                        .into_iter()
                        .for_each(|(id, record)| engine.loaded(id, place, record));
                }),
                Err(error) => {
                    failed.push((first, Instant::now()));
                    self.note(error);
                }
            }
        }
    }

    /// Returns the records of some of these messages, which are in memory or else in Kafka.
    async fn records(&self, ids: &[Id]) -> Result<Vec<(Id, Option<Arc<Record>>)>, Error> {
        let (cached, max_bytes) = {
            let engine = &self.lock().engine;
            let (max_bytes, mut bytes) = ((engine.limits.records / 8).min(4 << 20), 0);
            let cached = ids.iter().filter_map(|id| Some((*id, engine.record(*id)?)));
            let fitting = cached.take_while(|(_, record)| {
                bytes += record.size();
                bytes - record.size() <= max_bytes
            });
            (
                Vec::from_iter(fitting.map(|(id, record)| (id, Some(record)))),
                max_bytes,
            )
        };
        if !cached.is_empty() {
            return Ok(cached);
        }
        let (_, fetched) = self.fetch(ids, max_bytes).await?;
        Ok(fetched
            .into_iter()
            .map(|(id, record)| (id, record.map(Arc::new)))
            .collect())
    }

    pub(crate) async fn read_page(&self, offset: i64) -> Result<Option<PageEntries>, Error> {
        let [_, copies] = self.parts.storage.own_partitions();
        let fetched = self
            .parts
            .storage
            .fetch_range(copies, offset..offset + 1, 0)
            .await?;
        fetched
            .records
            .first()
            .map(|it| decode(value_of(it)))
            .transpose()
    }

    async fn load_pages(&self) -> Ended {
        loop {
            let offset = self.next(|shared| shared.engine.due_page()).await?;
            match self.read_page(offset).await {
                Ok(entries) => self.change(|engine| {
                    engine.unpage(offset, entries, None);
                    self.parts.metrics.timed_out.inc_by(engine.advance());
                }),
                Err(error) => self.pause_after(error).await,
            }
        }
    }

    /// Writes copies and pages. Only this task adds to their partition, one write at a time, so what
    /// the log does not know yet comes after all that it knows.
    async fn write_copies(&self) -> Ended {
        let mut search_at = Instant::now();
        loop {
            let planned = self.next(|shared| {
                let mut pages = Vec::new();
                if search_at <= Instant::now() {
                    pages = shared.engine.plan_pages();
                    search_at = Instant::now()
                        + if pages.is_empty() {
                            ERROR_PAUSE
                        } else {
                            Duration::ZERO
                        };
                }
                let ids = shared.engine.due_copies();
                (!pages.is_empty() || !ids.is_empty()).then_some((pages, ids))
            });
            let (pages, ids) = planned.await?;
            let mut records = Vec::new();
            if !ids.is_empty() {
                records = self.records(&ids).await.unwrap_or_else(|error| {
                    self.note(error);
                    self.change(|engine| ids.iter().for_each(|id| engine.put_off(*id, false)));
                    Vec::new()
                });
            }
            let copies = records
                .iter()
                .filter_map(|(_, record)| record.as_deref().map(to_copy));
            let ([_, to], values) = (
                self.parts.storage.own_partitions(),
                pages.iter().map(encode).chain(copies),
            );
            let new = values.map(|value| (fastrand::u64(..), value));
            let (keys, new): (Vec<_>, Vec<_>) = new
                .map(|(key, it)| (key, new_record(&to, key, Some(it))))
                .unzip();
            let results = self.parts.storage.write(&new).await;
            let error = results.iter().find_map(|it| it.clone().err());
            let mut stored = keys.into_iter().zip(results).map(|(key, it)| {
                Some(Stored {
                    offset: it.ok()?,
                    key,
                })
            });
            self.change(|engine| {
                for page in &pages {
                    stored
                        .next()
                        .flatten()
                        .into_iter()
                        .for_each(|it| engine.paged(it, page));
                }
                for (id, record) in &records {
                    match record.as_ref().and_then(|_| stored.next().flatten()) {
                        Some(copy) => engine.copied(*id, copy),
                        None => engine.put_off(*id, record.is_none()),
                    }
                }
            });
            if let Some(error) = error {
                self.pause_after(error.into()).await;
            }
        }
    }

    async fn write_dead_letters(&self) -> Ended {
        loop {
            let due = |shared: &mut Shared| {
                Some(shared.engine.due_dead_letters()).filter(|it| !it.is_empty())
            };
            let ids = self.next(due).await?;
            self.flush().await?;
            if let Err((failed, error)) = self.write_due_dead_letters(&ids).await {
                self.change(|engine| failed.iter().for_each(|id| engine.put_off(*id, false)));
                if self
                    .lock()
                    .dead_letter_error
                    .replace(error.clone())
                    .as_ref()
                    != Some(&error)
                {
                    tracing::warn!(error, "cannot write a dead letter yet");
                }
                sleep(ERROR_PAUSE).await;
            }
        }
    }

    /// Writes some of these dead letters. Returns those that have failed, and why.
    async fn write_due_dead_letters(&self, ids: &[Id]) -> Result<(), (Vec<Id>, String)> {
        let (storage, spec) = (&self.parts.storage, Arc::clone(self.lock().engine.spec()));
        let (topic, fail) = (&spec.dead_letter_topic, |error: Error| {
            (ids.to_vec(), error.to_string())
        });
        if self.lock().engine.positions(true).is_empty() {
            storage
                .prepare_dead_letters(&spec, 0)
                .await
                .map_err(|it| fail(it.into()))?;
            self.survey().await.map_err(fail)?;
        }
        let partitions = self.lock().engine.positions(true);
        let partitions = Vec::from_iter(partitions.iter().map(|(at, next)| (at, next.source)));
        if partitions.is_empty() {
            return Err(fail(KafkaError::TopicNotFound(vec![topic.clone()]).into()));
        }
        let records = match self.records(ids).await {
            Err(Error::Kafka(KafkaError::TopicNotFound(_)))
                if self.lock().engine.is_deleted(ids[0]) =>
            {
                vec![(ids[0], None)]
            }
            records => records.map_err(fail)?,
        };
        let (targets, new): (Vec<_>, Vec<_>) = {
            let engine = &self.lock().engine;
            let dead_letters = records.iter().filter_map(|(id, record)| {
                let (entry, at) = (engine.entry(*id)?, engine.describe(id.source).0);
                let origin = record.as_ref().map_or(at.partition, |it| it.partition);
                let (to, source) = partitions[origin.get() as usize % partitions.len()].clone();
                let dead_letter =
                    self.dead_letters
                        .record(to, (at, id.offset), entry, record.as_deref());
                Some(((*id, source, reason_of(entry)), dead_letter))
            });
            dead_letters.unzip()
        };
        let (mut failed, mut last_error) = (Vec::new(), None);
        for ((id, source, reason), result) in targets.into_iter().zip(storage.write(&new).await) {
            match result {
                Ok(offset) => {
                    self.parts
                        .metrics
                        .dead_letters
                        .with_label_values(&[reason])
                        .inc();
                    self.change(|engine| engine.dead_letter_written(id, Id { source, offset }));
                }
                Err(error) => {
                    failed.push(id);
                    last_error = Some(error);
                }
            }
        }
        let text = match last_error {
            None => return Ok(()),
            Some(KafkaError::RequestTooLarge { limit, .. }) => {
                let limit = (limit + 1_024).next_multiple_of(1 << 20);
                let text = format!(
                    "a dead letter is too large for {topic}: raise its max.message.bytes to {limit}"
                );
                match storage.prepare_dead_letters(&spec, limit).await {
                    Ok(()) => text,
                    Err(error) => format!("{text}. This node cannot do that: {error}"),
                }
            }
            Some(error) => {
                let _ = self.survey().await;
                format!("cannot write to {topic}: {error}")
            }
        };
        Err((failed, text))
    }

    /// A tombstone that fails is not repeated: a later truncation deletes its record.
    async fn delete_garbage(&self) -> Ended {
        let (storage, mut has_warned) = (&self.parts.storage, false);
        let [_, copies] = storage.own_partitions();
        loop {
            let has_work = |it: &(Vec<u64>, Offsets)| !it.0.is_empty() || !it.1.is_empty();
            let (keys, before) = self
                .until(|it| Some(mem::take(&mut it.garbage)).filter(has_work))
                .await?;
            for keys in keys.chunks(1_000) {
                storage
                    .write(&Vec::from_iter(
                        keys.iter().map(|key| new_record(&copies, *key, None)),
                    ))
                    .await;
            }
            if !before.is_empty()
                && let Err(error) = storage.truncate(before).await
                && !mem::replace(&mut has_warned, true)
            {
                tracing::warn!(%error, "cannot delete the old records of a delivery log");
            }
        }
    }

    async fn publish_progress(&self) -> Ended {
        let mut published = (Offsets::new(), Instant::now());
        loop {
            sleep(PUBLISH_INTERVAL).await;
            let offsets = self.lock().engine.progress();
            if !offsets.is_empty()
                && (offsets != published.0 || published.1.elapsed() > REPUBLISH_INTERVAL)
            {
                match self.parts.storage.publish(offsets.clone()).await {
                    Ok(()) => published = (offsets, Instant::now()),
                    Err(error) => tracing::debug!(%error, "cannot publish the progress of a queue"),
                }
            }
        }
    }
}
