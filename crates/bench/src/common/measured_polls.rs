//! Polls several sessions of a cluster at the same time, and measures the polls.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;

use super::direct_cluster::DirectCluster;
use super::filled_topic::FilledTopic;
use super::poller::Poller;

/// Collects the durations of polls, and the CPU time that the nodes use for them.
#[derive(Debug, Default)]
pub(crate) struct MeasuredPolls {
    /// The duration of each poll in milliseconds.
    pub(crate) times_ms: Vec<f64>,
    seconds: f64,
    /// The CPU time of all nodes.
    cpu_seconds: f64,
}

impl MeasuredPolls {
    /// Lets all pollers read `topic` again and again without a pause, and adds their polls.
    pub(crate) async fn poll_for(
        &mut self,
        duration: Duration,
        cluster: &DirectCluster,
        pollers: impl IntoIterator<Item = &mut Poller>,
        topic: &FilledTopic<'_>,
    ) {
        let cpu_before = cluster.cpu_seconds();
        let began = Instant::now();
        let polling = pollers
            .into_iter()
            .map(|poller| poller.poll_until(began + duration, topic.name(), topic.records()));
        self.times_ms.extend(join_all(polling).await.concat());
        self.seconds += began.elapsed().as_secs_f64();
        self.cpu_seconds += cluster.cpu_seconds() - cpu_before;
    }

    /// Returns the number of polls per second.
    pub(crate) fn rate(&self) -> f64 {
        self.times_ms.len() as f64 / self.seconds
    }

    /// Returns the CPU time of all nodes for one poll, in microseconds.
    pub(crate) fn cpu_micros_per_poll(&self) -> f64 {
        1e6 * self.cpu_seconds / self.times_ms.len() as f64
    }
}
