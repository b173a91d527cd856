//! Finds the consumer groups that read a topic. Kafka has no such index, so it is asked about every group.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use futures::{StreamExt, stream};
use sluice_api_types::admin::{TopicReader, TopicReaders};
use sluice_kafka::AclOperation;
use sluice_kafka::admin::Admin;
use sluice_kafka::client::LogBounds;
use sluice_runtime::Deadline;
use sluice_types::PartitionMap;
use tokio::time::sleep_until;

use super::groups::usable_groups;
use super::scope::Scope;
use crate::prelude::*;

const MAX_TIME: Duration = Duration::from_secs(5);
/// Each request takes a blocking thread, which the requests of others need too.
const PARALLEL_REQUESTS: usize = 4;

pub(super) async fn topic_readers(
    request: &RequestContext,
    scope: &Scope,
    topic: &TopicName,
) -> TopicReaders {
    let found = find(request, scope, topic).await;
    found.unwrap_or_else(|error| TopicReaders {
        error: Some(error),
        ..TopicReaders::default()
    })
}

async fn find(
    request: &RequestContext,
    scope: &Scope,
    topic: &TopicName,
) -> Result<TopicReaders, String> {
    scope.refuse_hidden_records(topic)?;
    let admin = Admin {
        deadline: Deadline::after(MAX_TIME).min(request.times().work_deadline),
        ..request.admin()
    };
    let mut ids = BTreeSet::from_iter(usable_groups(request).await?);
    let mut recent = scope.groups();
    recent.retain(|id, group| {
        group.reading.topics.contains(topic) && (!scope.is_team() || ids.contains(id))
    });
    ids.extend(recent.keys().cloned());
    let logs = log_bounds(&admin, topic).await;
    let logs = logs.map_err(|error| error.to_string())?;

    let total = ids.len();
    let asking = ids.into_iter().map(|id| {
        let committed = admin.committed(id.clone(), Some(logs.partitions()));
        async move { (id, committed.await) }
    });
    let responses: Vec<_> = stream::iter(asking)
        .buffer_unordered(PARALLEL_REQUESTS)
        .take_until(sleep_until(admin.deadline.instant()))
        .collect()
        .await;

    let mut readers = TopicReaders {
        unchecked: total,
        ..TopicReaders::default()
    };
    for (id, committed) in responses {
        let Ok(committed) = committed else { continue };
        readers.unchecked -= 1;
        if !committed.is_empty() || recent.contains_key(&id) {
            readers.groups.push(TopicReader {
                group_id: ApiGroupId(id),
                lag_records: lag(&logs, &committed),
            });
        }
    }
    readers.groups.sort_by_key(|it| Reverse(it.lag_records));
    Ok(readers)
}

/// Fails if a partition has no leader, because the lag would be too low.
async fn log_bounds(
    admin: &Admin<'_>,
    topic: &TopicName,
) -> Result<PartitionMap<LogBounds>, sluice_kafka::Error> {
    let partitions = admin
        .partitions_for(AclOperation::Describe, [topic])
        .await?;
    let logs = admin.bounds(partitions.clone()).await?;
    if logs.len() < partitions.len() {
        let reason = format!("a partition of {topic} has no leader");
        return Err(sluice_kafka::Error::KafkaUnavailable(reason));
    }
    Ok(logs)
}

fn lag(logs: &PartitionMap<LogBounds>, committed: &PartitionMap<(Offset, String)>) -> i64 {
    let unread = logs.iter().map(|(at, log)| {
        let next = committed.get(&at).map_or(0, |(offset, _)| offset.get());
        (log.end.get() - next.max(log.first.get())).max(0)
    });
    unread.sum()
}
