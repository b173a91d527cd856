//! Prints the records of the topic `orders`, and ends when none has come for ten seconds.

use std::env;
use std::time::Duration;

use sluice_consumer::{Consumer, Error, OffsetReset};

#[tokio::main]
async fn main() -> Result<(), Error> {
    let brokers = env::args().nth(1).unwrap_or("localhost:9092".to_owned());
    let consumer = Consumer::builder()
        .bootstrap_servers(brokers)
        .group_id("billing")
        .topics(["orders"])
        .auto_offset_reset(OffsetReset::Earliest)
        .build()
        .await?;
    loop {
        let records = consumer.poll(Duration::from_secs(10)).await?;
        if records.is_empty() {
            return consumer.close().await;
        }
        for record in &records {
            println!("{}[{}] {}", record.topic, record.partition, record.offset);
        }
        consumer.commit().await?;
    }
}
