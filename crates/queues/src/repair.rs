//! Serves the requests with which operators act on messages.

use std::collections::BTreeSet;
use std::time::Duration;

use sluice_types::TopicName;
use tokio::time::Instant;

use crate::state::Id;
use crate::{ActionResult, Cancelled, Error, Intervention, JobPosition, MessageState, Queue};

/// How long an action waits until the queue has scanned the newest records.
const ACTION_CATCH_UP_TIME: Duration = Duration::from_secs(3);

/// What the queue has at a position.
struct Located {
    /// `None` if several jobs have had the position, and no unfinished one is meant.
    job: Option<Id>,
    /// The unfinished message of the job.
    message: Option<Id>,
}

impl Queue {
    /// Finds the unfinished message of a job.
    async fn locate(&self, selected: &JobPosition) -> Result<Located, Error> {
        // A scanned message with the right timestamp is the right one. Any other result can be due to a topic that was
        // created again since the last refresh.
        if selected.timestamp.is_some()
            && self.is_scanned(selected)
            && let Ok(located) = self.locate_in_known_sources(selected).await
            && located.message.is_some()
        {
            return Ok(located);
        }
        self.0.refresh_metadata().await?;
        self.locate_in_known_sources(selected).await
    }

    fn is_scanned(&self, selected: &JobPosition) -> bool {
        let engine = &self.0.lock().engine;
        let jobs = engine.jobs().at(&selected.position);
        jobs.is_ok_and(|jobs| jobs.iter().all(|job| !engine.sources().is_unread(*job)))
    }

    async fn locate_in_known_sources(&self, selected: &JobPosition) -> Result<Located, Error> {
        let this = &*self.0;
        let jobs = this.lock().engine.jobs().for_action(selected)?;
        let is_unique = jobs.len() == 1;
        let mut matching = Vec::new();
        for found in this.unfinished_of(&jobs).await? {
            let mut timestamp = found.message.timestamp;
            if found.meta.is_none() && (selected.timestamp.is_some() || found.id != found.job) {
                match this.record_at(&selected.position).await? {
                    Some(record) if this.takes(found.id.source, &record).await? => {
                        timestamp = Some(record.timestamp)
                    }
                    _ => continue,
                }
            }
            match timestamp.zip(selected.timestamp) {
                Some((actual, expected)) if actual != expected && is_unique => {
                    let reason = format!("the message there has the timestamp {actual}");
                    return Err(Error::MessageNotFound(reason));
                }
                Some((actual, expected)) if actual != expected => {}
                _ => matching.push(found),
            }
        }
        if matching.iter().any(|found| found.job != matching[0].job) {
            return Err(Error::AmbiguousPosition(selected.position.clone()));
        }
        let job = if is_unique {
            jobs.first().copied()
        } else {
            None
        };
        Ok(match matching.first() {
            Some(found) => Located {
                job: Some(found.job),
                message: Some(found.id),
            },
            None => Located { job, message: None },
        })
    }

    fn final_state(&self, located: &Located) -> MessageState {
        let engine = &self.0.lock().engine;
        located
            .job
            .map_or(MessageState::Ended, |job| engine.jobs().final_state(job))
    }

    /// Ends the message of a job, unless it is in flight.
    ///
    /// # Errors
    /// [`Error::MessageNotFound`], [`Error::AmbiguousPosition`], [`Error::Closed`], and those of Kafka.
    pub async fn cancel(&self, job: &JobPosition) -> Result<Cancelled, Error> {
        let located = self.locate(job).await?;
        let mut cancelled = Cancelled::Ended;
        if let Some(id) = located.message {
            let cancelling = self.change_unpaged(id, |engine| engine.repairs().cancel(id));
            cancelled = cancelling.await??;
        }
        if cancelled == Cancelled::Ended && self.final_state(&located) == MessageState::Dead {
            cancelled = Cancelled::Dead;
        }
        self.0.flush().await?;
        Ok(cancelled)
    }

    /// Applies an operator's action to the message of a job. With the `delivery` from a look-up, it leaves a
    /// message alone that a worker has got since.
    ///
    /// # Errors
    /// Those of [`cancel`](Self::cancel).
    pub async fn intervene(
        &self,
        job: &JobPosition,
        intervention: &Intervention,
        delivery: Option<&str>,
    ) -> Result<ActionResult, Error> {
        let this = &*self.0;
        let located = self.locate(job).await?;
        let mut result = None;
        if let Some(id) = located.message {
            let is_unread = this.lock().engine.sources().is_unread(id);
            if is_unread && matches!(intervention, Intervention::RunNow) {
                this.catch_up(Instant::now() + ACTION_CATCH_UP_TIME).await?;
            }
            let mut record = None;
            if this.lock().engine.sources().is_unread(id) {
                record = this.record_at(&job.position).await?;
            }
            let wall = this.parts.clock.earliest();
            let changing = self.change_unpaged(id, |engine| {
                engine
                    .repairs()
                    .intervene(id, intervention, delivery, record, wall)
            });
            result = changing.await??;
        }
        let result = result.unwrap_or_else(|| ActionResult {
            applied: false,
            state: self.final_state(&located),
        });
        this.flush().await?;
        Ok(result)
    }

    /// Returns the topics that were taken out of the queue, and may still have unfinished or dead jobs.
    pub async fn removed_topics(&self) -> BTreeSet<TopicName> {
        let has_removed = {
            let engine = &self.0.lock().engine;
            !engine.view().state.started.is_subset(&engine.spec().topics)
        };
        // A new owner does not know yet whether there are dead letters.
        if has_removed {
            self.measure().await;
        }
        self.0.lock().engine.jobs().removed_topics()
    }
}
