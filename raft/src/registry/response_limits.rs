//! Remembers the groups in which a session has expired while its client held records.
//!
//! The client may have needed longer for the response than the session lasts. Its next session can
//! have another id and another owner, and must not send it the same response again.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};
use sluice_types::{GroupId, Timestamp};

/// One day. The client comes back only when it has worked through the lost response.
const RETENTION_MS: i64 = 24 * 60 * 60 * 1000;
/// Clients that use a new group each time must not fill the registry.
const MAX_GROUPS: usize = 10_000;

/// The most records in the first response of a new session, by group.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct ResponseLimits(BTreeMap<GroupId, ResponseLimit>);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct ResponseLimit {
    max_records: NonZeroU32,
    set_at: Timestamp,
}

impl ResponseLimit {
    fn applies_at(&self, now: Timestamp) -> bool {
        now.as_millis().saturating_sub(self.set_at.as_millis()) < RETENTION_MS
    }
}

impl ResponseLimits {
    pub(super) fn get(&self, group: &GroupId, now: Timestamp) -> Option<NonZeroU32> {
        let limit = self.0.get(group)?;
        limit.applies_at(now).then_some(limit.max_records)
    }

    /// Sets or lifts the limit of a group. If too many groups have one, the oldest is lifted.
    pub(super) fn set(&mut self, group: &GroupId, max_records: Option<NonZeroU32>, at: Timestamp) {
        self.0.remove(group);
        self.0.retain(|_, limit| limit.applies_at(at));
        let Some(max_records) = max_records else {
            return;
        };
        if self.0.len() >= MAX_GROUPS
            && let Some((oldest, _)) = self.0.iter().min_by_key(|(_, limit)| limit.set_at)
        {
            let oldest = oldest.clone();
            self.0.remove(&oldest);
        }
        let limit = ResponseLimit {
            max_records,
            set_at: at,
        };
        self.0.insert(group.clone(), limit);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_lasts_until_it_is_lifted_or_a_day_has_passed() {
        let group = "billing".parse().unwrap();
        let at = Timestamp::from_millis;
        let one = Some(NonZeroU32::MIN);
        let mut limits = ResponseLimits::default();
        limits.set(&group, one, at(0));
        assert_eq!(limits.get(&group, at(RETENTION_MS - 1)), one);
        assert_eq!(limits.get(&group, at(RETENTION_MS)), None);
        assert_eq!(limits.get(&"other".parse().unwrap(), at(0)), None);
        limits.set(&group, None, at(1));
        assert_eq!(limits, ResponseLimits::default());
    }
}
