//! `sluice produce` writes the lines of standard input to a topic.

use std::io::{BufRead, BufReader, IsTerminal, Read, stdin};
use std::time::Duration;

use reqwest::StatusCode;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;
use serde_json::value::RawValue;
use sluice_api_types::fields::ProduceFormat;
use sluice_api_types::produce::{ApiProduceRequest, NewRecord, ProduceQuery, ProduceResponse};
use sluice_types::{Format, TopicName};
use tokio::time::sleep;

use super::admin_port::{AdminPort, Client, Failure};
use super::exit_status::{EXIT_REFUSED, EXIT_USAGE};
use super::terminal::show_progress;

/// The most bytes of a request's lines, beyond its first one.
const BATCH_BYTES: usize = 256 * 1024;
const BATCH_RECORDS: usize = 1_000;
/// How often a request that gets 429 is repeated, once a second. Nothing of it was written.
const MAX_RETRIES: usize = 60;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
With --json, each line is a record as `sluice follow --json` prints it, such as \
{\"key\":\"a\",\"value\":\"text\"}. It keeps its key, value, headers and timestamp. A key or value that is \
not a string is stored as its JSON, and null is a Kafka null.")]
pub struct Args {
    topic: TopicName,
    /// The text between the key and the value in each line [default: no keys]
    #[arg(long, value_name = "TEXT", value_parser = clap::builder::NonEmptyStringValueParser::new(), conflicts_with = "json")]
    key_separator: Option<String>,
    /// Writes each record to the partition that its line names [default: its key decides]
    #[arg(long, requires = "json")]
    keep_partitions: bool,
    #[command(flatten)]
    pub(super) port: AdminPort,
}

/// A line of the input with `--json`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct JsonRecord<'a> {
    #[serde(borrow)]
    key: Option<&'a RawValue>,
    key_encoding: Option<String>,
    #[serde(borrow)]
    value: Option<&'a RawValue>,
    value_encoding: Option<String>,
    value_format: Option<String>,
    tombstone: Option<bool>,
    headers: Option<Value>,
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
    #[serde(rename = "key_error")]
    _key_error: Option<IgnoredAny>,
    #[serde(rename = "value_error")]
    _value_error: Option<IgnoredAny>,
}

/// Returns the record for a line of JSON, or what is wrong with the line.
fn json_record(line: &str, keeps_partition: bool) -> Result<NewRecord, String> {
    let record: JsonRecord<'_> =
        serde_json::from_str(line).map_err(|error| format!("is not a record: {error}"))?;
    if let Some(format) = record.value_format.filter(|it| it != "string") {
        return Err(format!(
            "has a value that was converted to {format}: run `sluice follow` without --value-format"
        ));
    }
    let text = |json: &RawValue| {
        serde_json::from_str::<String>(json.get()).unwrap_or_else(|_| json.get().to_owned())
    };
    let value = match (record.value, record.tombstone) {
        (Some(_), Some(true)) => return Err("is a tombstone, but has a value".to_owned()),
        (None, Some(false)) => Some("null".to_owned()),
        (value, _) => value.map(text),
    };
    Ok(NewRecord {
        key: record.key.map(text).map(Value::String),
        key_encoding: record.key_encoding,
        value: value.map(Value::String),
        // Only this record needs it, and a node of version 0.1.0 would refuse it in all others.
        tombstone: record.tombstone.filter(|it| *it && record.key.is_none()),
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
fn text_record(line: &str, key_separator: Option<&str>) -> Result<NewRecord, String> {
    let Some(separator) = key_separator else {
        return Ok(NewRecord {
            value: Some(line.into()),
            ..NewRecord::default()
        });
    };
    let (key, value) = line.split_once(separator).ok_or("has no key separator")?;
    Ok(NewRecord {
        key: Some(key.into()),
        value: Some(value.into()),
        ..NewRecord::default()
    })
}

/// Stops at the first request in which a record fails, and says how far it has come.
pub(super) async fn run(client: &Client, args: &Args) -> Result<(), Failure> {
    let mut input = BufReader::with_capacity(BATCH_BYTES, stdin());
    let mut written = 0;
    let to_record = |line: &str| {
        if client.prints_json {
            json_record(line, args.keep_partitions)
        } else {
            text_record(line, args.key_separator.as_deref())
        }
    };
    loop {
        let batch = async {
            let records = read_batch(&mut input, to_record, written)?;
            let count = records.len();
            write(client, &args.topic, records, written).await?;
            Ok::<_, Failure>(count)
        };
        match batch.await {
            Ok(0) => break,
            Ok(count) => written += count,
            Err(mut failure) => {
                failure.message += &format!(" Lines written before this batch: {written}.");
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

/// Waits for a line, and returns its record with those of the lines that have already arrived. There
/// are none at the end of the input. `before` is the number of earlier lines.
fn read_batch(
    input: &mut BufReader<impl Read>,
    to_record: impl Fn(&str) -> Result<NewRecord, String>,
    before: usize,
) -> Result<Vec<NewRecord>, Failure> {
    let mut records = Vec::new();
    while records.is_empty() || (records.len() < BATCH_RECORDS && input.buffer().contains(&b'\n')) {
        let number = before + records.len() + 1;
        let invalid = |why: String| Failure::new(EXIT_USAGE, format!("Line {number} {why}."));
        let Some(line) = input.by_ref().lines().next() else {
            break;
        };
        let line = line.map_err(|error| invalid(format!("cannot be read: {error}")))?;
        records.push(to_record(&line).map_err(invalid)?);
    }
    Ok(records)
}

async fn write(
    client: &Client,
    topic: &TopicName,
    records: Vec<NewRecord>,
    before: usize,
) -> Result<(), Failure> {
    if records.is_empty() {
        return Ok(());
    }
    let query = ProduceQuery {
        key_format: Some(ProduceFormat(Format::String)),
        value_format: ProduceFormat(Format::String),
        compression: None,
        is_async: None,
        key_schema: None,
        value_schema: None,
        key_message_type: None,
        value_message_type: None,
    };
    let body = ApiProduceRequest {
        records,
        register_key_schema: None,
        register_value_schema: None,
    };
    let mut retries = 0..MAX_RETRIES;
    let response = loop {
        let request = client.post(&["api", "topics", topic.as_str(), "produce"]);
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
    let results = response.offsets.iter().zip(before + 1..);
    let errors =
        results.filter_map(|(result, line)| Some((result.error.as_ref()?, line.to_string())));
    let (errors, lines): (Vec<_>, Vec<String>) = errors.unzip();
    let Some(first) = errors.first() else {
        return Ok(());
    };
    let message = format!(
        "Of the lines up to {}, these have failed: {}. The first error is {}: {}",
        before + body.records.len(),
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

    #[test]
    fn a_batch_has_the_lines_that_have_arrived() {
        let parts = b"a=1\nb=2=3\r\nc"
            .as_slice()
            .chain(&b"=4\n"[..])
            .chain(&b"d"[..]);
        let mut input = BufReader::new(parts);
        let mut next = |before| read_batch(&mut input, |line| text_record(line, Some("=")), before);
        let expected = json!([{"key": "a", "value": "1"}, {"key": "b", "value": "2=3"}]);
        assert_eq!(json!(next(0).unwrap()), expected);
        assert_eq!(json!(next(2).unwrap()), json!([{"key": "c", "value": "4"}]));
        assert_eq!(next(3).unwrap_err().message, "Line 4 has no key separator.");
        assert!(next(4).unwrap().is_empty());
    }

    #[test]
    fn a_line_of_json_is_a_record_or_is_refused() {
        let line = r#"{"key":7,"value":{"total":1.50},"partition":3,"offset":9}"#;
        let expected = json!({"key": "7", "value": r#"{"total":1.50}"#, "partition": 3});
        assert_eq!(json!(json_record(line, true).unwrap()), expected);
        assert!(json_record(line, false).unwrap().partition.is_none());
        let refusal = |line| json_record(line, false).unwrap_err();
        assert!(refusal(r#"{"total":1}"#).contains("unknown field `total`"));
        let converted = r#"{"value":"AA==","value_format":"binary"}"#;
        assert!(refusal(converted).contains("without --value-format"));
    }
}
