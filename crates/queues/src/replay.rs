//! Defines replays, and serves the requests about them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use sluice_kafka::{Error as KafkaError, Record};
use sluice_types::{Offsets, Partitions, Timestamp, TopicPartition};
use tokio::time::Instant;

use crate::delivery_time::DeliveryTime;
use crate::engine::{Engine, ReplayPlan, ReplayTimes};
use crate::inspection::has_key;
use crate::log::encode;
use crate::lookup::CATCH_UP_TIME;
use crate::search::{BackwardScan, SearchBudget, SearchPart};
use crate::state::Id;
use crate::{Error, Position, Queue};

/// The name of a replay. It can be part of a URL path and of an HTTP header.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplayId(Arc<str>);

impl ReplayId {
    pub const MAX_LENGTH: usize = 64;
}

impl FromStr for ReplayId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_allowed = |it: char| it.is_ascii_alphanumeric() || "._-".contains(it);
        let is_valid = text.len() <= Self::MAX_LENGTH
            && text.starts_with(|it: char| it.is_ascii_alphanumeric())
            && text.chars().all(is_allowed);
        is_valid.then(|| Self(text.into())).ok_or_else(|| {
            format!(
                "must have 1 to {} characters of A-Z a-z 0-9 . _ -, and begin with a letter or a digit",
                Self::MAX_LENGTH
            )
        })
    }
}

impl fmt::Display for ReplayId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The records that a replay delivers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplaySelection {
    /// Each partition begins with its first record at or after this time; `None` for its oldest.
    pub from: Option<Timestamp>,
    /// Each partition ends before its first record at or after this time; `None` for its end.
    pub until: Option<Timestamp>,
    pub key: Option<String>,
    /// Whether records with a delay that has ended are delivered too. Some may have been cancelled.
    pub includes_delayed: bool,
}

impl ReplaySelection {
    /// Returns a name that is the same for equal selections.
    pub fn default_id(&self) -> ReplayId {
        let digest = ring::digest::digest(&ring::digest::SHA256, &encode(self));
        let digits = digest.as_ref()[..8]
            .iter()
            .map(|byte| format!("{byte:02x}"));
        ReplayId(String::from_iter(digits).into())
    }

    /// Returns whether a replay that has started at this time delivers a record within its offsets.
    pub(crate) fn includes(&self, record: &Record, started_at: Timestamp) -> bool {
        let is_due = match DeliveryTime::of(&record.headers) {
            DeliveryTime::Unset => true,
            DeliveryTime::At(due) => self.includes_delayed && due <= started_at.as_millis(),
            DeliveryTime::Invalid => false,
        };
        is_due && self.key.as_ref().is_none_or(|key| has_key(record, key))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplayState {
    /// It has not started.
    Preview,
    Running,
    /// It was stopped, but messages that workers had then are unfinished.
    Stopping,
    Stopped,
    Finished,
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
    pub records: u64,
    /// How many offsets of the time range it leaves out, because their messages are unfinished.
    pub left_out: u64,
    /// How many of `records` are not read or not finished.
    pub remaining: u64,
    /// In a preview, the number of messages, unless there are too many records to count them.
    pub matching: Option<u64>,
    /// Whether an earlier request has started it.
    pub is_repeated: bool,
    /// Empty once a later replay has started.
    pub partitions: Vec<ReplayedPartition>,
}

impl Queue {
    /// Returns what a replay would do. If the queue knows its id, returns that replay.
    ///
    /// # Errors
    /// [`Error::ReplayDiffers`], [`Error::Closed`], and those of Kafka.
    pub async fn preview_replay(
        &self,
        id: &ReplayId,
        selection: &ReplaySelection,
        deadline: Instant,
    ) -> Result<ReplayStatus, Error> {
        let this = &*self.0;
        if let Some(known) = this.lock().engine.replays().known_replay(id, selection)? {
            return Ok(known);
        }
        let plan = self.with_plan(id, selection, |_, plan| plan).await?;
        let isolation = this.lock().engine.spec().isolation_level;
        let mut scan = BackwardScan::new(this, isolation, plan.ranges().collect());
        let mut budget = SearchBudget::new(deadline);
        let mut matching = 0;
        while let Some(batch) = scan.next(&mut budget).await? {
            let included = batch
                .records
                .iter()
                .filter(|it| plan.includes(batch.source, it));
            matching += included.count() as u64;
        }
        Ok(ReplayStatus {
            matching: scan
                .cursor(SearchPart::Topics)
                .is_none()
                .then_some(matching),
            ..plan.preview()
        })
    }

    /// Starts a replay. If the queue knows its id, returns that replay instead.
    ///
    /// # Errors
    /// [`Error::ReplayRunning`], [`Error::ReplayDiffers`], [`Error::Closed`], and those of Kafka.
    pub async fn start_replay(
        &self,
        id: &ReplayId,
        selection: &ReplaySelection,
    ) -> Result<ReplayStatus, Error> {
        let this = &*self.0;
        let known = this.lock().engine.replays().known_replay(id, selection)?;
        let status = match known {
            Some(known) => known,
            None => {
                self.with_plan(id, selection, |engine, plan| engine.replays().start(plan))
                    .await??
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

    /// Plans a replay, and calls `finish` while the plan is still true.
    async fn with_plan<T>(
        &self,
        id: &ReplayId,
        selection: &ReplaySelection,
        finish: impl Fn(&mut Engine, ReplayPlan) -> T,
    ) -> Result<T, Error> {
        let this = &*self.0;
        this.catch_up(Instant::now() + CATCH_UP_TIME).await?;
        if !this.lock().knows_ends {
            let reason = "it does not tell where all partitions of the queue end".to_owned();
            return Err(KafkaError::KafkaUnavailable(reason).into());
        }
        let ranges = this.lock().engine.sources().topic_ranges();
        let partitions = Partitions::from_iter(ranges.into_iter().map(|it| it.at));
        let times = ReplayTimes {
            from: self.offsets_at(&partitions, selection.from).await?,
            until: self.offsets_at(&partitions, selection.until).await?,
            now: this.parts.clock.earliest(),
        };
        // Only the record of a redriven message says where that came from.
        let mut origins = BTreeMap::<Id, Position>::new();
        let mut inspected = BTreeSet::new();
        loop {
            let planning = this.with_pages(
                |engine| engine.lookup().pages_for_replay(selection),
                |entry| Some(entry.message),
                |engine, paged| {
                    let mut redriven = engine.replays().redriven_messages(&paged);
                    redriven.retain(|it| !inspected.contains(&it.id));
                    if !redriven.is_empty() {
                        return Err(redriven);
                    }
                    let plan = engine
                        .replays()
                        .plan(id, selection, &times, &paged, &origins);
                    Ok(finish(engine, plan))
                },
            );
            let mut redriven = match planning.await? {
                Ok(result) => return Ok(result),
                Err(redriven) => redriven,
            };
            inspected.extend(redriven.iter().map(|it| it.id));
            let mut note = |id, record: &Record| drop(origins.insert(id, Position::of(record)));
            while this
                .inspect_records(&mut redriven, &mut note)
                .await?
                .is_some()
            {}
        }
    }

    async fn offsets_at(
        &self,
        partitions: &Partitions,
        time: Option<Timestamp>,
    ) -> Result<Option<Offsets>, Error> {
        let Some(time) = time else {
            return Ok(None);
        };
        let offsets = self.0.parts.storage.offsets_at(partitions.clone(), time);
        Ok(Some(offsets.await?))
    }
}
