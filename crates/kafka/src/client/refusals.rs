//! Kafka's refusal says only which kind of resource it is about, such as a topic. Whoever must grant the
//! ACL needs the user, the operation and the resource, so the code that sends a request adds them.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use rdkafka::ClientConfig;
use rdkafka::error::RDKafkaErrorCode as Code;
use sluice_runtime::certificate_subject;
use sluice_types::{GroupId, QueueName, TopicName};

use super::login::CERTIFICATE_PROPERTIES;
use super::oauth::{has_user_token, subject_of_user_token};
use super::{NodeCredentials, code_to_error};
use crate::{AclOperation, Error};

const MAX_NAMED_TOPICS: usize = 5;

/// Why Kafka refuses access.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denial {
    #[error("{user} lacks {acl}")]
    MissingAcl {
        /// The Kafka user as the subject of a sentence, such as `the user shop`.
        user: Arc<str>,
        acl: NeededAcl,
    },
    /// Kafka refuses the credentials, or it is not known which ACL is missing.
    #[error("{0}")]
    Other(String),
}

/// An ACL that a request needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NeededAcl {
    pub operation: AclOperation,
    pub resource: NeededResource,
}

/// The resource of a [`NeededAcl`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NeededResource {
    /// One of these topics. Kafka does not always say which.
    Topics(BTreeSet<String>),
    /// A topic of this queue, whose name the user may not know.
    TopicOfQueue(QueueName),
    /// A topic of this group, whose name the user may not know.
    TopicOfGroup(GroupId),
    Group(String),
    /// The group of a writer or of idempotency keys, `<prefix>:writer:…`.
    WriterGroup(String),
    /// An id that Sluice has chosen, `<prefix>:…`.
    TransactionalId(String),
    Cluster,
}

impl NeededAcl {
    pub fn new(operation: AclOperation, resource: NeededResource) -> Self {
        Self {
            operation,
            resource,
        }
    }

    pub fn topic(operation: AclOperation, topic: impl ToString) -> Self {
        let names = BTreeSet::from([topic.to_string()]);
        Self::new(operation, NeededResource::Topics(names))
    }

    pub fn topics<'a>(
        operation: AclOperation,
        topics: impl IntoIterator<Item = &'a TopicName>,
    ) -> Self {
        let names = topics.into_iter().map(TopicName::to_string);
        Self::new(operation, NeededResource::Topics(names.collect()))
    }

    pub fn group(operation: AclOperation, group: impl ToString) -> Self {
        Self::new(operation, NeededResource::Group(group.to_string()))
    }

    pub fn cluster(operation: AclOperation) -> Self {
        Self::new(operation, NeededResource::Cluster)
    }

    fn is_refused_with(&self, code: Code) -> bool {
        match &self.resource {
            NeededResource::Topics(topics) if topics.is_empty() => false,
            NeededResource::Topics(_)
            | NeededResource::TopicOfQueue(_)
            | NeededResource::TopicOfGroup(_) => code == Code::TopicAuthorizationFailed,
            NeededResource::Group(_) | NeededResource::WriterGroup(_) => {
                code == Code::GroupAuthorizationFailed
            }
            NeededResource::TransactionalId(_) => code == Code::TransactionalIdAuthorizationFailed,
            NeededResource::Cluster => code == Code::ClusterAuthorizationFailed,
        }
    }
}

impl fmt::Display for NeededAcl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the ACL {:?} on {}", self.operation, self.resource)
    }
}

/// Returns the part of a name that ends with its principal. The next request can have another name, and
/// an ACL on a shorter prefix would also cover the writers and keys of others.
fn own_prefix(name: &str) -> String {
    name.split_inclusive(':').take(3).collect()
}

impl fmt::Display for NeededResource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Topics(topics) => {
                let names = topics.iter().take(MAX_NAMED_TOPICS).map(String::as_str);
                let names = Vec::from_iter(names).join(", ");
                match topics.len() {
                    1 => write!(f, "the topic {names}"),
                    ..=MAX_NAMED_TOPICS => write!(f, "one of the topics {names}"),
                    count => write!(f, "one of {count} topics, such as {names}"),
                }
            }
            Self::TopicOfQueue(queue) => write!(f, "a topic of the queue {queue}"),
            Self::TopicOfGroup(group) => write!(f, "a topic of the group {group}"),
            Self::Group(group) => write!(f, "the group {group}"),
            Self::WriterGroup(group) => {
                let prefix = own_prefix(group);
                write!(f, "the group {group} (use a prefix, such as {prefix})")
            }
            Self::TransactionalId(id) => {
                let prefix = own_prefix(id);
                write!(
                    f,
                    "the transactional id {id} (use a prefix, such as {prefix})"
                )
            }
            Self::Cluster => f.write_str("the cluster"),
        }
    }
}

/// The Kafka user of a client, as the subject of a sentence. Only the brokers know which principal a
/// token or a certificate stands for, so these are named by their subject, or by the OAuth client.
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
            ("ssl", _) => match subject_of_certificate(settings) {
                Some(subject) => format!("the user of the certificate for {subject:.200}").into(),
                None => "the user of Sluice's certificate".into(),
            },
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

    pub(crate) fn lacks(&self, acl: NeededAcl) -> Denial {
        let user = Arc::clone(&self.0);
        Denial::MissingAcl { user, acl }
    }

    /// Converts the error code of a request that needs these ACLs.
    pub(crate) fn error(&self, code: Code, needed: impl IntoIterator<Item = NeededAcl>) -> Error {
        match needed.into_iter().find(|it| it.is_refused_with(code)) {
            Some(acl) => Error::AccessDenied(self.lacks(acl)),
            None => code_to_error(code),
        }
    }
}

/// *Blocks,* as the creation of the client does, which reads the same files.
fn subject_of_certificate(settings: &ClientConfig) -> Option<String> {
    let set = CERTIFICATE_PROPERTIES
        .iter()
        .filter_map(|&name| Some((name.to_owned(), settings.get(name)?.to_owned())));
    certificate_subject(&NodeCredentials::default().certificate_chain(&set.collect()))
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
    fn the_user_of_a_certificate_is_named_by_its_subject() {
        let certificate = "\
-----BEGIN CERTIFICATE-----
MIIBmTCCAT+gAwIBAgIUfEUSygJCqAYE9bKWqgwJ0zeseeswCgYIKoZIzj0EAwIw
ITENMAsGA1UECgwEU2hvcDEQMA4GA1UEAwwHYmlsbGluZzAgFw0yNzAxMTAwODA4
NTZaGA8yMTI2MTIxNzA4MDg1NlowITENMAsGA1UECgwEU2hvcDEQMA4GA1UEAwwH
YmlsbGluZzBZMBMGByqGSM49AgEGCCqGSM49AwEHA0IABF3fwYPnwWrWdwA361MR
gWRgUNp062PcCV8RbgcvhSNuFAzUOw/XK9kmIrmG5XxTQhwx63iqqzbUmKx2U7aL
afajUzBRMB0GA1UdDgQWBBRhxUu105EcTbpTpCJN2tMz1BZW6jAfBgNVHSMEGDAW
gBRhxUu105EcTbpTpCJN2tMz1BZW6jAPBgNVHRMBAf8EBTADAQH/MAoGCCqGSM49
BAMCA0gAMEUCIQDbwW9lCCQ5SvVOZzkwJWhWc/PIgqWYBdHT1R3RFJ4n1AIgdIyk
TrRhKPHF3If5bKp/prut1V8xUj65YQUUVuWF3gY=
-----END CERTIFICATE-----";
        let mut settings = ClientConfig::new();
        settings.set("security.protocol", "SSL");
        settings.set("ssl.certificate.pem", certificate);
        assert_eq!(
            ClientUser::of(&settings).to_string(),
            "the user of the certificate for CN=billing,O=Shop"
        );
    }

    #[test]
    fn a_refusal_names_the_acl_that_its_code_means_and_only_a_few_topics() {
        let mut settings = ClientConfig::new();
        settings.set("security.protocol", "SASL_SSL");
        settings.set("sasl.username", "shop");
        let user = ClientUser::of(&settings);
        let error = |code, count: usize| {
            let topics = (0..count).map(|number| format!("t{number}")).collect();
            let topics = NeededAcl::new(AclOperation::Read, NeededResource::Topics(topics));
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
            let text = error(code, count).to_string();
            assert_eq!(text, format!("kafka refuses access: {reason}"));
        }
        assert_eq!(error(Code::RequestTimedOut, 1), Error::KafkaTimeout);
    }

    #[test]
    fn a_name_that_sluice_has_chosen_comes_with_its_prefix() {
        assert_eq!(
            NeededResource::WriterGroup("shop:writer:ann:w".to_owned()).to_string(),
            "the group shop:writer:ann:w (use a prefix, such as shop:writer:ann:)"
        );
        assert_eq!(
            NeededResource::TransactionalId("shop:writers:ann:3".to_owned()).to_string(),
            "the transactional id shop:writers:ann:3 (use a prefix, such as shop:writers:ann:)"
        );
    }
}
