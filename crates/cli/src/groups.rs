//! `sluice groups` lists, shows and deletes consumer groups, and resets their offsets.

use std::collections::BTreeSet;
use std::sync::Arc;

use reqwest::Method;
use serde::Serialize;
use sluice_api_types::admin::{
    Alert, AlertQuery, Destination, Event, EventList, EventQuery, GroupDescription, GroupList,
    GroupQuery, ListLimit, NativeGroups, PartitionReset, ResetOffsetsPreview, ResetOffsetsQuery,
    ResetOffsetsRequest, ResetOffsetsResponse,
};
use sluice_api_types::by_partition::ByPartition;
use sluice_api_types::fields::{
    ApiOffset, ApiTopicName, Flag, LogTime, OffsetInQuery, PartitionInQuery, Text,
};
use sluice_types::{GroupId, Offset, Partition, TopicName, TopicPartition};

use super::admin_port::{AdminPort, Client, Failure, if_match};
use super::exit_status::EXIT_REFUSED;
use super::sessions::timeline;
use super::status::{alerts_table, fetch_alerts};
use super::table::{Table, duration, plain};
use super::terminal::{confirm, print_stderr, show_progress};
use super::time::{parse_log_time, parse_offset};

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    pub(super) port: AdminPort,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Lists the groups that have had a session in the last 6 hours, and those of native clients
    List,
    /// Shows a group's alerts, offsets, members and last events
    Show { group: GroupId },
    /// Deletes a group that has no members, with its offsets
    Delete {
        group: GroupId,
        /// Does not ask
        #[arg(long)]
        yes: bool,
    },
    /// Resets a group's offsets in one topic, after showing what that skips or repeats
    ResetOffsets(ResetArgs),
}

#[derive(Debug, clap::Args)]
struct ResetArgs {
    group: GroupId,
    topic: TopicName,
    /// [default: all]
    #[arg(long, value_name = "NUMBER")]
    partition: Option<Partition>,
    /// earliest, latest, a time ago such as 1h, an RFC 3339 time, or milliseconds
    #[arg(long, value_name = "TIME", value_parser = parse_log_time, required_unless_present = "offset")]
    to: Option<LogTime>,
    /// The next offset to read in that partition
    #[arg(long, conflicts_with = "to", requires = "partition", value_parser = parse_offset)]
    offset: Option<Offset>,
    /// Allows a new group, or a topic that is new to it
    #[arg(long)]
    create: bool,
    /// Does not ask
    #[arg(long)]
    yes: bool,
}

pub(super) async fn run(client: &Client, args: &Args) -> Result<(), Failure> {
    match &args.command {
        Command::List => list(client).await,
        Command::Show { group } => show(client, group.as_str()).await,
        Command::Delete { group, yes } => delete(client, group.as_str(), *yes).await,
        Command::ResetOffsets(args) => reset_offsets(client, args).await,
    }
}

async fn list(client: &Client) -> Result<(), Failure> {
    let query = GroupQuery {
        limit: ListLimit::MAX,
        native: Some(Flag(true)),
        ..GroupQuery::default()
    };
    let request = client.get(&["api", "groups"]).query(&query);
    let page: GroupList = client.fetch(request).await?;
    let mut text = groups_table(&page);
    text.extend(page.native.as_ref().map(native_groups));
    client.print(&page, &text);
    Ok(())
}

pub(super) fn groups_table(page: &GroupList) -> String {
    let table = Table::of(&page.groups)
        .text("GROUP", |group| &group.group_id)
        .number("SESSIONS", |group| group.sessions)
        .number("LAG", |group| group.lag_records)
        .number("BEHIND", |group| group.lag_ms.map(duration))
        .text("TOPICS", |group| &group.topics)
        .render();
    format!("{table}\n{} of {} groups\n", page.groups.len(), page.total)
}

/// Returns the topics in which a group has offsets.
fn committed_topics(group: &GroupDescription) -> BTreeSet<&str> {
    let committed = group.partitions.iter().filter(|it| it.committed.is_some());
    let others = group.other_offsets.0.topics().keys();
    let topics = committed.map(|it| &it.topic).chain(others);
    topics.map(TopicName::as_str).collect()
}

/// Returns the `etag` of the group that the question has described.
async fn confirm_deletion(client: &Client, id: &str) -> Result<String, Failure> {
    let group: GroupDescription = client.fetch(client.get(&["api", "groups", id])).await?;
    let topics = Vec::from_iter(committed_topics(&group)).join(", ");
    let question = if topics.is_empty() {
        format!("Delete the group {id}, which has no offsets?")
    } else {
        format!("Delete the group {id} with its offsets in {topics}?")
    };
    confirm(&question, false)?;
    Ok(group.etag)
}

async fn delete(client: &Client, id: &str, has_yes: bool) -> Result<(), Failure> {
    let mut etag = None;
    if !has_yes {
        etag = Some(confirm_deletion(client, id).await?);
    }
    let request = client.request(Method::DELETE, &["api", "groups", id]);
    client.send(if_match(request, etag.as_deref())).await?;
    client.print_text(&format!("{id} is deleted\n"));
    Ok(())
}

fn native_groups(native: &NativeGroups) -> String {
    if let Some(error) = &native.error {
        return format!("\nOther groups cannot be listed: {}\n", plain(error));
    }
    if native.total == 0 {
        return String::new();
    }
    let table = Table::of(&native.group_ids).text("OTHER GROUP IN KAFKA", |id| id);
    format!(
        "\n{}\n{} of {} other groups\n",
        table.render(),
        native.group_ids.len(),
        native.total
    )
}

/// The output of `show --json`.
#[derive(Serialize)]
struct ShownGroup {
    #[serde(flatten)]
    group: GroupDescription,
    events: Vec<Event>,
    alerts: Vec<Alert>,
}

async fn show(client: &Client, id: &str) -> Result<(), Failure> {
    let group: GroupDescription = client.fetch(client.get(&["api", "groups", id])).await?;
    let request = client.get(&["api", "events"]).query(&EventQuery {
        group_id: Some(Text(id.to_owned())),
        limit: ListLimit::new(10),
        ..EventQuery::default()
    });
    let listed: EventList = client.fetch(request).await?;
    let events = Vec::from_iter(listed.events.into_iter().map(Arc::unwrap_or_clone));
    let members = group.members.as_deref().unwrap_or_default();
    if !group.exists && events.is_empty() {
        let message = format!("There is no consumer group {id}.");
        return Err(Failure::new(EXIT_REFUSED, message));
    }
    let partitions = Table::of(&group.partitions)
        .text("TOPIC", |row| &row.topic)
        .number("PARTITION", |row| row.partition)
        .number("COMMITTED", |row| row.committed)
        .number("END", |row| row.end)
        .number("LAG", |row| row.lag_records)
        .number("BEHIND", |row| row.lag_ms.map(duration))
        .text("ERROR", |row| &row.error)
        .render();
    let members = Table::of(members)
        .text("SESSION", |member| &member.consumer_id)
        .text("CLIENT", |member| &member.client_id)
        .text("HOST", |member| &member.host)
        .text("PARTITIONS", |member| &member.assignment)
        .render_unless_empty();
    let others = Vec::from_iter(group.other_offsets.0.iter());
    let others = Table::of(&others)
        .text("TOPIC NO LONGER READ", |(at, _)| &at.topic)
        .number("PARTITION", |(at, _)| at.partition)
        .number("COMMITTED", |(_, offset)| offset)
        .render_unless_empty();
    let mut tables = vec![partitions, others, members, timeline(&events)];
    if group.partial {
        tables.push("The group has members or offsets that you may not see.\n".to_owned());
    }
    tables.retain(|table| !table.is_empty());
    let query = AlertQuery {
        group_id: Some(Text(id.to_owned())),
        ..AlertQuery::default()
    };
    let alerts = fetch_alerts(client, query).await?;
    let text = alerts_table(&alerts) + &tables.join("\n");
    let shown = ShownGroup {
        group,
        events,
        alerts: alerts.alerts,
    };
    client.print(&shown, &text);
    Ok(())
}

fn resets_table(resets: &[PartitionReset]) -> Table<'_, PartitionReset> {
    Table::of(resets)
        .number("PARTITION", |row| row.partition)
        .number("FROM", |row| row.from)
        .number("TO", |row| row.to)
        .number("MAX SKIPPED", |row| row.skipped)
        .number("MAX REPEATED", |row| row.repeated)
}

/// Sends the offsets that the preview has shown.
async fn reset_offsets(client: &Client, args: &ResetArgs) -> Result<(), Failure> {
    let group = args.group.as_str();
    let path = ["api", "groups", group, "reset-offsets"];
    let query = ResetOffsetsQuery {
        topic: ApiTopicName(args.topic.clone()),
        partition: args.partition.map(PartitionInQuery),
        to: args.to.map(Destination),
        offset: args.offset.map(OffsetInQuery),
        create: Some(Flag(args.create)),
    };
    let preview: ResetOffsetsPreview = client.fetch(client.get(&path).query(&query)).await?;
    let resets = &preview.partitions;
    let skipped: i64 = resets.iter().map(|planned| planned.skipped).sum();
    let repeated: i64 = resets.iter().map(|planned| planned.repeated).sum();
    if !args.yes {
        print_stderr(resets_table(resets).render());
    }
    // If the group has moved on meanwhile, a skip must not become a rewind. Other resets must work
    // while the group is being consumed, so nothing limits what they repeat.
    let is_skip = args.offset.is_some() && repeated == 0;
    let more = if is_skip {
        ""
    } else {
        ", plus all that it reads past the new offsets until you confirm"
    };
    let question = format!(
        "Reset the offsets of {group} (records skipped: up to {skipped}, repeated: up to {repeated}{more})?"
    );
    confirm(&question, args.yes)?;

    let offsets = |offset: fn(&PartitionReset) -> Offset| {
        let entries = resets.iter().map(|planned| {
            let at = TopicPartition {
                topic: planned.topic.clone(),
                partition: planned.partition,
            };
            (at, ApiOffset(offset(planned)))
        });
        ByPartition(entries.collect())
    };
    let expected = is_skip.then(|| offsets(|planned| planned.from));
    let body = ResetOffsetsRequest {
        offsets: offsets(|planned| planned.to),
        from: expected,
        min_from: Some(offsets(|planned| planned.from.min(planned.to))),
        create: Some(args.create),
    };
    show_progress("Resetting");
    let response: ResetOffsetsResponse = client.fetch(client.post(&path).json(&body)).await?;
    let table = resets_table(&response.partitions).text("RESULT", |row| row.result);
    client.print(&response, &table.render());
    if response.complete {
        return Ok(());
    }
    let why = response.error.as_deref();
    let why = why.unwrap_or("The group's offsets have changed since the preview.");
    let message = format!("The reset is not confirmed for all partitions. {why}");
    Err(Failure::new(EXIT_REFUSED, message))
}
