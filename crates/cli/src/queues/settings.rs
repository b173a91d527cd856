//! Creates queues, and changes their settings.

use clap::builder::{PossibleValuesParser, TypedValueParser};
use reqwest::Method;
use reqwest::header::{HeaderName, IF_MATCH, IF_NONE_MATCH};
use serde_json::Value;
use sluice_api_types::errors::parse_field;
use sluice_api_types::fields::{ApiTopicName, Integer, LogTime, Text, Topics};
use sluice_api_types::problem::Code;
use sluice_api_types::queues::{
    ApiMaxDeliveries, ApiQueueOrder, ApiQueueStart, MaxInFlight, QueueConfiguration, Rate,
    RecordPosition,
};
use sluice_types::{
    GroupId, MaxDeliveries, QueueName, QueueOrder, QueueStart, StartPoint, TopicName,
    TopicPartition,
};

use super::Queue;
use super::show::print_description;
use crate::admin_port::Failure;
use crate::exit_status::EXIT_USAGE;
use crate::terminal::{confirm, show_progress};
use crate::time::{parse_log_time, parse_millis};

#[derive(Debug, clap::Args)]
pub(super) struct CreateArgs {
    pub(super) queue: QueueName,
    #[arg(required = true)]
    topics: Vec<TopicName>,
    /// With `key`, messages with the same key are delivered one at a time, in order. It cannot be changed
    /// later, so --start-group requires it [default: none]
    #[arg(long, value_parser = order_parser())]
    order: Option<QueueOrder>,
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
    #[arg(long, value_name = "TIME", value_parser = parse_log_time, conflicts_with_all = ["start_group", "start_offsets"])]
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
    /// Returns `None` if no flag is given.
    fn chosen(&self) -> Option<QueueStart> {
        let point = match (self.start, &self.start_group) {
            (Some(LogTime::Earliest), _) => return Some(QueueStart::Earliest),
            (Some(LogTime::Latest), _) => return Some(QueueStart::Latest),
            (Some(LogTime::At(time)), _) => StartPoint::Time(time),
            (None, Some(group)) => StartPoint::Group(group.clone()),
            (None, None) if self.start_offsets.is_empty() => return None,
            (None, None) => StartPoint::Offsets,
        };
        let offsets = self.start_offsets.iter().map(|position| {
            let topic = position.topic.0.clone();
            let partition = position.partition.0;
            (TopicPartition { topic, partition }, position.offset.0)
        });
        Some(QueueStart::At {
            point,
            offsets: offsets.collect(),
        })
    }
}

#[derive(Debug, clap::Args)]
struct Settings {
    /// The failed deliveries after which a message becomes a dead letter, or unlimited
    #[arg(long, value_name = "NUMBER", value_parser = parse_max_deliveries)]
    max_deliveries: Option<MaxDeliveries>,
    /// The delay after the first failure of a message, such as 1s. It doubles with each failure
    #[arg(long, value_name = "DURATION", value_parser = parse_millis)]
    backoff: Option<i64>,
    /// The longest of these delays
    #[arg(long, value_name = "DURATION", value_parser = parse_millis)]
    max_backoff: Option<i64>,
    /// How long a message can wait, fail or be in flight before that is an alert
    #[arg(long, value_name = "DURATION", value_parser = parse_millis)]
    alert_after: Option<i64>,
    /// The record header that names the tenant, so that tenants take turns. An empty name removes it
    #[arg(long, value_name = "NAME")]
    tenant_header: Option<String>,
    /// The most deliveries per second, such as 100 or 0.5, or unlimited
    #[arg(long, value_name = "NUMBER", value_parser = parse_rate)]
    rate_per_second: Option<LimitFlag<Rate>>,
    /// The most messages in flight, or unlimited
    #[arg(long, value_name = "NUMBER", value_parser = parse_max_in_flight)]
    max_in_flight: Option<LimitFlag<MaxInFlight>>,
    /// The most deliveries per second for each tenant, or unlimited
    #[arg(long, value_name = "NUMBER", value_parser = parse_rate)]
    tenant_rate_per_second: Option<LimitFlag<Rate>>,
    /// The most messages in flight for each tenant, or unlimited
    #[arg(long, value_name = "NUMBER", value_parser = parse_max_in_flight)]
    tenant_max_in_flight: Option<LimitFlag<MaxInFlight>>,
    /// The dead-letter topic
    #[arg(long, value_name = "TOPIC")]
    dead_letter_topic: Option<TopicName>,
}

fn order_parser() -> impl TypedValueParser<Value = QueueOrder> {
    PossibleValuesParser::new(["none", "key"])
        .try_map(|word| parse_field(word.into()).map(|ApiQueueOrder(order)| order))
}

fn parse_max_deliveries(text: &str) -> Result<MaxDeliveries, String> {
    let value = text.parse::<u64>().map_or(text.into(), Value::from);
    parse_field(value).map(|ApiMaxDeliveries(max)| max)
}

/// The value of a flag that sets a limit; `None` for `unlimited`.
#[derive(Clone, Copy, Debug)]
struct LimitFlag<T>(Option<T>);

fn parse_rate(text: &str) -> Result<LimitFlag<Rate>, String> {
    parse_field(number_or_null(text)?).map(LimitFlag)
}

fn parse_max_in_flight(text: &str) -> Result<LimitFlag<MaxInFlight>, String> {
    parse_field(number_or_null(text)?).map(LimitFlag)
}

fn number_or_null(text: &str) -> Result<Value, &'static str> {
    if text == "unlimited" {
        return Ok(Value::Null);
    }
    let number = text.parse().map_err(|_| "must be a number, or unlimited")?;
    Ok(Value::Number(number))
}

impl Settings {
    /// Replaces those fields of a configuration for which a flag is given.
    fn apply(&self, start: &Start, old: QueueConfiguration) -> QueueConfiguration {
        QueueConfiguration {
            start: start.chosen().map_or(old.start, ApiQueueStart),
            max_deliveries: self
                .max_deliveries
                .map(ApiMaxDeliveries)
                .or(old.max_deliveries),
            backoff_ms: self.backoff.map_or(old.backoff_ms, Integer),
            max_backoff_ms: self.max_backoff.map(Integer).or(old.max_backoff_ms),
            alert_after_ms: self.alert_after.map_or(old.alert_after_ms, Integer),
            tenant_header: match self.tenant_header.as_deref() {
                None => old.tenant_header,
                Some("") => None,
                Some(name) => Some(Text(name.to_owned())),
            },
            rate_per_second: self
                .rate_per_second
                .map_or(old.rate_per_second, |flag| flag.0),
            max_in_flight: self.max_in_flight.map_or(old.max_in_flight, |flag| flag.0),
            tenant_rate_per_second: self
                .tenant_rate_per_second
                .map_or(old.tenant_rate_per_second, |flag| flag.0),
            tenant_max_in_flight: self
                .tenant_max_in_flight
                .map_or(old.tenant_max_in_flight, |flag| flag.0),
            dead_letter_topic: self
                .dead_letter_topic
                .clone()
                .map(ApiTopicName)
                .or(old.dead_letter_topic),
            ..old
        }
    }
}

pub(super) async fn create(queue: &Queue<'_>, args: &CreateArgs) -> Result<(), Failure> {
    if args.start.start_group.is_some() && args.order.is_none() {
        let message = "Consumers process the records of each key in order. Add --order key to keep that, \
                       or --order none. The order cannot be changed later.";
        return Err(Failure::new(EXIT_USAGE, message));
    }
    let order = args.order.unwrap_or(QueueOrder::None);
    let defaults = QueueConfiguration::new(args.topics.clone(), order);
    let configuration = args.settings.apply(&args.start, defaults);
    show_progress(format_args!("Creating {}", queue.name));
    let created = put(queue, configuration, IF_NONE_MATCH, "*").await;
    created.map_err(|mut failure| {
        if failure.has_code(Code::PreconditionFailed) {
            failure.message += " Use `sluice queues change`.";
        }
        // Only a group of consumers can be taken over.
        if failure.has_code(Code::ConsumerGroupExists) && failure.message.contains("\"start\"") {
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
    if let Some(topics) = &args.topics {
        for removed in described
            .topics
            .iter()
            .filter(|topic| !topics.contains(topic))
        {
            let question = format!("Stop delivering the messages of the topic {removed}?");
            confirm(&question, args.yes)?;
        }
    }
    if let Some(principal) = described
        .push
        .as_ref()
        .and_then(|push| push.principal.as_ref())
    {
        let question = format!("Run the push with your rights, instead of those of {principal}?");
        confirm(&question, args.yes)?;
    }
    let etag = described.etag.clone();
    let mut configuration = args.settings.apply(&args.start, described.into());
    if let Some(topics) = &args.topics {
        configuration.topics = Topics(topics.clone());
    }
    put(queue, configuration, IF_MATCH, &etag).await
}

/// The request replaces all settings, so it always has a precondition.
async fn put(
    queue: &Queue<'_>,
    configuration: QueueConfiguration,
    precondition: HeaderName,
    etag: &str,
) -> Result<(), Failure> {
    let request = queue.request(Method::PUT, &[]).json(&configuration);
    let request = request.header(precondition, etag);
    let described = queue.client.fetch(request).await?;
    print_description(queue.client, described);
    Ok(())
}
