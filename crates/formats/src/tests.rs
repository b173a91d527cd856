//! Tests all formats together: with records that real serializers have written, with a format that
//! fails on purpose, and by writing back what was read.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use proptest::prelude::*;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use sluice_runtime::Deadline;
use sluice_runtime::work::{Allowance, Stop};
use sluice_types::{Format, Offset, ProtobufJson, RecordHeaders, RecordRef};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use crate::schema::{
    Codec, Document, Part, Reason, Schema, SchemaType, encode_guarded, parse_guarded,
};
use crate::*;

const LONG: Duration = Duration::from_secs(60);
/// A registry of these tests sends this body with the status 403.
pub(crate) const FORBIDDEN: &str = r#"{"error_code":403,"message":"Forbidden"}"#;
pub(crate) const CACHE_BYTES: u64 = 64 << 20;
pub(crate) const WORKERS: WorkerConfig = WorkerConfig {
    args: &["--exact", "tests::worker_process", "--ignored"],
    count: 2,
    memory_bytes: 32 << 20,
    cpu_seconds: 60,
};

#[test]
#[ignore = "is the worker process of the other tests"]
fn worker_process() {
    let Err(_test_has_ended) = run_worker();
}

/// Returns a record with this value as a client gets it.
fn read(
    schemas: &KnownSchemas,
    format: Format,
    value: Option<&[u8]>,
    headers: &RecordHeaders,
    headers_format: HeadersFormat,
) -> Vec<u8> {
    let mut out = Vec::new();
    let format = MessageFormat::new(None, Some(format));
    let payloads = PayloadWriter { format, schemas };
    write_record(&mut out, &record(value, headers), payloads, headers_format);
    out
}

pub(crate) fn read_value(
    schemas: &KnownSchemas,
    format: Format,
    value: &[u8],
    headers: &RecordHeaders,
) -> Value {
    let json = read(schemas, format, Some(value), headers, HeadersFormat::Object);
    serde_json::from_slice(&json).unwrap()
}

pub(crate) fn record<'a>(value: Option<&'a [u8]>, headers: &'a RecordHeaders) -> RecordRef<'a> {
    RecordRef {
        topic: "t",
        partition: 0,
        offset: Offset::ZERO,
        timestamp: 1,
        key: None,
        value,
        headers,
    }
}

/// Starts a schema registry that has these documents. Apicurio cannot be used, because it has no
/// GUIDs.
async fn serve(documents: &[Value]) -> CachedSchemaRegistry {
    let mut by_path = HashMap::new();
    for it in documents {
        let subject = it["subject"].as_str().unwrap().replace('/', "%2F");
        for path in [
            format!("/schemas/ids/{}", it["id"]),
            format!("/schemas/guids/{}", it["guid"].as_str().unwrap_or("-")),
            format!("/subjects/{subject}/versions/{}", it["version"]),
        ] {
            by_path.insert(path, it.to_string());
        }
    }
    serve_paths(by_path, CACHE_BYTES).await
}

/// Starts a schema registry that has these responses, for any method.
pub(crate) async fn serve_paths(
    by_path: HashMap<String, String>,
    cache_bytes: u64,
) -> CachedSchemaRegistry {
    serve_with(by_path, cache_bytes, WORKERS).await
}

pub(crate) async fn serve_with(
    by_path: HashMap<String, String>,
    cache_bytes: u64,
    workers: WorkerConfig,
) -> CachedSchemaRegistry {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let config = SchemaRegistryConfig {
        urls: vec![format!("http://{}", listener.local_addr().unwrap())],
        credentials: None,
        certificates: None,
        timeout: LONG,
        latest_ttl: LONG,
        cache_bytes,
        text_bytes: 16 * SchemaRegistryConfig::LOAD_BYTES,
        workers,
        required_for_keys: Default::default(),
        required_for_values: Default::default(),
    };
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                head.push(stream.read_u8().await.unwrap().into());
            }
            let length = head
                .lines()
                .find_map(|it| it.strip_prefix("content-length: "));
            let mut sent = vec![0; length.map_or(0, |it| it.parse().unwrap())];
            stream.read_exact(&mut sent).await.unwrap();
            let path = head.split(' ').nth(1).unwrap();
            let not_deleted = || by_path.get(path.strip_suffix("?deleted=true")?);
            let (status, body) = match by_path.get(path).or_else(not_deleted) {
                Some(body) if body == FORBIDDEN => (403, FORBIDDEN),
                Some(body) => (200, body.as_str()),
                None => (404, r#"{"error_code":40403}"#),
            };
            let response = format!("HTTP/1.1 {status} So\r\nconnection: close\r\n\r\n{body}");
            let _ = stream.write_all(response.as_bytes()).await;
        }
    });
    CachedSchemaRegistry::start(&config, &prometheus::Registry::new()).unwrap()
}

/// Returns the serializer for values with the schema of this id.
pub(crate) async fn serializer(
    registry: &CachedSchemaRegistry,
    format: Format,
    id: u32,
) -> Serializer {
    let choice = SchemaChoice {
        schema: Some(SchemaRef::Id(SchemaId::Number(id))),
        message_type: None,
    };
    let topic = "t".parse().unwrap();
    let key = (None, &choice);
    let pair = Serializer::pair(
        &topic,
        key,
        (format, &choice),
        Some(registry),
        Deadline::after(LONG),
    );
    pair.await.unwrap().1
}

/// Converts a value as a producer does.
pub(crate) async fn serialize(
    serializer: &Serializer,
    json: &str,
    headers: &RecordHeaders,
) -> Result<Result<Vec<u8>, SerializeError>, Error> {
    let json = json.as_bytes();
    let limit = 1 << 20;
    if !serializer.needs_worker(json, headers, limit) {
        return Ok(serializer
            .serialize(json, false, headers, limit)
            .map(|it| it.to_vec()));
    }
    let results =
        serializer.serialize_in_worker([(json, headers)].into_iter(), limit, Deadline::after(LONG));
    Ok(results.await?.remove(0))
}

/// Fetches the schema of a value, as a session does.
pub(crate) async fn fetch(
    registry: &CachedSchemaRegistry,
    value: &[u8],
    headers: &RecordHeaders,
) -> (SchemaId, KnownSchemas) {
    let mut schemas = KnownSchemas::default();
    let payloads = PayloadWriter {
        format: MessageFormat::new(None, Some(Format::Auto)),
        schemas: &schemas,
    };
    let id = payloads.missing_schema(&record(Some(value), headers));
    let id = id.unwrap();
    let found = registry.by_id(id, Deadline::after(LONG)).await;
    schemas.store(id, found.map(Into::into)).unwrap();
    (id, schemas)
}

#[tokio::test]
async fn the_records_of_real_serializers_are_read_and_written() {
    let corpus: Value = serde_json::from_str(include_str!("../tests/corpus.json")).unwrap();
    let bytes_of = |it: &Value| {
        STANDARD
            .decode(it["value_base64"].as_str().unwrap())
            .unwrap()
    };
    let cases = corpus["cases"].as_array().unwrap();
    assert_eq!(cases.len(), 15);
    for case in cases {
        let name = case["name"].as_str().unwrap();
        let expected = &case["expected"];
        let documents = case["registry"].as_array().unwrap();
        let registry = serve(documents).await;
        let document = documents.last().unwrap();
        let schema_type = SchemaType::named(document["schemaType"].as_str().unwrap()).unwrap();
        let value = bytes_of(case);
        let mut headers = RecordHeaders::default();
        for header in case["headers"].as_array().unwrap() {
            let key = header["key"].as_str().unwrap();
            headers.push(key.as_bytes(), Some(&bytes_of(header)));
        }

        let (id, schemas) = fetch(&registry, &value, &headers).await;
        let got = read_value(&schemas, schema_type.format, &value, &headers);
        assert_eq!(&got["value"], expected, "{name}: {got}");
        let got = read_value(&schemas, Format::Auto, &value, &headers);
        assert_eq!(&got["value"], expected, "{name}");
        let named = &got["value_schema"];
        assert_eq!(named["format"], schema_type.name, "{name}");
        assert_eq!(named["message_type"], case["message"], "{name}");
        let ids = (&named["id"], &named["guid"]);
        assert_eq!(ids, (&document["id"], &document["guid"]), "{name}");

        let choice = SchemaChoice {
            schema: Some(SchemaRef::Id(id)),
            message_type: case["message"].as_str().map(str::to_owned),
        };
        let topic = "t".parse().unwrap();
        let key = (None, &choice);
        let chosen = (schema_type.format, &choice);
        let deadline = Deadline::after(LONG);
        let pair = Serializer::pair(&topic, key, chosen, Some(&registry), deadline);
        let (_, serializer) = pair.await.unwrap();
        let write = async |json: &Value, headers| {
            serialize(&serializer, &json.to_string(), headers)
                .await
                .unwrap()
        };
        for headers in [&headers, RecordHeaders::empty()] {
            let written = write(expected, headers).await.unwrap();
            let got = read_value(&schemas, Format::Auto, &written, headers);
            assert_eq!(&got["value"], expected, "{name}");
        }
        // The others differ in the order of members or map entries, or in their framing.
        let is_canonical = !name.starts_with("json-")
            && ![
                "well-known-types",
                "text-with-builtin-imports",
                "after-map-not-counted",
                "apicurio-protobuf",
            ]
            .contains(&name);
        if is_canonical {
            assert_eq!(write(expected, &headers).await.unwrap(), value, "{name}");
        }
        for refused in case["refused"].as_array().into_iter().flatten() {
            let refused = write(refused, &headers).await;
            assert!(matches!(
                refused,
                Err(SerializeError::SchemaMismatch { .. })
            ));
        }
        let other = [(&b"__value_schema_id"[..], Some(&[0, 0, 0, 9, 9][..]))];
        let other = other.into_iter().collect();
        let refused = write(expected, &other).await;
        assert!(matches!(refused, Err(SerializeError::Invalid(_))), "{name}");
    }
}

#[tokio::test]
async fn what_cannot_be_decoded_says_why() {
    let document = |id, schema_type, schema: &str| json!({"subject": "s", "id": id, "schemaType": schema_type, "schema": schema});
    let registry = serve(&[
        document(1, "XML", "<a/>"),
        document(2, "PROTOBUF", "message {"),
        document(3, "AVRO", &" ".repeat(3 << 20)),
        document(4, "PROTOBUF", "message A {}"),
        document(5, "JSON", "{}"),
    ])
    .await;
    let cases: [(&[u8], _, _); 7] = [
        (
            &[0, 0, 0, 0, 1],
            Format::Auto,
            "exists but cannot be used: its type is XML",
        ),
        (
            &[0, 0, 0, 0, 2],
            Format::Auto,
            "exists but cannot be used: it cannot be compiled as Protobuf",
        ),
        (&[0, 0, 0, 0, 3], Format::Auto, "more than 2097152 bytes"),
        (
            &[0, 0, 0, 0, 4, 2, 2],
            Format::Auto,
            "names no message type",
        ),
        (&[0, 0, 0, 0, 4, 0], Format::Avro, "its type is PROTOBUF"),
        (&[0, 0, 0, 0, 5, b'{'], Format::Auto, "is not JSON"),
        (&[1; 17], Format::Auto, "does not have the schema"),
    ];
    for (value, format, reason) in cases {
        let (_, schemas) = fetch(&registry, value, RecordHeaders::empty()).await;
        let got = read_value(&schemas, format, value, RecordHeaders::empty());
        assert_eq!(got["value"], STANDARD.encode(value));
        assert_eq!(got["value_encoding"], "base64");
        let told = got["value_error"].as_str().unwrap();
        assert!(told.contains(reason), "{told}");
    }
}

#[tokio::test]
async fn the_node_asks_for_the_memory_of_a_tree_before_it_builds_it() {
    let document = |id, schema_type, schema: &str| json!({"subject": "s", "id": id, "schemaType": schema_type, "schema": schema});
    let avro = r#"{"type": "record", "name": "A", "fields": [{"name": "a", "type": {"type": "array", "items": "A"}}]}"#;
    let proto = r#"syntax = "proto3"; message A { repeated A a = 1; }"#;
    let documents = [document(1, "AVRO", avro), document(2, "PROTOBUF", proto)];
    let registry = serve(&documents).await;
    let headers = RecordHeaders::empty();
    let json = json!({"a": vec![json!({"a": []}); 15_000]}).to_string();
    for (id, format) in (1..).zip([Format::Avro, Format::Protobuf]) {
        let serializer = serializer(&registry, format, id).await;
        let write = || serializer.serialize(json.as_bytes(), false, headers, 1 << 20);
        let mut allowance = Allowance::POOLED;
        let Err(Stop::Bytes(needed @ 9_000_000..18_000_000)) = allowance.run(write) else {
            panic!("{format:?} has not asked");
        };
        allowance.set_reserved(needed);
        let written = allowance.run(write).unwrap().unwrap();

        let (_, schemas) = fetch(&registry, &written, headers).await;
        allowance.set_reserved(0);
        let read = allowance.run(|| read_value(&schemas, format, &written, headers));
        let has_tree = format == Format::Protobuf;
        assert_eq!(matches!(read, Err(Stop::Bytes(_))), has_tree);
    }
}

#[derive(Debug)]
struct Failing;

impl Codec for Failing {
    fn decode(
        &self,
        _: JsonDialect,
        out: &mut Vec<u8>,
        _: &[u8],
        _: ProtobufJson,
    ) -> Result<(), Reason> {
        out.extend_from_slice(b"{\"half");
        panic!("on purpose");
    }

    fn encode(
        &self,
        _: JsonDialect,
        _: &mut Vec<u8>,
        _: &[u8],
        _: usize,
    ) -> Result<(), SchemaMismatch> {
        panic!("on purpose");
    }
}

#[test]
fn a_format_that_panics_ends_nothing() {
    let parsed = parse_guarded(|_| panic!("on purpose"), &[]);
    assert_eq!(parsed.unwrap_err(), "the parser has failed");

    let registered = Arc::new(RegisteredSchema {
        id: SchemaId::Number(1),
        guid: None,
        schema_type: &crate::avro::AVRO,
        writable: Ok(()),
        source: None,
        schema: Ok(Box::new(Failing)),
        fingerprint: 0,
        subjects: Default::default(),
        used_at: tokio::time::Instant::now().into(),
    });
    let mut schemas = KnownSchemas::default();
    let headers = RecordHeaders::empty();
    let stored = schemas.store(registered.id, Ok(Arc::clone(&registered).into()));
    stored.unwrap();
    let got = read_value(&schemas, Format::Avro, &[0, 0, 0, 0, 1], headers);
    assert_eq!(got["value"], "AAAAAAE=");
    assert_eq!(got["value_error"], "the value has made the decoder fail");

    let refused =
        encode_guarded(|| Failing.encode(JsonDialect::Sluice, &mut Vec::new(), b"1", 100));
    assert_eq!(
        refused.unwrap_err().to_string(),
        "it has made the encoder fail"
    );
}

/// Returns the documents of a schema. Each has a name, a text, and the positions of its references.
/// Its version is its position.
pub(crate) fn documents(all: &[(&str, impl ToString, &[usize])]) -> Vec<Document> {
    let all = (0..)
        .zip(all)
        .map(|(version, (name, text, references))| Document {
            name: (*name).to_owned(),
            version,
            text: text.to_string(),
            references: references.to_vec(),
        });
    all.collect()
}

/// Encodes JSON with a type of a schema. The error is the text of the mismatch.
pub(crate) fn encode(
    schema: &dyn Schema,
    name: Option<&str>,
    json: &str,
) -> Result<Vec<u8>, String> {
    let mut out = Vec::new();
    let codec = schema.find_type(name)?;
    let json = json.as_bytes();
    let encoded = codec
        .encode(JsonDialect::Sluice, &mut out, json, 1 << 20)
        .map(|()| out);
    encoded.map_err(|it| codec.explain(json).unwrap_or(it).to_string())
}

fn any_bytes() -> impl Strategy<Value = Option<Vec<u8>>> {
    let text = "\\PC{0,8}|[0-9]{1,3}|\\[1, \"a\"\\]".prop_map(String::into_bytes);
    prop::option::of(prop_oneof![text, prop::collection::vec(any::<u8>(), 0..20)])
}

proptest! {
    #[test]
    fn what_is_returned_is_written_back_to_the_same_bytes(
        value in any_bytes(),
        given in prop::collection::vec(("\\PC{0,2}", any_bytes()), 0..6),
        format in prop::sample::select(&[Format::String, Format::Json, Format::Binary][..]),
        is_list: bool,
    ) {
        // The documented exception: JSON loses the white space around it.
        let trimmed = value.as_deref().map(<[u8]>::trim_ascii);
        prop_assume!(format != Format::Json || trimmed == value.as_deref());
        let headers = given.iter().map(|(name, value)| (name.as_bytes(), value.as_deref()));
        let headers: RecordHeaders = headers.collect();
        let shape = if is_list { HeadersFormat::List } else { HeadersFormat::Object };
        let json = read(&KnownSchemas::default(), format, value.as_deref(), &headers, shape);
        let members: HashMap<&str, Option<&RawValue>> = serde_json::from_slice(&json).unwrap();
        let member = |name| Some((*members.get(name)?)?.get().as_bytes());

        let copied = read_headers(member("headers"), member("binary_headers"), member("all_headers"));
        prop_assert_eq!(&copied.unwrap(), &headers);
        let serializer = Serializer::without_schema(Part::VALUE, format).unwrap();
        let is_base64 = member("value_encoding").is_some();
        let copied = member("value").map(|text| serializer.serialize(text, is_base64, &headers, 100));
        prop_assert_eq!(copied.map(|bytes| bytes.unwrap().to_vec()), value);
    }
}
