//! Defines the arguments that select messages, and previews and repeats the actions on them.

use std::num::NonZeroUsize;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use sluice_api_types::fields::Limit;
use sluice_api_types::queues::{After, BinaryKey, Bound, FromTime, RecordPosition, UntilTime};
use sluice_types::{Offset, QueueName};

use super::Queue;
use crate::admin_port::Failure;
use crate::exit_status::EXIT_REFUSED;
use crate::terminal::{confirm, show_progress};
use crate::time::{parse_log_time, parse_offset};

pub(super) const INCOMPLETE: &str = "There may be more, because some records or keys cannot be read. Try again later, or give a binary key as --key-base64.";

/// Returns the failure of a look-up or a cancel that may have missed messages.
pub(super) fn incomplete(undecodable_keys: u64) -> Failure {
    if undecodable_keys == 0 {
        return Failure::new(EXIT_REFUSED, INCOMPLETE);
    }
    let message = format!(
        "Messages whose keys cannot be decoded: {undecodable_keys}. Select them with --key-base64."
    );
    Failure::new(EXIT_REFUSED, message)
}

#[derive(Clone, Debug, clap::Args)]
pub(super) struct Selector {
    /// Only the message at TOPIC/PARTITION/OFFSET, such as orders/0/17
    pub(super) position: Option<RecordPosition>,
    /// All messages from that position up to this offset, which is not included
    #[arg(long, value_name = "OFFSET", requires = "position", value_parser = parse_offset)]
    pub(super) until_offset: Option<Offset>,
    /// The timestamp of its record, if several have had that position
    #[arg(long, value_name = "MILLISECONDS", requires = "position")]
    pub(super) timestamp: Option<i64>,
    /// Only messages with this key
    #[arg(long)]
    pub(super) key: Option<String>,
    /// Only messages with this binary key
    #[arg(long, value_name = "BASE64", value_parser = BinaryKey::parse)]
    pub(super) key_base64: Option<BinaryKey>,
    /// Only messages of this tenant
    #[arg(long)]
    pub(super) tenant: Option<String>,
    /// Only records with this timestamp or a later one: earliest, a time ago such as 1h, an RFC 3339 time,
    /// or milliseconds
    #[arg(long, value_name = "TIME", value_parser = parse_from)]
    pub(super) from: Option<FromTime>,
    /// Only records with an earlier timestamp
    #[arg(long, value_name = "TIME", value_parser = parse_until)]
    pub(super) until: Option<UntilTime>,
    /// Only messages whose last reason begins with this text
    #[arg(long, value_name = "TEXT")]
    pub(super) reason: Option<String>,
    /// Only messages with this kind of reason, as dead-letters lists it
    #[arg(long, value_name = "TEXT")]
    pub(super) kind: Option<String>,
}

fn parse_from(text: &str) -> Result<FromTime, String> {
    FromTime::parse(&json!(parse_log_time(text)?))
}

fn parse_until(text: &str) -> Result<UntilTime, String> {
    UntilTime::parse(&json!(parse_log_time(text)?))
}

/// Creates a request from a [`Selector`] and the request's own fields. A query has other types for the
/// numbers than a body.
macro_rules! selecting {
    ($selector:expr, $request:ident<$partition:ident, $offset:ident> { $($own_fields:tt)* }) => {{
        use sluice_api_types::fields::{$offset, $partition, Text};

        let selector = $selector.clone();
        let position = selector.position.as_ref();
        $request {
            topic: position.map(|at| at.topic.clone()),
            partition: position.map(|at| $partition(at.partition.0)),
            offset: position.map(|at| $offset(at.offset.0)),
            until_offset: selector.until_offset.map($offset),
            timestamp: selector.timestamp.map(sluice_api_types::queues::RecordTime),
            key: selector.key.map(Text),
            key_base64: selector.key_base64,
            tenant: selector.tenant.map(Text),
            from: selector.from,
            until: selector.until,
            reason: selector.reason.map(Text),
            kind: selector.kind.map(Text),
            $($own_fields)*
        }
    }};
}
pub(super) use selecting;

impl Selector {
    pub(super) fn is_one_position(&self) -> bool {
        self.position.is_some() && self.until_offset.is_none()
    }
}

#[derive(Debug, clap::Args)]
pub(super) struct ActionArgs {
    pub(super) queue: QueueName,
    #[command(flatten)]
    pub(super) selector: Selector,
    /// Acts on the messages of all keys and tenants
    #[arg(long)]
    pub(super) all: bool,
    /// Only counts the selected messages
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Does not ask
    #[arg(long)]
    pub(super) yes: bool,
}

/// A response that has a part of the result, and says where the next request continues.
pub(super) trait Partial: DeserializeOwned {
    fn next(&self) -> Option<&str>;

    /// Returns how many messages it has, or counts.
    fn count(&self) -> u64;

    /// Returns what limits an action to the messages that this preview has counted.
    fn bound(&self) -> Option<Bound> {
        None
    }

    /// Adds the results of the earlier requests.
    fn add(&mut self, earlier: Self);
}

/// The highest `limit` of a request.
const MAX_PAGE_ENTRIES: usize = 100;

/// The fields in which the requests of one search differ.
pub(super) struct Page {
    pub(super) limit: Limit<MAX_PAGE_ENTRIES>,
    pub(super) after: Option<After>,
}

impl Page {
    fn new(wanted: u64, after: Option<&str>) -> Self {
        let limit = wanted.min(MAX_PAGE_ENTRIES as u64) as usize;
        Self {
            limit: Limit(NonZeroUsize::new(limit).unwrap_or(NonZeroUsize::MIN)),
            after: after.map(|cursor| After(cursor.to_owned())),
        }
    }
}

/// The fields in which the requests of one action differ.
pub(super) struct Step {
    pub(super) dry_run: bool,
    pub(super) after: Option<After>,
    pub(super) bound: Option<Bound>,
}

impl Queue<'_> {
    /// Requests pages until it has `limit` messages, or there are no more. Returns them as one page.
    pub(super) async fn search<T: Partial, Q: Serialize>(
        &self,
        path: &[&str],
        query: impl Fn(Page) -> Q,
        after: Option<&str>,
        limit: u64,
    ) -> Result<T, Failure> {
        let mut total: T = self.read(path, &query(Page::new(limit, after))).await?;
        while total.next().is_some() && total.count() < limit {
            show_progress(format_args!("Searching. Found so far: {}", total.count()));
            let next = Page::new(limit - total.count(), total.next());
            let mut page: T = self.read(path, &query(next)).await?;
            page.add(total);
            total = page;
        }
        show_progress("");
        Ok(total)
    }

    /// Repeats an action until it has reached its end, and adds up the responses. `bound` is from its preview.
    pub(super) async fn act_to_end<T: Partial, B: Serialize>(
        &self,
        action: &str,
        body: impl Fn(Step) -> B,
        bound: Option<Bound>,
    ) -> Result<T, Failure> {
        let first = Step {
            dry_run: false,
            after: None,
            bound: bound.clone(),
        };
        let mut total: T = self.act(&[action], &body(first)).await?;
        while let Some(next) = total.next() {
            show_progress(format_args!("Messages so far: {}", total.count()));
            let step = Step {
                dry_run: false,
                after: Some(After(next.to_owned())),
                bound: total.bound().or_else(|| bound.clone()),
            };
            let mut part: T = self.act(&[action], &body(step)).await?;
            part.add(total);
            total = part;
        }
        show_progress("");
        Ok(total)
    }

    pub(super) async fn preview<T: Partial, B: Serialize>(
        &self,
        action: &str,
        body: impl Fn(Step) -> B,
    ) -> Result<T, Failure> {
        let dry_run = |step| {
            body(Step {
                dry_run: true,
                ..step
            })
        };
        self.act_to_end(action, dry_run, None).await
    }
}

impl ActionArgs {
    /// Carries out an action or its dry run. Before it changes many messages, it counts them and asks.
    pub(super) async fn carry_out<T: Partial, B: Serialize>(
        &self,
        queue: &Queue<'_>,
        action: &str,
        body: impl Fn(Step) -> B,
        question: &str,
    ) -> Result<T, Failure> {
        if self.dry_run {
            return queue.preview(action, body).await;
        }
        let mut bound = None;
        if !self.selector.is_one_position() && !self.yes {
            let preview: T = queue.preview(action, &body).await?;
            if preview.count() == 0 {
                return Ok(preview);
            }
            confirm(
                &format!("{question} (number: {})?", preview.count()),
                self.yes,
            )?;
            bound = preview.bound();
        }
        queue.act_to_end(action, body, bound).await
    }

    /// Returns a line such as `Messages cancelled: 3.`.
    pub(super) fn summary(&self, subject: &str, participle: &str, count: u64) -> String {
        if self.dry_run {
            format!("{subject} that would be {participle}: {count}.\n")
        } else {
            format!("{subject} {participle}: {count}.\n")
        }
    }
}

/// Says how to get the page after this one, if there is one.
pub(super) fn next_page_hint(page: &impl Partial) -> String {
    match page.next() {
        Some(cursor) => format!("\nThere may be more. To continue, add --after={cursor}\n"),
        None => String::new(),
    }
}
