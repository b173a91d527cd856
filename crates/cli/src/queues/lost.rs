//! Lists and recovers the queues that only their delivery logs remember.

use reqwest::Method;
use reqwest::header::IF_NONE_MATCH;
use serde_json::json;
use sluice_api_types::queues::LostQueues;

use super::Queue;
use super::show::print_description;
use crate::admin_port::{Client, Failure};
use crate::exit_status::EXIT_REFUSED;
use crate::table::Table;
use crate::terminal::{confirm, show_progress};

async fn fetch(client: &Client) -> Result<LostQueues, Failure> {
    client.fetch(client.get(&["api", "lost-queues"])).await
}

pub(super) async fn list(client: &Client) -> Result<(), Failure> {
    let lost = fetch(client).await?;
    let table = Table::of(&lost.queues)
        .text("QUEUE", |row| &row.queue)
        .text("ORDER", |row| row.order)
        .text("TOPICS", |row| &row.topics)
        .text("PUSH", |row| &row.push_url);
    let mut text = table.render();
    for queue in &lost.unreadable {
        text += &format!("The delivery log of {queue} cannot be read.\n");
    }
    client.print(&lost, &text);
    Ok(())
}

pub(super) async fn recover(queue: &Queue<'_>, has_yes: bool) -> Result<(), Failure> {
    let name = queue.name;
    let lost = fetch(queue.client).await?;
    let Some(found) = lost.queues.iter().find(|found| found.queue.0 == *name) else {
        let message = format!("{name} is not among the queues that `sluice queues lost` lists.");
        return Err(Failure::new(EXIT_REFUSED, message));
    };
    let question =
        format!("No other cluster with this cluster.id may still use the queue. Recover {name}?");
    confirm(&question, has_yes)?;
    show_progress(format_args!("Recovering {name}"));
    let body = json!({"topics": found.topics, "recover": true});
    let request = queue.request(Method::PUT, &[]).json(&body);
    let request = request.header(IF_NONE_MATCH, "*");
    print_description(queue.client, queue.client.fetch(request).await?);
    Ok(())
}
