//! Much of what Sluice does with a group never reaches Kafka: a session without topics, the name of a
//! queue, an acknowledgement. For a user with a Kafka login, Kafka must be asked about the group first.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use sluice_types::GroupId;
use tokio::time::Instant;

use crate::Error;
use crate::admin::Admin;

/// How long Kafka is not asked again after it has allowed something.
const TTL: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum GroupAcl {
    Describe,
    Read,
}

/// What Kafka has allowed one account, and when. A refusal is not stored, so a new ACL counts at once.
#[derive(Default)]
pub(super) struct AllowedGroups(Mutex<HashMap<(GroupId, GroupAcl), Instant>>);

impl Admin<'_> {
    /// Checks that the user has an ACL on a group, which need not exist.
    ///
    /// # Errors
    /// [`Error::AccessDenied`]. Others if Kafka cannot be asked in time.
    pub async fn require_group_acl(&self, group: &GroupId, acl: GroupAcl) -> Result<(), Error> {
        let account = self.kafka.accounts.get(&self.identity).await?;
        let allowed = &account.allowed_groups.0;
        let key = (group.clone(), acl);
        if allowed
            .lock()
            .get(&key)
            .is_some_and(|at| at.elapsed() < TTL)
        {
            return Ok(());
        }
        let asked_at = Instant::now();
        let (is_allowed, verb) = match acl {
            GroupAcl::Describe => (self.may_describe_group(group.as_str()).await?, "describe"),
            GroupAcl::Read => (self.may_read_group(group.as_str()).await?, "read in"),
        };
        if !is_allowed {
            let reason = format!("the user may not {verb} the group {group}");
            return Err(Error::AccessDenied(reason));
        }
        let mut allowed = allowed.lock();
        allowed.retain(|_, at| at.elapsed() < TTL);
        allowed.insert(key, asked_at);
        Ok(())
    }
}
