//! Measures push against endpoints that refuse what exceeds their rate or their concurrency.

use std::sync::Mutex;
use std::time::Duration;

use serde_json::json;
use sluice_tests::{EndpointResponse, TestEndpoint, TestKafka, TestNode, TestQueue};
use tokio::time::{Instant, sleep};

use crate::common::Table;

/// The time in which push finds the limit.
const WARM_UP: Duration = Duration::from_secs(10);

/// Each endpoint has some slots, which a request takes for some milliseconds, and a response time.
/// One slot and no response time is nginx's `limit_req` without a burst.
const ENDPOINTS: [(&str, usize, u64, u64); 3] = [
    ("20 a second", 1, 50, 0),
    ("2 at a time, 20 ms", 2, 20, 20),
    ("8 at a time, 100 ms", 8, 100, 100),
];

fn start_endpoint(slots: usize, taken: Duration, delay: Duration) -> TestEndpoint {
    let free_at = Mutex::new(vec![Instant::now(); slots]);
    TestEndpoint::start(move |request| {
        let mut free_at = free_at.lock().expect("no request panics");
        let Some(slot) = free_at.iter_mut().find(|at| **at <= request.arrived_at) else {
            return 429.into();
        };
        *slot = request.arrived_at + taken;
        EndpointResponse {
            delay,
            ..200.into()
        }
    })
}

pub(super) async fn run(kafka: &TestKafka, topic: &str, seconds: u64) {
    let mut table = Table::new([
        "endpoint",
        "of its limit (aim 0.9)",
        "refused (aim below 0.1)",
    ]);
    for (name, slots, taken, delay) in ENDPOINTS {
        let [taken, delay] = [taken, delay].map(Duration::from_millis);
        let endpoint = start_endpoint(slots, taken, delay);
        let node = TestNode::builder().kafka(kafka);
        let node = node.env("SLUICE_PUSH__ALLOWED_URLS", endpoint.url());
        let node = node.start().await;
        let queue = TestQueue::new(&node.client(), &[topic]);
        let push = json!({"push": {"url": endpoint.url()}});
        queue.configure(push).await.expect(200);
        let counts = || [200, 429].map(|status| endpoint.count(status) as f64);
        sleep(WARM_UP).await;
        let before = counts();
        // The rate changes slowly, so this takes longer than other measurements.
        let time = Duration::from_secs(4 * seconds);
        sleep(time).await;
        let [accepted, refused] = [0, 1].map(|index| counts()[index] - before[index]);
        queue.delete().await.expect(204);
        table.row([
            name.to_owned(),
            format!(
                "{:.2}",
                accepted / (slots as f64 * time.div_duration_f64(taken))
            ),
            format!("{:.2}", refused / (accepted + refused)),
        ]);
    }
    println!("{table}");
}
