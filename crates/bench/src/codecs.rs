//! Measures how much each codec shrinks orders in JSON, and how much CPU time the node needs.

use clap::Args;
use fastrand::Rng;
use serde_json::{Value, json};
use sluice_tests::cpu_time::CpuTime;
use sluice_tests::{Error, TestKafka, TestNode, unique};

use crate::common::{KeepAliveConnection, Summary, Table, turns};

/// The codecs by their names in Kafka. The ratios refer to the first.
const CODECS: [&str; 5] = ["none", "gzip", "snappy", "lz4", "zstd"];
const REQUESTS: usize = 2_000;
const RECORDS_PER_REQUEST: usize = 100;

/// Measures the compression ratio and the CPU time of each codec, on orders in JSON
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The number of rounds. In each round, every codec is measured once
    #[arg(long, env = "BENCH_ROUNDS", default_value_t = 3)]
    rounds: usize,
}

/// The average cost of a record in one round.
#[derive(Debug, Clone, Copy)]
struct RecordCost {
    stored_bytes: f64,
    cpu_micros: f64,
}

fn random_item(rng: &mut Rng) -> Value {
    json!({
        "sku": format!("sku-{}", rng.u32(..5_000)),
        "quantity": rng.u32(1..5),
        "price_cents": rng.u32(100..20_000),
    })
}

/// Returns a record with an order. Equal records would compress far better than real ones.
fn random_record(rng: &mut Rng) -> Value {
    let item_count = rng.usize(1..5);
    let items: Vec<Value> = (0..item_count).map(|_| random_item(rng)).collect();
    json!({"value": {
        "order_id": format!("{:032x}", rng.u128(..)),
        "email": format!("customer-{}@example.com", rng.u32(..1_000_000)),
        "created_at": rng.u64(1_800_000_000_000..1_800_000_060_000),
        "status": rng.choice(["created", "paid", "shipped", "refunded"]),
        "currency": rng.choice(["EUR", "USD", "GBP"]),
        "items": items,
    }})
}

fn random_body(rng: &mut Rng) -> String {
    let records: Vec<Value> = (0..RECORDS_PER_REQUEST)
        .map(|_| random_record(rng))
        .collect();
    json!({"records": records}).to_string()
}

async fn write(
    kafka: &TestKafka,
    node: &TestNode,
    codec: &str,
    bodies: &[String],
) -> Result<RecordCost, Error> {
    let topic = unique("codec");
    kafka.create_topic(&topic, 1).await?;
    let path = format!("/api/topics/{topic}/produce?compression={codec}");
    let mut connection = KeepAliveConnection::open(&node.client()).await;
    let before = CpuTime::of(node.pid());
    for body in bodies {
        connection.post(&path, body).await;
    }
    let cpu_seconds = (CpuTime::of(node.pid()) - before).seconds();
    let stored_bytes = kafka.first_segment(&topic, 0)?.len();
    kafka.delete_topic(&topic).await?;
    let records = (bodies.len() * RECORDS_PER_REQUEST) as f64;
    Ok(RecordCost {
        stored_bytes: stored_bytes as f64 / records,
        cpu_micros: cpu_seconds * 1e6 / records,
    })
}

fn median_bytes(costs: &[RecordCost]) -> f64 {
    Summary::of(costs.iter().map(|cost| cost.stored_bytes)).median
}

pub(crate) async fn run(kafka: &TestKafka, options: Options) -> Result<(), Error> {
    let node = TestNode::builder().kafka(kafka).start().await;
    let mut rng = Rng::with_seed(0);
    let bodies: Vec<String> = (0..REQUESTS).map(|_| random_body(&mut rng)).collect();
    let mut costs: Vec<Vec<RecordCost>> = vec![Vec::new(); CODECS.len()];
    for (_, codec) in turns(options.rounds, CODECS.len()) {
        costs[codec].push(write(kafka, &node, CODECS[codec], &bodies).await?);
    }

    let uncompressed_bytes = median_bytes(&costs[0]);
    let mut table = Table::new(["codec", "stored B a record", "ratio", "CPU µs a record"]);
    for (codec, costs) in CODECS.into_iter().zip(&costs) {
        let stored_bytes = median_bytes(costs);
        let cpu_micros = Summary::of(costs.iter().map(|cost| cost.cpu_micros));
        table.row([
            codec.to_owned(),
            format!("{stored_bytes:.0}"),
            format!("{:.1}", uncompressed_bytes / stored_bytes),
            format!("{cpu_micros:.1}"),
        ]);
    }
    println!("{table}");
    Ok(())
}
