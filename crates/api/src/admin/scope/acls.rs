//! Asks Kafka what a team's Kafka user may see of the sessions that run as other users.
//!
//! The monitor knows those sessions without the team's user, so its ACLs must be asked. A team sees such
//! a session if its user could consume the same records in the same group.

use std::collections::BTreeSet;

use futures::future::try_join_all;
use sluice_kafka::admin::Admin;
use sluice_kafka::{AclOperation, Error};
use sluice_monitor::RecentSession;

use crate::prelude::*;

/// What Kafka allows a user, among the groups and topics of some sessions. The default is nothing.
#[derive(Default)]
pub(super) struct Acls {
    listed_groups: BTreeSet<GroupId>,
    readable_groups: BTreeSet<GroupId>,
    readable_topics: BTreeSet<TopicName>,
}

impl Acls {
    /// Asks as the user of `admin`. Each step leaves out what an earlier one has ruled out, so a user
    /// that sees few groups causes few requests.
    pub(super) async fn ask(admin: &Admin<'_>, sessions: &[RecentSession]) -> Result<Self, Error> {
        let mut acls = Self::default();
        acls.listed_groups.extend(admin.list_groups().await?);
        let listed = sessions.iter().filter(|it| acls.lists(&it.group));
        let listed = Vec::from_iter(listed);
        let topics = BTreeSet::from_iter(listed.iter().flat_map(|it| &it.reading.topics));
        let topics = Vec::from_iter(topics);
        if topics.is_empty() {
            return Ok(acls);
        }
        for (topic, allowed) in topics.iter().zip(admin.topic_acls(&topics).await?) {
            if allowed.allows(AclOperation::Read) {
                acls.readable_topics.insert((*topic).clone());
            }
        }
        let mut groups = BTreeSet::new();
        for session in listed {
            if acls.reads_topics_of(session) {
                groups.insert(&session.group);
            }
        }
        let mut asking = Vec::new();
        for group in &groups {
            asking.push(admin.may_read_group(group.as_str()));
        }
        for (group, is_readable) in groups.iter().zip(try_join_all(asking).await?) {
            if is_readable {
                acls.readable_groups.insert((*group).clone());
            }
        }
        Ok(acls)
    }

    /// Returns whether Kafka shows the name of a group to the user.
    pub(super) fn lists(&self, group: &GroupId) -> bool {
        self.listed_groups.contains(group)
    }

    pub(super) fn could_consume(&self, session: &RecentSession) -> bool {
        self.readable_groups.contains(&session.group) && self.reads_topics_of(session)
    }

    fn reads_topics_of(&self, session: &RecentSession) -> bool {
        session.reading.topics.is_subset(&self.readable_topics)
    }
}
