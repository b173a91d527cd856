//! Keeps the brokers of a test that has ended for the next test that needs the same settings.
//!
//! The start of a broker needs several seconds of processor time.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use tokio::time::Instant;

use super::broker::Broker;
use super::builder::TestKafkaBuilder;

/// How long brokers wait for the next test. In this time, an idle broker needs about as much
/// processor time as its start.
const MAX_IDLE: Duration = Duration::from_secs(90);

/// Brokers that no test uses.
struct IdleKafka {
    built_by: TestKafkaBuilder,
    brokers: Vec<Broker>,
    since: Instant,
}

/// The brokers that have waited longest come first.
static IDLE: Mutex<Vec<IdleKafka>> = Mutex::new(Vec::new());

/// Keeps the brokers, unless the test has killed or reconfigured one.
pub(super) fn put(built_by: TestKafkaBuilder, brokers: Vec<Broker>) {
    if brokers.iter().all(Broker::is_reusable) {
        brokers.iter().for_each(Broker::end_faults);
        idle().push(IdleKafka {
            built_by,
            brokers,
            since: Instant::now(),
        });
    }
}

/// Takes idle brokers that were built with the same settings as `builder`.
pub(super) fn take(builder: &TestKafkaBuilder) -> Option<Vec<Broker>> {
    let mut idle = idle();
    // The newest ones. If there are more than tests need, the others are ended.
    let at = idle.iter().rposition(|kafka| kafka.built_by == *builder)?;
    Some(idle.remove(at).brokers)
}

/// Ends brokers that have waited for too long.
pub(super) fn end_unused() {
    let unused = remove_unused(&mut idle(), Instant::now());
    if !unused.is_empty() {
        // This blocks until the processes have ended and their data is deleted.
        thread::spawn(move || drop(unused));
    }
}

fn remove_unused(idle: &mut Vec<IdleKafka>, now: Instant) -> Vec<IdleKafka> {
    let is_unused = |kafka: &mut IdleKafka| now.duration_since(kafka.since) > MAX_IDLE;
    idle.extract_if(.., is_unused).collect()
}

fn idle() -> MutexGuard<'static, Vec<IdleKafka>> {
    IDLE.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_brokers_that_have_waited_for_too_long_are_ended() {
        let now = Instant::now();
        let since = |since| IdleKafka {
            built_by: TestKafkaBuilder::new(),
            brokers: Vec::new(),
            since,
        };
        let mut idle = vec![since(now), since(now + MAX_IDLE)];
        assert!(remove_unused(&mut idle, now + MAX_IDLE).is_empty());
        let unused = remove_unused(&mut idle, now + MAX_IDLE * 2);
        assert_eq!((unused.len(), idle.len()), (1, 1));
        assert_eq!(idle[0].since, now + MAX_IDLE);
    }
}
