//! Uses a queue through the HTTP API, as its workers do.

use std::time::Duration;

use reqwest::Method;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::{ApiClient, ApiResponse, ApiResult, eventually, unique};

/// The longest time to wait for messages, on a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Sends the HTTP requests for one queue and its topics. All requests go to the node of one client;
/// [`through`](Self::through) uses another one. The first [`receive`](Self::receive) creates the
/// queue.
#[derive(Debug, Clone)]
pub struct TestQueue {
    client: ApiClient,
    name: String,
    topics: Vec<String>,
}

impl TestQueue {
    /// Returns a queue with a new name that does not exist yet.
    pub fn new(client: &ApiClient, topics: &[&str]) -> Self {
        Self::named(client, &unique("queue"), topics)
    }

    pub fn named(client: &ApiClient, name: &str, topics: &[&str]) -> Self {
        Self {
            client: client.clone(),
            name: name.to_owned(),
            topics: topics.iter().map(|topic| (*topic).to_owned()).collect(),
        }
    }

    /// Returns the same queue, used through another client.
    #[must_use]
    pub fn through(&self, client: &ApiClient) -> Self {
        Self {
            client: client.clone(),
            ..self.clone()
        }
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn path(&self) -> String {
        format!("/api/queues/{}", self.name)
    }

    /// Sends a POST request, for example with the action `receive` or `ack`.
    pub async fn post(&self, action: &str, body: Value) -> ApiResult {
        let path = format!("{}/{action}", self.path());
        self.client.call(Method::POST, &path, body).await
    }

    /// Sends a GET request, for example for `messages?key=k`.
    pub async fn get(&self, request: &str) -> ApiResult {
        let path = format!("{}/{request}", self.path());
        self.client.call(Method::GET, &path, ()).await
    }

    /// Returns the body of a receive request with the topics of the queue and these fields.
    ///
    /// # Panics
    /// If `options` is not a JSON object.
    #[track_caller]
    pub fn receive_body(&self, options: &Value) -> Value {
        let mut body = json!({"topics": self.topics});
        for (name, value) in options.as_object().expect("options are an object") {
            body[name] = value.clone();
        }
        body
    }

    /// Receives messages once. The fields of the request are those of
    /// [`receive_body`](Self::receive_body).
    ///
    /// # Panics
    /// If the response has another status than 200.
    pub async fn receive(&self, options: Value) -> Vec<ReceivedMessage> {
        let response = self.post("receive", self.receive_body(&options)).await;
        ReceivedMessage::all_of(&response.expect(200))
    }

    /// Receives messages until this number has arrived, and returns them in the order of their
    /// partitions and offsets.
    ///
    /// # Panics
    /// If they do not arrive in time.
    pub async fn receive_count(&self, count: usize, options: Value) -> Vec<ReceivedMessage> {
        let mut messages = Vec::new();
        eventually(WAIT_TIMEOUT, "the messages arrive", async || {
            let mut options = options.clone();
            options["max_records"] = json!(count - messages.len());
            messages.extend(self.receive(options).await);
            let missing = count - messages.len();
            (missing == 0).then_some(()).ok_or(missing)
        })
        .await;
        messages.sort_by_key(|message| (message.topic.clone(), message.partition, message.offset));
        messages
    }

    /// Sends an action for messages: `ack`, `release`, `reject` or `extend`. `options` are further
    /// fields of the request. Returns the result for each message.
    ///
    /// # Panics
    /// If the response has another status than 200.
    pub async fn finish(
        &self,
        action: &str,
        messages: &[ReceivedMessage],
        options: Value,
    ) -> Vec<ReceiptOutcome> {
        let mut body = options;
        body["receipts"] = json!(receipts(messages));
        let response = self.post(action, body).await.expect(200);
        ReceiptOutcome::all_of(&response).expect("the response has a result for each receipt")
    }

    /// Acknowledges messages.
    ///
    /// # Panics
    /// If a result is not `confirmed`.
    pub async fn ack(&self, messages: &[ReceivedMessage]) {
        let results = self.finish("ack", messages, json!({})).await;
        assert_eq!(results, vec![ReceiptOutcome::Confirmed; messages.len()]);
    }

    /// Creates or configures the queue. `options` are fields beside the topics.
    pub async fn configure(&self, options: Value) -> ApiResult {
        let body = self.receive_body(&options);
        self.client.call(Method::PUT, &self.path(), body).await
    }

    pub async fn describe(&self) -> ApiResult {
        self.client.call(Method::GET, &self.path(), ()).await
    }

    /// Waits until the queue has an owner that responds, and returns the name of that node.
    pub async fn owner(&self) -> String {
        eventually(WAIT_TIMEOUT, "the queue has an owner", async || {
            let shown = self.describe().await.response().json;
            let owner = shown["node"].as_str().filter(|_| !shown["depth"].is_null());
            owner.map(str::to_owned).ok_or(shown)
        })
        .await
    }

    pub async fn delete(&self) -> ApiResult {
        self.client.call(Method::DELETE, &self.path(), ()).await
    }
}

/// A message as a worker receives it, with the formats `string` and `object`.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub struct ReceivedMessage {
    pub receipt: String,
    pub topic: String,
    pub partition: i32,
    pub offset: i64,
    pub key: Option<String>,
    pub value: Option<String>,
    pub headers: Value,
    /// How often the message has been delivered, including this delivery.
    pub delivery_count: u32,
}

impl ReceivedMessage {
    /// Returns the messages of a response.
    ///
    /// # Panics
    /// If the response is not that of a receive request.
    #[track_caller]
    pub fn all_of(response: &ApiResponse) -> Vec<Self> {
        match parse_member(response, "messages") {
            Some(messages) => messages,
            None => panic!("a response without messages: {}", response.text),
        }
    }
}

/// Gives the result of a worker's action on a message, for one receipt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReceiptOutcome {
    /// The action is applied, and Kafka has confirmed it.
    Confirmed,
    /// The worker no longer had the message.
    Expired,
    /// The message has ended, perhaps by this action.
    Finished,
    /// It is not known whether the action is applied.
    NotConfirmed,
}

impl ReceiptOutcome {
    /// Returns the results of an action, or `None` if the response has none.
    pub fn all_of(response: &ApiResponse) -> Option<Vec<Self>> {
        parse_member(response, "results")
    }

    /// Returns the results for the field `ack` of a receive request, or `None` if the response has
    /// none.
    pub fn acks_of(response: &ApiResponse) -> Option<Vec<Self>> {
        parse_member(response, "ack_results")
    }
}

pub fn receipts(messages: &[ReceivedMessage]) -> Vec<&str> {
    let receipts = messages.iter().map(|message| message.receipt.as_str());
    receipts.collect()
}

fn parse_member<T: DeserializeOwned>(response: &ApiResponse, member: &str) -> Option<T> {
    T::deserialize(response.json.get(member)?).ok()
}
