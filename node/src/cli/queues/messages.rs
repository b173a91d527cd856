//! Finds the messages of a queue, and acts on one.

use serde::Serialize;
use serde_json::{Value, json};
use sluice_types::{GroupId, TopicName};

use super::{Queue, next_page_hint};
use crate::cli::admin_port::{Failure, parameters};
use crate::cli::exit_status::EXIT_REFUSED;
use crate::cli::terminal::{align, cell, items};

const STATES: [&str; 7] = [
    "waiting",
    "blocked",
    "delayed",
    "in_flight",
    "retrying",
    "dead",
    "finished",
];

/// The place of a record, which is written as `orders/0/17`.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Position {
    pub(super) topic: TopicName,
    pub(super) partition: u32,
    pub(super) offset: u64,
}

impl Position {
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        let parsed = || {
            let (topic, numbers) = text.split_once('/')?;
            let (partition, offset) = numbers.split_once('/')?;
            Some(Self {
                topic: topic.parse().ok()?,
                partition: partition.parse().ok()?,
                offset: offset.parse().ok()?,
            })
        };
        parsed().ok_or("must be TOPIC/PARTITION/OFFSET, such as orders/0/17")
    }

    /// Returns the position by which requests name this message: that of its dead letter, if it has one.
    pub(super) async fn resolve(&self, queue: &Queue<'_>) -> Result<Value, Failure> {
        if queue.describe().await?["dead_letter_topic"] == self.topic.as_str() {
            return Ok(json!(self));
        }
        let page = queue.search("messages", "messages", json!(self), 1).await?;
        Ok(match &page["messages"][0]["dead_letter"] {
            Value::Null => json!(self),
            dead_letter => dead_letter.clone(),
        })
    }
}

/// Writes the position in a response as commands take it.
pub(super) fn position_text(of: &Value) -> String {
    match of["topic"].as_str() {
        Some(topic) => format!("{topic}/{}/{}", of["partition"], of["offset"]),
        None => "-".to_owned(),
    }
}

#[derive(Debug, clap::Args)]
pub(super) struct SearchArgs {
    pub(super) queue: GroupId,
    /// TOPIC/PARTITION/OFFSET, such as orders/0/17
    #[arg(value_parser = Position::parse, conflicts_with_all = ["key", "state"])]
    position: Option<Position>,
    /// The messages with this key
    #[arg(long)]
    key: Option<String>,
    /// The messages in this state
    #[arg(long, value_parser = STATES)]
    state: Option<String>,
    /// The most messages
    #[arg(long, value_name = "NUMBER", default_value_t = 50, value_parser = clap::value_parser!(u16).range(1..))]
    limit: u16,
    /// Continues where an earlier search has ended
    #[arg(long, value_name = "CURSOR")]
    after: Option<String>,
}

#[derive(Debug, clap::Args)]
pub(super) struct MessageArgs {
    pub(super) queue: GroupId,
    /// TOPIC/PARTITION/OFFSET, such as orders/0/17
    #[arg(value_parser = Position::parse)]
    position: Position,
}

#[derive(Debug, clap::Args)]
pub(super) struct RejectArgs {
    #[command(flatten)]
    pub(super) message: MessageArgs,
    /// The reason in the dead letter
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

#[derive(Debug, clap::Args)]
pub(super) struct CancelArgs {
    pub(super) queue: GroupId,
    /// TOPIC/PARTITION/OFFSET, such as orders/0/17
    #[arg(value_parser = Position::parse, required_unless_present = "key", conflicts_with = "key")]
    position: Option<Position>,
    /// Cancels the delayed messages with this key
    #[arg(long)]
    key: Option<String>,
}

pub(super) async fn search(queue: &Queue<'_>, args: &SearchArgs) -> Result<(), Failure> {
    let mut query = json!(args.position);
    query["key"] = json!(args.key);
    query["state"] = json!(args.state);
    query["after"] = json!(args.after);
    let searching = queue.search("messages", "messages", parameters(query), args.limit.into());
    let page = searching.await?;
    let messages = items(&page["messages"]);
    let headings = [
        "POSITION",
        "KEY",
        "WRITTEN",
        "STATE",
        "DELIVERIES",
        "WORKER",
        "COMMANDS",
        "LAST REASON",
    ];
    let mut text = match messages {
        [] => "No message was found.\n".to_owned(),
        _ => align(headings, &[4], messages.iter().map(row)),
    };
    let searched = &page["searched"];
    if !searched["back_to"].is_null() {
        let oldest = cell("/at", &searched["back_to"]);
        let records = &searched["records"];
        text += &format!("\nRecords searched: {records}, back to {oldest}.\n");
    }
    queue.client.print(&page, &(text + &next_page_hint(&page)));
    Ok(())
}

fn row(message: &Value) -> [String; 8] {
    let text = |field| cell(field, &message[field]);
    let mut state = text("state");
    if message["in_flight_ms"].is_number() {
        state += &format!(" for {}", text("in_flight_ms"));
    } else if message["due_at"].is_number() {
        state += &format!(", due {}", text("due_at"));
    }
    if message["replay"].is_string() {
        state += ", replayed";
    }
    [
        position_text(message),
        text("key"),
        cell("/at", &message["timestamp"]),
        state,
        text("delivery_count"),
        text("worker"),
        text("actions").replace('_', "-"),
        text("reason"),
    ]
}

pub(super) async fn run_now(queue: &Queue<'_>, args: &MessageArgs) -> Result<(), Failure> {
    let body = args.position.resolve(queue).await?;
    act(queue, "run", &body, "The message is due now.\n").await
}

pub(super) async fn take_back(queue: &Queue<'_>, args: &MessageArgs) -> Result<(), Failure> {
    let body = args.position.resolve(queue).await?;
    let done = "The message is delivered again. Its worker may still be running.\n";
    act(queue, "take-back", &body, done).await
}

pub(super) async fn reject(queue: &Queue<'_>, args: &RejectArgs) -> Result<(), Failure> {
    let mut body = args.message.position.resolve(queue).await?;
    body["reason"] = json!(args.reason);
    let done = "The message is a dead letter.\n";
    act(queue, "reject", &parameters(body), done).await
}

async fn act(queue: &Queue<'_>, action: &str, body: &Value, done: &str) -> Result<(), Failure> {
    let response = queue.post(&["messages", action], body).await?;
    if response["applied"] != true {
        queue.client.print(&response, "");
        return Err(wrong_state(&response["state"]));
    }
    queue.client.print(&response, done);
    Ok(())
}

fn wrong_state(state: &Value) -> Failure {
    let state = match state.as_str() {
        Some("finished") => "finished or dead".to_owned(),
        _ => cell("", state).replace('_', " "),
    };
    let message = format!("Nothing was changed, because the message is {state}.");
    Failure::new(EXIT_REFUSED, message)
}

pub(super) async fn cancel(queue: &Queue<'_>, args: &CancelArgs) -> Result<(), Failure> {
    let Some(position) = &args.position else {
        return cancel_by_key(queue, &json!({"key": args.key})).await;
    };
    let body = position.resolve(queue).await?;
    let response = queue.post(&["cancel"], &body).await?;
    if response["result"] != "cancelled" {
        queue.client.print(&response, "");
        return Err(wrong_state(&response["result"]));
    }
    queue.client.print(&response, "The message is cancelled.\n");
    Ok(())
}

async fn cancel_by_key(queue: &Queue<'_>, body: &Value) -> Result<(), Failure> {
    let response = queue.post(&["cancel"], body).await?;
    let text = format!("Delayed messages cancelled: {}.\n", response["cancelled"]);
    queue.client.print(&response, &text);
    if response["complete"] == true {
        return Ok(());
    }
    let message = "The queue has not read all records yet, so there may be more. Try again later.";
    Err(Failure::new(EXIT_REFUSED, message))
}
