//! Reads Server-Sent Events from a node under test.

use std::time::Duration;

use reqwest::{RequestBuilder, Response};
use serde_json::Value;

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub struct Event {
    /// Empty for `message`.
    pub name: String,
    pub id: Option<String>,
    pub data: Value,
}

/// An open stream. Its methods panic if the connection breaks, or is silent for a minute.
#[derive(Debug)]
pub struct EventReader {
    response: Response,
    unread: Vec<u8>,
}

impl EventReader {
    /// Sends the request, and expects status 200.
    pub async fn open(request: RequestBuilder) -> Self {
        let response = request.send().await.expect("the node responds");
        if response.status() != 200 {
            panic!("{}: {:?}", response.status(), response.text().await);
        }
        let unread = Vec::new();
        Self { response, unread }
    }

    /// Returns the next event that has data; `None` at the end of the stream.
    pub async fn next(&mut self) -> Option<Event> {
        let reading = async {
            let mut event = Event::default();
            loop {
                let line = self.next_line().await?;
                if line.is_empty() {
                    return Some(event);
                }
                match line.split_once(": ") {
                    Some(("event", name)) => event.name = name.to_owned(),
                    Some(("id", id)) => event.id = Some(id.to_owned()),
                    Some(("data", data)) => {
                        event.data = serde_json::from_str(data).expect("data is JSON");
                    }
                    _ => {}
                }
            }
        };
        let read = tokio::time::timeout(WAIT_TIMEOUT, reading).await;
        read.expect("an event comes in time")
    }

    /// Reads to the end of the stream, and returns its last event.
    pub async fn last(mut self) -> Event {
        let mut last = Event::default();
        while let Some(event) = self.next().await {
            last = event;
        }
        last
    }

    /// Reads the stream of a session until this many records have come. Returns their values, and
    /// the id of the last event.
    pub async fn session_values(&mut self, count: usize) -> (Vec<Value>, String) {
        let mut values = Vec::new();
        loop {
            let event = self.next().await.expect("the stream stays open");
            assert_eq!(event.name, "records", "{event:?}");
            let records = event.data["records"].as_array().into_iter().flatten();
            values.extend(records.map(|record| record["value"].clone()));
            if values.len() >= count {
                return (values, event.id.expect("a response has an id"));
            }
        }
    }

    async fn next_line(&mut self) -> Option<String> {
        loop {
            if let Some(end) = self.unread.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.unread.drain(..=end).collect();
                return Some(String::from_utf8_lossy(&line[..end]).into_owned());
            }
            let chunk = self.response.chunk().await;
            self.unread.extend(chunk.expect("the connection holds")?);
        }
    }
}
