//! Derives the id and the specification of the session from which `POST /consume` reads.
//!
//! The cluster has one for each Kafka user, group and topic, and its id is derived from these
//! three. So every node finds the session or creates it. A principal with Kafka clients of its own
//! has sessions of its own.

use std::time::Duration;

use sluice_types::{
    AssignmentStrategy, ConsumerId, Format, IsolationLevel, KafkaIdentity, KafkaUserName,
    OffsetReset, PrincipalName, SessionSpec,
};
use uuid::Uuid;

use super::consume::ConsumeParameters;

/// The namespace of the UUIDs that are the ids of these sessions.
const ID_NAMESPACE: Uuid = Uuid::from_u128(0x5c1b_9f3e_2f64_4c0b_9d57_0e4a_a1c8_7d36);
/// How long a session lives after its last call.
const SESSION_TIMEOUT: Duration = Duration::from_secs(30);
/// The shortest time between two commits. Delivered messages are committed within a second.
const COMMIT_INTERVAL: Duration = Duration::from_millis(300);

/// Returns the id and the specification of the session that the calls of this identity, group and
/// topic share. Callers with another Kafka user must not get what only this one may read. The
/// session of a principal with Kafka clients of its own has the name of the principal in Kafka.
pub(super) fn shared_session(
    params: &ConsumeParameters,
    identity: &KafkaIdentity,
    strategy: AssignmentStrategy,
) -> (ConsumerId, SessionSpec) {
    let topic = &params.topic;
    let group = &params.group_id;
    let user = identity.user.as_ref().map_or("", KafkaUserName::as_str);
    let principal = identity.principal.as_ref().map(PrincipalName::as_str);
    let parts = [user, group.as_str(), topic.as_str()].into_iter();
    let parts: Vec<&str> = parts.chain(principal).collect();
    let id = ConsumerId::derived(ID_NAMESPACE, &parts);
    let spec = SessionSpec {
        principal: None,
        kafka_user: identity.user.clone(),
        group_id: group.clone(),
        topics: vec![topic.clone()],
        auto_offset_reset: OffsetReset::Earliest,
        session_timeout: SESSION_TIMEOUT,
        auto_commit: true,
        auto_commit_interval: COMMIT_INTERVAL,
        isolation_level: IsolationLevel::ReadCommitted,
        key_format: Format::String,
        value_format: Format::Json,
        assignment_strategy: strategy,
        client_id: identity.session_client_id().to_owned(),
        options: Default::default(),
    };
    (id, spec)
}

/// Returns whether `POST /consume` requests can share this session. It does not matter who has
/// created it. Neither does its assignment strategy: the node that created the session may have
/// another default.
pub(super) fn is_shared_session(session: &SessionSpec, spec: &SessionSpec) -> bool {
    let spec = SessionSpec {
        principal: session.principal.clone(),
        assignment_strategy: session.assignment_strategy,
        ..spec.clone()
    };
    *session == spec
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::num::NonZeroU32;

    use sluice_formats::MessageFormat;
    use sluice_types::Principal;

    use super::*;

    fn consume_request(group: &str, topic: &str) -> ConsumeParameters {
        ConsumeParameters {
            topic: topic.parse().unwrap(),
            group_id: group.parse().unwrap(),
            max_records: NonZeroU32::MIN,
            timeout: Duration::ZERO,
            format: MessageFormat::new(None, None),
        }
    }

    fn session_id(group: &str, topic: &str) -> ConsumerId {
        shared(&consume_request(group, topic)).0
    }

    fn shared(request: &ConsumeParameters) -> (ConsumerId, SessionSpec) {
        shared_session(request, &KafkaIdentity::NODE, AssignmentStrategy::Range)
    }

    #[test]
    fn a_group_and_a_topic_have_one_session() {
        // The id must be the same in every version. Otherwise nodes of two versions would not share
        // the session.
        assert_eq!(
            session_id("g", "t").as_str(),
            "sluice.consume.3cdc2754-e258-5d7f-9853-e3ee3b3ae9c8"
        );
        assert_ne!(session_id("g", "t"), session_id("t", "g"));
        assert_ne!(session_id("g.t", "u"), session_id("g", "t.u"));
    }

    #[test]
    fn callers_with_different_kafka_users_share_no_session() {
        let request = consume_request("g", "t");
        let identity = KafkaIdentity::shared("billing".parse().ok());
        let (id, spec) = shared_session(&request, &identity, AssignmentStrategy::Range);
        assert_ne!(id, session_id("g", "t"));
        assert_eq!(spec.kafka_user, identity.user);
        assert_eq!(spec.client_id, "billing");
    }

    #[test]
    fn a_principal_with_kafka_clients_of_its_own_shares_no_session() {
        let request = consume_request("g", "t");
        let mut ids = BTreeSet::new();
        for user in [None, Some("alice")] {
            for principal in [None, Some("billing"), Some("shop")] {
                let identity = KafkaIdentity {
                    user: user.and_then(|name| name.parse().ok()),
                    principal: principal.and_then(|name| name.parse().ok()),
                };
                let (id, spec) = shared_session(&request, &identity, AssignmentStrategy::Range);
                let client_id = principal.or(user).unwrap_or("sluice");
                assert_eq!(spec.client_id, client_id);
                ids.insert(id.to_string());
            }
        }
        assert_eq!(ids.len(), 6);
    }

    #[test]
    fn a_session_that_a_client_has_created_is_not_shared() {
        let (_, spec) = shared(&consume_request("g", "t"));
        let (_, sticky) = shared_session(
            &consume_request("g", "t"),
            &KafkaIdentity::NODE,
            AssignmentStrategy::CooperativeSticky,
        );
        assert!(is_shared_session(&sticky, &spec));
        assert!(!is_shared_session(
            &shared(&consume_request("g", "u")).1,
            &spec
        ));
        assert!(!is_shared_session(
            &shared(&consume_request("h", "t")).1,
            &spec
        ));
        let commits_nothing = SessionSpec {
            auto_commit: false,
            ..spec.clone()
        };
        assert!(!is_shared_session(&commits_nothing, &spec));
        let of_another_principal = SessionSpec {
            principal: Some(Principal::named("shop".parse().unwrap())),
            ..spec.clone()
        };
        assert!(is_shared_session(&of_another_principal, &spec));
    }
}
