//! Lists the queues, and describes one for people. Figures have the names that the console gives them.

use std::time::Duration;

use humantime::format_duration;
use reqwest::StatusCode;
use serde::Serialize;
use sluice_api_types::admin::{Alert, AlertKind, AlertQuery};
use sluice_api_types::fields::{NoFields, Text};
use sluice_api_types::queues::{
    BlockedKey, InspectedQueue, InspectedQueues, QueueDescription, QueueSetup, StuckMessage,
    Worker, WorkerList,
};
use sluice_types::{QueueStart, StartPoint};

use super::Queue;
use crate::admin_port::{Client, Failure};
use crate::status::{alerts_table, fetch_alerts, fetch_all_alerts};
use crate::table::{Table, duration, plain, utc_time};

pub(super) async fn list(client: &Client) -> Result<(), Failure> {
    let list: InspectedQueues = client.fetch(client.get(&["api", "queues"])).await?;
    let alerts = fetch_all_alerts(client).await?.alerts;
    let table = Table::of(&list.queues)
        .text("QUEUE", |row| &row.description.setup.queue)
        .number("DEPTH", |row| row.description.figures.depth)
        .number("OLDEST WAITING", |row| {
            row.description.figures.oldest_waiting_ms.map(duration)
        })
        .number("IN FLIGHT", |row| row.description.figures.in_flight)
        .number("RETRYING", |row| row.description.figures.retrying)
        .number("DELAYED", |row| row.description.figures.delayed)
        .number("DEAD LETTERS", |row| row.description.figures.dead_letters)
        .number("FINISHED/S", |row| row.finished_per_second)
        .number("FAILED/S", |row| row.failed_per_second)
        .text("STATE", |row| state(&row.description, &alerts))
        .text("NODE", |row| &row.description.setup.node)
        .text("TOPICS", |row| &row.description.setup.topics);
    client.print(&list, &table.render());
    Ok(())
}

fn state(queue: &QueueDescription, alerts: &[Alert]) -> String {
    let is_failing = alerts.iter().any(|alert| {
        alert.kind == AlertKind::QueueFailing && alert.queue.as_ref() == Some(&queue.setup.queue.0)
    });
    if queue.setup.node.is_none() {
        "unknown".to_owned()
    } else if queue.figures.kafka_error.is_some() || queue.figures.dead_letter_error.is_some() {
        "error".to_owned()
    } else if queue.setup.paused {
        "paused".to_owned()
    } else if is_failing {
        "failing".to_owned()
    } else if let Some(push) = &queue.setup.push {
        format!("push {}", plain(push.state))
    } else {
        "active".to_owned()
    }
}

/// A queue with all that `show` knows about it. With `--json`, it is the output.
#[derive(Serialize)]
struct ShownQueue {
    #[serde(flatten)]
    queue: InspectedQueue,
    workers: Vec<Worker>,
    alerts: Vec<Alert>,
}

pub(super) async fn show(queue: &Queue<'_>) -> Result<(), Failure> {
    let inspected = inspect(queue).await?;
    let workers: WorkerList = queue.read(&["workers"], &NoFields {}).await?;
    let query = AlertQuery {
        queue: Some(Text(queue.name.to_string())),
        ..AlertQuery::default()
    };
    let alerts = fetch_alerts(queue.client, query).await?;
    let alerts_text = alerts_table(&alerts);
    let shown = ShownQueue {
        queue: inspected,
        workers: workers.workers,
        alerts: alerts.alerts,
    };
    queue.client.print(&shown, &(alerts_text + &render(&shown)));
    Ok(())
}

/// Only the list has rates, and it needs no right to the queue. The description has newer figures.
async fn inspect(queue: &Queue<'_>) -> Result<InspectedQueue, Failure> {
    let client = queue.client;
    let list: InspectedQueues = client.fetch(client.get(&["api", "queues"])).await?;
    let listed = list
        .queues
        .into_iter()
        .find(|listed| listed.description.setup.queue.0 == *queue.name);
    match (queue.description().await, listed) {
        (Ok(description), Some(listed)) => Ok(InspectedQueue {
            description,
            ..listed
        }),
        (Ok(description), None) => Ok(without_rates(description)),
        (Err(failure), Some(listed)) if failure.has_status(StatusCode::FORBIDDEN) => Ok(listed),
        (Err(failure), _) => Err(failure),
    }
}

fn without_rates(description: QueueDescription) -> InspectedQueue {
    InspectedQueue {
        description,
        finished_per_second: None,
        failed_per_second: None,
    }
}

/// Prints a queue that was just created or changed.
pub(super) fn print_description(client: &Client, description: QueueDescription) {
    let shown = ShownQueue {
        queue: without_rates(description),
        workers: Vec::new(),
        alerts: Vec::new(),
    };
    client.print(&shown.queue.description, &render(&shown));
}

/// Lines with a label and a value.
#[derive(Default)]
struct Lines(String);

impl Lines {
    fn add(&mut self, label: &str, value: impl Serialize) {
        self.0 += &format!("  {label:<20}{}\n", plain(value));
    }

    fn add_some(&mut self, label: &str, value: Option<impl Serialize>) {
        if let Some(value) = value {
            self.add(label, value);
        }
    }

    fn add_nonzero(&mut self, label: &str, count: u64) {
        if count > 0 {
            self.add(label, count);
        }
    }
}

fn render(shown: &ShownQueue) -> String {
    let queue = &shown.queue.description;
    let name = &queue.setup.queue.0;
    let state = state(queue, &shown.alerts);
    let mut sections = match &queue.setup.node {
        Some(owner) => vec![
            format!("Queue {name}: {state}, on {owner}\n"),
            figures(&shown.queue) + &errors(queue),
        ],
        None => vec![format!("Queue {name}: its owner does not respond\n")],
    };
    let tenants = Table::of(&queue.figures.tenants)
        .text("TENANT", |tenant| &tenant.name)
        .number("WAITING", |tenant| tenant.waiting);
    sections.extend([
        settings(&queue.setup),
        stuck_messages(&queue.figures.stuck),
        blocked_keys(&queue.figures.blocked_keys),
        tenants.render_unless_empty(),
        workers(&shown.workers),
    ]);
    sections.retain(|section| !section.is_empty());
    sections.join("\n")
}

fn figures(inspected: &InspectedQueue) -> String {
    let queue = &inspected.description.figures;
    let mut lines = Lines::default();
    lines.add("Depth", queue.depth);
    lines.add_some("Workable", queue.workable);
    lines.add_some("Oldest waiting", queue.oldest_waiting_ms.map(duration));
    lines.add("In flight", queue.in_flight);
    if let Some(oldest) = &queue.oldest_in_flight {
        lines.add("Oldest in flight", duration(oldest.in_flight_ms));
    }
    lines.add("Retrying", queue.retrying);
    lines.add("Delayed", queue.delayed);
    lines.add_some("Dead letters", queue.dead_letters);
    lines.add_some("Finished per second", inspected.finished_per_second);
    lines.add_some("Failed per second", inspected.failed_per_second);
    lines.add("Waiting requests", queue.waiting);
    if !queue.limited_by.is_empty() {
        lines.add("Limited by", &queue.limited_by);
    }
    lines.add_nonzero("Blocked", queue.blocked);
    lines.add_nonzero("Lost", queue.lost);
    lines.add_nonzero("Compacted", queue.compacted);
    lines.add_nonzero("Unwritten letters", queue.unwritten_dead_letters);
    lines.0
}

fn errors(queue: &QueueDescription) -> String {
    let mut lines = Lines::default();
    lines.add_some("Stalled for", queue.figures.stalled_ms.map(duration));
    lines.add_some("Kafka error", queue.figures.kafka_error.as_ref());
    lines.add_some(
        "Dead letter error",
        queue.figures.dead_letter_error.as_ref(),
    );
    if let Some(push) = &queue.setup.push {
        lines.add_some("Push error", push.error.as_ref());
        if let Some(limit) = &push.limit {
            lines.add("Push slowed after", &limit.reason);
        }
        if let Some(failure) = &push.last_failure {
            lines.add("Last push failure", &failure.error);
            lines.add_some("Its response", failure.response.as_ref());
        }
    }
    lines.0
}

fn settings(queue: &QueueSetup) -> String {
    let [first, last] = [queue.backoff_ms, queue.max_backoff_ms]
        .map(|millis| format_duration(Duration::from_millis(millis.into())));
    let mut lines = Lines::default();
    lines.add("Topics", &queue.topics);
    lines.add("Order", queue.order);
    lines.add("Start", start(queue));
    lines.add("Max deliveries", &queue.max_deliveries);
    lines.add("Backoff", format!("{first}, doubling up to {last}"));
    lines.add_some("Retries last about", queue.retry_window_ms.map(duration));
    lines.add("Alert after", duration(queue.alert_after_ms.into()));
    lines.add_some("Rate per second", queue.rate_per_second);
    lines.add_some("Max in flight", queue.max_in_flight);
    lines.add_some("Tenant header", queue.tenant_header.as_ref());
    lines.add_some("Rate per tenant", queue.tenant_rate_per_second);
    lines.add_some("Max per tenant", queue.tenant_max_in_flight);
    lines.add("Dead letter topic", &queue.dead_letter_topic);
    if let Some(push) = &queue.push {
        lines.add("Push URL", &push.url);
        lines.add("Push concurrency", push.concurrency);
    }
    lines.0
}

fn start(queue: &QueueSetup) -> String {
    let QueueStart::At { point, offsets } = &queue.start.0 else {
        return plain(&queue.start);
    };
    match point {
        StartPoint::Group(group) => format!("the offsets of the group {group}"),
        StartPoint::Time(time) => utc_time(time.as_millis()),
        StartPoint::Offsets => plain(offsets),
    }
}

fn stuck_messages(messages: &[StuckMessage]) -> String {
    Table::of(messages)
        .text("STUCK MESSAGE", |row| {
            format!("{}/{}/{}", row.topic, row.partition, row.offset)
        })
        .text("KEY", |row| &row.key)
        .number("STUCK FOR", |row| duration(row.stuck_ms))
        .number("ATTEMPTS", |row| row.delivery_count)
        .text("WORKER", |row| &row.worker)
        .text("LAST ERROR", |row| &row.reason)
        .render_unless_empty()
}

fn blocked_keys(keys: &[BlockedKey]) -> String {
    Table::of(keys)
        .text("KEY", |row| &row.key)
        .number("BLOCKED", |row| row.blocked)
        .text("FIRST MESSAGE", |row| {
            format!("{}/{}/{}", row.topic, row.partition, row.offset)
        })
        .number("IN FLIGHT FOR", |row| row.in_flight_ms.map(duration))
        .number("RETRY IN", |row| row.retry_in_ms.map(duration))
        .text("LAST ERROR", |row| &row.reason)
        .render_unless_empty()
}

fn workers(workers: &[Worker]) -> String {
    Table::of(workers)
        .text("WORKER", |worker| &worker.id.name)
        .text("ADDRESS", |worker| worker.id.address)
        .text("PRINCIPAL", |worker| &worker.id.principal)
        .number("RECEIVED", |worker| worker.received)
        .number("WAITING REQUESTS", |worker| worker.waiting)
        .text("LAST REQUEST", |worker| utc_time(worker.last_at))
        .render_unless_empty()
}
