//! Tells a group that somebody has only tried from one that is in use, by the time that its
//! sessions have spanned.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{Alert, AlertKind, Severity, millis};

/// A group that was used for a shorter time has only been tried.
const TRIAL_TIME: Duration = Duration::from_secs(10 * 60);
/// How long such a group has alerts after its last request.
const TRIAL_ALERT_TIME: Duration = Duration::from_secs(15 * 60);

/// The time in which clients have used sessions, in milliseconds since 1970-01-01 UTC.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, ToSchema)]
pub struct Period {
    /// When the first session was created.
    pub from: i64,
    /// When the last one was ended, or had the last request before it expired.
    pub until: i64,
}

impl Period {
    /// Returns the period that includes both, and the time between them.
    pub(crate) fn join(self, other: Self) -> Self {
        Self {
            from: self.from.min(other.from),
            until: self.until.max(other.until),
        }
    }

    /// Returns what remains of the alert of a group that was used in this period, and has no session.
    pub(crate) fn adjust_alert(self, alert: Alert, now: i64) -> Option<Alert> {
        let is_trial = self.until - self.from < millis(TRIAL_TIME).cast_signed();
        // The sessions of a client that crashes are short too.
        if !is_trial || alert.kind == AlertKind::CrashLoop {
            return Some(alert);
        }
        let is_recent = now - self.until < millis(TRIAL_ALERT_TIME).cast_signed();
        is_recent.then(|| alert.with_severity(Severity::Info))
    }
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
            let alert = period.adjust_alert(warning(kind, ""), minute * 60_000);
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
