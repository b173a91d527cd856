//! Finds the messages of a queue, and acts on them.

use clap::builder::{PossibleValuesParser, TypedValueParser};
use serde::Serialize;
use sluice_api_types::fields::Text;
use sluice_api_types::queues::{
    ActionResult, Bound, CancelRequest, CancelResult, FoundMessage, MessagePage, MessagePosition,
    MessageState, MessagesQuery, RecordPosition, RecordTime, RejectAtRequest,
};
use sluice_types::QueueName;

use super::Queue;
use super::selector::{
    ActionArgs, Page, Partial, Selector, Step, incomplete, next_page_hint, selecting,
};
use crate::admin_port::Failure;
use crate::exit_status::EXIT_REFUSED;
use crate::table::{Table, duration, plain, utc_time};

const STATES: [&str; 10] = [
    "waiting",
    "blocked",
    "delayed",
    "in_flight",
    "retrying",
    "dead",
    "acknowledged",
    "cancelled",
    "discarded",
    "ended",
];

fn state_among(words: &[&'static str]) -> impl TypedValueParser<Value = MessageState> + use<> {
    PossibleValuesParser::new(words.iter().copied()).try_map(|word| word.parse::<MessageState>())
}

#[derive(Debug, clap::Args)]
pub(super) struct SearchArgs {
    pub(super) queue: QueueName,
    #[command(flatten)]
    selector: Selector,
    /// Only messages in this state
    #[arg(long, value_parser = state_among(&STATES))]
    state: Option<MessageState>,
    /// The most messages
    #[arg(long, value_name = "NUMBER", default_value_t = 50, value_parser = clap::value_parser!(u16).range(1..))]
    limit: u16,
    /// Continues where an earlier search has ended
    #[arg(long, value_name = "CURSOR")]
    after: Option<String>,
}

#[derive(Debug, clap::Args)]
pub(super) struct MessageArgs {
    pub(super) queue: QueueName,
    /// TOPIC/PARTITION/OFFSET, such as orders/0/17
    position: RecordPosition,
    /// The timestamp of its record, if several have had that position
    #[arg(long, value_name = "MILLISECONDS")]
    timestamp: Option<i64>,
}

impl MessageArgs {
    fn body(&self) -> MessagePosition {
        MessagePosition {
            topic: self.position.topic.clone(),
            partition: self.position.partition,
            offset: self.position.offset,
            timestamp: self.timestamp.map(RecordTime),
            delivery: None,
        }
    }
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
    #[command(flatten)]
    pub(super) action: ActionArgs,
    /// Only messages in this state
    #[arg(long, value_parser = state_among(&["waiting", "delayed", "retrying"]))]
    state: Option<MessageState>,
}

impl Partial for MessagePage {
    fn next(&self) -> Option<&str> {
        self.next.as_deref()
    }

    fn count(&self) -> u64 {
        self.messages.len() as u64
    }

    fn add(&mut self, earlier: Self) {
        self.messages.splice(..0, earlier.messages);
        self.undecodable_keys += earlier.undecodable_keys;
        self.searched.include(&earlier.searched);
    }
}

impl Partial for CancelResult {
    fn next(&self) -> Option<&str> {
        self.next.as_deref()
    }

    fn count(&self) -> u64 {
        self.cancelled
    }

    fn bound(&self) -> Option<Bound> {
        self.bound.clone().map(Bound)
    }

    fn add(&mut self, earlier: Self) {
        self.cancelled += earlier.cancelled;
        // Only the first request counts these.
        self.already_cancelled = earlier.already_cancelled;
        self.in_flight += earlier.in_flight;
        self.undecodable_keys += earlier.undecodable_keys;
    }
}

pub(super) async fn search(queue: &Queue<'_>, args: &SearchArgs) -> Result<(), Failure> {
    let query = |page: Page| {
        selecting!(args.selector, MessagesQuery<PartitionInQuery, OffsetInQuery> {
            as_text: None,
            headers_format: None,
            state: args.state,
            limit: page.limit,
            after: page.after,
        })
    };
    let page: MessagePage = queue
        .search(
            &["messages"],
            query,
            args.after.as_deref(),
            args.limit.into(),
        )
        .await?;
    let mut text = if page.messages.is_empty() {
        "No message was found.\n".to_owned()
    } else {
        table(&page.messages)
    };
    for record in page
        .messages
        .iter()
        .filter_map(|message| message.record.as_ref())
    {
        text += &format!("\n{}\n", plain(record.get()));
    }
    if let Some(oldest) = page.searched.back_to
        && !args.selector.is_one_position()
    {
        let records = page.searched.records;
        text += &format!(
            "\nRecords searched: {records}, back to {}.\n",
            utc_time(oldest)
        );
    }
    queue.client.print(&page, &(text + &next_page_hint(&page)));
    if !page.complete && page.next.is_none() {
        return Err(incomplete(page.undecodable_keys));
    }
    Ok(())
}

fn table(messages: &[FoundMessage]) -> String {
    Table::of(messages)
        .text("POSITION", |row| {
            format!("{}/{}/{}", row.topic.0, row.partition.0, row.offset.0)
        })
        .text("KEY", |row| row.key_base64.as_ref().or(row.key.as_ref()))
        .text("WRITTEN", |row| row.timestamp.map(utc_time))
        .text("STATE", describe_state)
        .number("ATTEMPTS", |row| row.delivery_count)
        .text("WORKER", |row| &row.worker)
        .text("COMMANDS", |row| plain(&row.actions).replace('_', "-"))
        .text("LAST ERROR", |row| &row.reason)
        .render()
}

fn describe_state(message: &FoundMessage) -> String {
    let mut state = plain(message.state);
    if let Some(millis) = message.in_flight_ms {
        state += &format!(" for {}", duration(millis));
    } else if let Some(time) = message.due_at {
        state += &format!(", due {}", utc_time(time));
    }
    if message.replay.is_some() {
        state += ", replayed";
    }
    state
}

pub(super) async fn run_now(queue: &Queue<'_>, args: &MessageArgs) -> Result<(), Failure> {
    act(queue, "run", args.body(), "The message is due now.\n").await
}

pub(super) async fn take_back(queue: &Queue<'_>, args: &MessageArgs) -> Result<(), Failure> {
    let done = "The message will be delivered again. Its worker may still be running, and can acknowledge it until then.\n";
    act(queue, "take-back", args.body(), done).await
}

pub(super) async fn reject(queue: &Queue<'_>, args: &RejectArgs) -> Result<(), Failure> {
    let message = args.message.body();
    let body = RejectAtRequest {
        topic: message.topic,
        partition: message.partition,
        offset: message.offset,
        timestamp: message.timestamp,
        delivery: message.delivery,
        reason: args.reason.clone().map(Text),
    };
    act(queue, "reject", body, "The message is a dead letter.\n").await
}

async fn act(
    queue: &Queue<'_>,
    action: &str,
    body: impl Serialize,
    done: &str,
) -> Result<(), Failure> {
    let result: ActionResult = queue.act(&["messages", action], &body).await?;
    if !result.applied {
        queue.client.print(&result, "");
        return Err(wrong_state(result.state));
    }
    queue.client.print(&result, done);
    Ok(())
}

fn wrong_state(state: impl Serialize) -> Failure {
    let state = plain(state).replace('_', " ");
    let message = format!("Nothing was changed, because the state of the message is {state}.");
    Failure::new(EXIT_REFUSED, message)
}

pub(super) async fn cancel(queue: &Queue<'_>, args: &CancelArgs) -> Result<(), Failure> {
    let body = |step: Step| {
        selecting!(args.action.selector, CancelRequest<ApiPartition, ApiOffset> {
            state: args.state,
            all: args.action.all,
            dry_run: step.dry_run,
            after: step.after,
            bound: step.bound,
        })
    };
    let question = format!("Cancel messages of {}", queue.name);
    let result: CancelResult = args
        .action
        .carry_out(queue, "cancel", body, &question)
        .await?;
    queue.client.print(
        &result,
        &args
            .action
            .summary("Messages", "cancelled", result.cancelled),
    );
    if let Some(state) = result.result
        && result.cancelled == 0
    {
        return Err(wrong_state(state));
    }
    if !result.complete {
        return Err(incomplete(result.undecodable_keys));
    }
    if result.in_flight > 0 {
        let message = format!(
            "Messages that cannot be cancelled, because they are in flight: {}.",
            result.in_flight
        );
        return Err(Failure::new(EXIT_REFUSED, message));
    }
    Ok(())
}
