//! A member outlasts a refusal or an outage of Kafka, because librdkafka keeps trying. So it remembers
//! the cause, which the requests that wait meanwhile get as their error.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use rdkafka::error::RDKafkaErrorCode as Code;
use sluice_types::TopicName;

use super::connection::GroupConnection;
use super::group_member::GroupMember;
use super::ops::{QueuedRequest, RequestQueue};
use crate::Error;
use crate::client::{NONEXISTENT_TOPIC, code_to_error};

/// How long a broker may take to answer a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

impl<U> GroupMember<U> {
    /// Returns the error from Kafka that keeps the member from joining its group or from reading.
    pub fn kafka_error(&self) -> Option<&Error> {
        self.kafka_error.as_ref()
    }

    /// Returns those of the member's topics that its error names.
    pub fn topics_in_error(&self) -> Vec<TopicName> {
        let Some(error) = &self.kafka_error else {
            return Vec::new();
        };
        let text = error.to_string();
        let topics = self.state.topic_names();
        let named = topics.filter(|topic| text.contains(topic.as_str()));
        named.cloned().collect()
    }

    /// Returns whether it is worth waiting for the member to join, so that it can leave its group.
    pub fn may_join(&self) -> bool {
        self.kafka_error.is_none()
    }

    /// Sets the error of all requests until Kafka serves the member again. Returns whether it is new.
    pub fn fail(&mut self, error: Error) -> bool {
        let is_new = self.kafka_error.as_ref() != Some(&error);
        self.kafka_error = Some(error);
        is_new
    }

    /// Notes that Kafka serves the member again, although no record or assignment has shown it.
    pub fn recover(&mut self) {
        self.kafka_error = None;
    }

    /// Returns whether all brokers were reported as down, and none has answered since.
    pub fn are_brokers_down(&self) -> bool {
        self.brokers_down
    }

    pub fn note_reachable(&mut self, is_reachable: bool) {
        self.brokers_down = !is_reachable;
    }

    /// Checks whether a broker answers the member's Kafka consumer. It asks for the metadata of
    /// `topic`, and is false without one.
    pub fn probe_broker(
        &self,
        connection: Arc<GroupConnection>,
        topic: Option<&TopicName>,
    ) -> BoxFuture<'static, bool> {
        let topic = topic.cloned();
        let probe = move |topic| connection.consumer.probe(&topic, PROBE_TIMEOUT);
        let probing = self.blocking.run(move || topic.is_some_and(probe));
        probing
            .map(|is_reachable| is_reachable.unwrap_or(false))
            .boxed()
    }

    /// Notes an error that librdkafka has reported. Returns its code if Kafka refuses the member.
    pub fn note_error(&mut self, code: Option<Code>, reason: &str) -> Option<Code> {
        let code = code?;
        self.brokers_down |= code == Code::AllBrokersDown;
        let is_refusal = match code {
            Code::InconsistentGroupProtocol
            | Code::GroupIdNotFound
            | Code::GroupAuthorizationFailed => self.settings.has_group,
            Code::TopicAuthorizationFailed
            | Code::Authentication
            | Code::SaslAuthenticationFailed => true,
            _ => is_join_refusal(code) && reason.starts_with("JoinGroup failed"),
        };
        (is_refusal && !reason.contains(NONEXISTENT_TOPIC)).then_some(code)
    }

    /// Notes a refusal that [`note_error`](Self::note_error) has returned. librdkafka repeats it for
    /// as long as it lasts, so only the first one is a warning.
    pub fn note_refusal(&mut self, code: Code, reason: &str) {
        if self.fail(self.refusal_error(code, reason)) {
            tracing::warn!(parent: &self.span, %code, reason, "kafka refuses the consumer");
        } else {
            tracing::debug!(parent: &self.span, %code, reason, "kafka still refuses the consumer");
        }
    }

    /// Brokers also refuse an expired token. Then the error says why there is no new one.
    fn refusal_error(&self, code: Code, reason: &str) -> Error {
        if is_join_refusal(code) {
            return Error::JoinRefused(code.to_string());
        }
        let Some(connection) = &self.connection else {
            return code_to_error(code);
        };
        let is_login = matches!(code, Code::Authentication | Code::SaslAuthenticationFailed);
        if is_login && let Err(error) = connection.consumer.check_token() {
            return error;
        }
        // librdkafka names a topic that the user may not describe, but not one that it may not fetch.
        let is_named = |topic: &&TopicName| reason.contains(&format!(": {topic}: "));
        match self.state.topic_names().find(is_named) {
            Some(topic) => connection.consumer.error(code, [topic]),
            None => connection.consumer.error(code, self.state.topic_names()),
        }
    }

    /// Returns the error for a request of this queue whose deadline has passed.
    pub fn overdue_error(&self, queue: &RequestQueue<impl QueuedRequest>) -> Error {
        match &self.kafka_error {
            Some(error) => error.clone(),
            None if self.brokers_down => no_broker_error(),
            None if self.is_assigned() && !queue.awaits_retry() => Error::KafkaTimeout,
            None => Error::Rebalancing,
        }
    }
}

/// Returns whether this error of a `JoinGroup` request lasts until Kafka's settings or the group
/// change. librdkafka keeps trying.
fn is_join_refusal(code: Code) -> bool {
    matches!(
        code,
        Code::GroupMaxSizeReached
            | Code::InvalidSessionTimeout
            | Code::InvalidGroupId
            | Code::InvalidRequest
            | Code::PolicyViolation
            | Code::UnsupportedVersion
    )
}

/// Returns the error of requests that wait while no broker responds.
pub fn no_broker_error() -> Error {
    Error::KafkaUnavailable("no broker can be reached".to_owned())
}
