//! `sluice topics` lists, shows, creates, changes, empties and deletes topics.

use std::collections::BTreeMap;

use reqwest::Method;
use sluice_api_types::fields::{ApiTopicName, Flag, Integer};
use sluice_api_types::problem::Code;
use sluice_api_types::topics::{
    ChangeTopicRequest, CreateTopicRequest, DeleteTopicQuery, KEYS_MOVE, ListedTopic,
    TopicConfigChanges, TopicConfigs, TopicDescription,
};
use sluice_types::TopicName;

use super::admin_port::{AdminPort, Client, Failure, if_match};
use super::table::Table;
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
    /// Lists the topics
    List,
    /// Shows a topic's settings, offsets and open transactions
    Show { topic: TopicName },
    /// Creates a topic
    Create {
        topic: TopicName,
        /// [default: that of the brokers]
        #[arg(long, value_name = "NUMBER")]
        partitions: Option<u32>,
        /// [default: that of the brokers]
        #[arg(long, value_name = "NUMBER")]
        replication_factor: Option<u32>,
        /// One of Kafka's settings. Can be repeated
        #[arg(long = "config", value_name = "NAME=VALUE", value_parser = parse_setting)]
        configs: Vec<(String, String)>,
    },
    /// Adds partitions to a topic, or changes its settings
    Change(ChangeArgs),
    /// Deletes all records of a topic, and keeps the topic
    Empty(DeleteArgs),
    /// Deletes a topic with all its records
    Delete(DeleteArgs),
}

#[derive(Debug, clap::Args)]
struct DeleteArgs {
    topic: TopicName,
    /// Deletes even if a queue uses the topic
    #[arg(long)]
    force: bool,
    /// Does not ask
    #[arg(long)]
    yes: bool,
}

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("change").required(true).multiple(true))]
struct ChangeArgs {
    topic: TopicName,
    /// The number of partitions afterwards. Most keys then move to another partition
    #[arg(long, group = "change", value_name = "NUMBER")]
    partitions: Option<u32>,
    /// One of Kafka's settings. Can be repeated
    #[arg(long = "config", group = "change", value_name = "NAME=VALUE", value_parser = parse_setting)]
    configs: Vec<(String, String)>,
    /// A setting that gets the brokers' default again. Can be repeated
    #[arg(long = "reset", group = "change", value_name = "NAME")]
    resets: Vec<String>,
    /// Does not ask before it adds partitions
    #[arg(long)]
    yes: bool,
}

fn parse_setting(text: &str) -> Result<(String, String), &'static str> {
    let setting = text.split_once('=');
    let (name, value) = setting.ok_or("must be a setting such as retention.ms=86400000")?;
    Ok((name.to_owned(), value.to_owned()))
}

pub(super) async fn run(client: &Client, args: &Args) -> Result<(), Failure> {
    let request = match &args.command {
        Command::List => {
            let topics: Vec<ListedTopic> = client.fetch(client.get(&["topics"])).await?;
            let text = match topics.as_slice() {
                [] => "There is no topic that you may read or write.\n".to_owned(),
                listed => Table::of(listed)
                    .text("TOPIC", |row| &row.topic)
                    .number("PARTITIONS", |row| row.partitions)
                    .render(),
            };
            client.print(&topics, &text);
            return Ok(());
        }
        Command::Show { topic } => client.get(&["api", "topics", topic.as_str()]),
        Command::Change(args) => return change(client, args).await,
        Command::Empty(args) => {
            let topic = &args.topic;
            let question = format!("Delete all records of {topic}?");
            delete(client, args, &["records"], &question).await?;
            client.print_text(&format!("The records of {topic} are deleted\n"));
            return Ok(());
        }
        Command::Delete(args) => {
            let topic = &args.topic;
            let question = format!("Delete the topic {topic} with all its records?");
            delete(client, args, &[], &question).await?;
            client.print_text(&format!("{topic} is deleted\n"));
            return Ok(());
        }
        Command::Create {
            topic,
            partitions,
            replication_factor,
            configs,
        } => {
            show_progress(format_args!("Creating {topic}"));
            client.post(&["api", "topics"]).json(&CreateTopicRequest {
                topic: ApiTopicName(topic.clone()),
                partitions: partitions.map(|count| Integer(count.into())),
                replication_factor: replication_factor.map(|count| Integer(count.into())),
                configs: Some(TopicConfigs(BTreeMap::from_iter(configs.iter().cloned()))),
            })
        }
    };
    let topic: TopicDescription = client.fetch(request).await?;
    client.print(&topic, &describe(&topic));
    Ok(())
}

async fn change(client: &Client, args: &ChangeArgs) -> Result<(), Failure> {
    let path = ["api", "topics", args.topic.as_str()];
    let mut etag = None;
    if let Some(total) = args.partitions {
        let topic: TopicDescription = client.fetch(client.get(&path)).await?;
        let before = topic.partitions.len();
        if total as usize > before {
            let question = format!("{KEYS_MOVE} Go from {before} to {total} partitions, for good?");
            confirm(&question, args.yes)?;
        }
        etag = topic.etag;
    }
    let resets = args.resets.iter().map(|name| (name.clone(), None));
    let configs = args.configs.iter().cloned();
    let configs = configs.map(|(name, value)| (name, Some(value)));
    let request =
        if_match(client.request(Method::PATCH, &path), etag.as_deref()).json(&ChangeTopicRequest {
            partitions: args.partitions.map(|count| Integer(count.into())),
            configs: Some(TopicConfigChanges(resets.chain(configs).collect())),
            reset_configs: None,
        });
    let topic: TopicDescription = client.fetch(request).await?;
    let mut text = describe(&topic);
    text.extend(topic.warning.is_some().then(|| format!("\n{KEYS_MOVE}\n")));
    client.print(&topic, &text);
    Ok(())
}

/// Asks, and sends a `DELETE` for a path below that of the topic.
async fn delete(
    client: &Client,
    args: &DeleteArgs,
    below: &[&str],
    question: &str,
) -> Result<(), Failure> {
    let path = ["api", "topics", args.topic.as_str()];
    let mut etag = None;
    if !args.yes {
        let topic: TopicDescription = client.fetch(client.get(&path)).await?;
        confirm(question, false)?;
        etag = topic.etag;
    }
    let query = DeleteTopicQuery {
        force: Some(Flag(args.force)),
    };
    let request = client.request(Method::DELETE, &[&path[..], below].concat());
    let request = if_match(request, etag.as_deref());
    if let Err(mut failure) = client.send(request.query(&query)).await {
        if failure.has_code(Code::TopicInUse) {
            failure.message += " On the command line, add --force.";
        }
        return Err(failure);
    }
    Ok(())
}

fn describe(topic: &TopicDescription) -> String {
    let partitions = Table::of(&topic.partitions)
        .number("PARTITION", |row| &row.partition)
        .number("FIRST", |row| row.first_offset)
        .number("END", |row| row.end_offset)
        .number("LEADER", |row| row.leader)
        .text("REPLICAS", |row| &row.replicas)
        .text("IN SYNC", |row| &row.in_sync_replicas)
        .number("HELD BACK", |row| {
            Some(row.open_transaction.as_ref()?.held_records)
        })
        .text("BY PRODUCER", |row| {
            row.open_transaction.as_ref()?.producer.as_ref()
        })
        .render();
    if topic.configs.is_empty() {
        return partitions;
    }
    let configs = Table::of(topic.configs.keys())
        .text("SETTING", |name| name)
        .text("VALUE", |name| &topic.configs[name])
        .text("SET BY", |name| {
            if topic.own_configs.contains(name) {
                "topic"
            } else {
                "brokers"
            }
        })
        .render();
    format!("{configs}\n{partitions}")
}
