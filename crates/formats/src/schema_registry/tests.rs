//! Tests the cache with a schema registry that fails, does not respond, or works again.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use sluice_runtime::Deadline;
use sluice_types::{Format, RecordHeaders};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::time::Instant;

use super::{CachedSchemaRegistry, SchemaError, SchemaRegistryConfig};
use crate::schema::{SchemaId, SchemaRef};
use crate::tests::{CACHE_BYTES, FORBIDDEN, fetch, read_value, serve_paths};

const TTL: Duration = Duration::from_millis(100);
const LONG: Duration = Duration::from_secs(60);

#[derive(Clone, Copy)]
enum Behaviour {
    /// The latest version of every subject has this id.
    Has(u32),
    NoSubject,
    Failing,
    Forbidding,
    Silent,
}

/// A schema registry that behaves as the test requires, and counts its requests.
struct FakeSchemaRegistry {
    behaviour: Mutex<Behaviour>,
    asked: AtomicU64,
}

impl FakeSchemaRegistry {
    async fn start() -> (Arc<Self>, CachedSchemaRegistry) {
        let fake = Arc::new(Self {
            behaviour: Mutex::new(Behaviour::Has(1)),
            asked: AtomicU64::new(0),
        });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let config = SchemaRegistryConfig {
            urls: vec![format!("http://{}", listener.local_addr().unwrap())],
            credentials: None,
            certificates: None,
            timeout: LONG,
            latest_ttl: TTL,
            cache_bytes: CACHE_BYTES,
            text_bytes: 16 * SchemaRegistryConfig::LOAD_BYTES,
            workers: crate::tests::WORKERS,
            required_for_keys: Default::default(),
            required_for_values: Default::default(),
        };
        tokio::spawn(Arc::clone(&fake).serve(listener));
        let schemas = CachedSchemaRegistry::start(&config, &prometheus::Registry::new()).unwrap();
        (fake, schemas)
    }

    async fn serve(self: Arc<Self>, listener: TcpListener) {
        let mut kept = Vec::new();
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(stream.read_u8().await.unwrap());
            }
            let is_subject = head.starts_with(b"GET /subjects/");
            self.asked.fetch_add(is_subject.into(), Ordering::SeqCst);
            let behaviour = *self.behaviour.lock();
            let (status, body) = match behaviour {
                Behaviour::Has(id) => (200, format!(r#"{{"id":{id},"schema":"\"string\""}}"#)),
                Behaviour::NoSubject => (404, r#"{"error_code":40401,"message":""}"#.to_owned()),
                Behaviour::Failing => (500, r#"{"error_code":50001,"message":""}"#.to_owned()),
                Behaviour::Forbidding => (403, FORBIDDEN.to_owned()),
                Behaviour::Silent => {
                    kept.push(stream);
                    continue;
                }
            };
            let length = body.len();
            let response = format!(
                "HTTP/1.1 {status} So\r\ncontent-length: {length}\r\n\
                 connection: close\r\n\r\n{body}"
            );
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    }

    fn set_behaviour(&self, behaviour: Behaviour) {
        *self.behaviour.lock() = behaviour;
    }

    fn asked(&self) -> u64 {
        self.asked.load(Ordering::SeqCst)
    }
}

async fn latest(schemas: &CachedSchemaRegistry) -> Result<u32, SchemaError> {
    let subject = SchemaRef::Latest("notes-value".to_owned());
    let found = schemas.find(&subject, Deadline::after(LONG)).await;
    found.map(|found| found.id.to_string().parse().unwrap())
}

/// Requests the latest version until it is `expected`. Until then, it must be `before`.
async fn wait_for_latest(
    schemas: &CachedSchemaRegistry,
    before: &Result<u32, SchemaError>,
    expected: &Result<u32, SchemaError>,
) {
    let becoming = async {
        loop {
            let found = latest(schemas).await;
            if found == *expected {
                return;
            }
            assert_eq!(found, *before);
            tokio::time::sleep(TTL / 10).await;
        }
    };
    tokio::time::timeout(LONG, becoming).await.unwrap();
}

/// Requests the latest version, which must be `1` each time, until the schema registry has received
/// `asked` requests.
async fn check_still_latest(fake: &FakeSchemaRegistry, schemas: &CachedSchemaRegistry, asked: u64) {
    let going = async {
        while fake.asked() < asked {
            assert_eq!(latest(schemas).await, Ok(1));
            tokio::time::sleep(TTL / 10).await;
        }
    };
    tokio::time::timeout(LONG, going).await.unwrap();
}

#[tokio::test]
async fn the_last_known_version_is_used_while_the_registry_fails() {
    let (fake, schemas) = FakeSchemaRegistry::start().await;
    assert_eq!(latest(&schemas).await, Ok(1));
    fake.set_behaviour(Behaviour::Failing);
    let began = Instant::now();
    check_still_latest(&fake, &schemas, 5).await;
    // Not every call sends a request.
    assert!(began.elapsed() >= TTL * 3, "{:?}", began.elapsed());
    fake.set_behaviour(Behaviour::Has(2));
    wait_for_latest(&schemas, &Ok(1), &Ok(2)).await;
}

#[tokio::test]
async fn a_deleted_subject_is_not_served_from_the_cache() {
    let (fake, schemas) = FakeSchemaRegistry::start().await;
    let gone = Err(SchemaError::NotFound);
    assert_eq!(latest(&schemas).await, Ok(1));
    fake.set_behaviour(Behaviour::NoSubject);
    wait_for_latest(&schemas, &Ok(1), &gone).await;
    // It is not used later either.
    fake.set_behaviour(Behaviour::Failing);
    let unknown = latest(&schemas).await;
    assert!(
        matches!(unknown, Err(SchemaError::Unavailable(_))),
        "{unknown:?}"
    );
    // This is also noticed after the schema registry has failed.
    fake.set_behaviour(Behaviour::Has(1));
    assert_eq!(latest(&schemas).await, Ok(1));
    fake.set_behaviour(Behaviour::Failing);
    let asked = fake.asked();
    check_still_latest(&fake, &schemas, asked + 2).await;
    fake.set_behaviour(Behaviour::NoSubject);
    wait_for_latest(&schemas, &Ok(1), &gone).await;
}

#[tokio::test]
async fn an_unresponsive_registry_does_not_delay_known_schemas() {
    let (fake, schemas) = FakeSchemaRegistry::start().await;
    assert_eq!(latest(&schemas).await, Ok(1));
    fake.set_behaviour(Behaviour::Silent);
    // Some time must be left for the actual request.
    let deadline = Deadline::after(TTL * 100);
    while fake.asked() < 2 {
        let subject = SchemaRef::Latest("notes-value".to_owned());
        let found = schemas.find(&subject, deadline).await.unwrap();
        assert_eq!(found.id.to_string(), "1");
    }
    assert!(deadline.remaining() > Duration::ZERO);

    let (fake, schemas) = FakeSchemaRegistry::start().await;
    assert_eq!(latest(&schemas).await, Ok(1));
    fake.set_behaviour(Behaviour::Failing);
    check_still_latest(&fake, &schemas, 2).await;
    fake.set_behaviour(Behaviour::Silent);
    let began = Instant::now();
    check_still_latest(&fake, &schemas, 5).await;
    // This is much less than the timeout of the schema registry, and than half of a deadline.
    assert!(began.elapsed() < LONG / 3, "{:?}", began.elapsed());
}

#[tokio::test]
async fn a_forbidden_id_is_base64_while_other_schemas_can_be_read() {
    let document = r#"{"id":1,"schema":"\"string\""}"#;
    // A node that has just started knows no id, and must find one.
    for has_read_before in [true, false] {
        let mut paths = vec![("/schemas/ids/1", document), ("/schemas/ids/9", FORBIDDEN)];
        if !has_read_before {
            paths.extend([
                ("/subjects", r#"["a"]"#),
                ("/subjects/a/versions/latest", document),
            ]);
        }
        let paths = paths
            .into_iter()
            .map(|(path, body)| (path.to_owned(), body.to_owned()));
        let registry = serve_paths(paths.collect(), CACHE_BYTES).await;
        let headers = RecordHeaders::empty();
        if has_read_before {
            fetch(&registry, &[0, 0, 0, 0, 1, 0], headers).await;
        }
        let value = [0, 0, 0, 0, 9, 0];
        let (_, schemas) = fetch(&registry, &value, headers).await;
        let record = read_value(&schemas, Format::Avro, &value, headers);
        assert_eq!(record["value_encoding"], "base64");
        let reason = record["value_error"].as_str().unwrap();
        assert!(
            reason.contains("id 9") && reason.contains("403"),
            "{reason}"
        );
    }
}

#[tokio::test]
async fn a_registry_that_forbids_every_id_is_unavailable() {
    let (fake, schemas) = FakeSchemaRegistry::start().await;
    assert_eq!(latest(&schemas).await, Ok(1));
    fake.set_behaviour(Behaviour::Forbidding);
    let found = schemas
        .by_id(SchemaId::Number(2), Deadline::after(LONG))
        .await;
    let error = found.unwrap_err();
    assert!(
        matches!(&error, SchemaError::Unavailable(it) if it.contains("403")),
        "{error}"
    );
}
