//! `sluice queues` lists, shows, creates and repairs queues.

use reqwest::Method;
use serde_json::{Value, json};
use sluice_types::{GroupId, TopicName};

use super::admin_port::{AdminPort, Client, Failure};
use super::exit_status::EXIT_REFUSED;
use super::status::add_alerts;
use super::terminal::{cell, confirm, fields, items, show_progress, table};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    pub(super) port: AdminPort,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Lists the queues
    List,
    /// Shows a queue's alerts, settings, figures and workers
    Show { queue: GroupId },
    /// Creates a queue for workers
    Create(CreateArgs),
    /// Pauses a queue, so that it delivers nothing
    Pause { queue: GroupId },
    /// Resumes a paused queue
    Resume { queue: GroupId },
    /// Delivers all dead letters again
    Redrive { queue: GroupId },
    /// Drops all messages of a queue. Its topics and dead letters stay
    Purge {
        queue: GroupId,
        /// Does not ask
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Debug, clap::Args)]
struct CreateArgs {
    queue: GroupId,
    #[arg(required = true)]
    topics: Vec<TopicName>,
    /// With `key`, messages with the same key are delivered one at a time, in order
    #[arg(long, default_value = "none", value_parser = ["none", "key"])]
    order: String,
    #[arg(long, default_value = "earliest", value_parser = ["earliest", "latest"])]
    start: String,
    /// The deliveries after which a message becomes a dead letter
    #[arg(long, value_name = "NUMBER")]
    max_deliveries: Option<u16>,
}

pub(super) async fn run(client: &Client, args: &Args) -> Result<(), Failure> {
    let get = async |queue: &GroupId| {
        let request = client.get(&["api", "queues", queue.as_str()]);
        client.call(request).await
    };
    let post = async |queue: &GroupId, action: &str| {
        let request = client.post(&["api", "queues", queue.as_str(), action]);
        client.call(request).await
    };
    match &args.command {
        Command::List => {
            let list = client.call(client.get(&["api", "queues"])).await?;
            let columns = [
                ("QUEUE", "queue"),
                ("DEPTH", "depth"),
                ("IN FLIGHT", "in_flight"),
                ("BLOCKED", "blocked"),
                ("DELAYED", "delayed"),
                ("WORKERS WAITING", "waiting"),
                ("DEAD LETTERS", "dead_letters"),
                ("PUSH", "push/state"),
                ("TOPICS", "topics"),
                ("ERROR", "error"),
            ];
            client.print(&list, &table(items(&list["queues"]), columns));
        }
        Command::Show { queue } => {
            let mut shown = match get(queue).await {
                // The list has fewer fields, but needs no right to the queue.
                Err(refusal) if refusal.problem["status"] == 403 => {
                    let list = client.call(client.get(&["api", "queues"])).await?;
                    let mut all = items(&list["queues"]).iter();
                    let listed = all.find(|it| it["queue"] == queue.as_str());
                    listed.ok_or(refusal)?.clone()
                }
                described => described?,
            };
            let workers = client.get(&["api", "queues", queue.as_str(), "workers"]);
            shown["workers"] = client.call(workers).await?["workers"].take();
            let text = describe(shown.clone());
            let alerts = add_alerts(client, ("queue", queue.as_str()), &mut shown).await?;
            client.print(&shown, &(alerts + &text));
        }
        Command::Create(new) => {
            // The request would replace the whole configuration of an existing queue.
            match get(&new.queue).await {
                Ok(_) => {
                    let message = format!("The queue {} already exists.", new.queue);
                    return Err(Failure::new(EXIT_REFUSED, message));
                }
                Err(failure) if failure.problem["code"] == "queue_not_found" => {}
                Err(failure) => return Err(failure),
            }
            show_progress(format_args!("Creating {}", new.queue));
            let body = json!({"topics": new.topics, "order": new.order, "start": new.start, "max_deliveries": new.max_deliveries});
            let request = client.request(Method::PUT, &["api", "queues", new.queue.as_str()]);
            let created = client.call(request.json(&body)).await?;
            client.print(&created, &describe(created.clone()));
        }
        Command::Pause { queue } => {
            client.print(&post(queue, "pause").await?, "The queue is paused.\n")
        }
        Command::Resume { queue } => {
            client.print(&post(queue, "resume").await?, "The queue continues.\n")
        }
        Command::Redrive { queue } => {
            // A message that keeps failing becomes a dead letter again, so there may always be more.
            let (wanted, mut total) = (get(queue).await?["dead_letters"].as_u64(), 0);
            let is_complete = loop {
                show_progress(format_args!("Dead letters redriven: {total}"));
                let round = post(queue, "redrive").await?;
                total += round["redriven"].as_u64().unwrap_or(0);
                if round["complete"] == true || wanted.is_none_or(|it| total >= it) {
                    break round["complete"] == true;
                }
            };
            let rest = if is_complete { "" } else { " More are left." };
            let text = format!("Dead letters redriven: {total}.{rest}\n");
            client.print(&json!({"redriven": total, "complete": is_complete}), &text);
        }
        Command::Purge { queue, yes } => {
            let described = get(queue).await?;
            let [depth, delayed] = ["depth", "delayed"].map(|it| cell("", &described[it]));
            let question =
                format!("Drop all messages of {queue} (depth: {depth}, delayed: {delayed})?");
            confirm(&question, *yes)?;
            show_progress(format_args!("Purging {queue}"));
            client.print(&post(queue, "purge").await?, "The queue is purged.\n");
        }
    }
    Ok(())
}

fn describe(mut queue: Value) -> String {
    let keys = [
        ("KEY", "key"),
        ("BLOCKED", "blocked"),
        ("TOPIC", "topic"),
        ("PARTITION", "partition"),
        ("OFFSET", "offset"),
        ("IN FLIGHT FOR", "in_flight_ms"),
        ("RETRY IN", "retry_in_ms"),
        ("REASON", "reason"),
    ];
    let workers = [
        ("WORKER", "address"),
        ("PRINCIPAL", "principal"),
        ("WAITING", "waiting"),
        ("RECEIVED", "messages/received"),
        ("ACKNOWLEDGED", "messages/acknowledged"),
        ("RELEASED", "messages/released"),
        ("REJECTED", "messages/rejected"),
        ("LAST", "last_at"),
    ];
    let tables = [("blocked_keys", keys), ("workers", workers)].map(|(name, columns)| {
        let rows = queue.as_object_mut().and_then(|it| it.remove(name));
        match items(&rows.unwrap_or_default()) {
            [] => String::new(),
            rows => format!("\n{}", table(rows, columns)),
        }
    });
    fields(&queue) + &tables.concat()
}
