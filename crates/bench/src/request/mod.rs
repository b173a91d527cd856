//! Measures request and reply, beside Spring's `ReplyingKafkaTemplate`. See
//! `docs/internals/benchmarks.md`.

mod spring;

use std::time::Duration;

use clap::Args;
use futures::future::join_all;
use rdkafka::Message;
use rdkafka::consumer::{Consumer, StreamConsumer};
use rdkafka::producer::{FutureProducer, FutureRecord};
use sluice_tests::{ApiClient, Error, TestKafka, TestNode, eventually, unique};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::common::{KeepAliveConnection, Summary, Table, millis};
use spring::SpringClient;

/// The value of each request and each reply.
const VALUE: &str = r#"{"order":"order-8412","customer":"customer-77","items":[{"sku":"kettle-0042","count":2}],"total":12.5}"#;
/// The requests with which the JVMs compile their code.
const WARM_UP_REQUESTS: usize = 3_000;
/// How many of the waiting requests are sent at a time.
const BATCH: usize = 200;

/// Measures the round trip of a request beside Spring's, and the memory of waiting requests (Maven)
#[derive(Debug, Args)]
pub(crate) struct Options {
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// The requests of each side in a round
    #[arg(long, default_value_t = 500)]
    requests: usize,
    /// How many requests wait at the same time
    #[arg(long, default_value_t = 10_000)]
    waiting: usize,
}

/// A topic for requests, and one for their replies.
struct Topics {
    requests: String,
    replies: String,
}

impl Topics {
    async fn create(kafka: &TestKafka) -> Result<Self, Error> {
        let requests = unique("requests");
        let replies = unique("replies");
        kafka.create_topic(&requests, 3).await?;
        kafka.create_topic(&replies, 3).await?;
        Ok(Self { requests, replies })
    }

    fn path(&self) -> String {
        let Self { requests, replies } = self;
        format!("/api/topics/{requests}/request?reply_topic={replies}&timeout_ms=300000")
    }

    /// Replies to each request with its value and headers, until the result is dropped.
    fn start_backend(&self, kafka: &TestKafka) -> JoinSet<()> {
        let mut config = kafka.client_config();
        config.set("group.id", &self.requests);
        config.set("auto.offset.reset", "earliest");
        let consumer: StreamConsumer = config.create().expect("it is valid");
        let subscribed = consumer.subscribe(&[self.requests.as_str()]);
        subscribed.expect("the name is valid");
        let mut config = kafka.client_config();
        config.set("linger.ms", "0");
        let producer: FutureProducer = config.create().expect("it is valid");
        let topic = self.replies.clone();
        let mut backend = JoinSet::new();
        backend.spawn(async move {
            loop {
                let request = consumer.recv().await.expect("Kafka runs");
                let headers = request.headers().expect("it has some").detach();
                let reply = FutureRecord::<str, str>::to(&topic).payload(VALUE);
                let queued = producer.send_result(reply.headers(headers));
                assert!(queued.is_ok(), "the producer has capacity");
            }
        });
        backend
    }
}

fn body() -> String {
    format!("{{\"value\":{VALUE}}}")
}

/// Sends one request after another, and returns their median duration in milliseconds.
async fn median_ms(client: &ApiClient, topics: &Topics, requests: usize, has_keys: bool) -> f64 {
    let mut connection = KeepAliveConnection::open(client).await;
    let path = topics.path();
    let body = body();
    let mut durations = Vec::with_capacity(requests);
    for _ in 0..requests {
        connection.set_idempotency_key(has_keys.then(|| fastrand::u64(..)));
        let began = Instant::now();
        connection.post(&path, &body).await;
        durations.push(millis(began.elapsed()));
    }
    Summary::of(durations).median
}

/// Lets this many requests wait, and then starts their backend. Returns the node's memory while they
/// wait, in MB, and the seconds until all have their replies.
async fn let_wait(kafka: &TestKafka, node: &TestNode, count: usize) -> Result<(f64, f64), Error> {
    let topics = Topics::create(kafka).await?;
    let client = node.client();
    let mut requests = JoinSet::new();
    while requests.len() < count {
        let batch = 0..BATCH.min(count - requests.len());
        for mut connection in join_all(batch.map(|_| KeepAliveConnection::open(&client))).await {
            let path = topics.path();
            requests.spawn(async move {
                connection.post(&path, &body()).await;
            });
        }
        let sent = requests.len() as i64;
        eventually(
            Duration::from_secs(60),
            "the requests are stored",
            async || {
                let ends = kafka.end_offsets(&topics.requests).await;
                ends.is_ok_and(|ends| ends.values().sum::<i64>() == sent)
            },
        )
        .await;
    }
    let megabytes = node.rss_bytes() as f64 / 1e6;
    let began = Instant::now();
    let _backend = topics.start_backend(kafka);
    requests.join_all().await;
    Ok((megabytes, began.elapsed().as_secs_f64()))
}

pub(crate) async fn run(kafka: &TestKafka, options: Options) -> Result<(), Error> {
    let node = TestNode::builder().kafka(kafka);
    let node = node.env("SLUICE_LIMITS__MEMORY_BYTES", 1_u64 << 30);
    let node = node.env("SLUICE_LIMITS__STREAMS_PER_NODE", options.waiting + 10);
    let node = node.try_start().await?;
    let client = node.client();
    // Each side has its own topics, so that neither reads the replies of the other.
    let of_sluice = Topics::create(kafka).await?;
    let of_spring = Topics::create(kafka).await?;
    let backends = [&of_sluice, &of_spring].map(|topics| topics.start_backend(kafka));
    let mut spring = SpringClient::start(kafka, &of_spring).await?;
    spring.median_ms(WARM_UP_REQUESTS).await;
    median_ms(&client, &of_sluice, options.requests, false).await;
    let mut plain = Vec::new();
    let mut with_key = Vec::new();
    let mut with_spring = Vec::new();
    for _ in 0..options.rounds {
        plain.push(median_ms(&client, &of_sluice, options.requests, false).await);
        with_key.push(median_ms(&client, &of_sluice, options.requests, true).await);
        with_spring.push(spring.median_ms(options.requests).await);
    }
    drop(spring);
    drop(backends);
    let waiting = options.waiting;
    let (megabytes, seconds) = let_wait(kafka, &node, waiting).await?;

    let mut table = Table::new(["case", "Sluice", "Spring"]);
    table.row([
        "one request, p50 ms".to_owned(),
        format!("{:.1}", Summary::of(plain)),
        format!("{:.1}", Summary::of(with_spring)),
    ]);
    let mut of_sluice_alone = |case: String, figure: String| {
        table.row([case, figure, String::new()]);
    };
    of_sluice_alone(
        "one request with an idempotency key, p50 ms".to_owned(),
        format!("{:.1}", Summary::of(with_key)),
    );
    of_sluice_alone(
        format!("{waiting} requests wait, the node's memory in MB"),
        format!("{megabytes:.0}"),
    );
    of_sluice_alone(
        "their backend starts, seconds until the last reply".to_owned(),
        format!("{seconds:.1}"),
    );
    println!("{table}");
    Ok(())
}
