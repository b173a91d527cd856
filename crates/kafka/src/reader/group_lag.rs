//! Measures what a group has left to read, for callers that act on a lag of 0.
//!
//! Offsets alone would never give 0 for some topics: a transaction ends with a marker that has an offset,
//! and aborted records have offsets too. So this also looks for a record among the remaining offsets.

use std::ops::Range;

use sluice_types::{GroupId, Offset, Offsets, PartitionMap, PrincipalName, TopicName};

use super::admission::{AdmittedRead, Properties, ReusableReader, TopicReader};
use crate::admin::Admin;
use crate::client::{FetchFailures, POLL_TIMEOUT, ReadEvent, require_all};
use crate::{AclOperation, Error};

/// The properties of a consumer that needs only one record.
const PROPERTIES: Properties = &[
    ("auto.offset.reset", "error"),
    ("fetch.message.max.bytes", "131072"),
    ("fetch.queue.backoff.ms", "1"),
];

/// A group, and where it reads.
pub struct LagRequest {
    pub group: GroupId,
    pub topics: Vec<TopicName>,
    /// These partitions count from here instead of from their committed offsets.
    pub positions: Offsets,
    /// Whether a partition without a position or a committed offset counts, with all its records.
    pub counts_uncommitted: bool,
}

impl TopicReader {
    /// Asks Kafka how many offsets follow those of a group, including those of open transactions. Returns 0
    /// if none of them can be a record for `read_committed`, which it sees only with the ACL `Read`.
    ///
    /// # Errors
    /// [`Error::TopicNotFound`], [`Error::LimitReached`]. If Kafka refuses a request, or does not respond for
    /// every partition.
    pub async fn group_lag(
        &self,
        admin: &Admin<'_>,
        principal: Option<&PrincipalName>,
        request: LagRequest,
    ) -> Result<i64, Error> {
        if request.topics.is_empty() {
            return Ok(0);
        }
        let all = admin
            .partitions_for(AclOperation::Describe, &request.topics)
            .await?;
        // In this order, whatever changes meanwhile makes the lag larger.
        let commits = admin.committed(request.group, Some(all.clone())).await?;
        let logs = require_all(admin.bounds(all.clone()).await?, &all)?;
        let watermarks = require_all(admin.high_watermarks(all.clone()).await?, &all)?;
        let mut lag = 0;
        let mut has_open_transaction = false;
        let mut unread = PartitionMap::new();
        for ((at, log), (_, watermark)) in logs.iter().zip(watermarks.iter()) {
            let end = watermark.clone()?;
            let committed = commits.get(&at).map(|(offset, _)| offset);
            let start = match request.positions.get(&at).or(committed) {
                Some(offset) if (log.first..=end).contains(offset) => *offset,
                None if !request.counts_uncommitted => continue,
                // After an offset outside the log, a session continues with the oldest record.
                _ => log.first,
            };
            if start < end {
                lag += end.get() - start.get();
                has_open_transaction |= log.end < end;
                unread.insert(&at, start..end);
            }
        }
        if lag == 0 || has_open_transaction {
            return Ok(lag);
        }
        let (read, _waiting) = self
            .admit(&admin.identity, principal, admin.deadline)
            .await?;
        let has_record = self.run(move || find_record(&read, unread)).await?;
        Ok(if has_record { lag } else { 0 })
    }
}

/// Returns whether these offsets may have a record. *Blocks.*
fn find_record(
    read: &AdmittedRead,
    mut unread: PartitionMap<Range<Offset>>,
) -> Result<(Option<ReusableReader>, bool), Error> {
    let mut reusable = read.take_reader(PROPERTIES, None)?;
    let reader = &mut reusable.reader.consumer;
    reader.failures = FetchFailures::default();
    reader.assign_all(&unread.map(|_, range| range.start))?;
    while !unread.is_empty() {
        read.check_wanted()?;
        reader.failures.lasting_error().map_or(Ok(()), Err)?;
        match reader.poll(POLL_TIMEOUT) {
            Some(ReadEvent::Record(_) | ReadEvent::OutOfRange | ReadEvent::TopicMissing(_)) => {
                break;
            }
            Some(ReadEvent::End(at, offset)) => {
                if unread
                    .get(&at)
                    .is_some_and(|range| offset >= range.end.get())
                {
                    unread.remove(&at);
                }
            }
            // Kafka's own tool shows a lag with only the ACL `Describe`.
            Some(ReadEvent::Denied(_)) => return Ok((None, true)),
            Some(ReadEvent::PartitionMissing | ReadEvent::Other) | None => {}
        }
    }
    reader.assign_all(&Offsets::new())?;
    Ok((Some(reusable), !unread.is_empty()))
}
