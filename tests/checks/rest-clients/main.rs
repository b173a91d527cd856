//! Uses the crate kafka-http. `tests/checks/check-rest-clients` describes input and output.

use kafka_http::KafkaHttpClient;
use kafka_http::error::Error;
use kafka_http::types::*;
use serde_json::json;

async fn step(client: &KafkaHttpClient, topic: &str, value: String) -> Result<(), Error> {
    let records = vec![ProduceRecord { value }];
    client.produce_to_topic(topic, &ProduceParams { records }).await?;
    let records = client.poll().await?;
    // The values are printed before they are committed.
    println!("{}", json!({"read": records.iter().map(|it| &it.value).collect::<Vec<_>>()}));
    let next = |it: &Record| PartitionOffset {
        topic: it.topic.clone(),
        partition: it.partition,
        offset: it.offset + 1,
    };
    let partitions = records.iter().map(next).collect();
    client.commit(&PartitionOffsetCommitParams { partitions }).await?;
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let arguments: Vec<String> = std::env::args().collect();
    let mut client = KafkaHttpClient::new(&arguments[1]);
    let topic = &arguments[2];
    let settings = CreateConsumerParams {
        name: "one".to_owned(),
        format: "json".to_owned(),
        auto_offset_reset: "earliest".to_owned(),
    };
    // The second time, it goes on after a 409.
    for _ in 0..2 {
        client.try_create_consumer(topic, &settings).await?;
        let topics = vec![topic.clone()];
        client.subscribe(topic, &SubscribeParams { topics }).await?;
    }
    for value in std::io::stdin().lines().map_while(Result::ok) {
        let error = step(&client, topic, value).await.err();
        println!("{}", json!({"error": error.map(|it| format!("{it:?}"))}));
    }
    Ok(())
}
