//! Lists the queues, and describes one for people. Figures have the names that the console gives them.

use serde_json::{Value, json};

use super::messages::position_text;
use super::{Queue, count};
use crate::cli::admin_port::{Client, Failure};
use crate::cli::status::add_alerts;
use crate::cli::terminal::{align, cell, items, printable, table};

pub(super) async fn list(client: &Client) -> Result<(), Failure> {
    let list = client.call(client.get(&["api", "queues"])).await?;
    let mut queues = items(&list["queues"]).to_vec();
    for queue in &mut queues {
        queue["state"] = json!(state(queue));
    }
    let columns = [
        ("QUEUE", "queue"),
        ("DEPTH", "depth"),
        ("OLDEST WAITING", "oldest_waiting_ms"),
        ("IN FLIGHT", "in_flight"),
        ("RETRYING", "retrying"),
        ("DELAYED", "delayed"),
        ("DEAD LETTERS", "dead_letters"),
        ("FINISHED/S", "finished_per_second"),
        ("FAILED/S", "failed_per_second"),
        ("STATE", "state"),
        ("TOPICS", "topics"),
    ];
    client.print(&list, &table(&queues, columns));
    Ok(())
}

fn state(queue: &Value) -> String {
    if queue["error"].is_string() {
        "error".to_owned()
    } else if queue["paused"] == true {
        "paused".to_owned()
    } else if let Some(push) = queue["push"]["state"].as_str() {
        format!("push {push}")
    } else {
        "active".to_owned()
    }
}

pub(super) async fn show(queue: &Queue<'_>) -> Result<(), Failure> {
    let client = queue.client;
    let list = client.call(client.get(&["api", "queues"])).await?;
    let mut all = items(&list["queues"]).iter();
    let listed = all.find(|it| it["queue"] == queue.name.as_str());
    let mut shown = match queue.describe().await {
        // The list has fewer fields, but needs no right to the queue.
        Err(refusal) if refusal.problem["status"] == 403 => listed.ok_or(refusal)?.clone(),
        described => described?,
    };
    if let Some(listed) = listed {
        for rate in ["finished_per_second", "failed_per_second"] {
            shown[rate] = listed[rate].clone();
        }
    }
    shown["workers"] = queue.get(&["workers"], &json!({})).await?["workers"].take();
    let text = describe(&shown);
    let alerts = add_alerts(client, ("queue", queue.name.as_str()), &mut shown).await?;
    client.print(&shown, &(alerts + &text));
    Ok(())
}

/// Lines with a label and a text.
#[derive(Default)]
struct Lines(String);

impl Lines {
    fn add(&mut self, label: &str, text: &str) {
        self.0 += &format!("  {label:<20}{}\n", printable(text));
    }

    /// Adds a line for each label whose field has a value.
    fn add_fields(&mut self, queue: &Value, fields: &[(&str, &str)]) {
        for (label, path) in fields {
            let value = queue.pointer(&format!("/{path}"));
            if let Some(value) = value.filter(|it| !it.is_null()) {
                self.add(label, &cell(path, value));
            }
        }
    }
}

/// Writes a queue's description, or its entry in the list of queues.
pub(super) fn describe(queue: &Value) -> String {
    let name = cell("", &queue["queue"]);
    let mut sections = vec![match queue["node"].as_str() {
        Some(owner) => format!("Queue {name}: {}, on {owner}\n", state(queue)),
        None => format!("Queue {name}: its owner does not respond\n"),
    }];
    if queue["node"].is_string() {
        sections.push(figures(queue));
    }
    sections.push(settings(queue));
    sections.push(stuck_messages(items(&queue["stuck"])));
    sections.push(blocked_keys(items(&queue["blocked_keys"])));
    sections.push(tenants(items(&queue["tenants"])));
    sections.push(workers(items(&queue["workers"])));
    sections.retain(|it| !it.is_empty());
    sections.join("\n")
}

fn figures(queue: &Value) -> String {
    let mut lines = Lines::default();
    lines.add("Depth", &cell("", &queue["depth"]));
    lines.add_fields(
        queue,
        &[
            ("Workable", "workable"),
            ("Oldest waiting", "oldest_waiting_ms"),
            ("In flight", "in_flight"),
            ("Oldest in flight", "oldest_in_flight/in_flight_ms"),
            ("Oldest in flight", "oldest_in_flight_ms"),
            ("Retrying", "retrying"),
            ("Delayed", "delayed"),
            ("Dead letters", "dead_letters"),
            ("Finished per second", "finished_per_second"),
            ("Failed per second", "failed_per_second"),
            ("Waiting requests", "waiting"),
        ],
    );
    if !items(&queue["limited_by"]).is_empty() {
        lines.add_fields(queue, &[("Limited by", "limited_by")]);
    }
    let rare = [
        ("Blocked", "blocked"),
        ("Lost", "lost"),
        ("Compacted", "compacted"),
        ("Unwritten letters", "unwritten_dead_letters"),
    ];
    for (label, field) in rare {
        if count(&queue[field]) > 0 {
            lines.add(label, &queue[field].to_string());
        }
    }
    lines.add_fields(
        queue,
        &[
            ("Stalled for", "stalled_ms"),
            ("Error", "error"),
            ("Kafka error", "kafka_error"),
            ("Dead letter error", "dead_letter_error"),
            ("Push error", "push/error"),
            ("Push slowed after", "push/limit/reason"),
            ("Last push failure", "push/last_failure/error"),
            ("Its response", "push/last_failure/response"),
        ],
    );
    lines.0
}

fn settings(queue: &Value) -> String {
    let mut lines = Lines::default();
    lines.add_fields(queue, &[("Topics", "topics"), ("Order", "order")]);
    if let Some(start) = start(&queue["start"]) {
        lines.add("Start", &start);
    }
    lines.add_fields(queue, &[("Max deliveries", "max_deliveries")]);
    let exact = |field: &str| {
        let duration = std::time::Duration::from_millis(count(&queue[field]));
        humantime::format_duration(duration)
    };
    if queue["backoff_ms"].is_number() {
        let first = exact("backoff_ms");
        let last = exact("max_backoff_ms");
        lines.add("Backoff", &format!("{first}, doubling up to {last}"));
    }
    lines.add_fields(
        queue,
        &[
            ("Retries last about", "retry_window_ms"),
            ("Alert after", "alert_after_ms"),
            ("Rate per second", "rate_per_second"),
            ("Max in flight", "max_in_flight"),
            ("Tenant header", "tenant_header"),
            ("Rate per tenant", "tenant_rate_per_second"),
            ("Max per tenant", "tenant_max_in_flight"),
            ("Dead letter topic", "dead_letter_topic"),
            ("Push URL", "push/url"),
            ("Push concurrency", "push/concurrency"),
        ],
    );
    lines.0
}

fn start(start: &Value) -> Option<String> {
    if let Some(group) = start["group"].as_str() {
        Some(format!("the offsets of the group {group}"))
    } else if start["timestamp"].is_number() {
        Some(cell("/at", &start["timestamp"]))
    } else if start["offsets"].is_object() {
        Some(start["offsets"].to_string())
    } else {
        start.as_str().map(str::to_owned)
    }
}

/// Writes a table of entries; nothing if there are none.
fn section<const COLUMNS: usize>(
    entries: &[Value],
    headings: [&str; COLUMNS],
    numeric: &[usize],
    row: impl Fn(&Value) -> [String; COLUMNS],
) -> String {
    if entries.is_empty() {
        return String::new();
    }
    align(headings, numeric, entries.iter().map(row))
}

fn stuck_messages(messages: &[Value]) -> String {
    let headings = [
        "STUCK MESSAGE",
        "KEY",
        "STUCK FOR",
        "DELIVERIES",
        "WORKER",
        "LAST REASON",
    ];
    section(messages, headings, &[2, 3], |message| {
        let text = |field| cell(field, &message[field]);
        [
            position_text(message),
            text("key"),
            text("stuck_ms"),
            text("delivery_count"),
            text("worker"),
            text("reason"),
        ]
    })
}

fn blocked_keys(keys: &[Value]) -> String {
    let headings = [
        "KEY",
        "BLOCKED",
        "FIRST MESSAGE",
        "IN FLIGHT FOR",
        "RETRY IN",
        "LAST REASON",
    ];
    section(keys, headings, &[1, 3, 4], |key| {
        let text = |field| cell(field, &key[field]);
        [
            text("key"),
            text("blocked"),
            position_text(key),
            text("in_flight_ms"),
            text("retry_in_ms"),
            text("reason"),
        ]
    })
}

fn tenants(tenants: &[Value]) -> String {
    section(tenants, ["TENANT", "WAITING"], &[1], |tenant| {
        [cell("", &tenant["name"]), cell("", &tenant["waiting"])]
    })
}

fn workers(workers: &[Value]) -> String {
    let columns = [
        ("WORKER", "name"),
        ("ADDRESS", "address"),
        ("PRINCIPAL", "principal"),
        ("RECEIVED", "received"),
        ("WAITING REQUESTS", "waiting"),
        ("LAST REQUEST", "last_at"),
    ];
    match workers {
        [] => String::new(),
        _ => table(workers, columns),
    }
}
