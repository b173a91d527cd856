//! Kafka's refusal says only whether it is about a topic, a group or the cluster. Whoever must grant the
//! ACL needs the user, the operation and the resource, so the code that sends a request adds them.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use rdkafka::ClientConfig;
use rdkafka::error::RDKafkaErrorCode as Code;
use sluice_types::TopicName;

use super::code_to_error;
use super::oauth::{has_user_token, subject_of_user_token};
use crate::{AclOperation, Error};

const MAX_NAMED_TOPICS: usize = 5;

/// An ACL that a request needs.
#[derive(Clone, Debug)]
pub(crate) enum NeededAcl {
    Topics(AclOperation, BTreeSet<String>),
    Group(AclOperation, String),
    Cluster(AclOperation),
}

impl NeededAcl {
    pub(crate) fn topic(operation: AclOperation, topic: impl ToString) -> Self {
        Self::Topics(operation, [topic.to_string()].into())
    }

    /// For a request whose refusal does not say which of its topics Kafka means.
    pub(crate) fn topics<'a>(
        operation: AclOperation,
        topics: impl IntoIterator<Item = &'a TopicName>,
    ) -> Self {
        let names = topics.into_iter().map(TopicName::to_string);
        Self::Topics(operation, names.collect())
    }

    pub(crate) fn group(operation: AclOperation, group: impl ToString) -> Self {
        Self::Group(operation, group.to_string())
    }

    fn is_refused_with(&self, code: Code) -> bool {
        match self {
            Self::Topics(_, topics) => code == Code::TopicAuthorizationFailed && !topics.is_empty(),
            Self::Group(..) => code == Code::GroupAuthorizationFailed,
            Self::Cluster(_) => code == Code::ClusterAuthorizationFailed,
        }
    }
}

impl fmt::Display for NeededAcl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (operation, topics) = match self {
            Self::Group(operation, group) => {
                return write!(f, "the ACL {operation:?} on the group {group}");
            }
            Self::Cluster(operation) => return write!(f, "the ACL {operation:?} on the cluster"),
            Self::Topics(operation, topics) => (operation, topics),
        };
        let names = Vec::from_iter(topics.iter().take(MAX_NAMED_TOPICS).map(String::as_str));
        let names = names.join(", ");
        write!(f, "the ACL {operation:?} on ")?;
        match topics.len() {
            1 => write!(f, "the topic {names}"),
            ..=MAX_NAMED_TOPICS => write!(f, "one of the topics {names}"),
            count => write!(f, "one of {count} topics, such as {names}"),
        }
    }
}

/// The Kafka user of a client, as the subject of a sentence. Only the brokers know which principal a
/// token or a certificate stands for, so a token is named by its subject or its OAuth client.
#[derive(Clone, Debug)]
pub(crate) struct ClientUser(Arc<str>);

impl ClientUser {
    /// Finds the user in the properties of a client, which include its login.
    pub(crate) fn of(settings: &ClientConfig) -> Self {
        let protocol = settings.get("security.protocol").unwrap_or("plaintext");
        let protocol = protocol.to_ascii_lowercase();
        let mechanism = settings.get("sasl.mechanisms");
        let mechanism = mechanism.or(settings.get("sasl.mechanism"));
        let username = settings.get("sasl.username");
        let username = username.filter(|_| mechanism != Some("OAUTHBEARER"));
        Self(match (protocol.as_str(), username) {
            ("plaintext", _) => "the user ANONYMOUS".into(),
            ("ssl", _) => "the user of Sluice's certificate".into(),
            _ if has_user_token(settings) => match subject_of_user_token(settings) {
                Some(subject) => format!("the user of the token for {subject:.200}").into(),
                None => "the user of the client's token".into(),
            },
            (_, Some(name)) => format!("the user {name}").into(),
            (_, None) => match settings.get("sasl.oauthbearer.client.id") {
                Some(id) => format!("the user of Sluice's OAuth client {id}").into(),
                None => "the user of Sluice's token".into(),
            },
        })
    }

    pub(crate) fn lacks(&self, acl: &NeededAcl) -> String {
        format!("{self} lacks {acl}")
    }

    /// Converts the error code of a request that needs these ACLs.
    pub(crate) fn error(&self, code: Code, needed: impl IntoIterator<Item = NeededAcl>) -> Error {
        match needed.into_iter().find(|it| it.is_refused_with(code)) {
            Some(acl) => Error::AccessDenied(self.lacks(&acl)),
            None => code_to_error(code),
        }
    }
}

impl Error {
    /// Returns whether Kafka has refused because of an ACL, and not because of the credentials.
    pub fn is_missing_acl(&self) -> bool {
        matches!(self, Self::AccessDenied(reason) if reason.contains(" lacks the ACL "))
    }

    /// Makes a refusal to describe a topic name the operation that the request needs on it. Most
    /// requests describe their topic first, and a user that is granted only that is refused again.
    ///
    /// `operation` must be one that includes `Describe`: `Read`, `Write`, `Delete` or `Alter`.
    #[must_use]
    pub fn needing(self, operation: AclOperation) -> Self {
        if let Self::AccessDenied(reason) = &self
            && let Some((user, topic)) = reason.rsplit_once(" lacks the ACL Describe on the topic ")
        {
            let needed = NeededAcl::topic(operation, topic);
            return Self::AccessDenied(format!("{user} lacks {needed}"));
        }
        self
    }
}

impl fmt::Display for ClientUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use sluice_types::{Clock, SystemClock};

    use super::*;
    use crate::client::oauth::set_user_token;

    #[test]
    fn the_user_of_a_token_is_named_by_its_subject() {
        let user = |token: &str| {
            let mut settings = ClientConfig::new();
            settings.set("security.protocol", "SASL_SSL");
            set_user_token(&mut settings, token, SystemClock.now());
            ClientUser::of(&settings).to_string()
        };
        // The second part is `{"sub":"ann"}`.
        let jwt = "e30.eyJzdWIiOiJhbm4ifQ.c2ln";
        assert_eq!(user(jwt), "the user of the token for ann");
        assert_eq!(user("opaque"), "the user of the client's token");
    }

    #[test]
    fn a_refusal_to_describe_a_topic_names_the_operation_of_the_request() {
        let user = ClientUser("the user shop".into());
        let denied = |acl: NeededAcl| Error::AccessDenied(user.lacks(&acl));
        let of_topic = denied(NeededAcl::topic(AclOperation::Describe, "t"));
        let expected = denied(NeededAcl::topic(AclOperation::Write, "t"));
        assert_eq!(of_topic.needing(AclOperation::Write), expected);
        let of_group = denied(NeededAcl::group(AclOperation::Describe, "g"));
        assert_eq!(of_group.clone().needing(AclOperation::Write), of_group);
    }

    #[test]
    fn a_refusal_names_the_acl_that_its_code_means_and_only_a_few_topics() {
        let mut settings = ClientConfig::new();
        settings.set("security.protocol", "SASL_SSL");
        settings.set("sasl.username", "shop");
        let user = ClientUser::of(&settings);
        let error = |code, count: usize| {
            let topics = (0..count).map(|number| format!("t{number}")).collect();
            let topics = NeededAcl::Topics(AclOperation::Read, topics);
            user.error(code, [NeededAcl::group(AclOperation::Read, "g"), topics])
        };
        for (code, count, resource) in [
            (Code::GroupAuthorizationFailed, 1, "the group g"),
            (Code::TopicAuthorizationFailed, 1, "the topic t0"),
            (
                Code::TopicAuthorizationFailed,
                2,
                "one of the topics t0, t1",
            ),
            (
                Code::TopicAuthorizationFailed,
                9,
                "one of 9 topics, such as t0, t1, t2, t3, t4",
            ),
        ] {
            let reason = format!("the user shop lacks the ACL Read on {resource}");
            assert_eq!(error(code, count), Error::AccessDenied(reason));
            assert!(error(code, count).is_missing_acl());
        }
        assert_eq!(error(Code::RequestTimedOut, 1), Error::KafkaTimeout);
    }
}
