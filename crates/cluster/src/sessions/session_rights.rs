//! Finds the sessions of this node that must end because of the access rules: their principals have
//! lost a right that the session needs, or the Kafka user of the session was removed.
//!
//! An access file reaches the nodes at different times, and nothing shows which of two files is
//! newer. So a node cannot always know whether its rules are the right ones for a session:
//!
//! | when this node got its rules | what has happened | a session that they do not allow |
//! |---|---|---|
//! | after the session was created | the rules have changed | ends at once |
//! | before that, or when it started | another node had other rules: older or newer ones | ends 5 minutes after it was created, unless this node gets rules that allow it |
//!
//! In both cases this node refuses the requests to the session, so nothing is read meanwhile.
//!
//! A session whose Kafka user was removed could not log in to Kafka again, after a crash for
//! example. Its client gets a new one, with the Kafka user that its role has now, when it
//! subscribes again.

use std::sync::Arc;

use sluice_access_rules::{Caller, Mode, Rules, needed_rights};
use sluice_raft::Session;
use sluice_types::{PrincipalName, Right, Timestamp};

/// The maximum time until all nodes have a new access file, in milliseconds. Kubernetes renews a
/// mounted Secret within about two minutes.
const MAX_FILE_DELAY_MS: i64 = 5 * 60 * 1000;

/// The access rules that this node uses now.
#[derive(Clone, Debug)]
pub(super) struct CurrentRules {
    /// `None` without access control.
    rules: Option<Arc<Rules>>,
    /// A number that grows with every change.
    number: u64,
    /// When this node got them. The rules with which it has started may be of any age.
    since: Timestamp,
}

/// Whether the access rules allow a session to continue.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum SessionAccess {
    /// The session can go on.
    Allowed,
    /// The session needs these rights, which its principal does not have. The rules are only
    /// observed, so it goes on.
    Observed(Vec<Right>),
    /// The session needs rights that its principal does not have. It goes on for now,
    /// because this node may have an old access file.
    Undecided,
    /// The session must end, because its principal has lost these rights.
    Denied(Vec<Right>),
    /// The session must end, because the rules no longer define its Kafka user.
    WithoutKafkaUser,
}

impl CurrentRules {
    /// Stores the access rules that this node has had since `since`.
    pub(super) fn new(rules: Option<Arc<Rules>>, since: Timestamp) -> Self {
        Self {
            rules,
            number: 0,
            since,
        }
    }

    pub(super) fn replace(&mut self, rules: Option<Arc<Rules>>, now: Timestamp) {
        *self = Self {
            rules,
            number: self.number + 1,
            since: now,
        };
    }

    /// Returns a number that changes whenever the node gets new access rules.
    pub(super) fn number(&self) -> u64 {
        self.number
    }

    /// Checks whether a session can go on.
    pub(super) fn check(&self, session: &Session, now: Timestamp) -> SessionAccess {
        let rules = self.rules.as_deref();
        let missing = rules.map_or_else(Vec::new, |rules| missing_rights(rules, session));
        let is_observed = rules.is_some_and(|rules| rules.mode() == Mode::Observe);
        let must_end = if !missing.is_empty() && !is_observed {
            SessionAccess::Denied(missing)
        } else if !has_kafka_user(rules, session) {
            SessionAccess::WithoutKafkaUser
        } else if missing.is_empty() {
            return SessionAccess::Allowed;
        } else {
            return SessionAccess::Observed(missing);
        };
        let age_ms = now.as_millis() - session.created_at.as_millis();
        if session.created_at <= self.since || age_ms >= MAX_FILE_DELAY_MS {
            must_end
        } else {
            SessionAccess::Undecided
        }
    }
}

/// Returns whether the Kafka user of a session exists. The node's own always does.
fn has_kafka_user(rules: Option<&Rules>, session: &Session) -> bool {
    let user = session.spec.kafka_user.as_ref();
    let (Some(user), Some(rules)) = (user, rules) else {
        return user.is_none();
    };
    rules.kafka_user(user).is_some() || (user.is_login() && rules.accepts_kafka_logins())
}

/// Returns whether the rules refuse the session to its principal.
pub(super) fn is_denied(rules: Option<&Rules>, session: &Session) -> bool {
    let enforced = rules.filter(|rules| rules.mode() == Mode::Enforce);
    enforced.is_some_and(|rules| !missing_rights(rules, session).is_empty())
}

/// Returns the rights that a session needs and that its principal does not have. They do not depend
/// on a key or token: any credential of the same principal can use the session.
fn missing_rights(rules: &Rules, session: &Session) -> Vec<Right> {
    let Some(principal) = session.spec.owning_principal(&session.id) else {
        return Vec::new();
    };
    let identity = rules.identify(principal.clone());
    identity
        .rights()
        .missing(&needed_rights(&session.spec, &session.mode))
}

/// Returns whether the roles of a caller limit its sessions.
pub(super) fn has_session_limit(rules: Option<&Rules>, caller: &Caller) -> bool {
    let both = rules.zip(caller.principal());
    both.is_some_and(|(rules, it)| rules.identify(it.clone()).rights().max_sessions().is_some())
}

/// Returns the most active sessions that a caller can have in the whole cluster. `count` returns
/// how many a principal has. While the rules are only observed, there is no limit, and reaching it
/// is noted.
pub(super) fn session_limit(
    rules: Option<&Rules>,
    caller: &Caller,
    count: impl FnOnce(&PrincipalName) -> u32,
) -> Option<u32> {
    let (rules, principal) = rules.zip(caller.principal())?;
    let limit = rules.identify(principal.clone()).rights().max_sessions()?;
    if rules.mode() == Mode::Enforce {
        return Some(limit);
    }
    if count(&principal.name) >= limit {
        caller.note_exceeded("sessions");
    }
    None
}

#[cfg(test)]
mod tests {
    use sluice_raft::SessionView;
    use sluice_types::Principal;

    use super::*;
    use crate::sessions::fixtures::new_session;

    const BILLING: &str = r#"
        [principal.billing]
        roles = ["reader"]
        [role.reader]
        read = ["orders"]
        groups = ["g"]
    "#;

    fn time(seconds: i64) -> Timestamp {
        Timestamp::from_millis(seconds * 1000)
    }

    fn session_of(principal: &str, roles: &[&str], created_at: Timestamp) -> SessionView {
        let mut session = new_session(created_at);
        session.spec.principal = Some(Principal {
            name: principal.parse().unwrap(),
            roles: roles.iter().map(|role| role.parse().unwrap()).collect(),
            claims: Default::default(),
        });
        Arc::new(session)
    }

    fn rules(text: &str) -> Option<Arc<Rules>> {
        Some(Arc::new(Rules::parse(text).unwrap()))
    }

    fn orders() -> Vec<Right> {
        vec![Right::Read("orders".parse().unwrap())]
    }

    #[test]
    fn a_session_needs_the_rights_of_its_principal_and_no_credential() {
        let current = CurrentRules::new(rules(BILLING), time(0));
        for (principal, roles) in [("billing", &[][..]), ("corp/anna", &["reader"][..])] {
            let session = session_of(principal, roles, time(0));
            assert_eq!(current.check(&session, time(1)), SessionAccess::Allowed);
        }
        let unknown = session_of("shop", &["role-of-a-token"], time(0));
        let group = Right::Group("g".parse().unwrap());
        let all = [orders(), vec![group]].concat();
        assert_eq!(current.check(&unknown, time(1)), SessionAccess::Denied(all));
        let shared = new_session(time(0));
        assert_eq!(current.check(&shared, time(1)), SessionAccess::Allowed);
    }

    #[test]
    fn a_session_that_is_newer_than_the_rules_waits_for_newer_rules() {
        let without_orders = BILLING.replace("orders", "events");
        let mut current = CurrentRules::new(rules(&without_orders), time(10));
        let session = session_of("billing", &[], time(20));
        assert_eq!(current.check(&session, time(319)), SessionAccess::Undecided);
        let denied = SessionAccess::Denied(orders());
        assert_eq!(current.check(&session, time(320)), denied);
        // The rules that come later are newer than the session.
        current.replace(rules(&format!("{without_orders}# changed")), time(30));
        assert_eq!(current.check(&session, time(31)), denied);
        current.replace(rules(BILLING), time(40));
        assert_eq!(current.check(&session, time(400)), SessionAccess::Allowed);
    }

    #[test]
    fn observed_rules_end_no_session() {
        let observed = format!(
            "mode = \"observe\"\n{}",
            BILLING.replace("orders", "events")
        );
        let current = CurrentRules::new(rules(&observed), time(0));
        let session = session_of("billing", &[], time(0));
        assert_eq!(
            current.check(&session, time(1)),
            SessionAccess::Observed(orders())
        );
        let rules = rules(&observed);
        assert!(!is_denied(rules.as_deref(), &session));
    }

    #[test]
    fn a_session_ends_when_its_kafka_user_is_removed() {
        let with_user = format!(
            "{BILLING}kafka = \"billing\"\n[kafka.billing]\nusername = \"b\"\npassword_file = \"p\""
        );
        let mut session = new_session(time(10));
        session.spec.kafka_user = "billing".parse().ok();
        let session = Arc::new(session);
        let mut current = CurrentRules::new(rules(&with_user), time(0));
        assert_eq!(current.check(&session, time(900)), SessionAccess::Allowed);
        current.replace(rules(BILLING), time(20));
        let check = |current: &CurrentRules, seconds| current.check(&session, time(seconds));
        assert_eq!(check(&current, 20), SessionAccess::WithoutKafkaUser);
        current.replace(rules(&format!("mode = \"observe\"\n{BILLING}")), time(30));
        assert_eq!(check(&current, 30), SessionAccess::WithoutKafkaUser);

        // This node was started without an access file, or the file has not reached it yet.
        let without_rules = CurrentRules::new(None, time(0));
        assert_eq!(check(&without_rules, 309), SessionAccess::Undecided);
        assert_eq!(check(&without_rules, 310), SessionAccess::WithoutKafkaUser);
        let of_the_node = new_session(time(10));
        assert_eq!(
            without_rules.check(&of_the_node, time(900)),
            SessionAccess::Allowed
        );
    }
}
