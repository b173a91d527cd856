//! Remembers the groups without sessions whose lag Kafka has refused for lack of an ACL. Kafka logs
//! every denial, so asking for them in each round would fill its log. The node's own user seldom has ACLs
//! for the groups of logins, so Kafka's lists decide about those, for which it logs nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use sluice_kafka::admin::Admin;
use sluice_kafka::{AclOperation, Denial, Error, NeededAcl};
use sluice_types::{GroupId, TopicName};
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
            self.remember(group, error, now);
        }
    }

    pub(crate) fn remember(&mut self, group: &GroupId, error: &Error, now: Instant) {
        self.0.insert(group.clone(), (error.clone(), now));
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

/// Returns a refusal for each of these groups that Kafka does not list. Only a request that it logs
/// could tell a hidden group from one that does not exist.
pub(crate) async fn find_unlisted(
    admin: &Admin<'_>,
    mut groups: BTreeMap<GroupId, BTreeSet<TopicName>>,
    has_login: impl Fn(&GroupId) -> bool,
) -> Result<BTreeMap<GroupId, Error>, Error> {
    if !groups.is_empty() {
        for listed in admin.list_groups().await? {
            groups.remove(&listed);
        }
    }
    let mut refusals = BTreeMap::new();
    if groups.is_empty() {
        return Ok(refusals);
    }
    let listed = admin
        .kafka
        .list_topics(&admin.identity, admin.deadline)
        .await?;
    for (group, topics) in groups {
        let acl = if topics.iter().any(|topic| listed.contains_key(topic)) {
            NeededAcl::group(AclOperation::Describe, &group)
        } else {
            NeededAcl::topics(AclOperation::Describe, &topics)
        };
        let mut denial = match admin.missing_acl(acl).await {
            Error::AccessDenied(denial) => format!("{denial}, or it does not exist"),
            error => return Err(error),
        };
        if has_login(&group) {
            // Without this, an operator would grant an ACL that the next poll makes unnecessary.
            denial.push_str(
                ". The login of its session cannot measure it either: after a move, that needs \
                 the client's next request",
            );
        }
        refusals.insert(group, Error::AccessDenied(Denial::Other(denial)));
    }
    Ok(refusals)
}

#[cfg(test)]
mod tests {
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
