//! Tests contexts, the limits of schemas and of their cache, and the shares of principals.

use std::collections::HashMap;

use futures::FutureExt;
use futures::future::join_all;
use serde_json::{Value, json};
use sluice_types::RecordHeaders;

use super::*;
use crate::tests::{WORKERS, fetch, read_value, serialize, serializer, serve_paths};
use crate::{KnownSchemas, SerializeError};

/// With this cache, a schema may have 240 KiB.
const CACHE_BYTES: u64 = 1 << 20;
const LIMIT: &str = "is 245760: raise limits.schema_bytes";

fn soon() -> Deadline {
    Deadline::after(Duration::from_secs(60))
}

async fn serve(responses: impl IntoIterator<Item = (String, Value)>) -> CachedSchemaRegistry {
    let responses = responses.into_iter();
    let by_path: HashMap<_, _> = responses.map(|(path, it)| (path, it.to_string())).collect();
    serve_paths(by_path, CACHE_BYTES).await
}

/// Starts a registry in which the ids from 1 to `count` have this Avro schema.
async fn serve_copies(count: u32, schema: &str) -> CachedSchemaRegistry {
    serve((1..=count).map(|id| (format!("/schemas/ids/{id}"), json!({"schema": schema})))).await
}

fn of(registry: &CachedSchemaRegistry, principal: &str) -> CachedSchemaRegistry {
    registry.of(Some(&principal.parse().unwrap()))
}

async fn get(
    registry: &CachedSchemaRegistry,
    id: u32,
) -> Result<Arc<RegisteredSchema>, SchemaError> {
    registry.by_id(SchemaId::Number(id), soon()).await
}

async fn read(registry: &CachedSchemaRegistry, value: &[u8]) -> Value {
    let (_, known) = fetch(registry, value, RecordHeaders::empty()).await;
    read_value(&known, Format::Auto, value, RecordHeaders::empty())
}

fn record_with(field: &str, of: &str) -> String {
    json!({"type": "record", "name": field, "fields": [{"name": field, "type": of}]}).to_string()
}

fn registration(subject: &str, format: Format, text: &str) -> Arc<Registration> {
    let schema = SchemaDefinition {
        text: text.to_owned(),
        references: Vec::new(),
    };
    Arc::new(Registration {
        subject: subject.to_owned(),
        format,
        schema,
    })
}

/// An Avro schema that needs about 56 bytes for each symbol.
fn enum_of(symbols: usize) -> String {
    let symbols: Vec<_> = (0..symbols).map(|it| format!("S{it}")).collect();
    json!({"type": "enum", "name": "E", "symbols": symbols}).to_string()
}

#[tokio::test]
async fn a_subject_of_another_context_is_refused_and_changes_no_schema() {
    let cents = record_with("cents", "int");
    let age = record_with("age", "int");
    let mut responses = vec![
        ("/schemas/ids/1".to_owned(), json!({"schema": cents})),
        (
            "/schemas/ids/1?subject=alias".to_owned(),
            json!({"schema": age}),
        ),
    ];
    // Each subject, as it is in a path, and its id. The default context does not have the id 2.
    let subjects = [
        (":.staging:people", "%3A.staging%3Apeople", 1),
        ("%3A.staging%3Apeople", "%253A.staging%253Apeople", 1),
        ("alias", "alias", 1),
        ("newer", "newer", 2),
    ];
    for (_, path, id) in subjects {
        for end in ["", "/latest", "/1"] {
            let path = format!("/subjects/{path}/versions{end}");
            responses.push((path, json!({"id": id, "schema": age})));
        }
    }
    for (subject, ..) in subjects {
        // The first lookup finds an empty cache.
        let registry = serve(responses.clone()).await;
        let latest = SchemaRef::Latest(subject.to_owned());
        let found = registry.find(&latest, soon()).await;
        assert_eq!(found.err(), Some(other_context()), "{subject}");
        let found = registry.find_version(subject.to_owned(), 1, soon()).await;
        assert_eq!(found.err(), Some(other_context()), "{subject}");
        let record = read(&registry, &[0, 0, 0, 0, 1, 0x0e]).await;
        assert_eq!(record["value"], json!({"cents": 7}));
    }
    let registry = serve(responses).await;
    for subject in [":.staging:people", "alias", "newer"] {
        let new = registration(subject, Format::Avro, &age);
        let refused = registry.register(&new, soon()).await;
        assert!(
            matches!(&refused, Err(RegistrationError::Refused(it)) if it.contains("context")),
            "{subject}: {refused:?}"
        );
    }
}

#[tokio::test]
async fn the_references_of_another_context_stay_in_that_context() {
    let refers = |name, subject| json!([{"name": name, "subject": subject, "version": 1}]);
    let responses = [
        (
            "/schemas/ids/1",
            json!({"schema": "\"outer\"", "references": refers("outer", ":.staging:outer")}),
        ),
        (
            "/subjects/%3A.staging%3Aouter/versions/1",
            json!({"schema": record_with("outer", "inner"), "references": refers("inner", "inner")}),
        ),
        (
            "/subjects/%3A.staging%3Ainner/versions/1",
            json!({"schema": record_with("inner", "int")}),
        ),
        (
            "/subjects/inner/versions/1",
            json!({"schema": record_with("inner", "boolean")}),
        ),
    ];
    let registry = serve(responses.map(|(path, it)| (path.to_owned(), it))).await;
    let record = read(&registry, &[0, 0, 0, 0, 1, 0]).await;
    assert_eq!(record["value"], json!({"outer": {"inner": 0}}));
}

#[tokio::test]
async fn each_version_of_a_reference_is_fetched_also_after_a_soft_delete() {
    let proto = |text: &str, references: &[(&str, u32)]| {
        let references = references.iter().map(|(name, version)| {
            json!({"name": format!("{name}.proto"), "subject": name, "version": version})
        });
        let references: Value = references.collect();
        json!({"schemaType": "PROTOBUF", "schema": text, "references": references})
    };
    let root = "import 'b.proto'; import 'm.proto'; message R { optional M m = 1; }";
    let responses = [
        ("/schemas/ids/1", proto(root, &[("b", 1), ("m", 2)])),
        ("/schemas/ids/2", proto(root, &[("b", 1), ("m", 3)])),
        (
            "/subjects/b/versions/1",
            proto("import 'm.proto';", &[("m", 1), ("b", 1)]),
        ),
        ("/subjects/m/versions/1", proto("message M {}", &[])),
        (
            "/subjects/m/versions/2?deleted=true",
            proto("message M { optional int32 new = 1; }", &[]),
        ),
    ];
    let registry = serve(responses.map(|(path, it)| (path.to_owned(), it))).await;
    let record = read(&registry, &[0, 0, 0, 0, 1, 0, 0x0a, 2, 0x08, 7]).await;
    assert_eq!(record["value"], json!({"m": {"new": 7}}));
    assert_eq!(
        read(&registry, &[0, 0, 0, 0, 2, 0]).await["value_error"],
        "the value has the schema id 2, which exists but cannot be used: it references version 3 \
         of m, which does not exist"
    );
}

#[tokio::test]
async fn avro_fetches_only_the_first_reference_with_a_name() {
    let avro = |text: String, references: &[(&str, u32)]| {
        let references = references
            .iter()
            .map(|(name, version)| json!({"name": name, "subject": name, "version": version}));
        json!({"schema": text, "references": references.collect::<Value>()})
    };
    let responses = [
        (
            "/schemas/ids/1",
            avro(record_with("a", "b"), &[("b", 1), ("c", 2)]),
        ),
        (
            "/subjects/b/versions/1",
            avro(record_with("b", "c"), &[("c", 1)]),
        ),
        ("/subjects/c/versions/1", avro(record_with("c", "int"), &[])),
    ];
    let registry = serve(responses.map(|(path, it)| (path.to_owned(), it))).await;
    let record = read(&registry, &[0, 0, 0, 0, 1, 0x0e]).await;
    assert_eq!(record["value"], json!({"a": {"b": {"c": 7}}}));
}

/// Returns schemas that differ from ordinary ones only in `size`.
fn schemas_of(size: usize) -> Vec<(&'static str, String)> {
    let name = "n".repeat(size);
    let list = |item: &dyn Fn(usize) -> String| (1..=20).map(item).collect::<Vec<_>>();
    let types =
        list(&|n| format!(r#"{{"name":"f{n}","type":{{"type":"fixed","name":"T{n}","size":1}}}}"#));
    let messages = list(&|n| format!("message M{n} {{}}")).concat();
    let types = types.join(",");
    vec![
        (
            "AVRO",
            format!(r#"{{"type":"record","name":"{name}.R","fields":[{types}]}}"#),
        ),
        (
            "PROTOBUF",
            format!("syntax = 'proto3'; package {name}; {messages}"),
        ),
    ]
}

#[tokio::test]
async fn a_schema_above_the_limit_is_refused_with_the_limit() {
    let start = async |name: &str, text: &str| {
        let document = json!({"id": 1, "schemaType": name, "schema": text});
        let paths = ["/schemas/ids/1", "/subjects/t/versions"];
        serve(paths.map(|path| (path.to_owned(), document.clone()))).await
    };
    for ((name, small), (_, large)) in schemas_of(10).into_iter().zip(schemas_of(15_000)) {
        let format = SchemaType::named(name).unwrap().format;
        let register = async |registry: &CachedSchemaRegistry, text: &str| {
            registry
                .register(&registration("t", format, text), soon())
                .await
        };
        let registered = register(&start(name, &small).await, &small).await;
        assert_eq!(registered, Ok(SchemaId::Number(1)), "{name}");

        let registry = start(name, &large).await;
        let refused = register(&registry, &large).await;
        assert!(
            matches!(&refused, Err(RegistrationError::Refused(it)) if it.contains(LIMIT)),
            "{name}: {refused:?}"
        );
        let serializer = serializer(&registry, format, 1).await;
        let refused = serialize(&serializer, "{}", RecordHeaders::empty())
            .await
            .unwrap();
        assert!(
            matches!(&refused, Err(SerializeError::SchemaNotFound(it)) if it.reason.as_ref().unwrap().contains(LIMIT)),
            "{name}: {refused:?}"
        );
        let record = read(&registry, b"\0\0\0\0\x017").await;
        assert_eq!(record["value_encoding"], "base64");
        assert!(record["value_error"].as_str().unwrap().contains(LIMIT));
    }
}

#[tokio::test]
async fn readers_keep_no_schema_beyond_the_bytes_of_the_cache() {
    let registry = serve_copies(20, &enum_of(4000)).await;
    let greedy = of(&registry, "greedy");
    let other = of(&registry, "other");
    let of_other = Arc::downgrade(&get(&other, 20).await.unwrap());
    let mut known = KnownSchemas::default();
    let mut all = Vec::new();
    for id in 1..20 {
        let found = get(&greedy, id).await.unwrap();
        all.push(Arc::downgrade(&found));
        known.store(found.id, Ok(found.into())).unwrap();
        known.release();
    }
    // Four of these schemas fit.
    assert_eq!(all.iter().filter(|it| it.strong_count() > 0).count(), 3);
    assert_eq!(of_other.strong_count(), 1);
    let is_missing = |id| {
        let value = [0, 0, 0, 0, id, 0];
        let headers = RecordHeaders::empty();
        let payloads = crate::PayloadWriter {
            format: crate::MessageFormat::new(None, Some(Format::Avro)),
            schemas: &known,
        };
        (payloads.missing_schema(&crate::tests::record(Some(&value), headers))).is_some()
    };
    assert!(is_missing(1) && !is_missing(17));
    // The check has made it a schema in use again.
    for id in 1..10 {
        get(&greedy, id).await.unwrap();
    }
    let record = read_value(
        &known,
        Format::Avro,
        &[0, 0, 0, 0, 17, 0],
        RecordHeaders::empty(),
    );
    assert_eq!(record["value"], "S0");
}

#[tokio::test]
async fn schemas_in_use_leave_capacity_for_other_principals() {
    let registry = serve_copies(3, &enum_of(4000)).await;
    let greedy = of(&registry, "greedy");
    let _in_use = [
        get(&greedy, 1).await.unwrap(),
        get(&greedy, 2).await.unwrap(),
    ];
    let refused = get(&greedy, 3).await;
    assert!(matches!(refused, Err(SchemaError::Unavailable(_))));
    get(&of(&registry, "other"), 3).await.unwrap();
}

#[tokio::test]
async fn waiting_schemas_delay_no_other_principal_and_abandoned_ones_are_not_compiled() {
    let registry = serve_copies(61, "\"string\"").await;
    let greedy = of(&registry, "greedy");
    let other = of(&registry, "other");
    let inner = &registry.inner;
    let principal = greedy.principal.as_ref();
    let compiling = greedy.acquire_worker(0).await;
    tokio::select! {
        biased;
        _ = join_all((1..=60).map(|id| get(&greedy, id))) => panic!("it is not their turn"),
        // One of these also waits in the queue of the first principal.
        found = join_all([60, 61].map(|id| get(&other, id))) => {
            assert!(found.iter().all(Result::is_ok), "{found:?}");
        }
    }
    drop(compiling);
    let _all_have_ended = join_all((0..4).map(|_| inner.loads.acquire(principal))).await;
    assert!((1..60).all(|id| inner.by_id.get(SchemaId::Number(id)).is_none()));
}

#[tokio::test]
async fn only_as_many_schemas_are_fetched_at_once_as_their_texts_have_memory() {
    let config = SchemaRegistryConfig {
        urls: vec!["http://127.0.0.1:1".to_owned()],
        credentials: None,
        certificates: None,
        timeout: Duration::from_secs(60),
        latest_ttl: Duration::from_secs(60),
        cache_bytes: CACHE_BYTES,
        text_bytes: 16 << 20,
        workers: WORKERS,
        required_for_keys: Default::default(),
        required_for_values: Default::default(),
    };
    let registry = CachedSchemaRegistry::start(&config, &prometheus::Registry::new()).unwrap();
    let begin = |principal| of(&registry, principal).begin_load(soon()).now_or_never();
    let loads = ["one", "one", "two", "three"].map(begin);
    assert_eq!(loads.map(|it| it.is_some()), [true, false, true, false]);
}
