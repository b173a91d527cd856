//! Generates random requests. Some are almost valid, others are such as no client would send.

use std::fmt::Write;

use proptest::prelude::*;
use proptest::sample::{Index, select};
use serde_json::{Map, Value, json};

/// The names of fields in the bodies, queries and headers of the API.
const FIELDS: [&str; 34] = [
    "group_id",
    "topics",
    "auto_offset_reset",
    "session_timeout_ms",
    "auto_commit",
    "auto_commit_interval_ms",
    "isolation_level",
    "key_format",
    "value_format",
    "assignment_strategy",
    "client_id",
    "consumer_id",
    "timeout_ms",
    "timeout",
    "message",
    "max_messages",
    "max_records",
    "max_bytes_total",
    "headers_format",
    "after",
    "offsets",
    "cursor",
    "topic",
    "partition",
    "offset",
    "timestamp",
    "limit",
    "records",
    "headers",
    "key",
    "value",
    "0",
    "1",
    "2147483648",
];

/// Values that are valid for some field.
const KNOWN_VALUES: [&str; 12] = [
    "earliest",
    "latest",
    "none",
    "string",
    "json",
    "avro",
    "range",
    "roundrobin",
    "read_committed",
    "list",
    "subscribe",
    "..",
];

/// A randomly generated HTTP request. The session id and the topic are not known yet when it
/// is generated.
#[derive(Debug, Clone)]
pub(crate) struct RandomRequest {
    method: String,
    path: String,
    query: String,
    headers: Vec<(&'static str, String)>,
    body: Vec<u8>,
}

/// The placeholders for the session id and the topic name.
const ID_PLACEHOLDER: &str = "<id>";
const TOPIC_PLACEHOLDER: &str = "<topic>";

fn number() -> impl Strategy<Value = Value> {
    prop_oneof![
        (-2_i64..12).prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        any::<f64>().prop_map(Value::from),
        select(vec![i64::MAX, i64::MIN, 1 << 31, 300_001, 1 << 53]).prop_map(Value::from),
    ]
}

fn text() -> impl Strategy<Value = String> {
    prop_oneof![
        3 => select(&KNOWN_VALUES[..]).prop_map(str::to_owned),
        3 => Just(TOPIC_PLACEHOLDER.to_owned()),
        1 => Just(ID_PLACEHOLDER.to_owned()),
        2 => any::<String>(),
        1 => "[a-zA-Z0-9._-]{1,70}",
    ]
}

fn value() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        number(),
        text().prop_map(Value::from),
    ];
    leaf.prop_recursive(4, 24, 4, |inner| {
        let name = prop_oneof![select(&FIELDS[..]).prop_map(str::to_owned), text()];
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
            prop::collection::vec((name, inner), 0..5)
                .prop_map(|members| Value::Object(Map::from_iter(members))),
        ]
    })
}

/// Generates a valid body of some request and changes some of its fields. Most of these bodies pass
/// the first check.
fn almost_valid_body() -> impl Strategy<Value = Value> {
    let right = select(vec![
        json!({"group_id": "fuzz", "topics": [TOPIC_PLACEHOLDER], "session_timeout_ms": 1000}),
        json!({"timeout_ms": 5, "max_records": 3}),
        json!({"offsets": {TOPIC_PLACEHOLDER: {"0": 3}}}),
        json!({"topic": TOPIC_PLACEHOLDER, "partition": 0, "offset": 2}),
        json!({"topic": TOPIC_PLACEHOLDER, "timestamp": 1}),
        json!({"topics": {TOPIC_PLACEHOLDER: [0]}}),
        json!({"topic": TOPIC_PLACEHOLDER, "group_id": "fuzz", "max_messages": 2, "timeout": 0.01}),
        json!({"topic": TOPIC_PLACEHOLDER, "message": {"n": 1}, "key": "k"}),
        json!({"records": [{"key": "k", "value": {"n": 1}, "headers": {"a": "b"}}]}),
        json!({"records": [{"value": null, "partition": 7}, {"key": 1, "timestamp": 5}]}),
        json!({}),
    ]);
    let changes = prop::collection::vec((select(&FIELDS[..]), value()), 0..3);
    (right, changes).prop_map(|(mut body, changes)| {
        for (name, value) in changes {
            body[name] = value;
        }
        body
    })
}

fn body() -> impl Strategy<Value = Vec<u8>> {
    let json = |value: Value| value.to_string().into_bytes();
    let cut = (almost_valid_body(), any::<Index>()).prop_map(move |(value, at)| {
        let whole = json(value);
        let length = at.index(whole.len() + 1);
        whole[..length].to_vec()
    });
    prop_oneof![
        6 => almost_valid_body().prop_map(json),
        2 => value().prop_map(json),
        1 => cut,
        1 => prop::collection::vec(any::<u8>(), 0..200),
    ]
}

/// Encodes a text for use in a path or a query.
fn escaped(text: &str) -> String {
    text.bytes().fold(String::new(), |mut all, byte| {
        let _ = match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'.' | b'_' | b'-' => {
                write!(all, "{}", char::from(byte))
            }
            _ => write!(all, "%{byte:02x}"),
        };
        all
    })
}

fn path() -> impl Strategy<Value = String> {
    let id = prop_oneof![
        6 => Just(ID_PLACEHOLDER.to_owned()),
        1 => any::<String>().prop_map(|id| escaped(&id)),
        1 => "[!-~&&[^ ]]{0,80}",
    ];
    let session = (
        id,
        select(vec![
            "",
            "/consume",
            "/commit",
            "/seek",
            "/position",
            "/assignment",
        ]),
    )
        .prop_map(|(id, verb)| format!("/api/consumers/{id}{verb}"));
    let fixed = select(vec![
        "/api/consumers/subscribe",
        "/livez",
        "/readyz",
        "/openapi.json",
        "/docs/",
        "*",
    ]);
    let writing = select(vec![
        "/api/topics/<topic>/produce",
        "/api/topics/<topic>/produce?value.format=string&compression=zstd",
        "/api/topics/<topic>/produce?async=true&key.format=binary",
        "/api/topics/nowhere/produce",
        "/consume",
        "/produce",
        "/messages/<topic>",
        "/messages/<topic>?limit=3",
        "/topics",
        "/health",
        "/",
        "/api/produce/status/req_0",
    ]);
    prop_oneof![
        8 => session,
        4 => writing.prop_map(str::to_owned),
        3 => fixed.prop_map(str::to_owned),
        1 => "/[!-~&&[^ ?#]]{0,60}",
    ]
}

fn header() -> impl Strategy<Value = (&'static str, String)> {
    let visible = "[ -~]{0,60}";
    prop_oneof![
        select(vec![
            "application/json",
            "text/plain",
            "application/json;charset=x"
        ])
        .prop_map(|kind| ("content-type", kind.to_owned())),
        select(vec!["*/*", "text/html", "application/json;q=0.1"])
            .prop_map(|kind| ("accept", kind.to_owned())),
        select(vec!["gzip", "br;q=1, zstd;q=0.5", "identity;q=0", "*"])
            .prop_map(|kind| ("accept-encoding", kind.to_owned())),
        visible.prop_map(|text| ("x-request-id", text)),
        visible.prop_map(|text| ("traceparent", text)),
        visible.prop_map(|text| ("accept-encoding", text)),
        visible.prop_map(|text| ("content-type", text)),
        visible.prop_map(|text| ("authorization", text)),
    ]
}

/// Generates a random request.
pub(crate) fn random_request() -> impl Strategy<Value = RandomRequest> {
    let method = prop_oneof![
        8 => Just("POST".to_owned()),
        3 => Just("GET".to_owned()),
        2 => Just("PUT".to_owned()),
        1 => "[A-Z]{1,9}",
    ];
    let query = prop_oneof![
        5 => Just(String::new()),
        1 => any::<String>().prop_map(|text| format!("?{}", escaped(&text))),
        1 => "[?][!-~&&[^ #]]{0,40}",
    ];
    // Short enough that a poll or a join does not wait, and sometimes invalid.
    let timeout = prop_oneof![
        6 => (1_u32..60).prop_map(|time| time.to_string()),
        1 => "[ -~]{0,20}".prop_filter("a poll must not last", |text| text.trim().len() > 5
            || text.trim().parse::<u64>().is_err()),
    ];
    let headers = prop::collection::vec(header(), 0..4);
    (method, path(), query, headers, timeout, body()).prop_map(
        |(method, path, query, mut headers, timeout, body)| {
            headers.push(("x-request-timeout-ms", timeout));
            RandomRequest {
                method,
                path,
                query,
                headers,
                body,
            }
        },
    )
}

impl RandomRequest {
    /// Returns the request as bytes, for this session and topic.
    pub(crate) fn to_bytes(&self, id: &str, topic: &str) -> Vec<u8> {
        let body = String::from_utf8_lossy(&self.body);
        let body = if body.contains(['\u{fffd}']) {
            self.body.clone()
        } else {
            body.replace(TOPIC_PLACEHOLDER, topic)
                .replace(ID_PLACEHOLDER, id)
                .into_bytes()
        };
        // Without the session, the other requests would test nothing.
        let path = match self.method.as_str() {
            "DELETE" => self.path.replace(ID_PLACEHOLDER, "nobody"),
            _ => self.path.replace(ID_PLACEHOLDER, id),
        }
        .replace(TOPIC_PLACEHOLDER, topic);
        let mut head = format!(
            "{} {path}{} HTTP/1.1\r\nhost: localhost\r\n",
            self.method, self.query
        );
        for (name, value) in &self.headers {
            let _ = write!(head, "{name}: {value}\r\n");
        }
        let _ = write!(head, "content-length: {}\r\n\r\n", body.len());
        [head.into_bytes(), body].concat()
    }
}
