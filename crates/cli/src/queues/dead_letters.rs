//! Counts, lists, redrives and discards the dead letters of a queue.

use std::cmp::Reverse;

use serde::Serialize;
use serde_json::json;
use sluice_api_types::queues::{
    DeadLetterPage, DeadLetterQuery, DeadLetterReasons, DeadLetterSelection, DiscardResult,
    RedriveResult,
};
use sluice_api_types::time::Millis;
use sluice_types::{QueueName, Timestamp};

use super::Queue;
use super::selector::{
    ActionArgs, INCOMPLETE, Page, Partial, Selector, Step, next_page_hint, selecting,
};
use crate::admin_port::Failure;
use crate::exit_status::EXIT_REFUSED;
use crate::table::{Table, utc_time};

#[derive(Debug, clap::Args)]
pub(super) struct ListArgs {
    pub(super) queue: QueueName,
    #[command(flatten)]
    selector: Selector,
    /// The most dead letters in the list
    #[arg(long, value_name = "NUMBER", default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..))]
    limit: u16,
    /// Continues where an earlier list has ended
    #[arg(long, value_name = "CURSOR")]
    after: Option<String>,
}

impl Partial for DeadLetterPage {
    fn next(&self) -> Option<&str> {
        self.next.as_deref()
    }

    fn count(&self) -> u64 {
        self.dead_letters.len() as u64
    }

    fn add(&mut self, earlier: Self) {
        self.dead_letters.splice(..0, earlier.dead_letters);
        self.searched.include(&earlier.searched);
        self.undecodable_keys += earlier.undecodable_keys;
    }
}

impl Partial for DeadLetterReasons {
    fn next(&self) -> Option<&str> {
        self.next.as_deref()
    }

    fn count(&self) -> u64 {
        self.other + self.reasons.iter().map(|kind| kind.count).sum::<u64>()
    }

    fn add(&mut self, earlier: Self) {
        self.other += earlier.other;
        self.undecodable_keys += earlier.undecodable_keys;
        self.last_at = self.last_at.max(earlier.last_at);
        for counted in earlier.reasons {
            match self
                .reasons
                .iter_mut()
                .find(|known| known.kind == counted.kind)
            {
                Some(known) => {
                    known.count += counted.count;
                    known.first_at = known.first_at.min(counted.first_at);
                    known.last_at = known.last_at.max(counted.last_at);
                }
                None => self.reasons.push(counted),
            }
        }
        self.reasons.sort_by_key(|kind| Reverse(kind.count));
    }
}

impl Partial for RedriveResult {
    fn next(&self) -> Option<&str> {
        self.next.as_deref()
    }

    fn count(&self) -> u64 {
        self.redriven
    }

    fn add(&mut self, earlier: Self) {
        self.redriven += earlier.redriven;
        self.undecodable_keys += earlier.undecodable_keys;
    }
}

impl Partial for DiscardResult {
    fn next(&self) -> Option<&str> {
        self.next.as_deref()
    }

    fn count(&self) -> u64 {
        self.discarded
    }

    fn add(&mut self, earlier: Self) {
        self.discarded += earlier.discarded;
        self.undecodable_keys += earlier.undecodable_keys;
    }
}

fn query(selector: &Selector, page: Page) -> DeadLetterQuery {
    selecting!(selector, DeadLetterQuery<PartitionInQuery, OffsetInQuery> {
        limit: page.limit,
        after: page.after,
    })
}

fn selection(args: &ActionArgs, dead_before: Option<i64>, step: Step) -> DeadLetterSelection {
    selecting!(args.selector, DeadLetterSelection<ApiPartition, ApiOffset> {
        dead_before: dead_before.map(Timestamp::from_millis).map(Millis),
        all: args.all,
        dry_run: step.dry_run,
        after: step.after,
    })
}

async fn count_reasons(
    queue: &Queue<'_>,
    selector: &Selector,
) -> Result<DeadLetterReasons, Failure> {
    let query = |page| query(selector, page);
    queue
        .search(&["dead-letters", "reasons"], query, None, u64::MAX)
        .await
}

fn describe_reasons(counts: &DeadLetterReasons) -> String {
    let mut text = Table::of(&counts.reasons)
        .number("DEAD LETTERS", |row| row.count)
        .text("FIRST", |row| utc_time(row.first_at))
        .text("LAST", |row| utc_time(row.last_at))
        .text("KIND", |row| &row.kind)
        .render();
    if counts.other > 0 {
        text += &format!("With rarer reasons: {}.\n", counts.other);
    }
    text
}

pub(super) async fn list(queue: &Queue<'_>, args: &ListArgs) -> Result<(), Failure> {
    let query = |page| query(&args.selector, page);
    let page: DeadLetterPage = queue
        .search(
            &["dead-letters"],
            query,
            args.after.as_deref(),
            args.limit.into(),
        )
        .await?;
    let table = Table::of(&page.dead_letters)
        .text("POSITION", |row| row.origin.to_string())
        .text("KEY", |row| row.key_base64.as_ref().or(row.key.as_ref()))
        .text("DEAD SINCE", |row| utc_time(row.dead_at))
        .number("ATTEMPTS", |row| row.delivery_count)
        .text("REASON", |row| &row.reason);
    let mut text = table.render() + &next_page_hint(&page);
    let mut output = json!(page);
    if args.after.is_none() {
        let counts = count_reasons(queue, &args.selector).await?;
        output["reasons"] = json!(counts.reasons);
        output["other"] = json!(counts.other);
        text = match counts.count() {
            0 => "No open dead letter was found.\n".to_owned(),
            _ => format!("{}\n{text}", describe_reasons(&counts)),
        };
    }
    queue.client.print(&output, &text);
    let is_complete = page.complete || page.next.is_some();
    check_complete(
        is_complete,
        page.lost,
        page.unwritten,
        page.undecodable_keys,
    )
}

/// Returns the `dead_before` of an action that asks first. Dead letters that arrive during the question are
/// not in its number, and must stay.
async fn time_limit(queue: &Queue<'_>, args: &ActionArgs) -> Result<Option<i64>, Failure> {
    if args.selector.is_one_position() || args.yes || args.dry_run {
        return Ok(None);
    }
    let counts = count_reasons(queue, &args.selector).await?;
    Ok(counts.last_at.map(|last| last + 1))
}

pub(super) async fn redrive(queue: &Queue<'_>, args: &ActionArgs) -> Result<(), Failure> {
    let question = format!("Deliver dead letters of {} again", queue.name);
    let dead_before = time_limit(queue, args).await?;
    let body = |step| selection(args, dead_before, step);
    let result: RedriveResult = args.carry_out(queue, "redrive", body, &question).await?;
    report(queue, args, &result, "redriven")?;
    check_complete(
        result.complete,
        result.lost,
        result.unwritten,
        result.undecodable_keys,
    )
}

pub(super) async fn discard(queue: &Queue<'_>, args: &ActionArgs) -> Result<(), Failure> {
    let dead_before = time_limit(queue, args).await?;
    let question = format!(
        "Discard dead letters of {}, so that they can no longer be redriven",
        queue.name
    );
    let body = |step| selection(args, dead_before, step);
    let result: DiscardResult = args.carry_out(queue, "discard", body, &question).await?;
    report(queue, args, &result, "discarded")?;
    check_complete(
        result.complete,
        result.lost,
        result.unwritten,
        result.undecodable_keys,
    )
}

fn report(
    queue: &Queue<'_>,
    args: &ActionArgs,
    result: &(impl Partial + Serialize),
    participle: &str,
) -> Result<(), Failure> {
    let text = args.summary("Dead letters", participle, result.count());
    queue.client.print(result, &text);
    if args.selector.is_one_position() && result.count() == 0 {
        let message = format!("The message is not an open dead letter that can be {participle}.");
        return Err(Failure::new(EXIT_REFUSED, message));
    }
    Ok(())
}

fn check_complete(
    is_complete: bool,
    lost: u64,
    unwritten: u64,
    undecodable_keys: u64,
) -> Result<(), Failure> {
    if is_complete {
        return Ok(());
    }
    let message = if undecodable_keys > 0 {
        format!(
            "Dead letters whose keys cannot be decoded: {undecodable_keys}. Select them with --key-base64."
        )
    } else if unwritten > 0 {
        format!(
            "Dead letters that cannot be written to their topic yet: {unwritten}. `sluice queues show` has the cause."
        )
    } else if lost > 0 {
        format!(
            "Open dead letters that Kafka has deleted: {lost}. Replay their jobs if you need them. When the others are handled too, discard --all --yes ends this report."
        )
    } else {
        INCOMPLETE.to_owned()
    };
    Err(Failure::new(EXIT_REFUSED, message))
}
