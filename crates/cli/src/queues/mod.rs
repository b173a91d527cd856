//! `sluice queues` manages queues, their messages and their dead letters.

mod dead_letters;
mod hand_over;
mod lost;
mod messages;
mod replay;
mod selector;
mod settings;
mod show;

use reqwest::header::IF_MATCH;
use reqwest::{Method, RequestBuilder};
use serde::Serialize;
use serde::de::DeserializeOwned;
use sluice_api_types::fields::{NoFields, Text};
use sluice_api_types::queues::{MoveQueueRequest, QueueDescription, RetryResult};
use sluice_types::{NodeName, QueueName};

use self::messages::MessageArgs;
use super::admin_port::{AdminPort, Client, Failure};
use super::table::plain;
use super::terminal::{confirm, show_progress};

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    pub(super) port: AdminPort,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Lists the queues
    List,
    /// Shows a queue's alerts, figures, settings and workers
    Show { queue: QueueName },
    /// Creates a queue for workers
    Create(settings::CreateArgs),
    /// Changes some settings of a queue, and keeps the others
    Change(settings::ChangeArgs),
    /// Stops deliveries. Workers finish what they have, and then wait
    Pause { queue: QueueName },
    /// Continues deliveries
    Resume { queue: QueueName },
    /// Moves a queue to another node. With access control, this needs admin = "write"
    Move {
        queue: QueueName,
        /// The new owner, which keeps the queue until it stops, drains or fails
        #[arg(long, value_name = "NODE")]
        to: NodeName,
    },
    /// Makes all messages that wait for a retry due now
    Retry { queue: QueueName },
    /// Finds messages by position, key, tenant, time, reason or state, and shows what has happened to them
    Messages(messages::SearchArgs),
    /// Makes a delayed or retrying message due now
    Run(MessageArgs),
    /// Takes a message back from its worker, and delivers it again
    TakeBack(MessageArgs),
    /// Makes an unfinished message a dead letter
    Reject(messages::RejectArgs),
    /// Cancels unfinished messages that no worker has
    Cancel(messages::CancelArgs),
    /// Counts the dead letters by reason, and lists the newest
    DeadLetters(dead_letters::ListArgs),
    /// Delivers dead letters again: all, some or one
    Redrive(selector::ActionArgs),
    /// Closes dead letters without delivering them: all, some or one
    Discard(selector::ActionArgs),
    /// Delivers messages that have ended again, after showing how many these are
    Replay(replay::StartArgs),
    /// Shows the last replays and their progress
    Replays(replay::ListArgs),
    /// Stops the replay that is running
    StopReplay { queue: QueueName },
    /// Hands a queue's Kafka group over to consumers, and deletes the queue. Keep its workers running
    HandOver(hand_over::Args),
    /// Drops all unfinished messages of a queue. Its topics and dead letters stay
    Purge(ConfirmedArgs),
    /// Deletes a queue with its progress and delayed messages. Its topics stay
    Delete(ConfirmedArgs),
    /// Lists the queues that have a delivery log but are not in the cluster's registry, as after the loss of all volumes
    Lost,
    /// Brings a lost queue back, with the progress and the settings in its delivery log
    Recover(ConfirmedArgs),
}

#[derive(Debug, clap::Args)]
struct ConfirmedArgs {
    queue: QueueName,
    /// Does not ask
    #[arg(long)]
    yes: bool,
}

/// The requests for one queue.
struct Queue<'a> {
    client: &'a Client,
    name: &'a QueueName,
}

impl Queue<'_> {
    /// Begins a request for a path below that of the queue.
    fn request(&self, method: Method, path: &[&str]) -> RequestBuilder {
        let prefix = ["api", "queues", self.name.as_str()];
        self.client.request(method, &[&prefix[..], path].concat())
    }

    async fn description(&self) -> Result<QueueDescription, Failure> {
        self.read(&[], &NoFields {}).await
    }

    /// Sends a `GET` with this query.
    async fn read<T: DeserializeOwned>(
        &self,
        path: &[&str],
        query: &impl Serialize,
    ) -> Result<T, Failure> {
        let request = self.request(Method::GET, path).query(query);
        self.client.fetch(request).await
    }

    /// Sends a `POST` with this body.
    async fn act<T: DeserializeOwned>(
        &self,
        path: &[&str],
        body: &impl Serialize,
    ) -> Result<T, Failure> {
        let request = self.request(Method::POST, path).json(body);
        self.client.fetch(request).await
    }
}

pub(super) async fn run(client: &Client, args: &Args) -> Result<(), Failure> {
    let of = |name| Queue { client, name };
    match &args.command {
        Command::List => show::list(client).await,
        Command::Show { queue } => show::show(&of(queue)).await,
        Command::Create(args) => settings::create(&of(&args.queue), args).await,
        Command::Change(args) => settings::change(&of(&args.queue), args).await,
        Command::Pause { queue } => switch(&of(queue), "pause", "The queue is paused.\n").await,
        Command::Resume { queue } => switch(&of(queue), "resume", "The queue continues.\n").await,
        Command::Move { queue, to } => move_to(&of(queue), to).await,
        Command::Retry { queue } => retry(&of(queue)).await,
        Command::Messages(args) => messages::search(&of(&args.queue), args).await,
        Command::Run(args) => messages::run_now(&of(&args.queue), args).await,
        Command::TakeBack(args) => messages::take_back(&of(&args.queue), args).await,
        Command::Reject(args) => messages::reject(&of(&args.message.queue), args).await,
        Command::Cancel(args) => messages::cancel(&of(&args.action.queue), args).await,
        Command::DeadLetters(args) => dead_letters::list(&of(&args.queue), args).await,
        Command::Redrive(args) => dead_letters::redrive(&of(&args.queue), args).await,
        Command::Discard(args) => dead_letters::discard(&of(&args.queue), args).await,
        Command::Replay(args) => replay::start(&of(&args.action.queue), args).await,
        Command::Replays(args) => replay::list(&of(&args.queue), args).await,
        Command::StopReplay { queue } => replay::stop(&of(queue)).await,
        Command::HandOver(args) => hand_over::run(&of(&args.queue), args).await,
        Command::Purge(args) => purge(&of(&args.queue), args.yes).await,
        Command::Delete(args) => delete(&of(&args.queue), args.yes).await,
        Command::Lost => lost::list(client).await,
        Command::Recover(args) => lost::recover(&of(&args.queue), args.yes).await,
    }
}

async fn switch(queue: &Queue<'_>, action: &str, text: &str) -> Result<(), Failure> {
    let request = queue.request(Method::POST, &[action]).json(&NoFields {});
    queue.client.send(request).await?;
    queue.client.print_text(text);
    Ok(())
}

async fn retry(queue: &Queue<'_>) -> Result<(), Failure> {
    let response: RetryResult = queue.act(&["retry"], &NoFields {}).await?;
    let text = format!("Messages that are due now: {}.\n", response.retried);
    queue.client.print(&response, &text);
    Ok(())
}

/// Names the figures that count unfinished messages, for a question.
fn unfinished(QueueDescription { figures, .. }: &QueueDescription) -> String {
    let [depth, retrying, delayed] = [figures.depth, figures.retrying, figures.delayed].map(plain);
    format!("depth: {depth}, retrying: {retrying}, delayed: {delayed}")
}

async fn purge(queue: &Queue<'_>, has_yes: bool) -> Result<(), Failure> {
    let described = queue.description().await?;
    let figures = unfinished(&described);
    let question = format!(
        "Drop all messages of {} ({figures}), and all that arrive until you confirm?",
        queue.name
    );
    confirm(&question, has_yes)?;
    show_progress(format_args!("Purging {}", queue.name));
    let request = queue.request(Method::POST, &["purge"]).json(&NoFields {});
    let request = request.header(IF_MATCH, described.setup.etag);
    queue.client.send(request).await?;
    queue.client.print_text("The queue is purged.\n");
    Ok(())
}

async fn delete(queue: &Queue<'_>, has_yes: bool) -> Result<(), Failure> {
    let described = queue.description().await?;
    let figures = unfinished(&described);
    let question = format!("Delete {} ({figures})?", queue.name);
    confirm(&question, has_yes)?;
    show_progress(format_args!("Deleting {}", queue.name));
    let request = queue.request(Method::DELETE, &[]);
    let request = request.header(IF_MATCH, described.setup.etag);
    queue.client.send(request).await?;
    queue.client.print_text("The queue is deleted.\n");
    Ok(())
}

async fn move_to(queue: &Queue<'_>, node: &NodeName) -> Result<(), Failure> {
    let request = queue.request(Method::POST, &["move"]);
    let body = MoveQueueRequest {
        node: Text(node.to_string()),
    };
    queue.client.send(request.json(&body)).await?;
    queue
        .client
        .print_text(&format!("{node} now owns {}.\n", queue.name));
    Ok(())
}
