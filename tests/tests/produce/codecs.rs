//! Tests compression, as the broker stores it on disk.

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::TestNode;

use crate::access::kafka_acls;
use crate::produce::{create_topic, read_all};

#[tokio::test]
async fn each_codec_is_what_the_broker_stores_and_what_readers_understand() {
    // This test reads the broker's disk, and the Kafka of most tests can be an external one.
    let kafka = kafka_acls::kafka().await;
    let node = TestNode::builder().kafka(kafka).start().await;
    let client = node.client();
    // These records can be compressed. A batch that would not get smaller is sent uncompressed.
    let records: Vec<Value> = (0..50)
        .map(|n| json!({"value": format!("{n} {}", "sluice ".repeat(100))}))
        .collect();
    for codec in ["none", "gzip", "snappy", "lz4", "zstd"] {
        let topic = create_topic(kafka, 1).await;
        let query = [("compression", codec)];
        let response = client
            .produce(&topic, &query, json!({"records": records}))
            .await;
        assert_eq!(crate::produce::entries(&response.expect(200)).len(), 50);
        let stored = kafka.codecs(&topic, 0).unwrap();
        assert!(!stored.is_empty());
        assert!(
            stored.iter().all(|stored| *stored == codec),
            "{codec}: {stored:?}"
        );
        for (record, sent) in read_all(kafka, &topic).await.iter().zip(&records) {
            assert_eq!(record.text(), sent["value"].to_string());
        }
    }
    let default = create_topic(kafka, 1).await;
    let body = json!({"records": records});
    client.produce(&default, &[], body).await.expect(200);
    assert!(
        kafka
            .codecs(&default, 0)
            .unwrap()
            .iter()
            .all(|codec| *codec == "none")
    );

    let node = TestNode::builder().kafka(kafka);
    let node = node.env("SLUICE_KAFKA__PRODUCER__COMPRESSION_TYPE", "lz4");
    let node = node.start().await;
    let value = "a".repeat(1_000);
    let topic = create_topic(kafka, 1).await;
    let one_record = json!({"records": [{"value": value}]});
    let with_topic = json!({"topic": topic, "value": value});
    let produce = format!("/api/topics/{topic}/produce");
    for (path, body, codec) in [
        (&*produce, &one_record, "lz4"),
        (&format!("{produce}?compression=none"), &one_record, "none"),
        (&format!("/api/topics/{topic}/ingest"), &one_record, "lz4"),
        (&format!("/topics/{topic}"), &one_record, "lz4"),
        ("/produce", &with_topic, "lz4"),
        (
            "/api/transactions",
            &json!({"records": [with_topic]}),
            "lz4",
        ),
    ] {
        let before = kafka.codecs(&topic, 0).unwrap().len();
        node.client()
            .call(Method::POST, path, body)
            .await
            .expect(200);
        assert_eq!(kafka.codecs(&topic, 0).unwrap()[before], codec, "{path}");
    }
}
