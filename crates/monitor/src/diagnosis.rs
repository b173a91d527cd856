//! Finds the likely cause when a session is stuck or falls behind.

use std::time::Duration;

use sluice_actors::SlowClient;
use sluice_api_types::admin::{Cause, Diagnosis};
use sluice_types::TopicPartition;

use crate::throttling;

/// How long a session may stand still or lag before that is reported.
pub(crate) const PATIENCE: Duration = Duration::from_secs(30);
/// How long a group may rebalance before that is reported.
const REBALANCE_TIME: Duration = Duration::from_secs(10);

/// What a diagnosis is made from.
#[derive(Clone, Debug, Default)]
pub(crate) struct Symptoms<'a> {
    /// Whether its node reaches Kafka, but has no valid password or token of its Kafka login.
    pub(crate) lacks_login: bool,
    pub(crate) lacks_kafka: bool,
    pub(crate) kafka_error: Option<&'a str>,
    /// How many polls newer ones have replaced, if the last time was recently.
    pub(crate) superseded: u64,
    pub(crate) crash_loop: Option<Diagnosis>,
    pub(crate) slow_client: Option<SlowClient>,
    pub(crate) joining_for: Duration,
    pub(crate) without_partitions_for: Duration,
    /// Whether a rate limit has recently refused polls of its principal in its group.
    pub(crate) is_throttled: bool,
    /// Whether this node has got no request for it yet, as after a takeover.
    pub(crate) awaits_first_request: bool,
    pub(crate) idle_for: Duration,
    /// Whether most of its timeout has passed, which can be shorter than [`PATIENCE`].
    pub(crate) is_near_expiry: bool,
    /// Whether its node cannot reach another one, through which its client may send requests.
    pub(crate) is_link_broken: bool,
    /// The time since the last poll. Libraries renew a session while their handler runs.
    pub(crate) not_polled_for: Duration,
    /// The time since a commit last changed an offset.
    pub(crate) no_commit_for: Duration,
    /// How long delivered records have waited for any commit, beyond the auto-commit interval.
    pub(crate) uncommitted_for: Duration,
    /// A partition that has given polls none of its records for [`PATIENCE`].
    pub(crate) blocked: Option<&'a TopicPartition>,
    /// The sentence about a transaction that is open in that partition.
    pub(crate) open_transaction: Option<String>,
    pub(crate) awaits_schema: bool,
    /// How long this node has seen the oldest record that was not delivered.
    pub(crate) unread_for: Duration,
    /// The age of the oldest record of its lag.
    pub(crate) behind: Duration,
    pub(crate) lag: i64,
}

pub(crate) fn diagnose(seen: &Symptoms<'_>) -> Option<Diagnosis> {
    let stands_for = seen.not_polled_for.min(seen.no_commit_for);
    // A token that expires between two polls is no fault while Kafka still serves the session.
    // After a move, the session cannot even join its group without the login.
    let is_unserved =
        seen.lacks_kafka || seen.kafka_error.is_some() || seen.joining_for >= REBALANCE_TIME;
    let (cause, detail) = if seen.lacks_login && is_unserved {
        let detail = "The session's Kafka login has expired, or has not reached its new node. It continues when its client polls with a valid token or password.";
        (Cause::NotPolling, detail.to_owned())
    } else if seen.lacks_kafka {
        let detail = "Kafka is unreachable from the node that runs this session.";
        (Cause::KafkaUnreachable, detail.to_owned())
    } else if let Some(error) = seen.kafka_error {
        let detail = format!("Kafka does not serve this session: {error}.");
        (Cause::KafkaError, detail)
    } else if seen.superseded >= 3 {
        let detail = format!(
            "Two clients share this consumer id: {} polls were replaced by newer ones. Give each client its own id.",
            seen.superseded
        );
        (Cause::SharedId, detail)
    } else if seen.crash_loop.is_some() && seen.slow_client.is_none() {
        return seen.crash_loop.clone();
    } else if seen.joining_for >= REBALANCE_TIME {
        let time = rounded(seen.joining_for);
        let detail = format!("The session has waited {time} for its group to rebalance.");
        (Cause::Joining, detail)
    } else if seen.without_partitions_for >= REBALANCE_TIME {
        let detail = "The session has no partitions: other members of its group have them all, or its topics do not exist.";
        (Cause::NoPartitions, detail.to_owned())
    } else if seen.lag == 0 {
        return None;
    } else if seen.is_throttled {
        (Cause::Throttled, throttling::DETAIL.to_owned())
    } else if seen.idle_for >= PATIENCE || seen.is_near_expiry {
        let time = rounded(seen.idle_for);
        let detail = if seen.is_link_broken {
            format!(
                "No request has arrived for {time}. A link between nodes is broken, so the client may not be the cause."
            )
        } else {
            format!("The client does not poll: its last request was {time} ago.")
        };
        (Cause::NotPolling, detail)
    } else if stands_for >= PATIENCE {
        let detail = format!(
            "The client keeps its session alive, but has neither polled nor committed for {}. Its handler probably hangs.",
            rounded(stands_for)
        );
        (Cause::Hanging, detail)
    } else if seen.uncommitted_for >= PATIENCE + seen.not_polled_for {
        let detail = format!(
            "The client polls but does not commit: nothing for {}. After a restart, it gets these records again.",
            rounded(seen.uncommitted_for)
        );
        (Cause::NotCommitting, detail)
    } else if let Some(detail) = seen
        .open_transaction
        .as_ref()
        .filter(|_| !seen.awaits_schema)
    {
        (Cause::OpenTransaction, detail.clone())
    } else if let Some(partition) = seen.blocked {
        let detail = if seen.awaits_schema {
            "The next record waits for its schema from the schema registry.".to_owned()
        } else {
            format!(
                "The client polls, but Kafka holds back the records of {partition}. A transaction may be open there."
            )
        };
        (Cause::Blocked, detail)
    } else if let Some(slow) = seen.slow_client.filter(|slow| slow.max_records == 1) {
        // This may also be a pause between polls, which a smaller `max_records` would not shorten.
        let detail = format!(
            "The client needs {} ms to come back after a single record, so its responses are limited to one. Raise session_timeout_ms.",
            slow.time_per_record.as_millis()
        );
        (Cause::TooSlow, detail)
    } else if let Some(slow) = seen.slow_client {
        let detail = format!(
            "The client needs {} ms for a record, too long for a full response before its session expires, so its responses are limited. Set max_records to {} or less, or raise session_timeout_ms.",
            slow.time_per_record.as_millis(),
            slow.max_records
        );
        (Cause::TooSlow, detail)
    } else if seen.unread_for >= PATIENCE && !seen.awaits_first_request {
        let detail = format!(
            "The client works, but is behind by {}.",
            rounded(seen.behind.max(seen.unread_for))
        );
        (Cause::TooSlow, detail)
    } else {
        return None;
    };
    Some(Diagnosis {
        cause,
        detail,
        failed_record: None,
    })
}

/// Writes a duration in its largest unit that gives at least 2.
pub(crate) fn rounded(time: Duration) -> String {
    match time.as_secs() {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7_200 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3_600),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn crash_loop() -> Diagnosis {
        Diagnosis {
            cause: Cause::CrashLoop,
            detail: String::new(),
            failed_record: None,
        }
    }

    #[test]
    fn the_cause_that_explains_the_others_is_named() {
        let mut seen = Symptoms {
            idle_for: PATIENCE,
            ..Symptoms::default()
        };
        let cause = |seen: &Symptoms<'_>| diagnose(seen).map(|it| it.cause);
        assert_eq!(cause(&seen), None, "an idle client without lag is well");
        seen.lag = 5;
        seen.idle_for = PATIENCE / 2;
        assert_eq!(cause(&seen), None);
        let taken_over = Symptoms {
            unread_for: PATIENCE,
            awaits_first_request: true,
            ..seen.clone()
        };
        assert_eq!(cause(&taken_over), None, "its client may be gone");
        type Add = fn(&mut Symptoms<'_>);
        let steps: [(Add, Cause); 12] = [
            (|it| it.unread_for = PATIENCE, Cause::TooSlow),
            (
                |it| it.open_transaction = Some(String::new()),
                Cause::OpenTransaction,
            ),
            (|it| it.uncommitted_for = PATIENCE, Cause::NotCommitting),
            (
                |it| [it.not_polled_for, it.no_commit_for] = [PATIENCE; 2],
                Cause::Hanging,
            ),
            (|it| it.idle_for = PATIENCE, Cause::NotPolling),
            (|it| it.is_throttled = true, Cause::Throttled),
            (
                |it| it.without_partitions_for = PATIENCE,
                Cause::NoPartitions,
            ),
            (|it| it.joining_for = PATIENCE, Cause::Joining),
            (|it| it.crash_loop = Some(crash_loop()), Cause::CrashLoop),
            (|it| it.superseded = 3, Cause::SharedId),
            (|it| it.kafka_error = Some("denied"), Cause::KafkaError),
            (|it| it.lacks_kafka = true, Cause::KafkaUnreachable),
        ];
        for (add, expected) in steps {
            add(&mut seen);
            assert_eq!(cause(&seen), Some(expected));
        }
    }

    #[test]
    fn an_expired_login_is_not_blamed_on_kafka() {
        let mut seen = Symptoms {
            lacks_login: true,
            ..Symptoms::default()
        };
        assert!(diagnose(&seen).is_none(), "Kafka still serves it");
        seen.lacks_kafka = true;
        let diagnosis = diagnose(&seen).unwrap();
        assert_eq!(diagnosis.cause, Cause::NotPolling);
        assert!(diagnosis.detail.contains("login has expired"));
    }

    #[test]
    fn a_moved_session_that_waits_for_its_login_is_not_blamed_on_a_rebalance() {
        let cause = |lacks_login| {
            let seen = Symptoms {
                lacks_login,
                joining_for: REBALANCE_TIME,
                ..Symptoms::default()
            };
            diagnose(&seen).unwrap().cause
        };
        assert_eq!(cause(true), Cause::NotPolling);
        assert_eq!(cause(false), Cause::Joining);
    }

    #[test]
    fn a_silent_client_is_named_before_its_session_expires_but_not_blamed_for_a_broken_link() {
        let mut seen = Symptoms {
            lag: 5,
            idle_for: Duration::from_secs(20),
            is_near_expiry: true,
            ..Symptoms::default()
        };
        let detail = diagnose(&seen).unwrap().detail;
        assert!(detail.starts_with("The client does not poll"), "{detail}");
        seen.is_link_broken = true;
        let detail = diagnose(&seen).unwrap().detail;
        assert!(detail.contains("link between nodes"), "{detail}");
    }

    #[test]
    fn a_client_whose_responses_are_limited_is_too_slow_even_if_its_sessions_have_expired() {
        let advice = |max_records| {
            let seen = Symptoms {
                lag: 5,
                crash_loop: Some(crash_loop()),
                slow_client: Some(SlowClient {
                    time_per_record: Duration::from_secs(2),
                    max_records,
                }),
                ..Symptoms::default()
            };
            let diagnosis = diagnose(&seen).unwrap();
            assert_eq!(diagnosis.cause, Cause::TooSlow);
            diagnosis.detail
        };
        assert!(advice(1).ends_with("Raise session_timeout_ms."));
        assert!(advice(7).contains("Set max_records to 7 or less"));
    }

    #[test]
    fn a_slow_handler_and_one_that_hangs_do_not_count_as_polling() {
        let cause = |not_polled, no_commit| {
            let seen = Symptoms {
                lag: 300,
                not_polled_for: Duration::from_secs(not_polled),
                no_commit_for: Duration::from_secs(no_commit),
                uncommitted_for: Duration::from_secs(no_commit),
                ..Symptoms::default()
            };
            diagnose(&seen).map(|it| it.cause)
        };
        assert_eq!(cause(200, 5), None, "it commits its progress");
        assert_eq!(
            cause(29, 30),
            None,
            "it has not polled since it got the records"
        );
        assert_eq!(cause(88, 89), Some(Cause::Hanging));
        assert_eq!(cause(1, 89), Some(Cause::NotCommitting));
    }
}
