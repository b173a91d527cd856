//! Defines the arguments that select messages, and previews and repeats the actions on them.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use sluice_types::{QueueName, TopicName};

use super::Queue;
use crate::cli::admin_port::{Failure, parameters};
use crate::cli::terminal::{confirm, show_progress};
use crate::cli::time::LogTime;

pub(super) const INCOMPLETE: &str = "There may be more, because some records or keys cannot be read. Try again later, or give a binary key as --key-base64.";

/// The place of a record, which is written as `orders/0/17`.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Position {
    pub(super) topic: TopicName,
    pub(super) partition: u32,
    pub(super) offset: u64,
}

impl Position {
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        let parsed = || {
            let (topic, numbers) = text.split_once('/')?;
            let (partition, offset) = numbers.split_once('/')?;
            Some(Self {
                topic: topic.parse().ok()?,
                partition: partition.parse().ok()?,
                offset: offset.parse().ok()?,
            })
        };
        parsed().ok_or("must be TOPIC/PARTITION/OFFSET, such as orders/0/17")
    }
}

#[derive(Debug, clap::Args, Serialize)]
pub(super) struct Selector {
    /// Only the message at TOPIC/PARTITION/OFFSET, such as orders/0/17
    #[arg(value_parser = Position::parse)]
    #[serde(flatten)]
    position: Option<Position>,
    /// All messages from that position up to this offset, which is not included
    #[arg(long, value_name = "OFFSET", requires = "position")]
    until_offset: Option<u64>,
    /// The timestamp of its record, if several have had that position
    #[arg(long, value_name = "MILLISECONDS", requires = "position")]
    timestamp: Option<i64>,
    /// Only messages with this key
    #[arg(long)]
    key: Option<String>,
    /// Only messages with this binary key
    #[arg(long, value_name = "BASE64")]
    key_base64: Option<String>,
    /// Only messages of this tenant
    #[arg(long)]
    tenant: Option<String>,
    /// Only records with this timestamp or a later one: earliest, a time ago such as 1h, an RFC 3339 time,
    /// or milliseconds
    #[arg(long, value_name = "TIME", value_parser = LogTime::parse)]
    from: Option<LogTime>,
    /// Only records with an earlier timestamp
    #[arg(long, value_name = "TIME", value_parser = LogTime::parse)]
    until: Option<LogTime>,
    /// Only messages whose last reason begins with this text
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// Only messages with this kind of reason, as dead-letters lists it
    #[arg(long, value_name = "TEXT")]
    kind: Option<String>,
}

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
    all: bool,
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

    /// Adds the results of the earlier requests.
    fn add(&mut self, earlier: Self);
}

/// The highest `limit` of a request.
const MAX_PAGE_ENTRIES: u64 = 100;

impl Queue<'_> {
    /// Requests pages until it has `limit` messages, or there are no more. Returns them as one page.
    pub(super) async fn search<T: Partial>(
        &self,
        path: &[&str],
        query: Value,
        limit: u64,
    ) -> Result<T, Failure> {
        let mut query = parameters(query);
        query["limit"] = json!(limit.min(MAX_PAGE_ENTRIES));
        let mut total: T = self.read(path, &query).await?;
        while total.next().is_some() && total.count() < limit {
            show_progress(format_args!("Searching. Found so far: {}", total.count()));
            query["after"] = json!(total.next());
            query["limit"] = json!((limit - total.count()).min(MAX_PAGE_ENTRIES));
            let mut page: T = self.read(path, &query).await?;
            page.add(total);
            total = page;
        }
        show_progress("");
        Ok(total)
    }

    /// Repeats an action until it has reached its end, and adds up the responses.
    pub(super) async fn act_to_end<T: Partial>(
        &self,
        action: &str,
        body: Value,
    ) -> Result<T, Failure> {
        let mut body = parameters(body);
        let mut total: T = self.act(&[action], &body).await?;
        while total.next().is_some() {
            show_progress(format_args!("Messages so far: {}", total.count()));
            body["after"] = json!(total.next());
            let mut part: T = self.act(&[action], &body).await?;
            part.add(total);
            total = part;
        }
        show_progress("");
        Ok(total)
    }

    pub(super) async fn preview<T: Partial>(
        &self,
        action: &str,
        body: &Value,
    ) -> Result<T, Failure> {
        let mut body = body.clone();
        body["dry_run"] = json!(true);
        self.act_to_end(action, body).await
    }
}

impl ActionArgs {
    pub(super) fn body(&self) -> Value {
        let mut body = json!(self.selector);
        body["all"] = json!(self.all);
        body
    }

    /// Carries out an action or its dry run. Before it changes many messages, it counts them and asks.
    pub(super) async fn carry_out<T: Partial>(
        &self,
        queue: &Queue<'_>,
        action: &str,
        body: Value,
        question: &str,
    ) -> Result<T, Failure> {
        if self.dry_run {
            return queue.preview(action, &body).await;
        }
        if !self.selector.is_one_position() && !self.yes {
            let preview: T = queue.preview(action, &body).await?;
            if preview.count() == 0 {
                return Ok(preview);
            }
            confirm(
                &format!("{question} (number: {})?", preview.count()),
                self.yes,
            )?;
        }
        queue.act_to_end(action, body).await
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
