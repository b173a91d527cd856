//! Tells a group that somebody has only tried from one that is in use, by the time that its
//! sessions have spanned.

use std::time::Duration;

use sluice_api_types::admin::{Alert, AlertKind, Period, Severity};

use crate::millis;

/// A group that was used for a shorter time has only been tried.
const TRIAL_TIME: Duration = Duration::from_secs(10 * 60);
/// How long such a group has alerts after its last request.
const TRIAL_ALERT_TIME: Duration = Duration::from_secs(15 * 60);

/// Returns what remains of the alert of a group that was used in a period, and has no session.
pub(crate) fn adjust_alert(period: Period, alert: Alert, now: i64) -> Option<Alert> {
    let is_trial = period.until - period.from < millis(TRIAL_TIME).cast_signed();
    // The sessions of a client that crashes are short too.
    if !is_trial || alert.kind == AlertKind::CrashLoop {
        return Some(alert);
    }
    let is_recent = now - period.until < millis(TRIAL_ALERT_TIME).cast_signed();
    is_recent.then(|| alert.with_severity(Severity::Info))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::alerts::warning;

    fn minutes(from: i64, until: i64) -> Period {
        Period {
            from: from * 60_000,
            until: until * 60_000,
        }
    }

    #[test]
    fn a_group_that_was_only_tried_notifies_nobody_and_one_in_use_does() {
        use AlertKind::{CrashLoop, NoSessions, RecordsDeleted};
        use Severity::{Info, Warning};
        let severity = |period: Period, kind, minute: i64| {
            let alert = adjust_alert(period, warning(kind, ""), minute * 60_000);
            alert.map(|alert| alert.severity)
        };
        let tried = minutes(0, 9);
        assert_eq!(severity(tried, NoSessions, 23), Some(Info));
        assert_eq!(severity(tried, NoSessions, 24), None);
        assert_eq!(severity(tried, RecordsDeleted, 24), None);
        assert_eq!(severity(tried, CrashLoop, 24), Some(Warning));
        assert_eq!(severity(minutes(0, 10), NoSessions, 300), Some(Warning));
        let short_sessions = minutes(60, 61).join(minutes(0, 1));
        assert_eq!(severity(short_sessions, NoSessions, 300), Some(Warning));
    }
}
