//! `sluice topics` lists, shows and creates topics.

use std::collections::BTreeMap;

use sluice_api_types::fields::{ApiTopicName, Integer};
use sluice_api_types::topics::{CreateTopicRequest, ListedTopic, TopicConfigs, TopicDescription};
use sluice_types::TopicName;

use super::admin_port::{AdminPort, Client, Failure};
use super::table::Table;
use super::terminal::show_progress;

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
    /// Shows a topic's retention, offsets and open transactions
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
        .text("FIELD", |name| name)
        .text("VALUE", |name| &topic.configs[name])
        .render();
    format!("{configs}\n{partitions}")
}
