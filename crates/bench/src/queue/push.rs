//! Measures push, compared with HTTP workers that do no work, and with the limit of its concurrency.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde_json::json;
use sluice_tests::kafka::TestRecord;
use sluice_tests::{
    EndpointResponse, Error, TestEndpoint, TestKafka, TestNode, TestQueue, eventually, unique,
};
use tokio::time::sleep;

use super::Options;
use super::http_workers::{HttpWorkers, WARM_UP, queue_settings};
use crate::common::{Summary, Table, turns};

const KEYS: u64 = 10_000;
const MAX_CONCURRENCY: usize = 1_000;
const SLOW_RESPONSE: Duration = Duration::from_millis(100);

#[derive(Clone, Copy)]
enum Side {
    /// The number of workers, and whether they acknowledge with their next request.
    Workers(usize, bool),
    Push(usize),
    /// One partition in key order, and 100 ms for each message.
    OrderedPush,
    OrderedWorkers,
}

/// An endpoint that counts its requests.
struct CountingEndpoint {
    endpoint: TestEndpoint,
    requests: Arc<AtomicU64>,
}

impl CountingEndpoint {
    fn start(delay: Duration) -> Self {
        let requests = Arc::<AtomicU64>::default();
        let counted = Arc::clone(&requests);
        let endpoint = TestEndpoint::start_without_history(move |_| {
            counted.fetch_add(1, Ordering::Relaxed);
            EndpointResponse {
                delay,
                ..200.into()
            }
        });
        Self { endpoint, requests }
    }

    /// Pushes a new queue, and returns the messages per second.
    async fn measure(
        &self,
        node: &TestNode,
        (topic, is_ordered): (&str, bool),
        concurrency: usize,
        options: &Options,
    ) -> f64 {
        let count = || self.requests.load(Ordering::Relaxed);
        let queue = TestQueue::new(&node.client(), &[topic]);
        let earlier = count();
        let mut settings = queue_settings(is_ordered);
        settings["push"] =
            json!({"url": self.endpoint.url(), "concurrency": concurrency, "secret": "bench"});
        queue.configure(settings).await.expect(200);
        eventually(Duration::from_secs(60), "push begins", async || {
            count() > earlier
        })
        .await;
        sleep(WARM_UP).await;
        let before = count();
        sleep(Duration::from_secs(options.seconds)).await;
        let after = count();
        assert!(
            after - earlier < options.messages,
            "the queue is empty: see --messages"
        );
        queue.delete().await.expect(204);
        (after - before) as f64 / options.seconds as f64
    }
}

pub(super) async fn run(kafka: &TestKafka, topic: &str, options: &Options) -> Result<(), Error> {
    let one_partition = unique("push");
    kafka.create_topic(&one_partition, 1).await?;
    for first in (0..options.messages).step_by(KEYS as usize) {
        let record = |key: u64| TestRecord::value(format!("{first:100}")).key(key.to_string());
        kafka.produce(&one_partition, (0..KEYS).map(record)).await?;
    }
    let [quick, slow] = [Duration::ZERO, SLOW_RESPONSE].map(CountingEndpoint::start);
    let urls = [&quick, &slow].map(|it| it.endpoint.url());
    let secrets = tempfile::tempdir().expect("a folder can be created");
    let secret = format!(
        "urls = {urls:?}\nsigning_keys = ['whsec_{}']",
        "A".repeat(32)
    );
    std::fs::write(secrets.path().join("bench.toml"), secret).expect("the folder can be written");
    let builder = || {
        TestNode::builder()
            .kafka(kafka)
            // With less than 4 GiB, push has no memory for 1,000 requests.
            .env("SLUICE_LIMITS__MEMORY_BYTES", "16GiB")
            .env("SLUICE_PUSH__ALLOWED_URLS", urls.join(","))
            .env("SLUICE_PUSH__SECRETS_DIR", secrets.path().display())
    };
    let node = builder().start().await;
    let base = match &options.base {
        Some(program) => Some(builder().binary(program).start().await),
        None => None,
    };
    let measure = async |node: &TestNode, side| {
        let workers = HttpWorkers {
            node,
            topic,
            work: Duration::ZERO,
            seconds: options.seconds,
            is_ordered: false,
        };
        let ordered = HttpWorkers {
            topic: &one_partition,
            work: SLOW_RESPONSE,
            is_ordered: true,
            ..workers
        };
        match side {
            Side::Workers(count, in_one) => workers.run(count, in_one).await,
            Side::Push(count) => quick.measure(node, (topic, false), count, options).await,
            Side::OrderedWorkers => ordered.run(MAX_CONCURRENCY, true).await,
            Side::OrderedPush => {
                slow.measure(node, (&one_partition, true), MAX_CONCURRENCY, options)
                    .await
            }
        }
    };

    let mut sides = Vec::new();
    for clients in options.clients.iter().copied() {
        sides.extend([Side::Workers(clients, false), Side::Workers(clients, true)]);
        sides.extend((clients <= MAX_CONCURRENCY).then_some(Side::Push(clients)));
    }
    sides.extend([Side::OrderedPush, Side::OrderedWorkers]);
    let mut rates = vec![Vec::new(); sides.len()];
    let mut ratios = rates.clone();
    for (_, index) in turns(options.rounds, sides.len()) {
        let rate = measure(&node, sides[index]).await;
        rates[index].push(rate);
        if let (Some(base), Side::Workers(..) | Side::Push(_)) = (&base, sides[index]) {
            ratios[index].push(rate / measure(base, sides[index]).await);
        }
    }

    let rates = Vec::from_iter(rates.into_iter().map(Summary::of));
    let best = |is_chosen: fn(&Side) -> bool| {
        let chosen = sides.iter().zip(&rates).filter(|(side, _)| is_chosen(side));
        chosen.map(|(_, rate)| rate.median).fold(0.0, f64::max)
    };
    let mut table = Table::new(["side", "at a time", "messages/s", "x base"]);
    for ((side, rate), ratios) in sides.iter().zip(&rates).zip(ratios) {
        let (name, count) = match *side {
            Side::Workers(count, false) => ("workers, receive and ack", count),
            Side::Workers(count, true) => ("workers, ack with receive", count),
            Side::Push(count) => ("push", count),
            Side::OrderedPush => ("push, key order, 100 ms", MAX_CONCURRENCY),
            Side::OrderedWorkers => ("workers, key order, 100 ms", MAX_CONCURRENCY),
        };
        let ratio = (!ratios.is_empty()).then(|| format!("{:.2}", Summary::of(ratios)));
        table.row([
            name.to_owned(),
            count.to_string(),
            format!("{rate:.0}"),
            ratio.unwrap_or_default(),
        ]);
    }
    let push = best(|side| matches!(side, Side::Push(_)));
    let limit = MAX_CONCURRENCY as f64 / SLOW_RESPONSE.as_secs_f64();
    println!(
        "{table}\npush: {:.2} x the best workers; in key order: push {:.2} and workers {:.2} of {limit:.0} messages/s (aim 0.9)",
        push / best(|side| matches!(side, Side::Workers(..))),
        best(|side| matches!(side, Side::OrderedPush)) / limit,
        best(|side| matches!(side, Side::OrderedWorkers)) / limit,
    );
    Ok(())
}
