//! Tests the headers, the body and the signatures of a pushed message.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::hmac;
use serde_json::json;
use sluice_tests::kafka::TestRecord;
use sluice_tests::{PushedRequest, TestNode, TestQueue, TestSchemaRegistry, eventually, unique};

use super::{Setup, TOKEN, accepting, assert_headers};
use crate::queues::{DEADLINE, letter_topic, wait_for_description, wait_for_letters};

fn is_signed_with(request: &PushedRequest, key: u8) -> bool {
    let [id, time] = ["webhook-id", "webhook-timestamp"].map(|it| request.header(it).unwrap());
    let signed = [format!("{id}.{time}.").as_bytes(), &request.body].concat();
    let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &[key; 32]), &signed);
    let mut signatures = request.header("webhook-signature").unwrap().split(' ');
    signatures.any(|it| it == format!("v1,{}", STANDARD.encode(signature)))
}

#[tokio::test]
async fn messages_arrive_as_signed_cloud_events_and_cannot_set_other_headers() {
    let setup = Setup::start(TestNode::builder(), accepting()).await;
    let trace = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    let plain = TestRecord::value("{\"n\": 1}")
        .key("é 1")
        .timestamp(5)
        .header("traceparent", trace);
    let hostile = [
        "authorization",
        "host",
        "webhook-signature",
        "ce_id",
        "content-type",
    ];
    let hostile = hostile.iter().fold(TestRecord::value("text"), |it, name| {
        it.header(name, "a\r\nb: c")
    });
    let own = [
        ("specversion", "1.0"),
        ("id", "7"),
        ("source", "/shop"),
        ("type", "paid"),
        ("kafkaoffset", "9"),
        ("datacontenttype", "text/xml"),
    ];
    // This would fit alone, but must not replace the other attributes.
    let event = TestRecord::value("<a/>").header("ce_note", [b'n'; 2_990]);
    let event = own.iter().fold(event, |it, (name, value)| {
        it.header(&format!("ce_{name}"), *value)
    });
    let structured = TestRecord::value("{}")
        .key("k")
        .header("content-type", "application/cloudevents+json");
    let large = TestRecord::value(vec![255; 500_000]).key([255]);
    let records = [
        plain,
        hostile,
        event,
        structured,
        large,
        TestRecord::tombstone(),
        TestRecord::value("[1]")
            .header("content-type", "")
            .header("raw", "first")
            .header("raw", [255])
            .header("text", "/w=="),
    ];
    setup.topic.produce(records).await;
    setup.configure(5, json!({"secret": "billing"})).await;

    let requests = setup.wait_for_requests(200, 7).await;
    let with_body = |start: &[u8]| {
        requests
            .iter()
            .find(|it| it.body.starts_with(start))
            .unwrap()
    };
    for request in &requests {
        assert!(is_signed_with(request, 1), "{}", request.head);
        assert_headers(
            request,
            &[("authorization", &format!("Bearer {TOKEN}")), ("b", "")],
        );
        assert!(
            setup
                .endpoint
                .url()
                .contains(request.header("host").unwrap())
        );
    }
    let plain = with_body(b"{\"n\": 1}");
    assert_headers(
        plain,
        &[
            ("content-type", "application/json"),
            ("ce-specversion", "1.0"),
            ("ce-id", plain.header("webhook-id").unwrap()),
            ("ce-time", "1970-01-01T00:00:00.005000Z"),
            ("ce-kafkatopic", setup.topic.name()),
            ("ce-kafkaoffset", "0"),
            ("ce-kafkakey", "%C3%A9%201"),
            (
                "ce-kafkaheaders",
                &format!("{{%22traceparent%22:%22{trace}%22}}"),
            ),
            ("ce-deliverycount", "1"),
            ("traceparent", trace),
        ],
    );
    assert_headers(
        with_body(b"text"),
        &[("content-type", "text/plain; charset=utf-8")],
    );
    let all_headers = concat!(
        r#"[{"key":"content-type","value":""},{"key":"raw","value":"first"},"#,
        r#"{"key":"raw","value":"/w==","value_encoding":"base64"},{"key":"text","value":"/w=="}]"#,
    );
    assert_headers(
        with_body(b"[1]"),
        &[
            ("content-type", "application/json"),
            (
                "ce-kafkaheaders",
                "{%22content-type%22:%22%22,%22raw%22:%22/w==%22,%22text%22:%22/w==%22}",
            ),
            ("ce-kafkabinaryheaders", "[%22raw%22]"),
            ("ce-kafkaallheaders", &all_headers.replace('"', "%22")),
            ("ce-kafkaheadersomitted", "true"),
        ],
    );
    assert_headers(
        with_body(b"<a/>"),
        &[
            ("content-type", "text/xml"),
            ("ce-id", "7"),
            ("ce-source", "/shop"),
            ("ce-type", "paid"),
            ("ce-time", ""),
            ("ce-datacontenttype", ""),
            ("ce-kafkaoffset", "2"),
        ],
    );
    assert_headers(
        with_body(b"{}"),
        &[
            ("content-type", "application/cloudevents+json"),
            ("ce-id", ""),
            ("ce-kafkakey", "k"),
            ("ce-kafkaoffset", "3"),
            ("ce-deliverycount", "1"),
        ],
    );
    for request in &requests {
        assert_eq!(
            request.header("ce-kafkatombstone").is_some(),
            request.body.is_empty()
        );
    }
    assert_headers(
        with_body(&[255]),
        &[
            ("content-type", "application/octet-stream"),
            ("ce-kafkakey", "/w=="),
            ("ce-kafkakeyencoding", "base64"),
        ],
    );
    wait_for_description(&setup.queue, "depth", 0).await;

    let replay = json!({"from": "earliest", "until": "latest", "key": "é 1", "id": "again"});
    setup.queue.post("replay", replay).await.expect(200);
    let replayed = setup.wait_for_requests(200, requests.len() + 1).await;
    let replayed = replayed.last().unwrap();
    assert_eq!(replayed.header("ce-kafkareplay"), Some("again"));
    assert_ne!(replayed.header("webhook-id"), plain.header("webhook-id"));

    setup.write_secret(&[1, 2]);
    eventually(DEADLINE, "both keys sign", async || {
        setup.write("more", 1).await;
        let requests = setup.endpoint.requests();
        requests
            .iter()
            .any(|(it, _)| is_signed_with(it, 1) && is_signed_with(it, 2))
    })
    .await;
}

#[tokio::test]
async fn only_named_headers_can_make_a_request_large() {
    let setup = Setup::start(TestNode::builder(), accepting()).await;
    let trace = "\tat a.b(C.java:1)\n".repeat(500);
    let failed = || {
        TestRecord::value("failed")
            .header("trace", trace.as_str())
            .header("id", "7")
    };
    let many = (0..200).fold(TestRecord::value("many").key([1; 1_000]), |it, number| {
        it.header(&format!("h{number}"), [1, 255, b'"'])
    });
    setup
        .topic
        .produce([failed().key([b'k'; 9_000]), many])
        .await;
    setup.configure(5, json!({})).await;
    for request in setup.wait_for_requests(200, 2).await {
        assert!(request.head.len() < 5_000, "{}", request.head);
        assert_headers(
            &request,
            &[
                ("ce-kafkaheadersomitted", "true"),
                ("ce-kafkakeyomitted", "true"),
            ],
        );
        if request.body == b"failed" {
            assert_headers(&request, &[("ce-kafkaheaders", "{%22id%22:%227%22}")]);
        }
    }

    let other = TestQueue::new(setup.topic.client(), &[setup.topic.name()]);
    let named = setup.configuration(5, json!({"headers": ["trace"]}));
    other.configure(named).await.expect(200);
    for request in &setup.wait_for_requests(200, 4).await[2..] {
        let headers = request.header("ce-kafkaheaders").unwrap_or("");
        assert_eq!(headers.len() > trace.len(), request.body == b"failed");
        assert!(!headers.contains("%22id%22") && !request.head.contains("headersomitted"));
    }
}

#[tokio::test]
async fn avro_is_sent_as_json_and_what_cannot_be_sent_is_a_dead_letter() {
    let registry = TestSchemaRegistry::shared().await;
    let node = TestNode::builder().env("SLUICE_SCHEMA_REGISTRY__URL", registry.url());
    let setup = Setup::start(node, accepting()).await;
    let id = registry
        .register(&unique("push"), &json!({"type": "array", "items": "int"}))
        .await;
    let avro = || TestRecord::value([&[0], &id.to_be_bytes()[..], &[2, 14, 0]].concat());
    let records = [
        avro(),
        TestRecord::value("no avro"),
        avro().header("h", vec![b'h'; 70_000]),
    ];
    setup.topic.produce(records).await;
    setup
        .configure(5, json!({"value_format": "avro", "headers": ["h"]}))
        .await;
    let request = &setup.wait_for_requests(200, 1).await[0];
    assert_eq!(request.body, b"[7]");
    assert_headers(
        request,
        &[
            ("content-type", "application/json"),
            ("webhook-signature", ""),
        ],
    );
    wait_for_letters(&setup.topic, &letter_topic(&setup.queue), 2).await;
    assert_eq!(setup.endpoint.requests().len(), 1);
}
