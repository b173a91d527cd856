//! Decides who may do what with a queue. The access rules decide first. If the caller's role has a
//! Kafka user, Kafka's ACLs for this user decide as well. They must be asked, because the owner reads and
//! writes as the node's own user.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use sluice_access_rules::{Caller, RequiredRights};
use sluice_kafka::admin::{Admin, TopicSettings};
use sluice_kafka::{AclOperation, Error as KafkaError, NeededAcl, NeededResource};
use sluice_runtime::Deadline;
use sluice_types::{GroupAcl, KafkaIdentity, QueueGroup, QueueName, QueueSpec, TopicName};
use tokio::time::Instant;

use super::{ClusterQueues, Error, KnownQueue};

/// How long Kafka is not asked again whether a user may work on a queue.
const ACL_TTL: Duration = Duration::from_secs(5);
/// The same for whether it may view one. A console asks that about all queues every few seconds.
const VIEW_ACL_TTL: Duration = Duration::from_secs(30);

/// Kafka's decision on whether a user may view a queue.
#[derive(Clone, Copy)]
pub(super) struct ViewCheck {
    is_allowed: bool,
    at: Instant,
}

impl ViewCheck {
    fn is_current(&self) -> bool {
        self.at.elapsed() < VIEW_ACL_TTL
    }
}

/// What a request does with a queue. Each has its own key in a role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum QueueAccess {
    /// It receives or finishes messages.
    Work,
    /// It reads the configuration and the numbers, but no messages.
    View,
    /// It creates, changes, pauses, replays, purges or deletes the queue, or acts on its messages and
    /// dead letters.
    Manage,
}

impl QueueAccess {
    pub fn rights<'a>(
        self,
        name: &'a QueueName,
        topics: impl IntoIterator<Item = &'a TopicName>,
    ) -> RequiredRights<'a> {
        let mut rights = RequiredRights::default();
        match self {
            Self::Work => rights.group = Some(name.group()),
            Self::View => {
                rights.view_queue = Some(name);
                rights.group_acl = GroupAcl::Describe;
            }
            Self::Manage => rights.manage_queue = Some(name),
        }
        if self != Self::View {
            rights.read = topics.into_iter().collect();
        }
        rights
    }

    /// Returns the access that a request must be checked for if either of the two is enough.
    pub fn work_or_manage(caller: &Caller, name: &QueueName) -> Self {
        if Self::Manage.is_refused(caller, name, []) {
            Self::Work
        } else {
            Self::Manage
        }
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "the checks of this file also ask Kafka"
    )]
    fn is_refused<'a>(
        self,
        caller: &Caller,
        name: &'a QueueName,
        topics: impl IntoIterator<Item = &'a TopicName>,
    ) -> bool {
        caller.rules_only().refuse(&self.rights(name, topics))
    }
}

/// Returns the rights that are needed to give a queue these topics and this dead-letter topic.
/// The node writes to the latter on behalf of the caller, and creates it.
pub fn configure_rights<'a>(
    name: &'a QueueName,
    topics: impl IntoIterator<Item = &'a TopicName>,
    dead_letter_topic: &'a TopicName,
) -> RequiredRights<'a> {
    RequiredRights {
        write: vec![dead_letter_topic],
        ..QueueAccess::Manage.rights(name, topics)
    }
}

/// Returns the rights that the principal of a push needs for as long as it runs.
pub fn push_rights<'a>(
    name: &'a QueueName,
    topics: impl IntoIterator<Item = &'a TopicName>,
) -> RequiredRights<'a> {
    RequiredRights {
        push_queue: Some(name),
        ..QueueAccess::Work.rights(name, topics)
    }
}

impl ClusterQueues {
    /// Returns the queues that the caller may view, sorted by name. Without a majority, these are
    /// those that this node knows.
    ///
    /// # Errors
    /// If Kafka cannot check the ACLs of the caller's Kafka user.
    pub async fn list(
        &self,
        caller: &Caller,
        deadline: Deadline,
    ) -> Result<Vec<(QueueName, KnownQueue)>, Error> {
        let _ = self.0.registry.catch_up().await;
        let mut visible = Vec::new();
        for (name, known) in self.lookup_all() {
            if self.may_view(&name, caller, deadline).await? {
                visible.push((name, known));
            }
        }
        Ok(visible)
    }

    /// Returns whether the access rules and Kafka let the caller view a queue. If the caller has a
    /// Kafka user, the queue must exist, because Kafka decides by its topics.
    ///
    /// # Errors
    /// If Kafka cannot check the ACLs of the caller's Kafka user.
    pub async fn may_view(
        &self,
        name: &QueueName,
        caller: &Caller,
        deadline: Deadline,
    ) -> Result<bool, Error> {
        if QueueAccess::View.is_refused(caller, name, []) {
            return Ok(false);
        }
        let Some(user) = caller.kafka_user() else {
            return Ok(true);
        };
        let Some(known) = self.lookup(name) else {
            return Ok(false);
        };
        let key = (user.clone(), name.clone(), known.revision);
        let earlier = self.0.view_checks.lock().get(&key).copied();
        if let Some(check) = earlier.filter(ViewCheck::is_current) {
            return Ok(check.is_allowed);
        }
        let admin = self.admin_for(caller, deadline);
        let refused = refusal(
            admin.as_ref(),
            name,
            &known.spec,
            AclOperation::Describe,
            Topics::Stored,
        )
        .await?;
        let check = ViewCheck {
            is_allowed: refused.is_none(),
            at: Instant::now(),
        };
        let mut checks = self.0.view_checks.lock();
        checks.retain(|_, check| check.is_current());
        checks.insert(key, check);
        Ok(check.is_allowed)
    }

    /// Returns whether the access rules and Kafka let the caller work on a queue or manage it.
    ///
    /// # Errors
    /// If Kafka cannot check the ACLs of the caller's Kafka user.
    pub async fn may_work_or_manage(
        &self,
        name: &QueueName,
        caller: &Caller,
        deadline: Deadline,
    ) -> Result<bool, Error> {
        let Some(KnownQueue { spec, .. }) = self.lookup(name) else {
            return Ok(false);
        };
        let is_refused = |access: QueueAccess| access.is_refused(caller, name, &spec.topics);
        if is_refused(QueueAccess::Work) && is_refused(QueueAccess::Manage) {
            return Ok(false);
        }
        let admin = self.admin_for(caller, deadline);
        let refused = refusal(
            admin.as_ref(),
            name,
            &spec,
            AclOperation::Read,
            Topics::Stored,
        )
        .await?;
        Ok(refused.is_none())
    }

    /// Returns `None` if the caller has no Kafka user.
    fn admin_for(&self, caller: &Caller, deadline: Deadline) -> Option<Admin<'_>> {
        let identity = KafkaIdentity::shared(Some(caller.kafka_user()?.clone()));
        Some(Admin {
            kafka: &self.0.kafka,
            identity,
            deadline,
        })
    }

    /// Checks that the access rules and Kafka allow this for a queue that exists.
    ///
    /// # Errors
    /// [`Error::AccessDenied`], and the errors of Kafka.
    pub async fn authorize(
        &self,
        name: &QueueName,
        spec: &QueueSpec,
        access: QueueAccess,
        caller: &Caller,
        deadline: Deadline,
    ) -> Result<(), Error> {
        caller.check(&access.rights(name, &spec.topics))?;
        let operation = match access {
            QueueAccess::View => AclOperation::Describe,
            QueueAccess::Work | QueueAccess::Manage => AclOperation::Read,
        };
        let Some(admin) = self.admin_for(caller, deadline) else {
            return Ok(());
        };
        match refusal(Some(&admin), name, spec, operation, Topics::Stored).await? {
            Some(acl) => Err(admin.missing_acl(acl).await.into()),
            None => Ok(()),
        }
    }

    /// Does the same for [`QueueAccess::Work`], but asks Kafka only every few seconds.
    ///
    /// # Errors
    /// [`Error::AccessDenied`], and the errors of Kafka.
    pub async fn authorize_worker(
        &self,
        name: &QueueName,
        known: &KnownQueue,
        caller: &Caller,
        deadline: Deadline,
    ) -> Result<(), Error> {
        let Some(user) = caller.kafka_user() else {
            return Ok(caller.check(&QueueAccess::Work.rights(name, &known.spec.topics))?);
        };
        let key = (user.clone(), name.clone(), known.revision);
        let authorized = &self.0.authorized;
        if authorized
            .lock()
            .get(&key)
            .is_none_or(|at| at.elapsed() >= ACL_TTL)
        {
            self.authorize(name, &known.spec, QueueAccess::Work, caller, deadline)
                .await?;
            let mut authorized = authorized.lock();
            authorized.retain(|_, at| at.elapsed() < ACL_TTL);
            authorized.insert(key, Instant::now());
        }
        Ok(caller.check(&QueueAccess::Work.rights(name, &known.spec.topics))?)
    }

    /// Checks that the access rules and Kafka allow the caller to delete a queue. The node removes the
    /// offsets of its group, which Kafka allows only a user with `Delete` on that.
    pub(super) async fn authorize_deletion(
        &self,
        name: &QueueName,
        spec: &QueueSpec,
        caller: &Caller,
        deadline: Deadline,
    ) -> Result<(), Error> {
        self.authorize(name, spec, QueueAccess::Manage, caller, deadline)
            .await?;
        let removes_offsets = spec.group == QueueGroup::Own;
        if let Some(admin) = self.admin_for(caller, deadline).filter(|_| removes_offsets) {
            admin
                .require_group_acl(name.group(), GroupAcl::Delete)
                .await?;
        }
        Ok(())
    }

    /// Checks that the access rules and Kafka allow the caller to give a queue this configuration.
    /// A refusal can name its topics, so the caller must know them.
    pub(super) async fn authorize_configuration(
        &self,
        name: &QueueName,
        spec: &QueueSpec,
        caller: &Caller,
        deadline: Deadline,
    ) -> Result<(), Error> {
        let dead_letter_topic = &spec.dead_letter_topic;
        caller.check(&configure_rights(name, &spec.topics, dead_letter_topic))?;
        if spec.push.is_some() {
            caller.check(&push_rights(name, &spec.topics))?;
        }
        let Some(admin) = self.admin_for(caller, deadline) else {
            return Ok(());
        };
        let refused = refusal(
            Some(&admin),
            name,
            spec,
            AclOperation::Read,
            Topics::Requested,
        );
        if let Some(acl) = refused.await? {
            return Err(admin.missing_acl(acl).await.into());
        }
        let acls = admin.topic_acls(&[dead_letter_topic]).await?[0];
        if !acls.allows(AclOperation::Write) {
            let acl = NeededAcl::topic(AclOperation::Write, dead_letter_topic);
            return Err(admin.missing_acl(acl).await.into());
        }
        let settings = TopicSettings {
            is_validate_only: true,
            ..TopicSettings::default()
        };
        if acls.exists == Some(false)
            && let Err(error) = admin.create_topic(dead_letter_topic, settings).await
        {
            match error {
                KafkaError::TopicExists(_) | KafkaError::TopicRefused(_) => {}
                error => return Err(error.into()),
            }
        }
        Ok(())
    }
}

/// Where the topics of a configuration come from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Topics {
    Requested,
    /// The caller may not know their names.
    Stored,
}

/// Returns the ACL that a Kafka user lacks, if it needs `Describe` or `Read` on the queue's group and
/// topics. No text names a stored topic that the user may not describe.
async fn refusal(
    admin: Option<&Admin<'_>>,
    name: &QueueName,
    spec: &QueueSpec,
    operation: AclOperation,
    origin: Topics,
) -> Result<Option<NeededAcl>, KafkaError> {
    let Some(admin) = admin else {
        return Ok(None);
    };
    if !admin.may_describe_group(name.as_str()).await? {
        return Ok(Some(NeededAcl::group(operation, name)));
    }
    if operation == AclOperation::Read && !admin.may_read_group(name.as_str()).await? {
        return Ok(Some(NeededAcl::group(operation, name)));
    }
    let topics = Vec::from_iter(&spec.topics);
    let refused = admin
        .topic_acls(&topics)
        .await?
        .into_iter()
        .zip(topics)
        .find(|it| !it.0.allows(operation));
    Ok(refused.map(|(acls, topic)| {
        if origin == Topics::Requested || acls.allows(AclOperation::Describe) {
            NeededAcl::topic(operation, topic)
        } else {
            NeededAcl::new(operation, NeededResource::TopicOfQueue(name.clone()))
        }
    }))
}
