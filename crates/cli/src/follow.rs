//! `sluice follow` prints the records of a topic as they arrive.

use std::future::pending;
use std::io::{ErrorKind, Write, stdout};
use std::num::NonZeroUsize;
use std::os::fd::AsFd;
use std::time::Duration;

use reqwest::header::ACCEPT;
use reqwest::{RequestBuilder, Response};
use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;
use sluice_api_types::errors::parse_field;
use sluice_api_types::fields::{
    ApiFormat, ApiHeadersFormat, ApiProtobufNames, Limit, LogTime, Text,
};
use sluice_api_types::problem::Code;
use sluice_api_types::streams::{
    StartOffsets, StreamPartitions, StreamStart, TopicStreamQuery, Until,
};
use sluice_types::{Format, HeadersFormat, Offset, ProtobufNames, TopicName};
use tokio::io::Interest;
use tokio::net::unix::pipe;
use tokio::time::sleep;

use super::admin_port::{AdminPort, Client, Failure};
use super::exit_status::{EXIT_SUCCESS, EXIT_UNAVAILABLE, EXIT_VOLUME};
use super::terminal::{print_stderr, printable, printable_json};
use super::time::{now_millis, parse_log_time, parse_offset};

const RECONNECT_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Keys and values with a schema are shown as JSON. With --json, that needs a format such as auto: by \
default they are text, or base64 if they are not UTF-8, and headers are a list. This copies records \
exactly:

  sluice follow orders --until latest --json | sluice produce copy --json")]
pub struct Args {
    topic: TopicName,
    /// earliest, latest, a time ago such as 1h, an RFC 3339 time, or milliseconds [default: latest,
    /// or earliest with --until]
    #[arg(long, value_name = "TIME", value_parser = parse_log_time)]
    from: Option<LogTime>,
    /// Exits at the end of the log: latest, or a past time from which on records are left out
    #[arg(long, value_name = "TIME", value_parser = parse_end)]
    until: Option<LogTime>,
    /// Only records with this key. It can be given several times
    #[arg(long)]
    key: Vec<String>,
    /// Begins with so many of the newest records
    #[arg(long, value_name = "NUMBER", conflicts_with_all = ["from", "partition"], value_parser = parse_last)]
    last: Option<NonZeroUsize>,
    /// [default: all]
    #[arg(long, value_name = "NUMBER")]
    partition: Option<usize>,
    /// Begins at this offset of the partition
    #[arg(long, requires = "partition", conflicts_with = "from", value_parser = parse_offset)]
    offset: Option<Offset>,
    /// Such as string, avro or auto [default: by its schema, or text]
    #[arg(long, value_name = "FORMAT", value_parser = parse_format)]
    key_format: Option<Format>,
    /// Such as json, avro or auto [default: by its schema, or JSON, or text]
    #[arg(long, value_name = "FORMAT", value_parser = parse_format)]
    value_format: Option<Format>,
    #[command(flatten)]
    pub(super) port: AdminPort,
}

fn parse_last(text: &str) -> Result<NonZeroUsize, String> {
    parse_field::<Limit<1_000>>(text.into()).map(|limit| limit.0)
}

fn parse_format(text: &str) -> Result<Format, String> {
    parse_field(text.into()).map(|ApiFormat(format)| format)
}

fn parse_end(text: &str) -> Result<LogTime, String> {
    match parse_log_time(text)? {
        LogTime::Latest => Ok(LogTime::Latest),
        LogTime::At(time) if time.as_millis() <= now_millis() => Ok(LogTime::At(time)),
        LogTime::At(_) | LogTime::Earliest => Err("must be latest or a past time".to_owned()),
    }
}

impl Args {
    fn request(&self, client: &Client, default: Format, after: Option<String>) -> RequestBuilder {
        let reads_all = self.until.is_some() && self.last.is_none();
        let offsets = self.partition.zip(self.offset);
        let query = TopicStreamQuery {
            from: self
                .from
                .or(reads_all.then_some(LogTime::Earliest))
                .map(StreamStart),
            last: self.last.map(Limit),
            offsets: offsets.map(|start| StartOffsets([start].into())),
            after: after.map(Text),
            partitions: self
                .partition
                .map(|number| StreamPartitions([number].into())),
            until: self.until.map(|_| Until::End),
            key_format: Some(ApiFormat(self.key_format.unwrap_or(default))),
            value_format: Some(ApiFormat(self.value_format.unwrap_or(default))),
            protobuf_names: ApiProtobufNames(ProtobufNames::Json),
            protobuf_defaults: None,
            as_text: None,
            // An object has only the last of several headers with the same name.
            headers_format: Some(ApiHeadersFormat(HeadersFormat::List)),
        };
        let keys = Vec::from_iter(self.key.iter().map(|key| ("key", key)));
        client
            .get(&["api", "topics", self.topic.as_str(), "stream"])
            .query(&query)
            .query(&keys)
            .header(ACCEPT, "application/x-ndjson")
    }

    /// Timestamps need not rise with the offsets, so such a record does not end the stream.
    fn is_too_late(&self, record: &Record<'_>) -> bool {
        let Some(LogTime::At(end)) = self.until else {
            return false;
        };
        record.timestamp >= end.as_millis()
    }

    /// Names the formats that the user has chosen, so that `produce` does not take their output for
    /// the bytes.
    fn json_line(&self, record: &str) -> String {
        let mut line = printable_json(record);
        for (part, format) in [("key", self.key_format), ("value", self.value_format)] {
            if let Some(format) = format.map(ApiFormat) {
                let member = format!(",\"{part}_format\":{}", json!(format));
                line.insert_str(line.len() - "}".len(), &member);
            }
        }
        line
    }
}

/// The members that all lines of a stream can have.
#[derive(Deserialize)]
struct Line {
    /// `None` for a record.
    event: Option<Event>,
    cursor: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Event {
    Position,
    End,
    Problem,
    #[serde(other)]
    Other,
}

/// A line with a record. Keys and values stay as they are written, because parsing would round their
/// numbers.
#[derive(Deserialize)]
struct Record<'a> {
    partition: i32,
    offset: i64,
    timestamp: i64,
    #[serde(borrow)]
    key: &'a RawValue,
    key_encoding: Option<String>,
    #[serde(borrow)]
    value: &'a RawValue,
    value_encoding: Option<String>,
    #[serde(default)]
    tombstone: bool,
    #[serde(borrow)]
    headers: Vec<Header<'a>>,
}

#[derive(Deserialize)]
struct Header<'a> {
    #[serde(borrow)]
    key: &'a RawValue,
    #[serde(borrow)]
    value: &'a RawValue,
    value_encoding: Option<String>,
}

/// Formats a record for people.
fn record_text(record: &Record<'_>, format: Option<Format>) -> String {
    let Record {
        partition, offset, ..
    } = record;
    let key = with_encoding(
        &printable_json(record.key.get()),
        record.key_encoding.as_deref(),
    );
    let value = with_encoding(
        &printable_json(&value_text(record, format)),
        record.value_encoding.as_deref(),
    );
    let headers = headers_text(&record.headers);
    printable(format!("{partition}/{offset}  {key}  {value}  {headers}").trim())
}

/// Names the encoding of bytes that are not text, so that they do not look like that text.
fn with_encoding(text: &str, encoding: Option<&str>) -> String {
    match encoding {
        Some(encoding) => format!("{text} ({encoding})"),
        None => text.to_owned(),
    }
}

/// Formats all headers in their order, like a JSON object in which a name can repeat.
fn headers_text(headers: &[Header<'_>]) -> String {
    if headers.is_empty() {
        return String::new();
    }
    let members = headers.iter().map(|header| {
        let value = with_encoding(header.value.get(), header.value_encoding.as_deref());
        format!("{}:{value}", header.key.get())
    });
    format!("{{{}}}", Vec::from_iter(members).join(","))
}

/// Formats the value of a record for people. Without a chosen format, a text that is JSON has no quotes.
fn value_text(record: &Record<'_>, format: Option<Format>) -> String {
    if record.tombstone {
        return "(tombstone)".to_owned();
    }
    let value = record.value.get();
    if format.is_none()
        && record.value_encoding.is_none()
        && let Ok(text) = serde_json::from_str::<String>(value)
        && serde_json::from_str::<&RawValue>(&text).is_ok()
    {
        return text;
    }
    value.to_owned()
}

pub(super) async fn run(client: &Client, args: &Args) -> Result<(), Failure> {
    tokio::select! {
        ended = follow(client, args) => ended,
        () = wait_for_closed_output() => Ok(()),
    }
}

/// Waits until standard output is a pipe without a reader, even if no record comes.
async fn wait_for_closed_output() {
    // The checked variant would make standard output non-blocking. A file cannot be watched.
    if let Ok(output) = stdout().as_fd().try_clone_to_owned()
        && let Ok(output) = pipe::Sender::from_owned_fd_unchecked(output)
        && output.ready(Interest::ERROR).await.is_ok()
    {
        return;
    }
    pending::<()>().await;
}

/// Once the stream has begun, it continues after its last line whenever a node or Kafka is unavailable.
async fn follow(client: &Client, args: &Args) -> Result<(), Failure> {
    let mut cursor = None;
    // Text keeps the exact bytes, which `produce` writes back.
    let mut default = if client.prints_json {
        Format::String
    } else {
        Format::Auto
    };
    loop {
        let request = args.request(client, default, cursor.clone());
        let reading = async {
            let response = client.send(request).await?;
            print_lines(client, args, default, response, &mut cursor).await
        };
        match reading.await {
            Err(failure)
                if default == Format::Auto
                    && failure.has_code(Code::SchemaRegistryNotConfigured) =>
            {
                default = Format::String;
            }
            Err(failure) if failure.exit_status == EXIT_UNAVAILABLE && cursor.is_some() => {
                print_stderr(format_args!(
                    "Reconnecting: {}",
                    printable(&failure.message)
                ));
                sleep(RECONNECT_DELAY).await;
            }
            ended => return ended,
        }
    }
}

async fn print_lines(
    client: &Client,
    args: &Args,
    default: Format,
    mut response: Response,
    cursor: &mut Option<String>,
) -> Result<(), Failure> {
    let mut line = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(|it| client.broken(&it))? {
        for part in chunk.split_inclusive(|byte| *byte == b'\n') {
            line.extend_from_slice(part);
            if part.ends_with(b"\n") {
                print_line(
                    client,
                    args,
                    default,
                    String::from_utf8_lossy(&line).trim(),
                    cursor,
                )?;
                line.clear();
            }
        }
    }
    Ok(())
}

fn print_line(
    client: &Client,
    args: &Args,
    default: Format,
    text: &str,
    cursor: &mut Option<String>,
) -> Result<(), Failure> {
    let unexpected = |error| client.unexpected(&error);
    let line: Line = serde_json::from_str(text).map_err(unexpected)?;
    *cursor = line.cursor.or(cursor.take());
    let record: Record<'_> = match line.event {
        None => serde_json::from_str(text).map_err(unexpected)?,
        Some(Event::Position) => return Ok(()),
        // A stream that is complete ends without this event.
        Some(Event::End) => return Err(Failure::new(EXIT_UNAVAILABLE, "The node is stopping.")),
        Some(Event::Problem) => {
            let problem = serde_json::from_str(text).map_err(unexpected)?;
            return Err(Failure::of_problem(problem));
        }
        Some(Event::Other) => {
            print_stderr(printable_json(text));
            return Ok(());
        }
    };
    if args.is_too_late(&record) {
        return Ok(());
    }
    let output = if client.prints_json {
        args.json_line(text)
    } else {
        let decoded = Some(default).filter(|format| *format != Format::String);
        record_text(&record, args.value_format.or(decoded))
    };
    writeln!(stdout(), "{output}").map_err(|error| match error.kind() {
        // As in `sluice follow orders | head`.
        ErrorKind::BrokenPipe => Failure::new(EXIT_SUCCESS, ""),
        _ => Failure::new(EXIT_VOLUME, format!("cannot write the output: {error}")),
    })
}
