//! Defines replays, and serves the requests about them.

use std::ops::{ControlFlow, Range};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sluice_kafka::{Error as KafkaError, Record};
use sluice_types::{Timestamp, TopicPartition};
use tokio::time::Instant;

use crate::delivery_time::DeliveryTime;
use crate::engine::{Match, ReplayPlan};
use crate::search::{BackwardScan, CATCH_UP_TIME, SearchBudget, SearchPart};
use crate::shared::Inner;
use crate::state::{OffsetSet, SourceId};
use crate::{
    DeadLetter, Error, MessageState, PreviewBound, Queue, ReplayId, ReplayState, SearchCursor,
    Selector,
};

/// What a request needs after it has read the dead letters.
const START_TIME: Duration = Duration::from_secs(2);

/// The records that a replay delivers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplaySelection {
    /// Its conditions on reasons and states are ignored.
    pub selector: Selector,
    /// Whether records with a delay that has ended are delivered too.
    pub includes_delayed: bool,
    /// Whether cancelled and discarded jobs are delivered too.
    pub includes_cancelled: bool,
}

impl ReplaySelection {
    /// Returns false if a replay that has started at this time leaves a record out for its delay.
    pub(crate) fn allows_delay(&self, record: &Record, started_at: Timestamp) -> bool {
        match DeliveryTime::of(&record.headers) {
            DeliveryTime::Unset => true,
            DeliveryTime::At(due) => self.includes_delayed && due <= started_at.as_millis(),
            DeliveryTime::Invalid => false,
        }
    }
}

/// The offsets that a replay reads in one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplayedPartition {
    pub at: TopicPartition,
    pub offsets: Range<i64>,
    /// The first offset of the log, if Kafka has deleted records that may have been in the time range.
    pub deleted_before: Option<i64>,
}

/// A replay and its progress.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReplayStatus {
    pub id: ReplayId,
    pub selection: ReplaySelection,
    pub state: ReplayState,
    /// `None` in a preview.
    pub started_at: Option<Timestamp>,
    /// How many offsets it reads.
    pub offsets: u64,
    /// How many of them it has missed: Kafka has deleted them before they were read or delivered, or their
    /// keys cannot be decoded.
    pub deleted_offsets: u64,
    /// How many of `offsets` are not read or not finished.
    pub remaining_offsets: u64,
    pub preview: Option<ReplayPreview>,
    /// Whether an earlier request has started it.
    pub is_repeated: bool,
    /// Empty once a later replay has started.
    pub partitions: Vec<ReplayedPartition>,
}

/// The selected records that one request of a preview has counted.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ReplayPreview {
    /// Those that the replay would deliver.
    pub matching: u64,
    /// Those of them whose ending is not known.
    pub unknown: u64,
    /// Those that are unfinished, dead, cancelled or discarded, or have a delay or an undecodable key.
    pub left_out: u64,
    /// Those of `left_out` that only their undecodable key keeps out.
    #[serde(default)]
    pub undecodable_keys: u64,
    /// Set if there are more records to count.
    pub next: Option<SearchCursor>,
    /// The offsets that it has searched, without the selected ones that it leaves out. Those with
    /// undecodable keys stay, so that the replay counts them.
    pub bound: Option<PreviewBound>,
}

impl Inner {
    /// Returns whether a record that a source has yet to scan will be one of its messages.
    pub(crate) async fn takes(&self, source: SourceId, record: &Record) -> Result<bool, Error> {
        Ok(self.matches_source(source, record).await? == Match::Yes)
    }

    /// Does the same, but tells if that is unknown because a replay cannot decode the record's key.
    pub(crate) async fn matches_source(
        &self,
        source: SourceId,
        record: &Record,
    ) -> Result<Match, Error> {
        let selector = {
            let engine = &self.lock().engine;
            if !engine.sources().may_take(source, record) {
                return Ok(Match::No);
            }
            engine
                .sources()
                .selector_of(source)
                .cloned()
                .unwrap_or_default()
        };
        self.matches_content(&selector, record).await
    }
}

impl Queue {
    /// Returns an id that is the same for equal selections, and does not reveal them.
    pub fn default_replay_id(&self, selection: &ReplaySelection) -> ReplayId {
        self.0.lock().engine.replays().default_id(selection)
    }

    /// Returns what a replay would do. If the queue knows its id, returns that replay. `after` and `bound`
    /// are from the previous request of the preview.
    ///
    /// # Errors
    /// Those of [`start_replay`](Self::start_replay), and [`Error::InvalidCursor`].
    pub async fn preview_replay(
        &self,
        id: &ReplayId,
        selection: &ReplaySelection,
        after: Option<&SearchCursor>,
        bound: Option<PreviewBound>,
        deadline: Instant,
    ) -> Result<ReplayStatus, Error> {
        let this = &*self.0;
        if let Some(known) = this.lock().engine.replays().known_replay(id, selection)? {
            return Ok(known);
        }
        let plan = self.plan_replay(id, selection, deadline).await?;
        let mut cursor = SearchCursor::within(SearchPart::Topics, after)?;
        let ranges = cursor.resume(plan.ranges())?;
        let isolation = this.lock().engine.spec().isolation_level;
        let mut scan = BackwardScan::new(this, isolation, ranges);
        let mut budget = SearchBudget::new(deadline);
        let mut preview = ReplayPreview::default();
        let mut bound = bound.unwrap_or_default();
        let selector = &selection.selector;
        while let Some(batch) = scan.next(&mut budget).await? {
            let mut left_out = OffsetSet::default();
            for record in &batch.records {
                if !selector.matches_time(record.timestamp) {
                    continue;
                }
                match this.matches_content(selector, record).await? {
                    Match::No => {}
                    Match::Yes if !plan.leaves_out(record) => {
                        let engine = &this.lock().engine;
                        let job = engine.jobs().of_record(batch.id_of(record));
                        preview.matching += 1;
                        preview.unknown +=
                            u64::from(engine.jobs().final_state(job) == MessageState::Ended);
                    }
                    Match::Unknown if !plan.leaves_out(record) => {
                        preview.left_out += 1;
                        preview.undecodable_keys += 1;
                    }
                    Match::Yes | Match::Unknown => {
                        preview.left_out += 1;
                        // Reminders between the other records would only make the bound long.
                        if plan.may_include_later(record) {
                            left_out.insert(record.offset.get());
                        }
                    }
                }
            }
            bound.add_all(batch.source, &left_out.missing_in(batch.offsets));
        }
        let is_over = cursor.continue_with(scan.rest());
        preview.next = (!is_over).then_some(cursor);
        preview.bound = Some(bound);
        Ok(plan.preview(preview))
    }

    /// Starts a replay, within the `bound` of its preview. If the queue knows its id, returns that replay instead.
    ///
    /// # Errors
    /// [`Error::ReplayRunning`], [`Error::ReplayDiffers`], [`Error::TooManyDeadLetters`],
    /// [`Error::AmbiguousPosition`], and those of [`find_messages`](Self::find_messages).
    pub async fn start_replay(
        &self,
        id: &ReplayId,
        selection: &ReplaySelection,
        bound: Option<&PreviewBound>,
        deadline: Instant,
    ) -> Result<ReplayStatus, Error> {
        let this = &*self.0;
        let _alone = this.reviving.lock().await;
        let known = this.lock().engine.replays().known_replay(id, selection)?;
        let status = match known {
            Some(known) => known,
            None => {
                this.lock().engine.replays().check_none_running()?;
                let mut plan = self.plan_replay(id, selection, deadline).await?;
                if let Some(bound) = bound {
                    plan.narrow_to(bound);
                }
                self.check_positions(&selection.selector, &plan).await?;
                this.change(|engine| engine.replays().start(plan))?
            }
        };
        this.flush().await?;
        Ok(status)
    }

    /// Ends the messages of a replay that no worker has.
    ///
    /// # Errors
    /// [`Error::ReplayNotFound`], [`Error::Closed`].
    pub async fn stop_replay(&self, id: &ReplayId) -> Result<ReplayStatus, Error> {
        let status = self.0.change(|engine| engine.replays().stop(id));
        self.0.flush().await?;
        status
    }

    /// Returns the replays that the queue remembers, the newest first.
    pub fn replays(&self) -> Vec<ReplayStatus> {
        self.0.lock().engine.replays().list()
    }

    /// The plan stays true until the next redrive or replay, because nothing else makes a job unfinished.
    async fn plan_replay(
        &self,
        id: &ReplayId,
        selection: &ReplaySelection,
        deadline: Instant,
    ) -> Result<ReplayPlan, Error> {
        let this = &*self.0;
        this.catch_up(Instant::now() + CATCH_UP_TIME).await?;
        if !this.lock().knows_ends {
            let reason = "it does not tell where all partitions of the queue end".to_owned();
            return Err(KafkaError::KafkaUnavailable(reason).into());
        }
        this.check_selector_of_action(&selection.selector)?;
        let mut ranges = this.lock().engine.sources().searchable_ranges();
        this.narrow(&mut ranges, &selection.selector).await?;
        let wall = this.parts.clock.earliest();
        let planning = this.with_pages(
            |engine| engine.lookup().pages_for_replay(selection),
            |entry| Some(entry.message.origin.unwrap_or(entry.message.id)),
            |engine, paged| engine.replays().plan(id, selection, ranges, &paged, wall),
        );
        let mut plan = planning.await?;
        self.leave_out_dead_jobs(&mut plan, deadline).await?;
        Ok(plan)
    }

    /// Refuses the replay of one job if it would finish without delivering that, and that of a range whose
    /// beginning Kafka has deleted.
    async fn check_positions(&self, selector: &Selector, plan: &ReplayPlan) -> Result<(), Error> {
        if selector.range.is_some() && plan.has_deleted_records() {
            return Err(Error::NotReplayable(
                "Kafka has deleted its record: a dry run shows where the partition begins",
            ));
        }
        let Some(job) = &selector.job else {
            return Ok(());
        };
        let mut record = None;
        if plan.ranges().iter().any(|range| !range.offsets.is_empty()) {
            record = self.0.record_at(&job.position).await?;
        }
        match record.filter(|record| selector.matches_time(record.timestamp)) {
            None => Err(Error::NotReplayable("Kafka does not have its record")),
            Some(record) if plan.leaves_out(&record) => Err(Error::NotReplayable(
                "it is unfinished, dead, cancelled or discarded, or has a delay",
            )),
            Some(_) => Ok(()),
        }
    }

    /// A redrive would otherwise deliver them a second time.
    async fn leave_out_dead_jobs(
        &self,
        plan: &mut ReplayPlan,
        deadline: Instant,
    ) -> Result<(), Error> {
        let all = Selector::default();
        let mut after = None;
        loop {
            let leave_out = |dead_letter: DeadLetter| {
                plan.leave_out(dead_letter.job, self.0.lock().engine.view());
                ControlFlow::Continue(())
            };
            let budget = SearchBudget::new(deadline);
            let page = self
                .visit_dead_letters::<()>(&all, after.as_ref(), budget, leave_out)
                .await?;
            if page.next.is_none() {
                return Ok(());
            }
            if deadline < Instant::now() + START_TIME {
                return Err(Error::TooManyDeadLetters);
            }
            after = page.next;
        }
    }
}
