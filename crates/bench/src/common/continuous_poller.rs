//! Runs clients that poll without a pause, and records gaps and errors while a node fails.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};
use sluice_tests::{ApiClient, SeededRng};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// How long polls wait for records. This is longer than any measured time, so an empty response
/// never hides a gap between records.
const WAIT_MS: u64 = 60_000;

/// The delay before a retry after a connection error or a problem document.
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// The nodes that the clients may use, by node number, as a load balancer decides it.
pub(crate) type NodesInRotation = watch::Receiver<Vec<bool>>;

/// Polls one session without a pause. It polls with `after`, each time at a random node of the
/// rotation. If that node leaves the rotation while a poll waits, the client abandons the poll and
/// repeats it at another node.
#[derive(Debug)]
pub(crate) struct ContinuousPoller {
    pub(crate) id: String,
    /// The HTTP clients of all nodes.
    pub(crate) clients: Vec<ApiClient>,
    /// The nodes that may be used.
    pub(crate) in_rotation: NodesInRotation,
    /// Chooses the node of each poll.
    pub(crate) rng: SeededRng,
}

/// Records the times of one client's polls, and counts its errors.
#[derive(Debug, Default)]
pub(crate) struct PollLog {
    /// For each response with records: when the poll was sent, and when the response was complete.
    pub(crate) responses: Vec<(Instant, Instant)>,
    /// The number of other results by `code`, or `connection` for connection errors.
    pub(crate) errors: BTreeMap<String, usize>,
}

impl ContinuousPoller {
    /// Polls until `stop` is true.
    pub(crate) async fn run(mut self, mut stop: watch::Receiver<bool>) -> PollLog {
        let mut log = PollLog::default();
        tokio::select! {
            () = self.poll_forever(&mut log) => {}
            _ = stop.wait_for(|stop| *stop) => {}
        }
        log
    }

    async fn poll_forever(&mut self, log: &mut PollLog) {
        let mut cursor = None;
        loop {
            let sent = Instant::now();
            // The time of an abandoned poll is included in the time of its repetition.
            let response = loop {
                if let Some(response) = self.poll(cursor.as_ref(), log).await {
                    break response;
                }
            };
            if response["records"]
                .as_array()
                .is_some_and(|r| !r.is_empty())
            {
                log.responses.push((sent, Instant::now()));
            }
            cursor = Some(response["cursor"].clone());
        }
    }

    /// Polls once. Returns `None` if the poll must be repeated.
    async fn poll(&mut self, cursor: Option<&Value>, log: &mut PollLog) -> Option<Value> {
        let open_nodes: Vec<usize> = {
            let in_rotation = self.in_rotation.borrow();
            let numbers = 0..in_rotation.len();
            numbers.filter(|number| in_rotation[*number]).collect()
        };
        let node = *self.rng.choose(&open_nodes);
        let mut body = json!({"timeout_ms": WAIT_MS});
        if let Some(cursor) = cursor {
            body["after"] = cursor.clone();
        }
        let reply = tokio::select! {
            reply = self.clients[node].consume(&self.id, body) => reply,
            _ = self.in_rotation.wait_for(|open| !open[node]) => return None,
        };
        let error = match (reply.status(), reply.code()) {
            (Some(200), _) => return Some(reply.expect(200).json),
            (None, _) => "connection",
            (Some(_), code) => code.unwrap_or("no problem"),
        };
        *log.errors.entry(error.to_owned()).or_default() += 1;
        sleep(RETRY_DELAY).await;
        None
    }
}

impl PollLog {
    /// Returns the longest time between two responses with records, in milliseconds. Only gaps that
    /// end between `from` and `to` count. A gap that is still open at `to` ends there.
    pub(crate) fn longest_gap(&self, from: Instant, to: Instant) -> f64 {
        let came = self.responses.iter().map(|(_, came)| *came);
        let ends = came.clone().skip(1).chain([to]);
        max_millis(came.zip(ends).filter(|(_, end)| *end > from && *end <= to))
    }

    /// Returns the longest duration of a poll in milliseconds. Only responds with records that
    /// arrived between `from` and `to` count.
    pub(crate) fn longest_request(&self, from: Instant, to: Instant) -> f64 {
        let requests = self.responses.iter().copied();
        max_millis(requests.filter(|(_, came)| *came > from && *came <= to))
    }
}

fn max_millis(intervals: impl Iterator<Item = (Instant, Instant)>) -> f64 {
    let longest = intervals.map(|(a, b)| b.saturating_duration_since(a)).max();
    longest.unwrap_or_default().as_secs_f64() * 1000.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_counts_in_the_interval_in_which_it_ends() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let log = PollLog {
            responses: vec![(at(0), at(100)), (at(100), at(700)), (at(700), at(800))],
            errors: BTreeMap::new(),
        };
        assert_eq!(log.longest_gap(at(50), at(650)), 0.0);
        assert_eq!(log.longest_gap(at(650), at(900)), 600.0);
        assert_eq!(log.longest_gap(at(750), at(850)), 100.0);
        // A gap that is still open lasts until the end of the period.
        assert_eq!(log.longest_gap(at(750), at(1_000)), 200.0);
        assert_eq!(log.longest_request(at(750), at(1_000)), 100.0);
        assert_eq!(log.longest_request(at(650), at(1_000)), 600.0);
    }
}
