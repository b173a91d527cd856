//! Creates queues, and changes their settings.

use reqwest::Method;
use serde_json::{Value, json};
use sluice_http::error::Code;
use sluice_types::{GroupId, QueueName, TopicName};
use sluice_wire::queues::{QueueSetup, RecordPosition};

use super::Queue;
use super::show::print_description;
use crate::cli::admin_port::{Failure, parameters};
use crate::cli::exit_status::{EXIT_REFUSED, EXIT_USAGE};
use crate::cli::terminal::{confirm, show_progress};
use crate::cli::time::{LogTime, parse_millis};

#[derive(Debug, clap::Args)]
pub(super) struct CreateArgs {
    pub(super) queue: QueueName,
    #[arg(required = true)]
    topics: Vec<TopicName>,
    /// With `key`, messages with the same key are delivered one at a time, in order. It cannot be changed
    /// later, so --start-group requires it [default: none]
    #[arg(long, value_parser = ["none", "key"])]
    order: Option<String>,
    #[command(flatten)]
    start: Start,
    #[command(flatten)]
    settings: Settings,
}

#[derive(Debug, clap::Args)]
pub(super) struct ChangeArgs {
    pub(super) queue: QueueName,
    /// Replaces the topics. Unfinished messages of a topic that is left out wait for it
    #[arg(long, value_name = "TOPIC,…", value_delimiter = ',')]
    topics: Option<Vec<TopicName>>,
    #[command(flatten)]
    start: Start,
    #[command(flatten)]
    settings: Settings,
    /// Does not ask before it removes a topic, or has a push run with your rights
    #[arg(long)]
    yes: bool,
}

/// Where a queue starts in a topic that it has not read before.
#[derive(Debug, clap::Args)]
struct Start {
    /// Where it starts in a new topic: earliest, latest, a time ago such as 1h, or an RFC 3339 time
    #[arg(long, value_name = "TIME", value_parser = LogTime::parse, conflicts_with_all = ["start_group", "start_offsets"])]
    start: Option<LogTime>,
    /// Starts at the committed offsets of a stopped consumer group, which can have the queue's name
    #[arg(long, value_name = "GROUP")]
    start_group: Option<GroupId>,
    /// Starts at these offsets, such as orders/0/17,orders/1/5: one for each partition, or for each
    /// in which --start-group has none
    #[arg(long, value_name = "POSITION,…", value_delimiter = ',')]
    start_offsets: Vec<RecordPosition>,
}

impl Start {
    /// Returns the field `start`; `null` if no flag is given.
    fn to_json(&self) -> Value {
        if let Some(LogTime::At(millis)) = self.start {
            return json!({"timestamp": millis});
        }
        let mut start = json!(self.start);
        if let Some(group) = &self.start_group {
            start["group"] = json!(group);
        }
        for position in &self.start_offsets {
            let topic = &mut start["offsets"][position.topic.0.as_str()];
            topic[position.partition.0.to_string()] = json!(position.offset);
        }
        start
    }
}

#[derive(Debug, clap::Args)]
struct Settings {
    /// The failed deliveries after which a message becomes a dead letter, or unlimited
    #[arg(long, value_name = "NUMBER")]
    max_deliveries: Option<String>,
    /// The delay after the first failure of a message, such as 1s. It doubles with each failure
    #[arg(long, value_name = "DURATION", value_parser = parse_millis)]
    backoff: Option<u64>,
    /// The longest of these delays
    #[arg(long, value_name = "DURATION", value_parser = parse_millis)]
    max_backoff: Option<u64>,
    /// How long a message can wait, fail or be in flight before that is an alert
    #[arg(long, value_name = "DURATION", value_parser = parse_millis)]
    alert_after: Option<u64>,
    /// The record header that names the tenant, so that tenants take turns. An empty name removes it
    #[arg(long, value_name = "NAME")]
    tenant_header: Option<String>,
    /// The most deliveries per second, such as 100 or 0.5, or unlimited
    #[arg(long, value_name = "NUMBER", value_parser = parse_limit)]
    rate_per_second: Option<Value>,
    /// The most messages in flight, or unlimited
    #[arg(long, value_name = "NUMBER", value_parser = parse_limit)]
    max_in_flight: Option<Value>,
    /// The most deliveries per second for each tenant, or unlimited
    #[arg(long, value_name = "NUMBER", value_parser = parse_limit)]
    tenant_rate_per_second: Option<Value>,
    /// The most messages in flight for each tenant, or unlimited
    #[arg(long, value_name = "NUMBER", value_parser = parse_limit)]
    tenant_max_in_flight: Option<Value>,
    /// The dead-letter topic
    #[arg(long, value_name = "TOPIC")]
    dead_letter_topic: Option<TopicName>,
}

/// Returns the value for the field of a limit. The node checks its range.
fn parse_limit(text: &str) -> Result<Value, &'static str> {
    if text == "unlimited" {
        return Ok(Value::Null);
    }
    let number = text.parse().map_err(|_| "must be a number, or unlimited")?;
    Ok(Value::Number(number))
}

impl Settings {
    /// Sets those fields of a configuration for which a flag is given.
    fn apply(&self, start: &Start, configuration: &mut Value) {
        let number_or_text = |text: &String| text.parse::<u64>().map_or(json!(text), Value::from);
        let given = json!({
            "start": start.to_json(),
            "max_deliveries": self.max_deliveries.as_ref().map(number_or_text),
            "backoff_ms": self.backoff,
            "max_backoff_ms": self.max_backoff,
            "alert_after_ms": self.alert_after,
            "tenant_header": self.tenant_header,
            "dead_letter_topic": self.dead_letter_topic,
        });
        for (field, value) in parameters(given).as_object().into_iter().flatten() {
            configuration[field] = value.clone();
        }
        let limits = [
            ("rate_per_second", &self.rate_per_second),
            ("max_in_flight", &self.max_in_flight),
            ("tenant_rate_per_second", &self.tenant_rate_per_second),
            ("tenant_max_in_flight", &self.tenant_max_in_flight),
        ];
        for (field, flag) in limits {
            if let Some(value) = flag {
                configuration[field] = value.clone();
            }
        }
        if configuration["tenant_header"] == "" {
            configuration["tenant_header"] = Value::Null;
        }
    }
}

pub(super) async fn create(queue: &Queue<'_>, args: &CreateArgs) -> Result<(), Failure> {
    if args.start.start_group.is_some() && args.order.is_none() {
        let message = "Consumers process the records of each key in order. Add --order key to keep that, \
                       or --order none. The order cannot be changed later.";
        return Err(Failure::new(EXIT_USAGE, message));
    }
    // The request would replace the whole configuration of an existing queue.
    match queue.description().await {
        Ok(_) => {
            let name = queue.name;
            let message = format!("The queue {name} already exists. Use `sluice queues change`.");
            return Err(Failure::new(EXIT_REFUSED, message));
        }
        Err(failure) if failure.has_code(Code::QueueNotFound) => {}
        Err(failure) => return Err(failure),
    }
    let mut configuration = json!({"topics": args.topics, "order": args.order});
    args.settings.apply(&args.start, &mut configuration);
    show_progress(format_args!("Creating {}", queue.name));
    put(queue, configuration).await.map_err(|mut failure| {
        if failure.has_code(Code::ConsumerGroupExists) {
            failure.message += &format!(" On the command line: --start-group {}", queue.name);
        }
        failure
    })?;
    let hint = format!(
        "\nWorkers get its messages with POST /api/queues/{}/receive on the client port.\n",
        queue.name
    );
    queue.client.print_text(&hint);
    Ok(())
}

pub(super) async fn change(queue: &Queue<'_>, args: &ChangeArgs) -> Result<(), Failure> {
    let described = queue.description().await?.setup;
    let mut configuration = configuration_of(&described);
    args.settings.apply(&args.start, &mut configuration);
    if let Some(topics) = &args.topics {
        for removed in described
            .topics
            .iter()
            .filter(|topic| !topics.contains(topic))
        {
            let question = format!("Stop delivering the messages of the topic {removed}?");
            confirm(&question, args.yes)?;
        }
        configuration["topics"] = json!(topics);
    }
    if let Some(principal) = described.push.and_then(|push| push.principal) {
        let question = format!("Run the push with your rights, instead of those of {principal}?");
        confirm(&question, args.yes)?;
    }
    put(queue, configuration).await
}

/// Returns the body of a `PUT` that changes nothing.
fn configuration_of(queue: &QueueSetup) -> Value {
    let push = queue.push.as_ref().map(|push| {
        json!({
            "url": push.url,
            "secret": push.secret,
            "headers": push.headers,
            "concurrency": push.concurrency,
            "timeout_ms": push.timeout_ms,
            "key_format": push.key_format,
            "value_format": push.value_format,
            "protobuf_names": push.protobuf_names,
            "protobuf_defaults": push.protobuf_defaults,
        })
    });
    json!({
        "topics": queue.topics,
        "order": queue.order,
        "start": queue.start,
        "isolation_level": queue.isolation_level,
        "max_deliveries": queue.max_deliveries,
        "backoff_ms": queue.backoff_ms,
        "max_backoff_ms": queue.max_backoff_ms,
        "alert_after_ms": queue.alert_after_ms,
        "tenant_header": queue.tenant_header,
        "rate_per_second": queue.rate_per_second,
        "max_in_flight": queue.max_in_flight,
        "tenant_rate_per_second": queue.tenant_rate_per_second,
        "tenant_max_in_flight": queue.tenant_max_in_flight,
        "dead_letter_topic": queue.dead_letter_topic,
        "push": push,
    })
}

async fn put(queue: &Queue<'_>, configuration: Value) -> Result<(), Failure> {
    let request = queue.request(Method::PUT, &[]);
    let request = request.json(&parameters(configuration));
    let described = queue.client.fetch(request).await?;
    print_description(queue.client, described);
    Ok(())
}
