//! Reads a backlog of orders through each HTTP API, with one client.

use reqwest::Method;
use reqwest::header::{ACCEPT, CONTENT_TYPE};
use serde_json::{Value, json};
use sluice_tests::unique;

use super::orders::STATUSES;
use super::task::{OrderCounter, Task, open, send, send_accepting_gzip, text_of};

/// The default of a poll. The requests that have a lower default ask for this.
const MAX_RECORDS: usize = 500;

/// The status that filters select.
const SELECTED: &str = STATUSES[1];

const VERSION_2: &str = "application/vnd.kafka.v2+json";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Read {
    Poll,
    /// Asks for gzip, as the libraries do.
    CompressedPoll,
    /// Each poll commits the response before it.
    PollAndCommit,
    FilteredPoll,
    /// The responses of a session as Server-Sent Events.
    StreamedPolls,
    Pages,
    /// `POST /consume`.
    OneCall,
    /// `GET /messages`, again and again.
    Newest,
    Version2,
    /// A commit follows each poll.
    Version2AndCommit,
    Stream,
    FilteredStream,
}

impl Read {
    pub(super) async fn run(self, task: &Task<'_>) {
        task.meter.start();
        let topic = task.topic;
        let stream = format!("/api/topics/{topic}/stream?from=earliest");
        match self {
            Self::Poll | Self::CompressedPoll | Self::PollAndCommit | Self::FilteredPoll => {
                self.poll(task).await;
            }
            Self::StreamedPolls => {
                let (session, cursor) = self.subscribe(task).await;
                let path = format!("{session}/stream?after={cursor}");
                self.follow(task, &path).await;
            }
            Self::Pages => self.read_pages(task).await,
            Self::OneCall => {
                let group = unique("group");
                let body = json!({"topic": topic, "group_id": group, "max_records": MAX_RECORDS});
                while !task.meter.is_complete() {
                    self.count(task, &send(task.post("/consume", &body)).await);
                }
            }
            Self::Newest => {
                let path = format!("/messages/{topic}?max_records={}", task.size.batch());
                while !task.meter.is_complete() {
                    self.count(task, &send(task.get(&path)).await);
                }
            }
            Self::Version2 | Self::Version2AndCommit => self.poll_version_2(task).await,
            Self::Stream => self.follow(task, &stream).await,
            Self::FilteredStream => {
                let path = format!("{stream}&value=/status={SELECTED}");
                self.follow(task, &path).await;
            }
        }
    }

    /// Returns how many records the node has read for each that it returns.
    fn read_per_returned(self) -> usize {
        match self {
            Self::FilteredPoll | Self::FilteredStream => STATUSES.len(),
            _ => 1,
        }
    }

    fn count(self, task: &Task<'_>, response: &[u8]) {
        let orders = task.orders_in(response);
        task.meter.count(orders * self.read_per_returned());
    }

    /// Returns the path of a new session, and its cursor.
    async fn subscribe(self, task: &Task<'_>) -> (String, String) {
        let mut body = json!({
            "group_id": unique("group"),
            "topics": [task.topic],
            "auto_offset_reset": "earliest",
            "value_format": task.format.name(),
        });
        if self == Self::FilteredPoll {
            body["filter"] = json!({"value": {"/status": SELECTED}});
        }
        let session = send(task.post("/api/consumers/subscribe", &body)).await;
        let path = format!("/api/consumers/{}", text_of(&session, "consumer_id"));
        (path, text_of(&session, "cursor"))
    }

    async fn poll(self, task: &Task<'_>) {
        let (session, mut cursor) = self.subscribe(task).await;
        let path = format!("{session}/consume");
        while !task.meter.is_complete() {
            let body = json!({"after": cursor, "commit": self == Self::PollAndCommit});
            let request = task.post(&path, &body);
            let response = match self {
                Self::CompressedPoll => send_accepting_gzip(request).await,
                _ => send(request).await,
            };
            self.count(task, &response);
            cursor = text_of(&response, "cursor");
        }
    }

    async fn read_pages(self, task: &Task<'_>) {
        let topic = task.topic;
        let first_page = format!("/api/topics/{topic}/records?max_records={MAX_RECORDS}");
        let mut path = first_page.clone();
        while !task.meter.is_complete() {
            let page = send(task.get(&path)).await;
            self.count(task, &page);
            path = format!("{first_page}&after={}", text_of(&page, "cursor"));
        }
    }

    async fn poll_version_2(self, task: &Task<'_>) {
        let post = |path: &str| {
            let request = task.client.request(Method::POST, path);
            request.header(CONTENT_TYPE, VERSION_2)
        };
        let post_body = async |path: &str, body: Value| send(post(path).json(&body)).await;
        let format = task.format.name();
        let group = format!("/consumers/{}", unique("group"));
        let instance = format!("{group}/instances/reader");
        let settings = json!({
            "name": "reader",
            "format": format,
            "auto.offset.reset": "earliest",
            "auto.commit.enable": "false",
        });
        post_body(&group, settings).await;
        let subscription = json!({"topics": [task.topic]});
        post_body(&format!("{instance}/subscription"), subscription).await;
        let accepted = format!("application/vnd.kafka.{format}.v2+json");
        while !task.meter.is_complete() {
            let poll = task.get(&format!("{instance}/records"));
            self.count(task, &send(poll.header(ACCEPT, &accepted)).await);
            if self == Self::Version2AndCommit {
                send(post(&format!("{instance}/offsets"))).await;
            }
        }
    }

    async fn follow(self, task: &Task<'_>, path: &str) {
        let mut response = open(task.get(path)).await;
        let mut counter = OrderCounter::new(task.format);
        while !task.meter.is_complete() {
            let part = response.chunk().await.expect("the stream holds");
            let orders = counter.count(&part.expect("the stream has all records"));
            task.meter.count(orders * self.read_per_returned());
        }
    }
}
