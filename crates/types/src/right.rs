//! Defines the rights that a principal needs for its requests.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{GroupId, QueueName, TopicName};

/// A permission that a request needs and that a role can grant.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum Right {
    Read(TopicName),
    Write(TopicName),
    /// To consume and commit as a member of a group, or to work on the messages of a queue.
    Group(GroupId),
    /// To use the admin port.
    Admin(AdminRight),
    ViewQueue(QueueName),
    /// To create, change and delete a queue. It includes [`ViewQueue`](Self::ViewQueue).
    ManageQueue(QueueName),
    /// To look up the schemas of a subject.
    ViewSchema(String),
    /// To register schemas under a subject. It includes [`ViewSchema`](Self::ViewSchema).
    RegisterSchema(String),
    /// To create and delete a topic.
    ManageTopic(TopicName),
    /// To let the nodes send the messages of a queue to a URL.
    PushQueue(QueueName),
}

/// The right of a principal at the admin port. Each right includes the ones before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum AdminRight {
    Metrics,
    /// To list sessions and nodes.
    Read,
    /// To drain and remove nodes.
    Write,
}

impl AdminRight {
    /// All rights at the admin port, each of which includes the ones before it.
    pub const ALL: [Self; 3] = [Self::Metrics, Self::Read, Self::Write];

    /// Returns the right at the admin port that has this name in the access file.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|right| right.as_str() == name)
    }

    /// Returns the name that this right at the admin port has in the access file.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Metrics => "metrics",
            Self::Read => "read",
            Self::Write => "write",
        }
    }
}

impl Right {
    /// Returns how a role in the access file gets this right: the key, and the value that belongs
    /// there.
    pub fn file_entry(&self) -> (&'static str, &str) {
        match self {
            Self::Read(topic) => ("read", topic.as_str()),
            Self::Write(topic) => ("write", topic.as_str()),
            Self::Group(group) => ("groups", group.as_str()),
            Self::Admin(right) => ("admin", right.as_str()),
            Self::ViewQueue(queue) => ("view_queues", queue.as_str()),
            Self::ManageQueue(queue) => ("manage_queues", queue.as_str()),
            Self::ViewSchema(subject) => ("view_schemas", subject),
            Self::RegisterSchema(subject) => ("register_schemas", subject),
            Self::ManageTopic(topic) => ("manage_topics", topic.as_str()),
            Self::PushQueue(queue) => ("push_queues", queue.as_str()),
        }
    }
}

impl fmt::Display for Right {
    /// Completes the sentence "the principal may not …".
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Read(topic) => write!(f, "read topic {topic}"),
            Self::Write(topic) => write!(f, "write to topic {topic}"),
            Self::Group(group) => write!(f, "use group {group}"),
            Self::Admin(AdminRight::Metrics) => f.write_str("read metrics"),
            Self::Admin(AdminRight::Read) => f.write_str("read the state of the cluster"),
            Self::Admin(AdminRight::Write) => f.write_str("change the cluster"),
            Self::ViewQueue(queue) => write!(f, "view queue {queue}"),
            Self::ManageQueue(queue) => write!(f, "manage queue {queue}"),
            Self::ViewSchema(subject) => write!(f, "view the schemas of subject {subject}"),
            Self::RegisterSchema(subject) => write!(f, "register schemas under subject {subject}"),
            Self::ManageTopic(topic) => write!(f, "create, change or delete topic {topic}"),
            Self::PushQueue(queue) => write!(f, "push queue {queue}"),
        }
    }
}

/// The ACL that a Kafka user needs on a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum GroupAcl {
    /// The default, so that a request that needs less has to say so. Even a session that never joins
    /// keeps others from resetting or deleting its group.
    #[default]
    Read,
    Describe,
    /// `Describe` is enough, but a refusal names `Read`, which the next request needs.
    DescribeBeforeRead,
    Delete,
}
