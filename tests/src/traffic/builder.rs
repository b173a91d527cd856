//! Configures and starts the producers and consumers of a test.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use serde_json::{Value, json};
use tokio::sync::watch;

use super::producer::Producer;
use super::{CommitPolicy, MemberMode, Traffic, TrafficMember, run_member};
use crate::checker::{GroupStart, HistoryChecker, OffsetsByPartition};
use crate::{EntryNodes, SeededRng, TestCluster, TestKafka, unique};

/// Configures the producer and the group members of a test before their start. Created by
/// [`Traffic::builder`].
#[derive(Debug)]
#[must_use = "no request is sent before start()"]
pub struct TrafficBuilder<'a> {
    cluster: &'a TestCluster,
    entry_nodes: EntryNodes,
    kafka: &'a TestKafka,
    partitions: i32,
    with_cursor: usize,
    without: usize,
    write_interval: Duration,
    poll_timeout: Option<Duration>,
    keeps_connections: bool,
    shared_topic: Option<(String, Arc<Producer>)>,
    options: Value,
}

impl<'a> TrafficBuilder<'a> {
    /// Creates a builder with four partitions and four members, two of them with cursors.
    pub(super) fn new(cluster: &'a TestCluster, kafka: &'a TestKafka) -> Self {
        Self {
            cluster,
            entry_nodes: cluster.entry_nodes().clone(),
            kafka,
            partitions: 4,
            with_cursor: 2,
            without: 2,
            write_interval: Duration::from_millis(200),
            poll_timeout: None,
            keeps_connections: false,
            shared_topic: None,
            options: json!({}),
        }
    }

    /// Sends the requests with these clients, which may have an API key.
    pub fn entry_nodes(mut self, entry_nodes: EntryNodes) -> Self {
        self.entry_nodes = entry_nodes;
        self
    }

    /// Sets the number of partitions. The default is 4.
    pub fn partitions(mut self, partitions: i32) -> Self {
        self.partitions = partitions;
        self
    }

    /// Sets how many members send the cursor of the last response with each poll, and how many do
    /// not. The default is 2 of each.
    pub fn members(mut self, with_cursor: usize, without: usize) -> Self {
        self.with_cursor = with_cursor;
        self.without = without;
        self
    }

    /// Sets the interval at which a record is written to each partition. The default is 200 ms.
    pub fn write_interval(mut self, interval: Duration) -> Self {
        self.write_interval = interval;
        self
    }

    /// Sets how long polls wait for records. The default is 1 s.
    pub fn poll_timeout(mut self, timeout: Duration) -> Self {
        self.poll_timeout = Some(timeout);
        self
    }

    /// Lets each member stay on one node until a request fails. By default, each request goes to
    /// the next node.
    pub(super) fn keep_connections(mut self) -> Self {
        self.keeps_connections = true;
        self
    }

    /// Reads the topic of another group instead of a new one.
    pub fn read_topic_of(mut self, other: &Traffic) -> Self {
        self.shared_topic = Some((other.topic.clone(), other.producer.clone()));
        self
    }

    /// Sets further fields of the subscribe body.
    pub fn options(mut self, options: Value) -> Self {
        self.options = options;
        self
    }

    /// Creates the topic and the group, subscribes the members, and starts them. Returns when each
    /// member has got a response to a poll.
    ///
    /// # Panics
    /// If the topic cannot be created.
    pub async fn start(self, rng: &mut SeededRng) -> Traffic {
        let group = unique("group");
        let (topic, producer) = match self.shared_topic {
            Some(written) => written,
            None => {
                let topic = unique("orders");
                let created = self.kafka.create_topic(&topic, self.partitions).await;
                created.expect("Kafka creates the topic");
                let producer =
                    Producer::start(self.kafka, &topic, self.partitions, self.write_interval);
                (topic, Arc::new(producer))
            }
        };
        let checker = HistoryChecker::new(self.cluster.started_at());
        let mode = watch::Sender::new(MemberMode::Read);
        let mut spec = json!({
            "group_id": group,
            "topics": [topic],
            "auto_offset_reset": "earliest",
            "session_timeout_ms": 600_000,
        });
        for (name, value) in self.options.as_object().into_iter().flatten() {
            spec[name] = value.clone();
        }
        let auto_commit = spec["auto_commit"] == true;
        let mut members = Vec::new();
        let mut entry_nodes = Vec::new();
        for number in 0..self.with_cursor + self.without {
            let nodes = if self.keeps_connections {
                self.entry_nodes.with_kept_connection()
            } else {
                self.entry_nodes.clone()
            };
            let mut member = TrafficMember::new(
                &checker,
                &nodes,
                &topic,
                &unique(&format!("member-{number}")),
                rng.fork(),
            );
            member.set_commit_policy(match (auto_commit, number < self.with_cursor) {
                (true, _) => CommitPolicy::AutoCommit,
                (false, true) => CommitPolicy::Cursor,
                (false, false) => CommitPolicy::Offsets,
            });
            if let Some(timeout) = self.poll_timeout {
                member.set_poll_timeout(timeout);
            }
            members.push(member);
            entry_nodes.push(nodes);
        }
        // One after another, so that each placement takes the earlier sessions into account.
        for member in &mut members {
            member.subscribe(&spec).await;
        }
        let polling = members.iter_mut().map(TrafficMember::poll_until_response);
        join_all(polling).await;
        if spec["auto_offset_reset"] == "latest" {
            // The first member may have started after some records were written.
            let ends = self.kafka.end_offsets(&topic).await;
            let ends = ends.expect("Kafka responds");
            checker.set_start(GroupStart::Between(OffsetsByPartition::new(), ends));
        }
        let ids = members.iter().map(|member| member.id().to_owned());
        let ids: Vec<String> = ids.collect();
        let members = members.into_iter().map(|member| {
            let mode = mode.subscribe();
            tokio::spawn(run_member(member, mode))
        });
        Traffic {
            members: members.collect(),
            ids,
            entry_nodes,
            producer,
            mode,
            checker,
            topic,
            group,
            auto_commit,
        }
    }
}
