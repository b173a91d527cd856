//! Remembers the groups without sessions whose lag Kafka has refused for lack of an ACL. Kafka logs
//! every denial, so asking for them in each round would fill its log.

use std::collections::BTreeMap;
use std::time::Duration;

use sluice_kafka::{Denial, Error};
use sluice_types::GroupId;
use tokio::time::Instant;

/// After this time Kafka is asked again, because an operator may have granted the ACL.
const RETRY_DELAY: Duration = Duration::from_secs(3_600);

/// The refusal of each such group, and when Kafka gave it.
#[derive(Default)]
pub(crate) struct LagDenials(BTreeMap<GroupId, (Error, Instant)>);

impl LagDenials {
    /// Notes why a group without sessions was not measured. Only a missing ACL is remembered.
    pub(crate) fn note(&mut self, group: &GroupId, error: &Error, now: Instant) {
        if matches!(error, Error::AccessDenied(Denial::MissingAcl { .. })) {
            self.0.insert(group.clone(), (error.clone(), now));
        }
    }

    /// Forgets the groups for which Kafka is to be asked again.
    pub(crate) fn expire(&mut self, now: Instant, has_sessions: impl Fn(&GroupId) -> bool) {
        self.0
            .retain(|group, (_, denied_at)| now < *denied_at + RETRY_DELAY && !has_sessions(group));
    }

    pub(crate) fn get(&self, group: &GroupId) -> Option<Error> {
        self.0.get(group).map(|(error, _)| error.clone())
    }
}

#[cfg(test)]
mod tests {
    use sluice_kafka::{AclOperation, NeededAcl};

    use super::*;

    #[test]
    fn a_missing_acl_is_remembered_for_an_hour_or_until_the_group_has_a_session() {
        let group: GroupId = "billing".parse().unwrap();
        let start = Instant::now();
        let remembered = |error: &Error, seconds: u64, has_sessions: bool| {
            let mut denials = LagDenials::default();
            denials.note(&group, error, start);
            denials.expire(start + Duration::from_secs(seconds), |_| has_sessions);
            denials.get(&group)
        };
        let denied = Error::AccessDenied(Denial::MissingAcl {
            user: "the user node".into(),
            acl: NeededAcl::group(AclOperation::Describe, &group),
        });
        assert_eq!(remembered(&denied, 3_599, false).as_ref(), Some(&denied));
        assert_eq!(remembered(&denied, 3_600, false), None);
        assert_eq!(remembered(&denied, 0, true), None);

        let wrong_password = Error::AccessDenied(Denial::Other("authentication failed".to_owned()));
        assert_eq!(remembered(&wrong_password, 0, false), None);
        assert_eq!(remembered(&Error::KafkaTimeout, 0, false), None);
    }
}
