//! Asks Kafka about a user's ACLs, and remembers for a while what they allow.
//!
//! Much of what Sluice does with a group never reaches Kafka: a session without topics, the name of a
//! queue, an acknowledgement. For a user with a Kafka login, Kafka must be asked about the group first.

use std::collections::{BTreeSet, HashMap};
use std::hash::Hash;
use std::time::Duration;

use parking_lot::Mutex;
use sluice_types::{GroupId, TopicName};
use tokio::time::Instant;

use crate::Error;
use crate::admin::{AclOperation, Admin};
use crate::client::NeededAcl;

/// How long Kafka is not asked again after it has allowed something.
const TTL: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum GroupAcl {
    Describe,
    Read,
    Delete,
}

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
        let (is_allowed, operation) = match acl {
            GroupAcl::Describe => (
                self.may_describe_group(group.as_str()).await?,
                AclOperation::Describe,
            ),
            GroupAcl::Read => (
                self.may_read_group(group.as_str()).await?,
                AclOperation::Read,
            ),
            GroupAcl::Delete => (
                self.may_delete_group(group.as_str()).await?,
                AclOperation::Delete,
            ),
        };
        if !is_allowed {
            let reason = account
                .cluster()
                .user()
                .lacks(&NeededAcl::group(operation, group));
            return Err(Error::AccessDenied(reason));
        }
        account.allowed_groups.extend([key], asked_at);
        Ok(())
    }

    /// Checks that the user has the ACL `Read` on these topics, which need not exist.
    ///
    /// # Errors
    /// [`Error::AccessDenied`]. Others if Kafka cannot be asked in time.
    pub async fn require_read_acl(&self, topics: &[TopicName]) -> Result<(), Error> {
        let account = self.kafka.accounts.get(&self.identity).await?;
        let readable = &account.readable_topics;
        let asked = Vec::from_iter(topics.iter().filter(|it| !readable.contains(it)));
        if asked.is_empty() {
            return Ok(());
        }
        let asked_at = Instant::now();
        let mut existing = Vec::new();
        for (acls, topic) in self.topic_acls(&asked).await?.into_iter().zip(asked) {
            if acls.are_unknown() {
                continue;
            }
            if !acls.allows(AclOperation::Read) {
                let reason = account
                    .cluster()
                    .user()
                    .lacks(&NeededAcl::topic(AclOperation::Read, topic));
                return Err(Error::AccessDenied(reason));
            }
            if acls.exists == Some(true) {
                existing.push(topic.clone());
            }
        }
        readable.extend(existing, asked_at);
        Ok(())
    }

    /// Returns whether one of these topics exists, and the user may read it.
    ///
    /// # Errors
    /// If Kafka cannot be asked in time.
    pub async fn may_read_any(&self, topics: BTreeSet<TopicName>) -> Result<bool, Error> {
        let account = self.kafka.accounts.get(&self.identity).await?;
        if topics.iter().any(|it| account.readable_topics.contains(it)) {
            return Ok(true);
        }
        let asked_at = Instant::now();
        let shown = self.read_rights(Vec::from_iter(topics)).await?;
        let Some((topic, _)) = shown.into_iter().find(|(_, can_read)| *can_read) else {
            return Ok(false);
        };
        account.readable_topics.extend([topic], asked_at);
        Ok(true)
    }
}
