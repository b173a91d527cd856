//! Previews, starts, follows and stops the replays of a queue.

use std::time::Duration;

use reqwest::Method;
use sluice_api_types::fields::NoFields;
use sluice_api_types::queues::{Bound, Replay, ReplayId, ReplayList, ReplayRequest, ReplayState};
use sluice_types::QueueName;
use tokio::time::sleep;

use super::Queue;
use super::selector::{ActionArgs, Partial, Step, selecting};
use crate::admin_port::Failure;
use crate::exit_status::EXIT_REFUSED;
use crate::table::{Table, plain, utc_time};
use crate::terminal::{confirm, print_stderr, show_progress};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, clap::Args)]
#[command(mut_arg("reason", |arg| arg.hide(true)), mut_arg("kind", |arg| arg.hide(true)))]
pub(super) struct StartArgs {
    #[command(flatten)]
    pub(super) action: ActionArgs,
    /// Also the records that had a delay
    #[arg(long)]
    include_delayed: bool,
    /// Also the messages that were cancelled, purged or discarded
    #[arg(long)]
    include_cancelled: bool,
    /// A name with which the replay starts only once [default: derived from the selection, which differs
    /// each time with a time such as 1h]
    #[arg(long)]
    id: Option<ReplayId>,
}

#[derive(Debug, clap::Args)]
pub(super) struct ListArgs {
    pub(super) queue: QueueName,
    /// Shows the progress until no replay runs
    #[arg(long)]
    wait: bool,
}

impl Partial for Replay {
    fn next(&self) -> Option<&str> {
        self.next.as_deref()
    }

    fn count(&self) -> u64 {
        self.matching.unwrap_or(0)
    }

    fn bound(&self) -> Option<Bound> {
        self.bound.clone().map(Bound)
    }

    fn add(&mut self, earlier: Self) {
        self.matching = Some(self.count() + earlier.count());
        self.unknown = Some(self.unknown.unwrap_or(0) + earlier.unknown.unwrap_or(0));
        self.left_out = Some(self.left_out.unwrap_or(0) + earlier.left_out.unwrap_or(0));
        self.undecodable_keys =
            Some(self.undecodable_keys.unwrap_or(0) + earlier.undecodable_keys.unwrap_or(0));
    }
}

pub(super) async fn start(queue: &Queue<'_>, args: &StartArgs) -> Result<(), Failure> {
    let body = |step: Step| {
        selecting!(args.action.selector, ReplayRequest<ApiPartition, ApiOffset> {
            include_delayed: args.include_delayed,
            include_cancelled: args.include_cancelled,
            id: args.id.clone(),
            all: args.action.all,
            dry_run: step.dry_run,
            after: step.after,
            bound: step.bound,
        })
    };
    let mut replay: Replay = queue.preview("replay", body).await?;
    if !replay.repeated {
        warn_of_overlaps(queue, &replay).await?;
    }
    if !replay.repeated && !args.action.dry_run {
        print_stderr(describe_preview(&replay));
        let question = format!("Deliver these messages to {} again?", queue.name);
        confirm(&question, args.action.yes)?;
        replay = queue.act_to_end("replay", body, replay.bound()).await?;
    }
    let text = if replay.repeated {
        format!(
            "This replay was started at {}, and is {}. To replay the range again, give it a new --id.\n",
            plain(replay.started_at.map(utc_time)),
            plain(replay.state)
        )
    } else if args.action.dry_run {
        describe_preview(&replay)
    } else {
        format!(
            "The replay {id} has started.\n\
             To follow it: sluice queues replays {name} --wait\n\
             To stop it:   sluice queues stop-replay {name}\n",
            id = plain(&replay.id),
            name = queue.name
        )
    };
    queue.client.print(&replay, &text);
    Ok(())
}

/// A time such as `1h` is another one in each call, so the queue does not recognise a repeated command.
async fn warn_of_overlaps(queue: &Queue<'_>, preview: &Replay) -> Result<(), Failure> {
    let list: ReplayList = queue.read(&["replays"], &NoFields {}).await?;
    let begins_before_end = |first: &Replay, second: &Replay| {
        second
            .until
            .or(second.started_at)
            .is_none_or(|end| first.from < Some(end))
    };
    for earlier in &list.replays {
        let has_same_conditions = earlier.key == preview.key
            && earlier.key_base64 == preview.key_base64
            && earlier.tenant == preview.tenant
            && earlier.until_offset == preview.until_offset
            && earlier.position == preview.position;
        if has_same_conditions
            && begins_before_end(earlier, preview)
            && begins_before_end(preview, earlier)
        {
            let started = plain(earlier.started_at.map(utc_time));
            print_stderr(format!(
                "This overlaps the replay {}, which started at {started}.",
                earlier.id
            ));
        }
    }
    Ok(())
}

fn describe_preview(preview: &Replay) -> String {
    let mut text = format!("Messages from {}: {}.\n", range(preview), preview.count());
    if let Some(count @ 1..) = preview.unknown {
        text += &format!(
            "Of these, not known to have run in this queue (for example, before its start): {count}.\n"
        );
    }
    if let Some(count @ 1..) = preview.left_out {
        text += &format!(
            "Left out, because they are unfinished, dead, delayed, cancelled or discarded, or their key cannot be decoded: {count}.\n"
        );
    }
    if let Some(count @ 1..) = preview.undecodable_keys {
        text += &format!("The replay will be incomplete. Keys that cannot be decoded: {count}.\n");
    }
    for partition in &preview.partitions {
        if let Some(first) = partition.deleted_before {
            let topic = &partition.topic.0;
            let number = partition.partition.0;
            text += &format!("Kafka has deleted the records before {topic}/{number}/{first}.\n");
        }
    }
    text + &plain(&preview.note) + "\n"
}

fn range(replay: &Replay) -> String {
    let from = replay.from.map_or_else(|| "earliest".to_owned(), utc_time);
    let until = replay.until.map_or_else(|| "latest".to_owned(), utc_time);
    format!("{from} until {until}")
}

fn positions(replay: &Replay) -> Option<String> {
    let first = replay.position.as_ref()?;
    Some(match replay.until_offset {
        Some(until) => format!("{first} until {until}"),
        None => first.to_string(),
    })
}

/// An offset that is not searched yet may have no selected record, so only the upper limit is known.
fn messages_left(replay: &Replay) -> String {
    match replay.remaining_offsets {
        0 => "0".to_owned(),
        offsets => format!("up to {offsets}"),
    }
}

fn running(list: &ReplayList) -> Option<&Replay> {
    list.replays
        .iter()
        .find(|replay| matches!(replay.state, ReplayState::Running | ReplayState::Stopping))
}

fn replays_table(replays: &[Replay]) -> String {
    Table::of(replays)
        .text("REPLAY", |row| &row.id)
        .text("STATE", |row| row.state)
        .number("MESSAGES LEFT", messages_left)
        .number("OFFSETS MISSED", |row| row.deleted_offsets)
        .text("STARTED", |row| row.started_at.map(utc_time))
        .text("RANGE", range)
        .text("KEY", |row| row.key.as_ref().or(row.key_base64.as_ref()))
        .text("TENANT", |row| &row.tenant)
        .text("POSITION", positions)
        .render()
}

pub(super) async fn list(queue: &Queue<'_>, args: &ListArgs) -> Result<(), Failure> {
    let mut list: ReplayList = queue.read(&["replays"], &NoFields {}).await?;
    while args.wait
        && let Some(replay) = running(&list)
    {
        show_progress(format_args!("Messages left: {}", messages_left(replay)));
        sleep(PROGRESS_INTERVAL).await;
        list = queue.read(&["replays"], &NoFields {}).await?;
    }
    queue.client.print(&list, &replays_table(&list.replays));
    if args.wait
        && list
            .replays
            .first()
            .is_some_and(|replay| replay.deleted_offsets > 0)
    {
        return Err(Failure::new(
            EXIT_REFUSED,
            "The replay may have missed messages, because Kafka has deleted records before their turn, or keys cannot be decoded.",
        ));
    }
    Ok(())
}

pub(super) async fn stop(queue: &Queue<'_>) -> Result<(), Failure> {
    let list: ReplayList = queue.read(&["replays"], &NoFields {}).await?;
    let Some(running) = running(&list) else {
        return Err(Failure::new(EXIT_REFUSED, "No replay is running."));
    };
    let request = queue.request(Method::DELETE, &["replays", &running.id]);
    let replay: Replay = queue.client.fetch(request).await?;
    queue
        .client
        .print(&replay, &replays_table(std::slice::from_ref(&replay)));
    Ok(())
}
