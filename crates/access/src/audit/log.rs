//! Writes the audit log.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus::{IntCounter, Registry};
use serde::Serialize;
use serde_json::json;
use sluice_access_rules::{Rules, needed_rights};
use sluice_config::AuditSettings;
use sluice_raft::Session;
use sluice_runtime::Tasks;
use sluice_runtime::telemetry::LogOutput;
use sluice_types::{Clock, NodeName, Right};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, interval_at};

use super::line::{AuditObserver, EndedSession, LineFormat, SummaryLine, timestamp_text};
use super::operation::{
    ActionKind, AuditedAction, AuditedOutcome, AuditedRequest, Counts, Operation,
};
use super::output;
use super::summaries::Summaries;
use crate::StartError;

/// The maximum size of all lines that wait to be written, in bytes. The lines of one summary fit.
const MAX_QUEUED_BYTES: usize = 16 * 1024 * 1024;

/// How long a node that ends waits until the last lines are written.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The audit log of a node, which records requests if it is configured. Clones share it.
#[derive(Clone)]
pub struct AuditLog(Option<Arc<AuditLogInner>>);

struct AuditLogInner {
    output: LogOutput,
    format: LineFormat,
    summaries: Mutex<Summaries>,
    dropped: IntCounter,
}

impl AuditLog {
    /// The audit log of a node that has none: it records no requests.
    pub(crate) const OFF: Self = Self(None);

    /// Starts the audit log if it is configured.
    pub(crate) fn start(
        settings: &AuditSettings,
        node: NodeName,
        clock: Arc<dyn Clock>,
        metrics: &Registry,
        tasks: &Tasks,
    ) -> Result<Self, StartError> {
        let dropped = IntCounter::new(
            "sluice_audit_lines_dropped_total",
            "Lines that are missing in the audit log, because they could not be written in time",
        )?;
        metrics.register(Box::new(dropped.clone()))?;
        let Some(target) = &settings.file else {
            return Ok(Self::OFF);
        };
        let summaries = Mutex::new(Summaries::new(clock.now()));
        let format = LineFormat { node, clock };
        let observer = AuditObserver {
            format: format.clone(),
            dropped: dropped.clone(),
        };
        let out = output::open(target).map_err(|source| StartError::Audit {
            target: target.to_string(),
            source,
        })?;
        let log = Arc::new(AuditLogInner {
            output: LogOutput::start("audit", MAX_QUEUED_BYTES, out, observer),
            format,
            summaries,
            dropped: dropped.clone(),
        });
        let summarizing = write_summaries(Arc::clone(&log), settings.interval, dropped);
        tasks.spawn("audit_summaries", summarizing);
        Ok(Self(Some(log)))
    }

    pub fn is_on(&self) -> bool {
        self.0.is_some()
    }

    /// Returns how many lines could not be written since the process started.
    pub fn dropped_lines(&self) -> u64 {
        self.0.as_ref().map_or(0, |log| log.dropped.get())
    }

    /// Records a request that has ended. `counts` says how much it has read or written. Never
    /// blocks.
    pub fn record(&self, request: AuditedRequest<'_>, counts: Counts) {
        let Some(log) = &self.0 else { return };
        let is_single = match (request.operation.outcome, request.operation.action.kind()) {
            (AuditedOutcome::Refused, _) => log.summaries.lock().allows_single_refusal(),
            (_, ActionKind::Change) => true,
            _ if request.selection.is_some() => true,
            (AuditedOutcome::WouldRefuse, _) | (_, ActionKind::Records) => false,
            (_, ActionKind::View) => return,
        };
        if is_single {
            log.write(&request);
        } else {
            log.summaries.lock().add(request.operation, counts);
        }
    }

    /// Adds something that is not a request to the summary of the interval.
    pub fn summarize(&self, operation: Operation, counts: Counts) {
        if let Some(log) = &self.0 {
            log.summaries.lock().add(operation, counts);
        }
    }

    /// Records that a session has ended because of new access rules: its principal has lost these
    /// rights, or if there are none, its Kafka user was removed.
    pub fn record_ended_session(&self, session: &Session, lost: Vec<Right>) {
        let Some(log) = &self.0 else { return };
        let principal = session.spec.principal.as_ref();
        let kafka_user = session.spec.kafka_user.as_ref();
        log.write(&EndedSession {
            session: &session.id,
            removed_kafka_user: kafka_user.filter(|_| lost.is_empty()),
            operation: Operation {
                principal: principal.map(|principal| principal.name.clone()),
                credential: None,
                key_hash: None,
                action: AuditedAction::EndSession,
                topics: needed_rights(&session.spec, &session.mode)
                    .read
                    .into_iter()
                    .collect(),
                group: Some(session.spec.group_id.clone()),
                outcome: AuditedOutcome::Ok,
                status: None,
                code: None,
                missing: lost,
                exceeded: Vec::new(),
            },
        });
    }

    /// Records which access rules are in force from now on.
    pub(crate) fn record_rules(&self, rules: &Rules) {
        let Some(log) = &self.0 else { return };
        log.write(&json!({"action": "load_rules", "rules": rules.fingerprint()}));
    }

    /// Writes all recorded requests and events to the audit log. Call it when the node has served
    /// its last request.
    pub async fn close(&self) {
        let Some(log) = self.0.clone() else { return };
        log.write_summary();
        // The output may not be read, so this has a time limit, and a thread of its own.
        let flushing = spawn_blocking(move || log.output.flush(CLOSE_TIMEOUT));
        if !flushing.await.unwrap_or(false) {
            tracing::warn!("the last lines of the audit log may be missing");
        }
    }
}

impl AuditLogInner {
    fn write(&self, event: &impl Serialize) {
        self.output.push(&self.format.line(event));
    }

    /// Writes the requests since the last summary.
    fn write_summary(&self) {
        let ended = self.summaries.lock().take(self.format.clock.now());
        let since = &timestamp_text(ended.since);
        let others = ended.others;
        for (operation, counts) in &ended.counts {
            self.write(&SummaryLine {
                since,
                operation,
                counts: *counts,
            });
        }
        if others.requests > 0 {
            self.write(&json!({"since": since, "action": "other", "requests": others.requests}));
        }
    }
}

/// Writes a summary after each interval. Reports missing lines in the node's own log too.
async fn write_summaries(log: Arc<AuditLogInner>, interval: Duration, dropped: IntCounter) {
    let mut ticks = interval_at(Instant::now() + interval, interval);
    let mut reported = dropped.get();
    loop {
        ticks.tick().await;
        log.write_summary();
        let lines = dropped.get() - reported;
        if lines > 0 {
            tracing::warn!(lines, "lines are missing in the audit log");
            reported += lines;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use serde_json::Value;
    use sluice_access_rules::CredentialKind;
    use sluice_config::AuditTarget;
    use sluice_types::{PrincipalName, Timestamp};

    use super::super::RequestedTopics;
    use super::*;

    const INTERVAL: Duration = Duration::from_secs(60);

    /// A clock that always returns the same time.
    struct StoppedClock;

    impl Clock for StoppedClock {
        fn now(&self) -> Timestamp {
            Timestamp::from_millis(1_700_000_000_000)
        }
    }

    fn start(file: &Path) -> (AuditLog, Registry) {
        let settings = AuditSettings {
            file: Some(AuditTarget::File(file.to_owned())),
            interval: INTERVAL,
        };
        let node = "sluice-0".parse().unwrap();
        let clock = Arc::new(StoppedClock);
        let metrics = Registry::new();
        let log = AuditLog::start(&settings, node, clock, &metrics, &Tasks::default());
        (log.unwrap(), metrics)
    }

    fn request(action: AuditedAction, outcome: AuditedOutcome) -> AuditedRequest<'static> {
        let principal: PrincipalName = "billing".parse().unwrap();
        AuditedRequest {
            request_id: "r-1",
            address: Some([10, 0, 0, 7].into()),
            operation: Operation {
                principal: Some(principal),
                credential: Some(CredentialKind::ApiKey),
                key_hash: None,
                action,
                topics: RequestedTopics::from_iter([&"orders".parse().unwrap()]),
                group: None,
                outcome,
                status: Some(200),
                code: None,
                missing: Vec::new(),
                exceeded: Vec::new(),
            },
            session: None,
            target: None,
            selection: None,
            push: None,
            resets: None,
            change: None,
        }
    }

    fn one_request() -> Counts {
        Counts {
            requests: 1,
            records: Some(3),
            bytes: Some(100),
        }
    }

    /// Returns the lines that were written so far.
    fn lines(log: &AuditLog, file: &Path) -> Vec<Value> {
        let inner = log.0.as_ref().unwrap();
        assert!(inner.output.flush(Duration::from_secs(60)));
        let text = fs::read_to_string(file).unwrap_or_default();
        let lines = text.lines().map(serde_json::from_str);
        lines.collect::<Result<_, _>>().unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn reading_is_joined_for_a_minute_and_changes_are_written_at_once() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("audit.log");
        let (log, _) = start(&file);
        for _ in 0..3 {
            log.record(
                request(AuditedAction::Consume, AuditedOutcome::Ok),
                one_request(),
            );
            log.record(
                request(AuditedAction::View, AuditedOutcome::Ok),
                one_request(),
            );
        }
        log.record(
            request(AuditedAction::Seek, AuditedOutcome::Ok),
            one_request(),
        );
        log.record(
            request(AuditedAction::View, AuditedOutcome::Refused),
            one_request(),
        );
        let single = lines(&log, &file);
        let actions: Vec<&Value> = single.iter().map(|line| &line["action"]).collect();
        assert_eq!(actions, ["seek", "view"]);
        assert_eq!(
            single[0],
            json!({
                "time": "2023-11-14T22:13:20.000000Z",
                "node": "sluice-0",
                "request_id": "r-1",
                "address": "10.0.0.7",
                "principal": "billing",
                "credential": "api_key",
                "action": "seek",
                "topics": ["orders"],
                "outcome": "ok",
                "status": 200,
            })
        );

        tokio::time::sleep(INTERVAL + Duration::from_millis(1)).await;
        let joined = lines(&log, &file).split_off(2);
        assert_eq!(
            joined,
            [json!({
                "time": "2023-11-14T22:13:20.000000Z",
                "since": "2023-11-14T22:13:20.000000Z",
                "node": "sluice-0",
                "principal": "billing",
                "credential": "api_key",
                "action": "consume",
                "topics": ["orders"],
                "outcome": "ok",
                "status": 200,
                "requests": 3,
                "records": 9,
                "bytes": 300,
            })]
        );
    }

    #[tokio::test]
    async fn the_last_interval_is_written_when_the_node_ends() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("audit.log");
        let (log, _) = start(&file);
        log.record(
            request(AuditedAction::Produce, AuditedOutcome::Ok),
            one_request(),
        );
        log.close().await;
        // On a busy machine, the line may come after the time limit of `close`.
        let written = lines(&log, &file);
        assert_eq!(written.len(), 1, "{written:?}");
        assert_eq!(written[0]["action"], "produce");
    }

    #[tokio::test]
    async fn lines_that_cannot_be_written_are_counted_and_reported_in_their_place() {
        let dir = tempfile::tempdir().unwrap();
        let folder = dir.path().join("logs");
        fs::create_dir(&folder).unwrap();
        let file = folder.join("audit.log");
        let (log, metrics) = start(&file);
        fs::remove_dir_all(&folder).unwrap();
        for _ in 0..2 {
            log.record(
                request(AuditedAction::Seek, AuditedOutcome::Ok),
                one_request(),
            );
        }
        assert!(lines(&log, &file).is_empty());
        let dropped = metrics.gather()[0].get_metric()[0]
            .get_counter()
            .get_value();
        assert_eq!(dropped, 2.0);

        fs::create_dir(&folder).unwrap();
        log.record(
            request(AuditedAction::Delete, AuditedOutcome::Ok),
            one_request(),
        );
        let written = lines(&log, &file);
        assert_eq!(written[0]["action"], "missing_lines");
        assert_eq!(written[0]["lines"], 2);
        assert_eq!(written[1]["action"], "delete");
    }
}
