//! `sluice sessions` lists the sessions of the cluster, explains one, or ends it.

use clap::builder::{PossibleValuesParser, TypedValueParser};
use sluice_api_types::admin::{
    ApiSessionOrder, ConsumerList, ConsumerQuery, Event, InspectedConsumer, ListLimit,
    ListedConsumer, SessionOrder,
};
use sluice_api_types::errors::parse_field;
use sluice_api_types::fields::{ApiGroupId, Text};
use sluice_types::{ConsumerId, GroupId};

use super::admin_port::{AdminPort, Client, Failure};
use super::table::{Table, duration, utc_time};

/// The flags of `sluice sessions`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
Exit status: 1 if nothing is known of the session, 64 if a flag or the API key is wrong, 69 if the \
admin port does not respond.")]
pub struct Args {
    /// A session to explain, also if it has ended: its full id, or its name if that is unique
    #[arg(conflicts_with_all = ["group", "search", "sort", "limit"])]
    id: Option<ConsumerId>,
    /// Ends this session. On the admin port, with access control, this needs admin = "write"
    #[arg(long, requires = "id")]
    end: bool,
    /// Lists only the sessions of this consumer group
    #[arg(long)]
    group: Option<GroupId>,
    /// Lists only sessions with this text in their id, group, topics, principal, node or client address
    #[arg(long, value_name = "TEXT")]
    search: Option<String>,
    /// The order of the list
    #[arg(long, default_value = "lag_records", value_parser = order_parser())]
    sort: SessionOrder,
    /// The most sessions in the list
    #[arg(long, value_name = "NUMBER", default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    limit: u16,
    #[command(flatten)]
    pub(super) port: AdminPort,
}

fn order_parser() -> impl TypedValueParser<Value = SessionOrder> {
    PossibleValuesParser::new(["id", "lag_records", "lag_ms", "idle_ms", "cause"])
        .try_map(|word| parse_field(word.into()).map(|ApiSessionOrder(order)| order))
}

pub(super) async fn run(client: &Client, args: &Args) -> Result<(), Failure> {
    let Some(id) = &args.id else {
        let request = client.get(&["api", "consumers"]).query(&ConsumerQuery {
            group_id: args.group.clone().map(ApiGroupId),
            search: args.search.clone().map(Text),
            sort: Some(ApiSessionOrder(args.sort)),
            limit: ListLimit::new(args.limit.into()),
            ..ConsumerQuery::default()
        });
        let page: ConsumerList = client.fetch(request).await?;
        client.print(&page, &list(&page));
        return Ok(());
    };
    if args.end {
        let request = client.post(&["api", "consumers", id.as_str(), "end"]);
        client.send(request).await?;
        client.print_text(&format!("{id} has ended\n"));
    } else {
        let request = client.get(&["api", "consumers", id.as_str(), "details"]);
        let session: InspectedConsumer = client.fetch(request).await?;
        client.print(&session, &explain(&session));
    }
    Ok(())
}

fn list(page: &ConsumerList) -> String {
    let mut text = summary(&page.consumers);
    text += &format!("\n{} of {} sessions\n", page.consumers.len(), page.total);
    for node in &page.silent_nodes {
        text += &format!("{node} did not respond\n");
    }
    text
}

fn summary(sessions: &[ListedConsumer]) -> String {
    Table::of(sessions)
        .text("SESSION", |row| &row.consumer_id)
        .text("GROUP", |row| &row.group_id)
        .text("PRINCIPAL", |row| &row.principal)
        .text("CLIENT", |row| row.live.as_ref()?.client_address)
        .text("NODE", |row| &row.owner)
        .number("LAG", |row| row.live.as_ref()?.lag_records)
        .number("BEHIND", |row| row.live.as_ref()?.lag_ms.map(duration))
        .number("IDLE", |row| Some(duration(row.live.as_ref()?.idle_ms)))
        .text("DIAGNOSIS", |row| {
            Some(&row.live.as_ref()?.diagnosis.as_ref()?.detail)
        })
        .render()
}

/// Writes the events of a response, the oldest first.
pub(super) fn timeline(events: &[Event]) -> String {
    Table::of(events.iter().rev())
        .text("TIME", |event| utc_time(event.at))
        .text("NODE", |event| &event.node)
        .text("SESSION", |event| &event.consumer_id)
        .text("EVENT", |event| event.kind)
        .text("DETAIL", |event| &event.detail)
        .render()
}

fn explain(session: &InspectedConsumer) -> String {
    let events = timeline(&session.events);
    let Some(consumer) = &session.consumer else {
        return format!("The session has ended.\n\n{events}");
    };
    let partitions = Table::of(&session.partitions)
        .text("TOPIC", |row| &row.topic)
        .number("PARTITION", |row| row.partition)
        .number("COMMITTED", |row| row.committed)
        .number("POSITION", |row| row.position)
        .number("END", |row| row.end)
        .number("LAG", |row| row.lag_records)
        .render();
    let requests = Table::of(&session.requests)
        .text("CLIENT", |row| row.address)
        .text("REQUEST", |row| &row.request)
        .text("ERROR", |row| &row.error)
        .number("COUNT", |row| row.count)
        .text("LAST", |row| utc_time(row.last_at))
        .render();
    let summary = summary(std::slice::from_ref(consumer));
    [summary, partitions, requests, events].join("\n")
}
