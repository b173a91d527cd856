//! Reads one session by the rules of the API docs.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};

use crate::checker::{Event, EventKind, HistoryChecker, OffsetsByPartition};
use crate::observed_request::{self, SimulatedRequest};
use crate::{ApiResponse, EntryNodes, SeededRng, session};

/// Limits the number of records that a member requests with one poll.
pub(crate) const MAX_RECORDS: u32 = 60;

/// How long polls wait for records by default.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);

/// How much longer than its wait a poll may take.
const POLL_TOLERANCE: Duration = Duration::from_secs(5);

/// The deadline of other requests.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The deadline of commits and seeks.
const WRITE_TIMEOUT: Duration = Duration::from_secs(8);

/// Selects how a member commits its offsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommitPolicy {
    /// Reads with cursors and commits the cursor of the last response.
    Cursor,
    /// Reads without cursors and commits offsets.
    Offsets,
    /// Reads with cursors. The session commits automatically.
    AutoCommit,
    /// Reads with cursors and commits nothing.
    Nothing,
}

/// Polls one session and commits its offsets, as a simulated client. It sends each request to the
/// next node of the rotation, repeats requests without a response, and waits as `Retry-After` says.
/// The checker records everything.
#[derive(Debug)]
pub struct TrafficMember {
    checker: HistoryChecker,
    entry_nodes: EntryNodes,
    topic: String,
    id: String,
    rng: SeededRng,
    commit_policy: CommitPolicy,
    poll_timeout: Duration,
    cursor: Option<String>,
    /// How many responses have had records since the last commit, seek or subscribe.
    uncommitted_responses: u32,
    generation: Option<i64>,
    /// The offsets after the records of the present generation.
    next_offsets: OffsetsByPartition,
    /// The offsets after the last records of any generation. A cursor contains them for every
    /// partition that the session still has.
    last_delivered: OffsetsByPartition,
    /// The highest offsets that were committed or may have been committed.
    attempted_commits: OffsetsByPartition,
    /// The highest offsets that were confirmed as committed.
    confirmed_commits: OffsetsByPartition,
}

impl TrafficMember {
    /// Creates a client of the session with this id. The session need not exist yet.
    pub fn new(
        checker: &HistoryChecker,
        entry_nodes: &EntryNodes,
        topic: &str,
        id: &str,
        rng: SeededRng,
    ) -> Self {
        Self {
            checker: checker.clone(),
            entry_nodes: entry_nodes.clone(),
            topic: topic.to_owned(),
            id: id.to_owned(),
            rng,
            commit_policy: CommitPolicy::Cursor,
            poll_timeout: POLL_TIMEOUT,
            cursor: None,
            uncommitted_responses: 0,
            generation: None,
            next_offsets: OffsetsByPartition::new(),
            last_delivered: OffsetsByPartition::new(),
            attempted_commits: OffsetsByPartition::new(),
            confirmed_commits: OffsetsByPartition::new(),
        }
    }

    /// Sets how the member commits. The default is [`CommitPolicy::Cursor`].
    pub fn set_commit_policy(&mut self, policy: CommitPolicy) {
        self.commit_policy = policy;
    }

    /// Sets how long polls wait for records. The default is 1 s.
    pub fn set_poll_timeout(&mut self, timeout: Duration) {
        self.poll_timeout = timeout;
    }

    pub fn id(&self) -> &str {
        &self.id
    }

    /// Subscribes the session with this member's `consumer_id`. The request is repeated until it
    /// succeeds.
    pub async fn subscribe(&mut self, spec: &Value) {
        let mut body = spec.clone();
        body["consumer_id"] = json!(self.id);
        let path = "/api/consumers/subscribe";
        loop {
            let sending = self.send_request(
                "subscribe",
                Method::POST,
                path,
                body.clone(),
                REQUEST_TIMEOUT,
            );
            if let Some(response) = sending.await.filter(|response| response.status == 200) {
                self.cursor = response["cursor"].as_str().map(str::to_owned);
                self.uncommitted_responses = 0;
                return;
            }
        }
    }

    /// Polls once, and sometimes commits.
    pub async fn poll_and_commit(&mut self) {
        self.poll(self.poll_timeout_ms()).await;
        // By chance, it could commit each response at first, and then leave one out. Without cursors,
        // that is the sign of a lost response.
        let may_commit =
            self.commit_policy != CommitPolicy::Offsets || self.uncommitted_responses > 1;
        if self.rng.below(3) == 0 && may_commit {
            self.commit().await;
        }
    }

    /// Polls until the response is 200.
    pub async fn poll_until_response(&mut self) {
        while !self.poll(self.poll_timeout_ms()).await {}
    }

    fn poll_timeout_ms(&self) -> u64 {
        u64::try_from(self.poll_timeout.as_millis()).unwrap_or(u64::MAX)
    }

    /// Polls until the response is 200, and repeats this until a commit succeeds.
    pub async fn finish(&mut self) {
        self.poll_until_response().await;
        while !self.commit().await {
            self.poll_until_response().await;
        }
    }

    /// Polls the session once. Returns whether the response was 200.
    pub async fn poll(&mut self, wait_ms: u64) -> bool {
        let mut body =
            json!({"timeout_ms": wait_ms, "max_records": 1 + self.rng.below(MAX_RECORDS.into())});
        let sends_cursor = self.commit_policy != CommitPolicy::Offsets;
        if let Some(cursor) = self.cursor.as_ref().filter(|_| sends_cursor) {
            body["after"] = json!(cursor);
        }
        let has_cursor = body.get("after").is_some();
        let began = self.checker.now();
        let path = format!("/api/consumers/{}/consume", self.id);
        let deadline = Duration::from_millis(wait_ms) + POLL_TOLERANCE;
        let response = self
            .send_request("poll", Method::POST, &path, body, deadline)
            .await;
        // If another poll has replaced this one (409), records may be lost with the response. Other
        // error responses lose no records.
        if response
            .as_ref()
            .is_none_or(|response| response.status == 409)
        {
            self.record_event(began, EventKind::LostPoll { has_cursor });
        }
        let Some(response) = response.filter(|response| response.status == 200) else {
            return false;
        };
        let (Some(generation), Some(cursor)) =
            (response["generation"].as_i64(), response["cursor"].as_str())
        else {
            // The poll ended while the session had no owner, so the response has no records and no
            // cursor.
            return false;
        };
        let cursor = cursor.to_owned();
        let records = session::partition_offsets(response.records());
        self.uncommitted_responses += u32::from(!records.is_empty());
        if self.generation != Some(generation) {
            self.generation = Some(generation);
            self.next_offsets.clear();
        }
        for (partition, offset) in &records {
            self.next_offsets.insert(*partition, offset + 1);
            self.last_delivered.insert(*partition, offset + 1);
        }
        self.cursor = Some(cursor);
        self.record_event(
            began,
            EventKind::Poll {
                has_cursor,
                generation,
                records,
            },
        );
        true
    }

    /// Commits the received records. Returns whether nothing is left to commit.
    pub async fn commit(&mut self) -> bool {
        self.uncommitted_responses = 0;
        let body = match (self.commit_policy, &self.cursor) {
            (CommitPolicy::Cursor, Some(cursor)) => json!({"cursor": cursor}),
            (CommitPolicy::Offsets, _) => {
                let offsets = self.uncommitted_offsets();
                if offsets.is_empty() {
                    return true;
                }
                json!({"offsets": {&self.topic: offsets}})
            }
            (CommitPolicy::Cursor, None)
            | (CommitPolicy::AutoCommit | CommitPolicy::Nothing, _) => return true,
        };
        let requested = match self.commit_policy {
            CommitPolicy::Offsets => self.uncommitted_offsets(),
            CommitPolicy::Cursor | CommitPolicy::AutoCommit | CommitPolicy::Nothing => {
                self.last_delivered.clone()
            }
        };
        for (partition, offset) in &requested {
            let attempted = self.attempted_commits.entry(*partition).or_insert(0);
            *attempted = (*attempted).max(*offset);
        }
        let path = format!("/api/consumers/{}/commit", self.id);
        let began = self.checker.now();
        let response = self
            .send_request("commit", Method::POST, &path, body, WRITE_TIMEOUT)
            .await;
        let status = response.as_ref().map(|response| response.status);
        let is_confirmed = status == Some(200);
        let confirmed = response.as_ref().filter(|_| is_confirmed);
        let generation = confirmed.and_then(|response| response["generation"].as_i64());
        let committed = confirmed.map(|response| session::offsets_of(response, &self.topic));
        let done = committed.unwrap_or_default();
        // An unconfirmed commit may have been applied: by an owner that was lost before it
        // responded, or before the session lost the partition.
        let mut unconfirmed = requested;
        unconfirmed.retain(|partition, _| !done.contains_key(partition));
        if !unconfirmed.is_empty() && (!is_confirmed || generation != self.generation) {
            let offsets = unconfirmed;
            let sure = false;
            self.record_event(
                began,
                EventKind::Commit {
                    offsets,
                    is_confirmed: sure,
                },
            );
        }
        if is_confirmed {
            self.last_delivered
                .retain(|held, _| done.contains_key(held));
            self.confirmed_commits.extend(&done);
            let offsets = done;
            self.record_event(
                began,
                EventKind::Commit {
                    offsets,
                    is_confirmed,
                },
            );
        }
        // The partitions have other owners in the group now.
        let is_reassigned = status == Some(409);
        if is_reassigned {
            self.next_offsets.clear();
        }
        is_confirmed || is_reassigned
    }

    /// Returns the offsets that are not committed yet. They are never lower than an offset that may
    /// have been committed before.
    fn uncommitted_offsets(&self) -> OffsetsByPartition {
        let behind = self.next_offsets.iter().map(|(partition, next)| {
            let attempted = self.attempted_commits.get(partition).unwrap_or(&0);
            (*partition, *next.max(attempted))
        });
        let known = |partition: &i32| self.confirmed_commits.get(partition).copied().unwrap_or(0);
        behind.filter(|(p, offset)| *offset > known(p)).collect()
    }

    /// Sends one seek. Returns whether the response was 200.
    pub async fn seek(&mut self, partition: i32, offset: i64) -> bool {
        self.uncommitted_responses = 0;
        let body = json!({"topic": self.topic, "partition": partition, "offset": offset});
        let path = format!("/api/consumers/{}/seek", self.id);
        let began = self.checker.now();
        let response = self
            .send_request("seek", Method::POST, &path, body, WRITE_TIMEOUT)
            .await;
        let is_confirmed = response.is_some_and(|response| response.status == 200);
        let offsets = [(partition, offset)].into();
        self.record_event(
            began,
            EventKind::Seek {
                offsets,
                is_confirmed,
            },
        );
        self.next_offsets.remove(&partition);
        self.last_delivered.remove(&partition);
        self.attempted_commits.remove(&partition);
        self.confirmed_commits.remove(&partition);
        is_confirmed
    }

    /// Deletes the session. The request is repeated until it succeeds.
    ///
    /// # Panics
    /// If the session does not exist, unless an earlier attempt may have deleted it.
    pub async fn delete(&mut self) {
        let path = format!("/api/consumers/{}", self.id);
        let mut may_be_gone = false;
        loop {
            let body = Value::Null;
            let sending = self.send_request("delete", Method::DELETE, &path, body, REQUEST_TIMEOUT);
            match sending.await.map(|response| response.status) {
                Some(204) => return,
                Some(404) if may_be_gone => return,
                Some(404) => panic!("{} cannot be deleted, it does not exist", self.id),
                _ => may_be_gone = true,
            }
        }
    }

    /// Sends a request to the next node and returns the response, if there is one. Then waits as
    /// `Retry-After` says.
    async fn send_request(
        &self,
        operation: &'static str,
        method: Method,
        path: &str,
        body: Value,
        deadline: Duration,
    ) -> Option<ApiResponse> {
        let request = SimulatedRequest {
            client: &self.id,
            operation,
            method,
            path,
            body,
            deadline,
        };
        let sending = request.send(&self.entry_nodes, || self.checker.now());
        let (response, observed) = sending.await;
        self.checker.record_request(observed);
        observed_request::pause_after(response.as_ref()).await;
        response
    }

    fn record_event(&self, began: Duration, kind: EventKind) {
        self.checker.record_event(Event {
            session: self.id.clone(),
            began,
            ended: self.checker.now(),
            kind,
        });
    }
}
