//! Measures how many sessions per second can be created and deleted on three nodes, compared with
//! librdkafka consumers. See `docs/internals/benchmarks.md`.

use std::time::Duration;

use clap::Args;
use futures::{StreamExt, stream};
use rdkafka::consumer::Consumer;
use serde_json::json;
use sluice_tests::{Error, TestKafka, TestNode, unique};
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use crate::common::{
    DirectCluster, NativeSettings, Summary, Table, millis, percentile, subscribe_consumer, turns,
};

/// Measures how many sessions per second can be created and deleted on three nodes
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The number of sessions of each side in each round, when they run one after another
    #[arg(long, env = "BENCH_SESSIONS", default_value_t = 100)]
    sessions: usize,
    /// The number of concurrent sessions in the second part, which has four times as many sessions
    #[arg(long, default_value_t = 16)]
    at_once: usize,
    /// The number of rounds. In each round, both sides are measured once
    #[arg(long, env = "BENCH_ROUNDS", default_value_t = 3)]
    rounds: usize,
}

/// The durations of the subscribe and the delete of a session.
#[derive(Debug, Clone, Copy)]
struct SessionTimes {
    subscribe: Duration,
    delete: Duration,
}

/// The results of one side.
#[derive(Debug, Default)]
struct SideResults {
    sessions: Vec<SessionTimes>,
    /// The number of sessions per second that were created and deleted, for each round.
    rates: Vec<f64>,
}

/// Subscribes a session in its own group and deletes it. Each request goes to the next node.
async fn measure_sluice(cluster: &DirectCluster, topic: &str, number: usize) -> SessionTimes {
    let client = |turn: usize| &cluster.clients()[(number + turn) % cluster.clients().len()];
    let spec = json!({
        "group_id": unique("group"), "topics": [topic], "auto_offset_reset": "earliest",
    });
    let began = Instant::now();
    let session = client(0).subscribe(spec).await.expect(200);
    let begin = began.elapsed();
    assert_ne!(
        session["assignment"],
        json!({}),
        "the session has partitions"
    );
    client(1)
        .delete(session.str_field("consumer_id"))
        .await
        .expect(204);
    let end = began.elapsed() - begin;
    SessionTimes {
        subscribe: begin,
        delete: end,
    }
}

/// Joins a new group with a native consumer and leaves it.
async fn measure_native(kafka: &TestKafka, topic: &str) -> SessionTimes {
    let config = NativeSettings::Tuned.config(kafka.bootstrap(), &unique("native"));
    let topic = topic.to_owned();
    let lived = spawn_blocking(move || {
        let began = Instant::now();
        let consumer = subscribe_consumer(&config, &topic);
        while consumer.context().assigned_at().is_none() {
            let _ = consumer.poll(Duration::from_millis(100));
        }
        let begin = began.elapsed();
        // Dropping the consumer leaves the group.
        drop(consumer);
        let end = began.elapsed() - begin;
        SessionTimes {
            subscribe: begin,
            delete: end,
        }
    });
    lived.await.expect("a consumer joins and leaves")
}

fn add_rows(table: &mut Table, at_once: usize, sides: [SideResults; 2]) {
    let native_rates = sides[0].rates.clone();
    for (name, side) in ["librdkafka, Sluice's settings", "Sluice"]
        .into_iter()
        .zip(sides)
    {
        let shares = |part: fn(&SessionTimes) -> Duration| {
            let mut times: Vec<f64> = side.sessions.iter().map(|l| millis(part(l))).collect();
            times.sort_by(f64::total_cmp);
            [0.5, 0.99].map(|share| format!("{:.1}", percentile(&times, share)))
        };
        let [begin, begin_99] = shares(|life| life.subscribe);
        let [end, end_99] = shares(|life| life.delete);
        let ratios = side.rates.iter().zip(&native_rates);
        let ratios = Summary::of(ratios.map(|(own, native)| own / native));
        table.row([
            name.to_owned(),
            at_once.to_string(),
            format!("{:.0}", Summary::of(side.rates.clone())),
            format!("{ratios:.2}"),
            begin,
            begin_99,
            end,
            end_99,
        ]);
    }
}

pub(crate) async fn run(kafka: &TestKafka, options: Options) -> Result<(), Error> {
    let cluster = DirectCluster::start(3, TestNode::builder().kafka(kafka)).await?;
    let topic = unique("subscribe");
    kafka.create_topic(&topic, 1).await?;
    let mut table = Table::new([
        "side",
        "concurrent",
        "sessions/s",
        "x librdkafka",
        "subscribe p50 ms",
        "p99",
        "delete p50 ms",
        "p99",
    ]);
    for (at_once, sessions) in [
        (1, options.sessions),
        (options.at_once, 4 * options.sessions),
    ] {
        let mut sides: [SideResults; 2] = Default::default();
        for (round, index) in turns(options.rounds, sides.len()) {
            eprintln!("round {}: {at_once} concurrent, side {index}", round + 1);
            let began = Instant::now();
            let lives = stream::iter(0..sessions).map(async |number| match index {
                0 => measure_native(kafka, &topic).await,
                _ => measure_sluice(&cluster, &topic, number).await,
            });
            let lives: Vec<SessionTimes> = lives.buffer_unordered(at_once).collect().await;
            let rate = lives.len() as f64 / began.elapsed().as_secs_f64();
            sides[index].rates.push(rate);
            sides[index].sessions.extend(lives);
        }
        add_rows(&mut table, at_once, sides);
    }
    println!("{} rounds: median (min-max)\n", options.rounds);
    println!("{table}");
    Ok(())
}
