//! Asks Kafka about a user's ACLs, and remembers for a while what they allow.
//!
//! Much of what Sluice does with a group never reaches Kafka: a session without topics, the name of a
//! queue, an acknowledgement. For a user with a Kafka login, Kafka must be asked about the group first.

use std::collections::{BTreeSet, HashMap};
use std::hash::Hash;
use std::time::Duration;

use parking_lot::Mutex;
use sluice_types::{GroupAcl, GroupId, TopicName};
use tokio::time::Instant;

use crate::Error;
use crate::admin::{AclOperation, Admin};
use crate::client::NeededAcl;

/// How long Kafka is not asked again after it has allowed something.
const TTL: Duration = Duration::from_secs(20);

/// What Kafka has allowed one account, and when. A refusal is not stored, so a new ACL counts at once.
pub(super) struct Allowed<T>(Mutex<HashMap<T, Instant>>);

impl<T: Eq + Hash> Allowed<T> {
    pub(super) fn new() -> Self {
        Self(Mutex::default())
    }

    fn contains(&self, key: &T) -> bool {
        self.0.lock().get(key).is_some_and(|at| at.elapsed() < TTL)
    }

    fn extend(&self, keys: impl IntoIterator<Item = T>, asked_at: Instant) {
        let mut allowed = self.0.lock();
        allowed.retain(|_, at| at.elapsed() < TTL);
        allowed.extend(keys.into_iter().map(|key| (key, asked_at)));
    }
}

impl Admin<'_> {
    /// Checks that the user has an ACL on a group, which need not exist.
    ///
    /// # Errors
    /// [`Error::AccessDenied`]. Others if Kafka cannot be asked in time.
    pub async fn require_group_acl(&self, group: &GroupId, acl: GroupAcl) -> Result<(), Error> {
        let account = self.kafka.accounts.get(&self.identity).await?;
        let key = (group.clone(), acl);
        if account.allowed_groups.contains(&key) {
            return Ok(());
        }
        let asked_at = Instant::now();
        let name = group.as_str();
        let is_allowed = match acl {
            GroupAcl::Describe | GroupAcl::DescribeBeforeRead => {
                self.may_describe_group(name).await?
            }
            // `Read` includes `Describe` unless that is denied.
            GroupAcl::Read => {
                self.may_read_group(name).await? && self.may_describe_group(name).await?
            }
            GroupAcl::Delete => self.may_delete_group(name).await?,
        };
        if !is_allowed {
            let operation = match acl {
                GroupAcl::Describe => AclOperation::Describe,
                GroupAcl::Read | GroupAcl::DescribeBeforeRead => AclOperation::Read,
                GroupAcl::Delete => AclOperation::Delete,
            };
            return Err(self.missing_acl(NeededAcl::group(operation, group)).await);
        }
        account.allowed_groups.extend([key], asked_at);
        Ok(())
    }

    /// Checks that the user has an ACL on these topics, which need not exist.
    ///
    /// # Errors
    /// [`Error::AccessDenied`]. Others if Kafka cannot be asked in time.
    pub async fn require_topic_acl(
        &self,
        topics: &[TopicName],
        operation: AclOperation,
    ) -> Result<(), Error> {
        let account = self.kafka.accounts.get(&self.identity).await?;
        let allowed = &account.allowed_topics;
        let key = |topic: &TopicName| (topic.clone(), operation);
        let asked = Vec::from_iter(topics.iter().filter(|it| !allowed.contains(&key(it))));
        if asked.is_empty() {
            return Ok(());
        }
        let asked_at = Instant::now();
        let mut existing = Vec::new();
        for (acls, topic) in self.topic_acls(&asked).await?.into_iter().zip(asked) {
            if acls.are_unknown() {
                continue;
            }
            if !acls.allows(operation) {
                let denial = account
                    .cluster()
                    .user()
                    .lacks(NeededAcl::topic(operation, topic));
                return Err(Error::AccessDenied(denial));
            }
            if acls.exists == Some(true) {
                existing.push(key(topic));
            }
        }
        allowed.extend(existing, asked_at);
        Ok(())
    }

    /// Returns whether one of these topics exists, and the user may read it.
    ///
    /// # Errors
    /// If Kafka cannot be asked in time.
    pub async fn may_read_any(&self, topics: BTreeSet<TopicName>) -> Result<bool, Error> {
        let account = self.kafka.accounts.get(&self.identity).await?;
        let key = |topic: &TopicName| (topic.clone(), AclOperation::Read);
        if topics
            .iter()
            .any(|it| account.allowed_topics.contains(&key(it)))
        {
            return Ok(true);
        }
        let asked_at = Instant::now();
        let shown = self.read_rights(Vec::from_iter(topics)).await?;
        let Some((topic, _)) = shown.into_iter().find(|(_, can_read)| *can_read) else {
            return Ok(false);
        };
        account.allowed_topics.extend([key(&topic)], asked_at);
        Ok(true)
    }
}
