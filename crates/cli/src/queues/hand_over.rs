//! Hands the Kafka group of a queue over to consumers.

use std::pin::pin;
use std::time::Duration;

use reqwest::Method;
use sluice_api_types::fields::NoFields;
use sluice_api_types::queues::{AwaitedMessage, HandoverResult, MessageState};
use sluice_types::{Offsets, QueueName, counted};
use tokio::signal::ctrl_c;
use tokio::time::Instant;

use super::Queue;
use crate::admin_port::{Failure, if_match};
use crate::exit_status::EXIT_REFUSED;
use crate::table::{Table, duration, plain};
use crate::terminal::{confirm, print_stderr, show_progress};

#[derive(Debug, clap::Args)]
#[group(skip)]
pub(super) struct Args {
    pub(super) queue: QueueName,
    /// Gives up when the workers have made no progress for this long
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = humantime::parse_duration)]
    wait: Duration,
    /// Does not ask
    #[arg(long)]
    yes: bool,
}

pub(super) async fn run(queue: &Queue<'_>, args: &Args) -> Result<(), Failure> {
    let question = format!(
        "Hand {} over to consumers, and delete the queue?",
        queue.name
    );
    let mut etag = None;
    if !args.yes {
        etag = Some(queue.description().await?.setup.etag);
        confirm(&question, false)?;
    }
    let result = repeat_while_progressing(queue, etag, args.wait).await?;
    let Some(offsets) = &result.offsets else {
        queue.client.print(&result, "");
        return Err(Failure::new(EXIT_REFUSED, explain(&result)));
    };
    let text = format!(
        "{}\nThe queue is deleted. Stop its workers, and start the consumers of the group {}.\n",
        table_of(&offsets.0),
        queue.name
    );
    queue.client.print(&result, &text);
    Ok(())
}

/// Only the first request has the `etag`, because an attempt can change it.
async fn repeat_while_progressing(
    queue: &Queue<'_>,
    mut etag: Option<String>,
    wait: Duration,
) -> Result<HandoverResult, Failure> {
    let mut left_before = None;
    let mut changed_at = Instant::now();
    let mut interrupted = pin!(ctrl_c());
    loop {
        let request = queue.request(Method::POST, &["hand-over"]);
        let request = if_match(request.json(&NoFields {}), etag.take().as_deref());
        let mut request = pin!(queue.client.fetch(request));
        let result: HandoverResult = tokio::select! {
            result = &mut request => result?,
            // The node may still complete this request, and then the consumers must be started.
            Ok(()) = &mut interrupted => {
                print_stderr("Stopping after the current request.");
                return request.await;
            }
        };
        let left = result.unfinished + result.unchecked;
        if left_before.is_some_and(|before| left < before) {
            changed_at = Instant::now();
        }
        left_before = Some(left);
        let due_in_ms = result
            .waiting_for
            .as_ref()
            .and_then(|message| message.due_in_ms);
        let is_due_too_late = due_in_ms.map(Duration::from_millis) > Some(wait);
        let needs_operator = is_due_too_late || result.dead_letters > 0;
        if result.complete || needs_operator || changed_at.elapsed() >= wait {
            return Ok(result);
        }
        show_progress(format_args!(
            "Messages left for the workers: {}. Records left to check: {}.",
            result.unfinished, result.unchecked
        ));
    }
}

fn table_of(offsets: &Offsets) -> String {
    let rows = Vec::from_iter(offsets.iter());
    Table::of(&rows)
        .text("TOPIC", |(at, _)| &at.topic)
        .number("PARTITION", |(at, _)| at.partition)
        .number("COMMITTED", |(_, offset)| offset)
        .render()
}

fn explain(result: &HandoverResult) -> String {
    let mut text = "The queue was not handed over.".to_owned();
    if result.dead_letters > 0 {
        let dead_letters = counted(result.dead_letters, "dead letter");
        return format!("{text} Redrive or discard its {dead_letters} first.");
    }
    if result.unfinished == 0 {
        let records = counted(result.unchecked, "record");
        return format!(
            "{text} It still has to search {records} for delayed messages. Look for an open transaction, or try again when the producers write less."
        );
    }
    let messages = counted(result.unfinished, "message");
    text += &format!(" Its workers must first finish {messages}.");
    if let Some(message) = &result.waiting_for {
        text += &describe(message);
    }
    if result.paused {
        text += " The queue is paused: resume it first.";
    }
    text
}

fn describe(message: &AwaitedMessage) -> String {
    let position = format!("{}/{}/{}", message.topic, message.partition, message.offset);
    let mut state = plain(message.state).replace('_', " ");
    if let Some(millis) = message.due_in_ms {
        state += &format!(", and due in {}", duration(millis));
    }
    let advice = match message.state {
        MessageState::Delayed | MessageState::Retrying => {
            "Wait for it, or run, reject or cancel it"
        }
        MessageState::InFlight => "Wait for its worker, or take it back",
        MessageState::Dead => "Check that the dead-letter topic can be written",
        _ => "Let the workers finish it",
    };
    format!(" {position} is {state}. {advice}.")
}
