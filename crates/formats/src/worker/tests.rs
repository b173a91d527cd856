//! Tests the limits of workers, with low limits and ordinary schemas.

use std::time::Duration;

use serde_json::{Value, json};
use sluice_runtime::Deadline;
use sluice_types::{Format, RecordHeaders};

use crate::tests::{CACHE_BYTES, WORKERS, fetch, read_value, serialize, serializer, serve_with};
use crate::*;

const MEMORY_BYTES: u64 = 20 << 20;

/// Starts a registry with these schemas, from the id 1 on, and with one worker.
async fn serve(schemas: &[(&str, String)], cpu_seconds: u64) -> CachedSchemaRegistry {
    let by_path = (1..).zip(schemas).map(|(id, (name, text))| {
        let document = json!({"schemaType": name, "schema": text});
        (format!("/schemas/ids/{id}"), document.to_string())
    });
    let workers = WorkerConfig {
        count: 1,
        memory_bytes: MEMORY_BYTES,
        cpu_seconds,
        ..WORKERS
    };
    serve_with(by_path.collect(), CACHE_BYTES, workers).await
}

async fn write(with: &Serializer, value: &Value) -> Result<Result<Vec<u8>, SerializeError>, Error> {
    serialize(with, &value.to_string(), RecordHeaders::empty()).await
}

/// Returns a JSON Schema of this many properties.
fn wide(count: usize, title: usize) -> (&'static str, String) {
    let rules = (0..count).map(|it| (format!("p{it}"), json!({"type": "string", "maxLength": 9})));
    let schema = json!({"title": title.to_string(), "properties": Value::from_iter(rules)});
    ("JSON", schema.to_string())
}

#[tokio::test]
async fn a_mismatch_is_refused_without_its_explanation_if_that_does_not_fit() {
    let alternatives = vec![json!({"type": "string", "minLength": 1}); 100];
    let schema = json!({"anyOf": alternatives}).to_string();
    let registry = serve(&[("JSON", schema)], 60).await;
    let strings = serializer(&registry, Format::JsonSchema, 1).await;
    for (items, is_explained) in [(1, true), (20_000, false), (1, true)] {
        let refused = write(&strings, &json!(vec![0; items])).await.unwrap();
        let Err(SerializeError::SchemaMismatch { mismatch, .. }) = refused else {
            panic!("{refused:?}");
        };
        let told = mismatch.to_string();
        assert_eq!(told != "it is not valid", is_explained, "{told}");
    }
}

#[tokio::test]
async fn a_value_that_needs_too_much_memory_is_refused_with_the_limit() {
    let registry = serve(&[("JSON", json!({"type": "array"}).to_string())], 60).await;
    let lists = serializer(&registry, Format::JsonSchema, 1).await;
    let nested = |count| json!(vec![[[[0]]]; count]);
    let refused = write(&lists, &nested(100_000)).await;
    assert_eq!(
        refused,
        Err(Error::TooLarge {
            limit: MEMORY_BYTES
        })
    );
    assert!(write(&lists, &nested(2_000)).await.unwrap().is_ok());
}

#[tokio::test]
async fn a_schema_is_too_large_only_if_it_does_not_fit_alone() {
    let mut schemas = vec![wide(30_000, 0)];
    schemas.extend((0..20).map(|title| wide(2_000, title)));
    let registry = serve(&schemas, 60).await;
    for id in (2..=21).chain([2]) {
        let small = serializer(&registry, Format::JsonSchema, id).await;
        assert!(write(&small, &json!({})).await.unwrap().is_ok(), "{id}");
    }

    let large = serializer(&registry, Format::JsonSchema, 1).await;
    let refused = write(&large, &json!({})).await.unwrap();
    let names_key = |reason: &str| reason.ends_with("bytes of memory: raise limits.schema_bytes");
    assert!(
        matches!(&refused, Err(SerializeError::SchemaNotFound(it)) if names_key(it.reason.as_ref().unwrap())),
        "{refused:?}"
    );
    let value = b"\0\0\0\0\x017";
    let headers = RecordHeaders::empty();
    let (_, known) = fetch(&registry, value, headers).await;
    let read = read_value(&known, Format::Auto, value, headers);
    assert_eq!(read["value"], 7, "reading needs no compiled schema");
}

#[tokio::test]
async fn a_lack_of_time_blames_no_value_and_is_not_remembered() {
    // Each item is compared with each of the rules, 30 times.
    let rules = Value::from_iter((0..1_000).map(|it| json!({"minimum": -it})));
    let references = vec![json!({"$ref": "#/$defs/a"}); 30];
    let schema = json!({"items": {"allOf": references}, "$defs": {"a": {"allOf": rules}}});
    let registry = serve(&[("JSON", schema.to_string())], 0).await;
    let numbers = serializer(&registry, Format::JsonSchema, 1).await;
    let many = json!(vec![1; 130_000]);
    let one = json!([1]);
    let abandoned = tokio::time::timeout(Duration::from_millis(50), write(&numbers, &many));
    assert!(abandoned.await.is_err());
    assert_eq!(write(&numbers, &many).await, Err(Error::Overloaded));
    assert!(write(&numbers, &one).await.unwrap().is_ok());
}

#[tokio::test]
async fn work_that_finds_no_worker_is_refused_before_its_deadline() {
    let registry = serve(&[("JSON", json!({"minimum": 0}).to_string())], 60).await;
    let numbers = serializer(&registry, Format::JsonSchema, 1).await;
    let _busy = registry.acquire_worker(0).await;
    tokio::time::pause();
    let deadline = Deadline::after(Duration::from_secs(30));
    let values = [(&b"1"[..], RecordHeaders::empty())].into_iter();
    let refused = numbers.serialize_in_worker(values, 100, deadline).await;
    assert_eq!(refused.err(), Some(Error::Overloaded));
    assert!(deadline.remaining() > Duration::from_secs(14));
}

#[tokio::test]
async fn a_worker_that_fails_blames_no_schema() {
    let workers = WorkerConfig {
        args: &["--no-such-option"],
        ..WORKERS
    };
    let by_path = [(
        "/schemas/ids/1".to_owned(),
        json!({"schema": "int"}).to_string(),
    )];
    let registry = serve_with(by_path.into(), CACHE_BYTES, workers).await;
    let found = registry.by_id(
        SchemaId::Number(1),
        Deadline::after(Duration::from_secs(60)),
    );
    assert!(matches!(found.await, Err(SchemaError::Unavailable(_))));
}

#[tokio::test]
async fn each_value_of_a_batch_has_its_own_result() {
    let registry = serve(&[("JSON", json!({"minimum": 0}).to_string())], 60).await;
    let numbers = serializer(&registry, Format::JsonSchema, 1).await;
    let texts: Vec<_> = (0..2_500).map(|it| (it % 3 - 1).to_string()).collect();
    let mut results = Vec::new();
    while results.len() < texts.len() {
        let rest = texts[results.len()..].iter();
        let rest = rest.map(|it| (it.as_bytes(), RecordHeaders::empty()));
        let deadline = Deadline::after(Duration::from_secs(60));
        let batch = numbers.serialize_in_worker(rest, 100, deadline).await;
        results.extend(batch.unwrap());
    }
    for (text, result) in texts.iter().zip(results) {
        let expected = (text != "-1").then(|| [b"\0\0\0\0\x01", text.as_bytes()].concat());
        assert_eq!(result.ok(), expected);
    }
}
