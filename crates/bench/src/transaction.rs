//! Measures the loop that reads, transforms and writes exactly once, over HTTP and with
//! librdkafka's own transactions. Each loop has its own group, and copies the same input.

use std::time::Duration;

use clap::Args;
use futures::executor::block_on;
use futures::future::join_all;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::producer::{FutureProducer, FutureRecord, Producer};
use rdkafka::{ClientConfig, Message};
use serde::{Deserialize, Serialize};
use serde_json::json;
use serde_json::value::RawValue;
use sluice_tests::{Error, TestKafka, TestNode, unique};
use tokio::time::Instant;

use crate::common::{
    KeepAliveConnection, NativeProcess, NativeSettings, NativeTask, Summary, Table,
};

/// Measures reading and writing in transactions, compared with librdkafka's transactional loop
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The duration of each case for each side in each round, in seconds
    #[arg(long, env = "BENCH_SECONDS", default_value_t = 5.0)]
    seconds: f64,
    /// The number of rounds. In each round, both sides of each case are measured once
    #[arg(long, env = "BENCH_ROUNDS", default_value_t = 3)]
    rounds: u32,
}

/// The number of loops, and of records in each transaction.
const CASES: [(usize, usize); 3] = [(1, 500), (16, 1), (1, 1)];
/// A loop that has copied all of them ends early.
const INPUT_RECORDS: u64 = 500_000;
const VALUE_BYTES: usize = 100;
/// The transactions of each loop before the measurement, which connect and create producers.
const WARM_UP: usize = 20;
const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct CopyTask {
    bootstrap: String,
    input: String,
    output: String,
    loops: usize,
    records: usize,
    seconds: f64,
}

impl CopyTask {
    /// Repeats a transaction, which returns its number of records. Returns the records per second.
    async fn measure(&self, mut copy: impl AsyncFnMut() -> usize) -> f64 {
        let mut left = INPUT_RECORDS as usize;
        for _ in 0..WARM_UP {
            left -= copy().await;
        }
        let start = Instant::now();
        let before = left;
        while left >= self.records && start.elapsed().as_secs_f64() < self.seconds {
            left -= copy().await;
        }
        (before - left) as f64 / start.elapsed().as_secs_f64()
    }

    /// Runs each loop on a thread, and returns the records per second of all.
    pub(crate) fn copy_natively(&self) -> f64 {
        std::thread::scope(|scope| {
            let threads = (0..self.loops).map(|_| scope.spawn(|| self.native_loop()));
            let threads: Vec<_> = threads.collect();
            threads
                .into_iter()
                .map(|it| it.join().expect("a loop ends"))
                .sum()
        })
    }

    fn native_loop(&self) -> f64 {
        let mut config = NativeSettings::Tuned.config(&self.bootstrap, &unique("group"));
        let consumer: BaseConsumer = config
            .set("isolation.level", "read_committed")
            .create()
            .expect("valid");
        consumer
            .subscribe(&[&self.input])
            .expect("the topic exists");
        // With librdkafka's defaults, each transaction would wait for these timers.
        let producer: FutureProducer = ClientConfig::new()
            .set("bootstrap.servers", &self.bootstrap)
            .set("transactional.id", unique("native"))
            .set("linger.ms", "0")
            .set("retry.backoff.ms", "5")
            .create()
            .expect("valid");
        producer.init_transactions(TIMEOUT).expect("Kafka responds");
        block_on(self.measure(async || {
            let mut deliveries = Vec::with_capacity(self.records);
            while deliveries.len() < self.records {
                // A poll also returns after a rebalance, without a record.
                let record = (0..3).find_map(|_| consumer.poll(TIMEOUT));
                let record = record.expect("there is input").expect("no error");
                if deliveries.is_empty() {
                    producer.begin_transaction().expect("none is open");
                }
                let copy = FutureRecord::<(), _>::to(&self.output)
                    .payload(record.payload().unwrap_or_default());
                deliveries.push(producer.send_result(copy).expect("there is capacity"));
            }
            let positions = consumer.position().expect("assigned");
            let group = consumer.group_metadata();
            let sent = producer.send_offsets_to_transaction(
                &positions,
                &group.expect("a member"),
                TIMEOUT,
            );
            sent.expect("Kafka responds");
            join_all(deliveries).await;
            // Otherwise, rdkafka's commit could wait 100 ms for a report that is being released.
            while producer.flush(Duration::ZERO).is_err() {
                std::thread::yield_now();
            }
            producer
                .commit_transaction(TIMEOUT)
                .expect("Kafka responds");
            self.records
        }))
    }

    async fn http_loop(&self, node: &TestNode) -> f64 {
        #[derive(Deserialize)]
        struct Polled<'a> {
            cursor: String,
            #[serde(borrow)]
            records: Vec<Input<'a>>,
        }
        #[derive(Deserialize)]
        struct Input<'a> {
            #[serde(borrow)]
            value: &'a RawValue,
        }
        let client = node.client();
        let spec = json!({"group_id": unique("group"), "topics": [self.input], "auto_offset_reset": "earliest"});
        let session = client.subscribe(spec).await.expect(200);
        let id = session.str_field("consumer_id");
        let [consume, transaction] =
            ["consume", "transaction"].map(|it| format!("/api/consumers/{id}/{it}"));
        let mut connection = KeepAliveConnection::open(&client).await;
        let mut cursor = session.str_field("cursor").to_owned();
        let rate = self.measure(async || {
            let poll = json!({"after": cursor, "max_records": self.records}).to_string();
            let polled: Polled =
                serde_json::from_slice(connection.post(&consume, &poll).await).expect("JSON");
            let copy =
                |input: &Input| format!(r#"{{"topic":"{}","value":{}}}"#, self.output, input.value);
            let records: Vec<_> = polled.records.iter().map(copy).collect();
            cursor = polled.cursor;
            let body = format!(
                r#"{{"cursor":"{cursor}","records":[{}]}}"#,
                records.join(",")
            );
            let response = connection.post(&transaction, &body).await;
            assert!(response.starts_with(br#"{"outcome":"written""#));
            records.len()
        });
        let rate = rate.await;
        client.delete(id).await.expect(204);
        rate
    }
}

pub(crate) async fn run(kafka: &TestKafka, options: Options) -> Result<(), Error> {
    let input = unique("input");
    let output = unique("output");
    kafka.create_topic(&input, 1).await?;
    kafka.create_topic(&output, 1).await?;
    kafka.fill(&input, INPUT_RECORDS, VALUE_BYTES).await?;
    let node = TestNode::builder().kafka(kafka).start().await;
    let mut table = Table::new([
        "loops x records",
        "librdkafka, records/s",
        "Sluice, records/s",
        "ratio",
    ]);
    for (loops, records) in CASES {
        let task = CopyTask {
            bootstrap: kafka.bootstrap().to_owned(),
            input: input.clone(),
            output: output.clone(),
            loops,
            records,
            seconds: options.seconds,
        };
        let mut rounds = Vec::new();
        for _ in 0..options.rounds {
            let mut native = NativeProcess::start(&NativeTask::Copy(task.clone()));
            let native: f64 = native.read_result().await;
            let sluice = join_all((0..loops).map(|_| task.http_loop(&node))).await;
            rounds.push((native, sluice.iter().sum::<f64>()));
        }
        table.row([
            format!("{loops} x {records}"),
            format!(
                "{:.0}",
                Summary::of(rounds.iter().map(|(native, _)| *native))
            ),
            format!(
                "{:.0}",
                Summary::of(rounds.iter().map(|(_, sluice)| *sluice))
            ),
            Summary::of(rounds.iter().map(|(native, sluice)| sluice / native)).to_string(),
        ]);
    }
    let Options { seconds, rounds } = options;
    println!(
        "values of {VALUE_BYTES} B, {rounds} rounds of {seconds} s per case and side\n\n{table}"
    );
    kafka.delete_topic(&input).await?;
    kafka.delete_topic(&output).await
}
