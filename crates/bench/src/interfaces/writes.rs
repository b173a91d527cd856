//! Writes orders through each HTTP API.

use std::cell::Cell;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use memchr::memmem;
use reqwest::Method;
use reqwest::header::CONTENT_TYPE;

use super::orders::{FIRST_MEMBER, OrderRecord};
use super::task::{CLIENTS, SINGLE_RECORD_CLIENTS, Task, send};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Write {
    Produce,
    /// The same with one record in each request.
    Single,
    /// `POST /produce`, which takes one record.
    OneCall,
    Version2,
    Version3,
    /// NDJSON, with the key from each line.
    Ingest,
    Transaction,
}

impl Write {
    fn path(self, task: &Task<'_>) -> String {
        let topic = task.topic;
        let format = task.format.name();
        match self {
            Self::Produce | Self::Single => {
                format!("/api/topics/{topic}/produce?value_format={format}")
            }
            Self::OneCall => "/produce".to_owned(),
            Self::Version2 => format!("/topics/{topic}"),
            Self::Version3 => format!("/v3/clusters/any/topics/{topic}/records"),
            Self::Ingest => format!("/api/topics/{topic}/ingest?key_pointer=/{FIRST_MEMBER}"),
            Self::Transaction => "/api/transactions".to_owned(),
        }
    }

    fn content_type(self, task: &Task<'_>) -> String {
        match self {
            Self::Version2 => format!("application/vnd.kafka.{}.v2+json", task.format.name()),
            Self::Ingest => "application/x-ndjson".to_owned(),
            _ => "application/json".to_owned(),
        }
    }

    fn record(self, task: &Task<'_>, order: &OrderRecord) -> String {
        let topic = task.topic;
        let key = &order.key;
        let value = task.format.value(&order.json);
        match self {
            // In version 2, a key would need a schema too.
            Self::Version2 if task.schema_id.is_some() => format!(r#"{{"value":{value}}}"#),
            Self::Produce | Self::Single | Self::Version2 => {
                format!(r#"{{"key":"{key}","value":{value}}}"#)
            }
            Self::OneCall | Self::Transaction => {
                format!(r#"{{"topic":"{topic}","key":"{key}","value":{value}}}"#)
            }
            Self::Version3 => format!(
                r#"{{"key":{{"type":"STRING","data":"{key}"}},"value":{{"type":"JSON","data":{value}}}}}"#
            ),
            Self::Ingest => value,
        }
    }

    fn body(self, task: &Task<'_>, orders: &[OrderRecord]) -> String {
        let records = Vec::from_iter(orders.iter().map(|order| self.record(task, order)));
        match (self, task.schema_id) {
            (Self::OneCall | Self::Version3 | Self::Ingest, _) => records.join("\n"),
            (Self::Version2, Some(id)) => {
                let records = records.join(",");
                format!(r#"{{"value_schema_id":{id},"records":[{records}]}}"#)
            }
            _ => format!(r#"{{"records":[{}]}}"#, records.join(",")),
        }
    }

    /// Returns how many records a successful response confirms.
    fn confirmed(self, response: &[u8], sent: usize) -> usize {
        match self {
            // Its status stands for all records.
            Self::Ingest => sent,
            _ => memmem::find_iter(response, r#""offset":"#).count(),
        }
    }

    pub(super) async fn run(self, task: &Task<'_>) {
        let (clients, batch) = match self {
            Self::Single | Self::OneCall => (SINGLE_RECORD_CLIENTS, 1),
            _ => (CLIENTS, task.size.batch()),
        };
        let path = self.path(task);
        let content_type = self.content_type(task);
        let bodies: Vec<Bytes> = task
            .orders
            .chunks(batch)
            .map(|orders| self.body(task, orders).into())
            .collect();
        let requests = Cell::new(0);
        let write_in_turn = async |_: usize| {
            while requests.get() < task.records / batch {
                let number = requests.replace(requests.get() + 1);
                let request = task.client.request(Method::POST, &path);
                let request = request.header(CONTENT_TYPE, &content_type);
                let response = send(request.body(bodies[number % bodies.len()].clone())).await;
                task.meter.count(self.confirmed(&response, batch));
            }
        };
        task.meter.start();
        let writers = FuturesUnordered::from_iter((0..clients).map(write_in_turn));
        writers.count().await;
    }
}
