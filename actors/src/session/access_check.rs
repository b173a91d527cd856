//! If Kafka denies a session access, the session checks regularly whether Kafka still denies it.
//!
//! librdkafka reports once that a topic must not be read. It does not report when the topic may be
//! read again, and without new records nothing else shows it. So the session fetches again from the
//! same offsets: if access is still denied, librdkafka reports that again at once.
//!
//! After a broker has refused the credentials, or a token could not be fetched, librdkafka does not
//! report either when the credentials work again. So the session sends a request to a broker.

use std::time::Duration;

use sluice_kafka::admin::Admin;
use sluice_kafka::client::{AccountLogin, RDKafkaErrorCode as Code};
use sluice_kafka::{AclOperation, Error};
use sluice_runtime::Deadline;
use sluice_types::AssignmentMode;
use tokio::time::Instant;

use super::Member;
use super::setup::Setup;

/// If a repeated fetch is not refused within this time, access is allowed again. The broker may
/// delay its response by half a second, because it waits for data of other partitions.
const MAX_DENIAL_DELAY: Duration = Duration::from_secs(1);

/// How often a session of a Kafka login asks whether its user may still read. Kafka's last response
/// counts for another 20 s.
const ACL_INTERVAL: Duration = Duration::from_secs(10);
/// The same after it has lost an ACL.
const LOST_ACL_INTERVAL: Duration = Duration::from_secs(2);
const ACL_TIMEOUT: Duration = Duration::from_secs(10);

/// Which access Kafka has refused, and the progress of the check whether Kafka still refuses it.
#[derive(Clone, Copy, Debug, PartialEq)]
enum DeniedAccess {
    /// Kafka has refused a fetch.
    Fetch,
    /// The fetch was repeated at this time, and Kafka has not refused it since.
    FetchRetried(Instant),
    /// Kafka has refused the commit of a partition's start offset. The commit is retried regularly.
    StartCommit,
    /// A broker has refused the credentials, or a token could not be fetched.
    Credentials,
    /// A request with the credentials has been sent to a broker.
    ProbingCredentials,
}

/// What the check needs to know about the session's Kafka consumer.
#[derive(Clone, Copy, Default)]
pub(super) struct ConsumerState {
    /// Whether its fetches reach a broker, so that a refusal would have come.
    can_fetch: bool,
    has_uncommitted_start: bool,
}

impl ConsumerState {
    pub(super) fn of(member: &Member) -> Self {
        Self {
            can_fetch: !member.is_repositioning() && !member.are_brokers_down(),
            has_uncommitted_start: member.state.has_uncommitted_start(),
        }
    }
}

/// What the session must do for the check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AccessStep {
    /// Fetch again from the same offsets.
    Refetch,
    /// Send a request to a broker, and pass the result to [`AccessCheck::note_probe`].
    Probe,
    /// Serve the client again.
    Restore,
}

/// Returns whether a broker has refused the password or token that a client has sent earlier. That is no
/// error for later requests: each has a login that its entry node has checked, and the consumer gets it.
pub(super) fn is_outdated_login(setup: &Setup, code: Code) -> bool {
    let is_of_login = matches!(code, Code::Authentication | Code::SaslAuthenticationFailed);
    is_of_login && setup.login_user().is_some()
}

#[derive(Default)]
pub(super) struct AccessCheck {
    denied: Option<DeniedAccess>,
    /// The login whose password the Kafka consumer has got last.
    login: Option<AccountLogin>,
    acls_asked_at: Option<Instant>,
    /// Why polls are refused, while the user of a login may not read one of the topics.
    pub(super) lost_acl: Option<Error>,
}

impl AccessCheck {
    /// Begins a check, if librdkafka does not report the end of this refusal.
    pub(super) fn note_refusal(&mut self, code: Code) {
        match code {
            Code::TopicAuthorizationFailed => self.denied = Some(DeniedAccess::Fetch),
            Code::Authentication | Code::SaslAuthenticationFailed => {
                self.denied = Some(DeniedAccess::Credentials);
            }
            _ => {}
        }
    }

    pub(super) fn note_refused_start(&mut self) {
        self.denied.get_or_insert(DeniedAccess::StartCommit);
    }

    /// Ends the check if the member has no error from Kafka any more.
    pub(super) fn end_if_restored(&mut self, member: &Member) {
        if member.kafka_error().is_none() {
            self.denied = None;
        }
    }

    /// Advances the check. Called about once a second.
    pub(super) fn next_step(&mut self, consumer: ConsumerState) -> Option<AccessStep> {
        match self.denied? {
            DeniedAccess::Fetch => {
                self.denied = Some(DeniedAccess::FetchRetried(Instant::now()));
                Some(AccessStep::Refetch)
            }
            DeniedAccess::FetchRetried(_) if !consumer.can_fetch => {
                self.denied = Some(DeniedAccess::FetchRetried(Instant::now()));
                None
            }
            DeniedAccess::FetchRetried(since) if since.elapsed() >= MAX_DENIAL_DELAY => {
                Some(self.restore())
            }
            DeniedAccess::StartCommit if !consumer.has_uncommitted_start => Some(self.restore()),
            DeniedAccess::Credentials => {
                self.denied = Some(DeniedAccess::ProbingCredentials);
                Some(AccessStep::Probe)
            }
            DeniedAccess::FetchRetried(_)
            | DeniedAccess::StartCommit
            | DeniedAccess::ProbingCredentials => None,
        }
    }

    pub(super) fn note_probe(&mut self, has_response: bool) -> Option<AccessStep> {
        // If Kafka has refused something else in the meantime, that counts.
        if self.denied != Some(DeniedAccess::ProbingCredentials) {
            return None;
        }
        if has_response {
            return Some(self.restore());
        }
        self.denied = Some(DeniedAccess::Credentials);
        None
    }

    fn restore(&mut self) -> AccessStep {
        self.denied = None;
        AccessStep::Restore
    }

    /// If it is due, asks Kafka whether the user of a login has lost the ACL to read a topic. A session
    /// with a full buffer sends no fetch that Kafka could refuse, and a slow client would go on reading.
    /// The future returns the new `lost_acl`, unless Kafka cannot be asked.
    pub(super) fn ask_for_acls(
        &mut self,
        setup: &Setup,
        member: &Member,
    ) -> Option<impl Future<Output = Result<Option<Error>, Error>> + use<>> {
        setup.login_user()?;
        let interval = self
            .lost_acl
            .as_ref()
            .map_or(ACL_INTERVAL, |_| LOST_ACL_INTERVAL);
        let asked_at = self.acls_asked_at.get_or_insert_with(Instant::now);
        if asked_at.elapsed() < interval {
            return None;
        }
        self.acls_asked_at = Some(Instant::now());
        let topics = match &member.metadata().mode {
            AssignmentMode::Subscribed => setup.spec.topics.clone(),
            AssignmentMode::Assigned { partitions, .. } => {
                partitions.topics().keys().cloned().collect()
            }
        };
        let setup = setup.clone();
        Some(async move {
            let admin = Admin {
                kafka: &setup.env.kafka,
                identity: setup.kafka_identity(),
                deadline: Deadline::after(ACL_TIMEOUT),
            };
            match admin.require_topic_acl(&topics, AclOperation::Read).await {
                Err(refusal @ Error::AccessDenied(_)) => Ok(Some(refusal)),
                checked => checked.map(|()| None),
            }
        })
    }

    /// Gives the Kafka consumer the current password of the session's Kafka user. It is used for
    /// connections that are opened later.
    pub(super) fn refresh_credentials(&mut self, setup: &Setup, member: &Member) {
        let Some(connection) = member.connection() else {
            return;
        };
        let kafka = &setup.env.kafka;
        // Without the user, the session continues with what it has.
        let Ok(login) = kafka.accounts.login(setup.spec.kafka_user.as_ref()) else {
            return;
        };
        if self.login.as_ref() != Some(&login) {
            connection.consumer.set_password(&kafka.config, &login);
            self.login = Some(login);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const FETCHING: ConsumerState = ConsumerState {
        can_fetch: true,
        has_uncommitted_start: false,
    };

    #[tokio::test(start_paused = true)]
    async fn a_topic_can_be_read_again_when_a_repeated_fetch_is_not_refused() {
        let mut check = AccessCheck::default();
        check.note_refusal(Code::TopicAuthorizationFailed);
        assert_eq!(check.next_step(FETCHING), Some(AccessStep::Refetch));
        advance(MAX_DENIAL_DELAY).await;
        let without_broker = ConsumerState::default();
        assert_eq!(check.next_step(without_broker), None);
        assert_eq!(check.next_step(FETCHING), None);
        advance(MAX_DENIAL_DELAY).await;
        assert_eq!(check.next_step(FETCHING), Some(AccessStep::Restore));
        assert_eq!(check.next_step(FETCHING), None);
    }

    #[test]
    fn credentials_are_probed_until_a_broker_responds() {
        let mut check = AccessCheck::default();
        check.note_refusal(Code::SaslAuthenticationFailed);
        assert_eq!(check.next_step(FETCHING), Some(AccessStep::Probe));
        assert_eq!(check.next_step(FETCHING), None);
        assert_eq!(check.note_probe(false), None);
        assert_eq!(check.next_step(FETCHING), Some(AccessStep::Probe));
        assert_eq!(check.note_probe(true), Some(AccessStep::Restore));
    }
}
