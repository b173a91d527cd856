//! Keeps what each node has done in the last 15 minutes, from samples of its counters.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use sluice_api_types::admin::RateSample;
use sluice_types::NodeName;
use tokio::time::{Instant, sleep};

use crate::{Monitor, NodeSnapshot};

const STEP_MS: i64 = 5_000;
const RETENTION_MS: i64 = 15 * 60_000;
/// After this time, the samples of all nodes have arrived.
const DELAY_MS: i64 = 3_000;

/// Returns the totals of this process.
fn totals(node: NodeSnapshot) -> RateSample {
    let records_out =
        node.sessions.delivered_records + node.delivered_messages + node.streamed_records;
    let errors = node.errors.by_code.into_iter();
    RateSample {
        records_in: node.producers.written_records as f64,
        records_out: records_out as f64,
        errors: errors.map(|(code, count)| (code, count as f64)).collect(),
        ..RateSample::default()
    }
}

/// The samples of all nodes, by time.
#[derive(Default)]
pub(crate) struct Samples(BTreeMap<(i64, NodeName), Arc<RateSample>>);

pub(crate) type NodeSample = (NodeName, Arc<RateSample>);

impl Samples {
    pub(crate) fn add(&mut self, (node, sample): NodeSample) {
        self.0.insert((sample.at, node), sample);
    }

    /// Returns the samples, the newest first.
    pub(crate) fn newest(&self) -> impl Iterator<Item = NodeSample> {
        let samples = self.0.iter().rev();
        samples.map(|((_, node), sample)| (node.clone(), sample.clone()))
    }
}

impl Monitor {
    /// Returns the rates of the whole cluster, the oldest first.
    pub fn rates(&self) -> Vec<RateSample> {
        let complete = self.now().as_millis() - DELAY_MS;
        let mut sums = BTreeMap::<i64, RateSample>::new();
        for sample in self.samples.lock().0.values() {
            let at = sample.at;
            if at <= complete {
                let sum = sums.entry(at).or_default();
                sum.at = at;
                sum.add(sample, 1.0);
            }
        }
        sums.into_values().collect()
    }

    /// Takes a sample at each multiple of the step, so that those of all nodes have the same times.
    pub(crate) async fn sample_rates(&self) {
        let mut before = RateSample::default();
        let mut since = Instant::now();
        loop {
            let now = self.now().as_millis();
            // A timer may end a little early by the wall clock.
            let at = ((now + 100) / STEP_MS + 1) * STEP_MS;
            sleep(Duration::from_millis(at.abs_diff(now))).await;
            let totals = totals(self.snapshot());
            let mut counts = totals.clone();
            counts.add(&before, -1.0);
            let mut sample = RateSample {
                at,
                ..RateSample::default()
            };
            sample.add(&counts, since.elapsed().as_secs_f64().recip());
            before = totals;
            since = Instant::now();
            let mut samples = self.samples.lock();
            samples.add((self.parts.identity.name(), Arc::new(sample)));
            samples.0.retain(|(time, _), _| *time > at - RETENTION_MS);
        }
    }
}
