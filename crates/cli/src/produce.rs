//! `sluice produce` writes the lines of standard input to a topic.

use std::io::{BufRead, BufReader, IsTerminal, Read, stdin};
use std::time::Duration;

use reqwest::StatusCode;
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};
use sluice_api_types::errors::parse_field;
use sluice_api_types::fields::{ApiFormat, ProduceFormat, SchemaName, Text};
use sluice_api_types::produce::{ApiProduceRequest, NewRecord, ProduceQuery, ProduceResponse};
use sluice_api_types::time::parse_record_time;
use sluice_api_types::topics::TopicDescription;
use sluice_types::{Format, SchemaRef, TopicName};
use tokio::sync::OnceCell;
use tokio::time::sleep;

use super::admin_port::{AdminPort, Client, Failure};
use super::exit_status::{EXIT_REFUSED, EXIT_USAGE};
use super::table::plain;
use super::terminal::show_progress;
use super::text::decode_text;
use super::time::{millis, now_millis};

/// The most bytes of a request's lines, beyond its first one.
const BATCH_BYTES: usize = 256 * 1024;
const BATCH_RECORDS: usize = 1_000;
/// How often a request that gets 429 is repeated, once a second. Nothing of it was written.
const MAX_RETRIES: usize = 60;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
With --json, each line is a record as `sluice follow --json` prints it, such as \
{\"key\":\"a\",\"value\":\"text\"}. It keeps its key, value, headers and timestamp. A key or value that is \
not a string is stored as its JSON, and null is a Kafka null. A record that is older than the topic's retention is refused.

With a format that has schemas, keys or values are JSON:

  echo '{\"order_id\": 7}' | sluice produce orders --value-format avro")]
pub struct Args {
    topic: TopicName,
    /// The text between the key and the value in each line [default: no keys]
    #[arg(long, value_name = "TEXT", value_parser = clap::builder::NonEmptyStringValueParser::new(), conflicts_with = "json")]
    key_separator: Option<String>,
    /// Writes each record to the partition that its line names [default: its key decides]
    #[arg(long, requires = "json")]
    keep_partitions: bool,
    /// Writes each record with the current time [default: the timestamp in its line]
    #[arg(long, requires = "json")]
    current_time: bool,
    /// Makes the command safe to run again with the same input: lines that it has written are skipped
    #[arg(long, value_name = "KEY", value_parser = parse_idempotency_key)]
    idempotency_key: Option<String>,
    /// string, json, binary, avro, protobuf or json_schema
    #[arg(long, value_name = "FORMAT", default_value = "string", value_parser = parse_format)]
    key_format: Format,
    /// The same for values
    #[arg(long, value_name = "FORMAT", default_value = "string", value_parser = parse_format)]
    value_format: Format,
    /// A subject or an id [default: the subject TOPIC-key]
    #[arg(long, value_name = "SCHEMA")]
    key_schema: Option<SchemaRef>,
    /// A subject or an id [default: the subject TOPIC-value]
    #[arg(long, value_name = "SCHEMA")]
    value_schema: Option<SchemaRef>,
    /// The Protobuf message type of keys [default: the first one]
    #[arg(long, value_name = "NAME")]
    key_message_type: Option<String>,
    /// The Protobuf message type of values [default: the first one]
    #[arg(long, value_name = "NAME")]
    value_message_type: Option<String>,
    #[command(flatten)]
    pub(super) port: AdminPort,
}

fn parse_format(text: &str) -> Result<Format, String> {
    parse_field(text.into()).map(|ProduceFormat(format)| format)
}

fn parse_idempotency_key(text: &str) -> Result<String, String> {
    let is_allowed = |byte: u8| byte.is_ascii_graphic() && byte != b'"';
    if (1..=200).contains(&text.len()) && text.bytes().all(is_allowed) {
        return Ok(text.to_owned());
    }
    Err("must have 1 to 200 ASCII characters, without spaces and quotes".to_owned())
}

/// When a batch ends, unless it is full or the input ends.
#[derive(Clone, Copy, PartialEq)]
enum Batching {
    /// With the lines that have arrived.
    Arrived,
    /// Never, so that the same input always has the same batches.
    Full,
}

/// The formats in which the records are written.
#[derive(Clone, Copy)]
struct Formats {
    key: Format,
    value: Format,
}

/// Whether keys or values of this format are any JSON, and not a text.
fn is_json(format: Format) -> bool {
    !matches!(format, Format::String | Format::Binary)
}

/// Returns a key or value that is given as text, as the request has it. `part` is its name.
fn from_text(part: &str, text: &str, format: Format) -> Result<Box<RawValue>, String> {
    let json = if is_json(format) {
        serde_json::from_str(text)
    } else {
        to_raw_value(text)
    };
    json.map_err(|error| format!("has a {part} that is not JSON: {error}"))
}

/// Does the same for a member of a line of JSON.
fn from_json(part: &str, json: &RawValue, format: Format) -> Result<Box<RawValue>, String> {
    if is_json(format) || json.get().starts_with('"') {
        return Ok(json.to_owned());
    }
    from_text(part, json.get(), format)
}

/// Refuses a key or value that `follow` has converted to something else than the format expects.
fn check_format(part: &str, read_as: Option<ApiFormat>, format: Format) -> Result<(), String> {
    match read_as {
        Some(ApiFormat(read)) if read != format && !(is_json(read) && is_json(format)) => {
            Err(format!(
                "has a {part} that was converted to {}: add --{part}-format, or run `sluice follow` without --{part}-format",
                plain(ApiFormat(read))
            ))
        }
        _ => Ok(()),
    }
}

/// A line of the input with `--json`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct JsonRecord<'a> {
    #[serde(borrow)]
    key: Option<&'a RawValue>,
    key_encoding: Option<String>,
    key_format: Option<ApiFormat>,
    /// `None` only if the member is missing.
    #[serde(borrow, default, deserialize_with = "even_if_null")]
    value: Option<&'a RawValue>,
    value_encoding: Option<String>,
    value_format: Option<ApiFormat>,
    tombstone: Option<bool>,
    /// As text, because a name can be repeated.
    headers: Option<Box<RawValue>>,
    all_headers: Option<Value>,
    binary_headers: Option<Value>,
    partition: Option<i32>,
    timestamp: Option<i64>,
    #[serde(rename = "topic")]
    _topic: Option<IgnoredAny>,
    #[serde(rename = "offset")]
    _offset: Option<IgnoredAny>,
    #[serde(rename = "cursor")]
    _cursor: Option<IgnoredAny>,
    #[serde(rename = "key_schema")]
    _key_schema: Option<IgnoredAny>,
    #[serde(rename = "value_schema")]
    _value_schema: Option<IgnoredAny>,
    #[serde(rename = "key_error")]
    _key_error: Option<IgnoredAny>,
    #[serde(rename = "value_error")]
    _value_error: Option<IgnoredAny>,
}

fn even_if_null<'de, D: Deserializer<'de>>(json: D) -> Result<Option<&'de RawValue>, D::Error> {
    Deserialize::deserialize(json).map(Some)
}

/// Returns the record for a line of JSON, or what is wrong with the line.
fn json_record(line: &str, formats: Formats, keeps_partition: bool) -> Result<NewRecord, String> {
    let record: JsonRecord<'_> =
        serde_json::from_str(line).map_err(|error| format!("is not a record: {error}"))?;
    check_format("key", record.key_format, formats.key)?;
    check_format("value", record.value_format, formats.value)?;
    if record.value.is_none() && record.tombstone.is_none() {
        return Err("has no value: for a tombstone, it must be null".to_owned());
    }
    let mut tombstone = None;
    let value = record.value.filter(|value| value.get() != "null");
    let value = match (value, record.tombstone) {
        (Some(_), Some(true)) => return Err("is a tombstone, but has a value".to_owned()),
        (Some(value), _) => Some(from_json("value", value, formats.value)?),
        (None, Some(false)) if !is_json(formats.value) => {
            Some(from_text("value", "null", formats.value)?)
        }
        (None, flag) => {
            // A record with neither key nor value is written only if its line asks for that.
            tombstone = flag.or(record.key.map(|_| true));
            None
        }
    };
    let key = record.key.map(|key| from_json("key", key, formats.key));
    Ok(NewRecord {
        key: key.transpose()?,
        key_encoding: record.key_encoding,
        value,
        tombstone,
        value_encoding: record.value_encoding,
        headers: record.headers,
        all_headers: record.all_headers,
        binary_headers: record.binary_headers,
        partition: if keeps_partition {
            record.partition
        } else {
            None
        },
        timestamp: record.timestamp.filter(|it| *it > 0),
        delay_ms: None,
    })
}

/// Returns the record for a line of text, or what is wrong with the line.
fn text_record(
    line: &str,
    formats: Formats,
    key_separator: Option<&str>,
) -> Result<NewRecord, String> {
    let Some(separator) = key_separator else {
        return Ok(NewRecord {
            value: Some(from_text("value", line, formats.value)?),
            ..NewRecord::default()
        });
    };
    let (key, value) = line.split_once(separator).ok_or("has no key separator")?;
    Ok(NewRecord {
        key: Some(from_text("key", key, formats.key)?),
        value: Some(from_text("value", value, formats.value)?),
        ..NewRecord::default()
    })
}

/// Stops at the first request in which a record fails, and says how far it has come.
pub(super) async fn run(client: &Client, args: &Args) -> Result<(), Failure> {
    let mut input = BufReader::with_capacity(BATCH_BYTES, stdin());
    let mut lines_before = 0;
    let mut written = 0;
    let retention = OnceCell::new();
    let formats = Formats {
        key: args.key_format,
        value: args.value_format,
    };
    let to_record = |line: &str| {
        if client.prints_json {
            json_record(line, formats, args.keep_partitions)
        } else {
            text_record(line, formats, args.key_separator.as_deref())
        }
    };
    let batching = match args.idempotency_key {
        Some(_) => Batching::Full,
        None => Batching::Arrived,
    };
    loop {
        let step = async {
            let Some(mut batch) = read_batch(&mut input, batching, to_record, lines_before)? else {
                return Ok(None);
            };
            if args.current_time {
                batch.records.iter_mut().for_each(|it| it.timestamp = None);
            } else if batch.records.iter().any(|it| it.timestamp.is_some()) {
                check_units(&batch)?;
                let reading = retention.get_or_try_init(|| read_retention(client, &args.topic));
                check_ages(&batch, *reading.await?)?;
            }
            let line_numbers = batch.line_numbers;
            write(client, args, batch.records, &line_numbers).await?;
            Ok::<_, Failure>(Some(line_numbers))
        };
        match step.await {
            Ok(None) => break,
            Ok(Some(line_numbers)) => {
                written += line_numbers.len();
                lines_before = line_numbers.last().copied().unwrap_or(lines_before);
            }
            Err(mut failure) => {
                failure.message += &format!(" Lines written before this batch: {lines_before}.");
                return Err(failure);
            }
        }
        if !client.prints_json && !stdin().is_terminal() {
            show_progress(format_args!("Records written: {written}"));
        }
    }
    client.print_text(&format!("Records written: {written}.\n"));
    Ok(())
}

/// The records of one request.
#[derive(Debug, Default)]
struct Batch {
    records: Vec<NewRecord>,
    /// The line of each record, counted from 1.
    line_numbers: Vec<usize>,
}

/// Waits for a record, and returns it with the others of its batch; `None` at the end of
/// the input. It reads no further than the line of its last record, unless the input ends. `before` is the
/// number of earlier lines.
fn read_batch(
    input: &mut BufReader<impl Read>,
    batching: Batching,
    to_record: impl Fn(&str) -> Result<NewRecord, String>,
    before: usize,
) -> Result<Option<Batch>, Failure> {
    let mut batch = Batch::default();
    let mut batch_bytes = 0;
    for number in before + 1.. {
        let invalid = |why: String| Failure::new(EXIT_USAGE, format!("Line {number} {why}."));
        let unreadable = |error| invalid(format!("cannot be read: {error}"));
        let Some(bytes) = input.by_ref().split(b'\n').next() else {
            break;
        };
        let bytes = bytes.map_err(unreadable)?;
        let line = decode_text(&bytes).map_err(unreadable)?;
        match to_record(line.strip_suffix('\r').unwrap_or(&line)) {
            Ok(record) => {
                batch.records.push(record);
                batch.line_numbers.push(number);
            }
            // Only as plain text is a blank line a value.
            Err(_) if line.trim_ascii().is_empty() => continue,
            Err(why) => return Err(invalid(why)),
        }
        batch_bytes += bytes.len();
        let has_next = match batching {
            Batching::Arrived => input.buffer().trim_ascii_start().contains(&b'\n'),
            Batching::Full => batch_bytes < BATCH_BYTES,
        };
        if batch.records.len() == BATCH_RECORDS || !has_next {
            break;
        }
    }
    Ok(Some(batch).filter(|batch| !batch.records.is_empty()))
}

/// Returns how long Kafka keeps a record of the topic, counted from the timestamp that it is written with.
/// That is unlimited if the settings are hidden.
async fn read_retention(client: &Client, topic: &TopicName) -> Result<Duration, Failure> {
    let request = client.get(&["api", "topics", topic.as_str()]);
    let topic: TopicDescription = client.fetch(request).await?;
    let setting = |name: &str| topic.configs.get(name).map_or("", String::as_str);
    let applies = setting("cleanup.policy").contains("delete")
        && setting("message.timestamp.type") != "LogAppendTime";
    let millis = setting("retention.ms").parse().ok().filter(|_| applies);
    Ok(millis.map_or(Duration::MAX, Duration::from_millis))
}

/// Refuses timestamps that are not in milliseconds. One in seconds would otherwise seem to be too old.
fn check_units(batch: &Batch) -> Result<(), Failure> {
    for (record, line) in batch.records.iter().zip(&batch.line_numbers) {
        if let Some(timestamp) = record.timestamp
            && let Err(why) = parse_record_time(&Value::from(timestamp))
        {
            let message = format!("Line {line} has a timestamp that {why}.");
            return Err(Failure::new(EXIT_USAGE, message));
        }
    }
    Ok(())
}

/// Refuses records that Kafka would confirm, and delete at its next check of the retention.
fn check_ages(batch: &Batch, retention: Duration) -> Result<(), Failure> {
    let oldest_kept = now_millis() - millis(retention);
    let is_too_old = |record: &NewRecord| record.timestamp.is_some_and(|it| it < oldest_kept);
    let Some(index) = batch.records.iter().position(is_too_old) else {
        return Ok(());
    };
    let message = format!(
        "Line {} is older than the topic's retention of {}, so Kafka would delete it: add --current-time, or raise retention.ms.",
        batch.line_numbers[index],
        humantime::format_duration(retention),
    );
    Err(Failure::new(EXIT_REFUSED, message))
}

async fn write(
    client: &Client,
    args: &Args,
    records: Vec<NewRecord>,
    line_numbers: &[usize],
) -> Result<(), Failure> {
    let query = ProduceQuery {
        key_format: Some(ProduceFormat(args.key_format)),
        value_format: ProduceFormat(args.value_format),
        compression: None,
        is_async: None,
        key_schema: args.key_schema.clone().map(SchemaName),
        value_schema: args.value_schema.clone().map(SchemaName),
        key_message_type: args.key_message_type.clone().map(Text),
        value_message_type: args.value_message_type.clone().map(Text),
    };
    let body = ApiProduceRequest {
        records,
        register_key_schema: None,
        register_value_schema: None,
    };
    let mut retries = 0..MAX_RETRIES;
    let response = loop {
        let mut request = client.post(&["api", "topics", args.topic.as_str(), "produce"]);
        if let Some(key) = &args.idempotency_key {
            request = request.header("Idempotency-Key", format!("{key}/{}", line_numbers[0]));
        }
        match client
            .fetch::<ProduceResponse>(request.query(&query).json(&body))
            .await
        {
            Err(failure)
                if failure.has_status(StatusCode::TOO_MANY_REQUESTS)
                    && retries.next().is_some() =>
            {
                sleep(Duration::from_secs(1)).await;
            }
            response => break response?,
        }
    };
    if client.prints_json {
        client.print(&response, "");
    }
    let results = response.offsets.iter().zip(line_numbers);
    let errors =
        results.filter_map(|(result, line)| Some((result.error.as_ref()?, line.to_string())));
    let (errors, lines): (Vec<_>, Vec<String>) = errors.unzip();
    let Some(first) = errors.first() else {
        return Ok(());
    };
    let message = format!(
        "Of the lines up to {}, these have failed: {}. The first error is {}: {}",
        line_numbers.last().unwrap_or(&0),
        lines.join(", "),
        first.code,
        first.detail,
    );
    Err(Failure::new(EXIT_REFUSED, message))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const TEXTS: Formats = Formats {
        key: Format::String,
        value: Format::String,
    };

    #[test]
    fn a_batch_has_the_lines_that_have_arrived() {
        let parts = b"a=1\nb=2=3\r\nc"
            .as_slice()
            .chain(&b"=4\n"[..])
            .chain(&b"d"[..]);
        let mut input = BufReader::new(parts);
        let mut next = |before| {
            read_batch(
                &mut input,
                Batching::Arrived,
                |line| text_record(line, TEXTS, Some("=")),
                before,
            )
        };
        let mut records = |before| json!(next(before).unwrap().unwrap().records);
        let expected = json!([{"key": "a", "value": "1"}, {"key": "b", "value": "2=3"}]);
        assert_eq!(records(0), expected);
        assert_eq!(records(2), json!([{"key": "c", "value": "4"}]));
        assert_eq!(next(3).unwrap_err().message, "Line 4 has no key separator.");
        assert!(next(4).unwrap().is_none());
    }

    #[test]
    fn a_byte_order_mark_and_blank_lines_are_no_records() {
        let file = "\u{feff}{\"value\":\"a\"}\r\n\r\n{\"value\":\"b\"}\r\n\r\n";
        let mut input = BufReader::new(file.as_bytes());
        let to_record = |line: &str| json_record(line, TEXTS, false);
        let mut next = |before| read_batch(&mut input, Batching::Arrived, to_record, before);
        let batch = next(0).unwrap().unwrap();
        assert_eq!(
            json!(batch.records),
            json!([{"value": "a"}, {"value": "b"}])
        );
        assert_eq!(batch.line_numbers, [1, 3]);
        assert!(next(3).unwrap().is_none());
    }

    #[test]
    fn with_a_key_the_batches_do_not_depend_on_when_lines_arrive() {
        let mut input = BufReader::new(b"a\n".as_slice().chain(&b"b\n"[..]));
        let to_record = |line: &str| text_record(line, TEXTS, None);
        let batch = read_batch(&mut input, Batching::Full, to_record, 0).unwrap();
        assert_eq!(
            json!(batch.unwrap().records),
            json!([{"value": "a"}, {"value": "b"}])
        );
    }

    #[test]
    fn a_line_of_json_is_a_record_or_is_refused() {
        let line = r#"{"key":7,"value":{"total":1.50},"partition":3,"offset":9}"#;
        let expected = json!({"key": "7", "value": r#"{"total":1.50}"#, "partition": 3});
        assert_eq!(json!(json_record(line, TEXTS, true).unwrap()), expected);
        assert!(json_record(line, TEXTS, false).unwrap().partition.is_none());
        let refusal = |line| json_record(line, TEXTS, false).unwrap_err();
        assert!(refusal(r#"{"total":1}"#).contains("unknown field `total`"));
        assert!(refusal(r#"{"key":"a"}"#).starts_with("has no value"));
        let converted = r#"{"value":"AA==","value_format":"binary"}"#;
        assert!(refusal(converted).contains("without --value-format"));
    }

    #[test]
    fn a_repeated_header_keeps_all_its_values() {
        let line = r#"{"value":"v","headers":{"a":"1","a":"2"}}"#;
        let record = json_record(line, TEXTS, false).unwrap();
        assert_eq!(serde_json::to_string(&record).unwrap(), line);
    }

    #[test]
    fn a_timestamp_in_seconds_is_refused_for_its_unit() {
        let line = r#"{"value":"v","timestamp":1769860800}"#;
        let batch = Batch {
            records: vec![json_record(line, TEXTS, false).unwrap()],
            line_numbers: vec![1],
        };
        let message = check_units(&batch).unwrap_err().message;
        assert!(message.contains("not seconds"), "{message}");
    }

    #[test]
    fn with_a_schema_a_value_is_json_whose_numbers_are_not_rounded() {
        let formats = Formats {
            value: Format::Avro,
            ..TEXTS
        };
        let sent =
            |record: Result<NewRecord, String>| serde_json::to_string(&record.unwrap()).unwrap();
        let expected = r#"{"key":"7","value":{"total":0.12345678901234567890}}"#;
        let text = r#"7={"total":0.12345678901234567890}"#;
        assert_eq!(sent(text_record(text, formats, Some("="))), expected);
        let followed = r#"{"key":"7","value":{"total":0.12345678901234567890},"value_schema":{"id":1},"value_format":"auto"}"#;
        assert_eq!(sent(json_record(followed, formats, false)), expected);
        let null = r#"{"value":null,"tombstone":false}"#;
        assert_eq!(
            sent(json_record(null, formats, false)),
            r#"{"tombstone":false}"#
        );
        let refusal = text_record("text", formats, None).unwrap_err();
        assert!(
            refusal.starts_with("has a value that is not JSON"),
            "{refusal}"
        );
    }
}
