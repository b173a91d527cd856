//! Describes the sender of a request and the sender's rights.

use std::mem;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use sluice_types::{
    AssignmentMode, ConsumerId, Filter, KafkaIdentity, KafkaUserName, Principal, PrincipalName,
    ReadFilter, Right, SessionSpec, TopicName,
};

use super::decisions::{DecisionSubject, Decisions};
use crate::{
    CredentialKind, Grant, Identity, KeyHash, Mode, RequiredRights, RoleList, Rules, RulesOnly,
    TopicBounds, Validity,
};

/// The sender of an HTTP request in access checks. Clones are cheap, and share the
/// decisions about the request.
#[derive(Clone, Debug)]
pub struct Caller {
    /// `None` if no rules apply: there are none, or they are only observed and it is not known who
    /// it is.
    restricted: Option<Restricted>,
    /// What the rules have decided about the request so far; `None` without access rules.
    decisions: Option<Arc<Mutex<Decisions>>>,
}

/// A caller to whom access rules apply.
#[derive(Clone, Debug)]
struct Restricted {
    identity: Identity,
    credential: CredentialKind,
    validity: Validity,
    mode: Mode,
}

/// The sender of a request, as authenticated by the entry node. The entry node passes this to the
/// owner of the session.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct IdentifiedSender {
    /// The principal that sends the request.
    #[serde(flatten)]
    pub principal: Principal,
    /// The kind of credential with which the principal has authenticated.
    pub credential: CredentialKind,
}

/// The error for a request that the access rules do not allow.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{principal} lacks rights that the request needs")]
pub struct AccessDenied {
    /// The principal that has sent the request.
    pub principal: PrincipalName,
    /// The rights that are missing; never empty.
    pub missing: Vec<Right>,
}

/// The reason why a caller cannot use a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionAccessError {
    /// For this caller, the session does not exist.
    Hidden,
    /// It is the caller's session, but rights are missing.
    Denied(AccessDenied),
}

impl Caller {
    /// The sender of any request on a node without access rules.
    pub const UNRESTRICTED: Self = Self {
        restricted: None,
        decisions: None,
    };

    /// Creates a caller to whom access rules apply.
    pub fn restricted(identity: Identity, credential: CredentialKind, mode: Mode) -> Self {
        Self {
            restricted: Some(Restricted {
                identity,
                credential,
                validity: Validity::default(),
                mode,
            }),
            decisions: Some(Decisions::about_credential(true)),
        }
    }

    /// Sets how long the credential of the caller is valid.
    pub fn with_validity(mut self, validity: Validity) -> Self {
        if let Some(restricted) = &mut self.restricted {
            restricted.validity = validity;
        }
        self
    }

    /// Returns what is needed to check the caller again later; `None` if no rules apply to it.
    pub fn grant(&self) -> Option<Grant> {
        Some(Grant {
            sender: self.sender()?,
            validity: self.restricted.as_ref()?.validity,
        })
    }

    /// Creates a caller without a valid credential. While rules are only observed, it is served as
    /// without rules.
    pub fn unidentified() -> Self {
        Self {
            restricted: None,
            decisions: Some(Decisions::about_credential(false)),
        }
    }

    /// Returns the caller that these rules make of a sender whose credential was checked earlier.
    /// `None` if the sender is not known and the rules are enforced, and for a Kafka login that they do
    /// not accept: it must not be served as the node's own Kafka user.
    pub fn of_sender(rules: Option<&Rules>, sender: Option<IdentifiedSender>) -> Option<Self> {
        let credential = sender.as_ref().map(|it| it.credential);
        let accepts_logins = rules.is_some_and(Rules::accepts_kafka_logins);
        if credential == Some(CredentialKind::KafkaLogin) && !accepts_logins {
            return None;
        }
        // Without an access file, only the admin port has requests without a sender.
        let rules = rules.filter(|rules| rules.has_file() || sender.is_some());
        let Some(rules) = rules else {
            return Some(Self::UNRESTRICTED);
        };
        let Some(sender) = sender else {
            return (rules.mode() == Mode::Observe).then(Self::unidentified);
        };
        let identity = rules.identify(sender.principal);
        Some(Self::restricted(identity, sender.credential, rules.mode()))
    }

    /// Returns this caller with the rights that `rules` give it, for the same request: what is decided
    /// about one of the two counts for both. `None` as for [`of_sender`](Self::of_sender).
    pub fn with_rules(&self, rules: Option<&Rules>) -> Option<Self> {
        let updated = Self::of_sender(rules, self.sender())?;
        Some(Self {
            decisions: self.decisions.clone().or(updated.decisions),
            ..updated
        })
    }

    /// Creates a caller with this name and the rights of this role: the text of its section in the
    /// access file.
    #[cfg(any(test, feature = "test-util"))]
    #[allow(clippy::unwrap_used, reason = "only tests use it")]
    pub fn for_tests(name: &str, role: &str) -> Self {
        let text = format!("[principal.{name}]\nroles = [\"r\"]\n[role.r]\n{role}");
        let rules = crate::Rules::parse(&text).unwrap();
        let principal = Principal::named(name.parse().unwrap());
        let identity = rules.identify(principal);
        Self::restricted(identity, CredentialKind::ApiKey, rules.mode())
    }

    /// Returns the principal of the request; `None` without access rules, and if it is not known.
    pub fn principal(&self) -> Option<&Principal> {
        let restricted = self.restricted.as_ref()?;
        Some(restricted.identity.principal())
    }

    /// Returns the principal and the kind of its credential, for another node; `None` without
    /// access rules.
    pub fn sender(&self) -> Option<IdentifiedSender> {
        let restricted = self.restricted.as_ref()?;
        Some(IdentifiedSender {
            principal: restricted.identity.principal().clone(),
            credential: restricted.credential,
        })
    }

    /// Returns the Kafka user of the caller's sessions and queues; `None` for the node's own. While
    /// rules are only observed, it is always the node's own, because another one could be refused
    /// by Kafka.
    pub fn kafka_user(&self) -> Option<&KafkaUserName> {
        let restricted = self.restricted.as_ref()?;
        let identity = &restricted.identity;
        let of_login = identity.login_user.as_ref();
        let kafka_user = of_login.or_else(|| identity.rights().kafka_user());
        kafka_user.filter(|_| restricted.mode == Mode::Enforce)
    }

    /// Returns whether the caller has sent its own Kafka login. Its rights then say little: before it
    /// gets anything that the node has read as another user, Kafka must be asked.
    pub fn has_kafka_login(&self) -> bool {
        self.identity().is_some_and(|it| it.login_user.is_some())
    }

    /// Returns this login with a Kafka user that has no credentials, so that whatever it asks of Kafka
    /// fails. It is then neither served as the node, nor by clients that other requests have opened.
    #[must_use]
    pub fn without_kafka_credentials(mut self) -> Self {
        if let Some(restricted) = &mut self.restricted {
            // No login can have an empty name.
            restricted.identity.login_user = Some(KafkaUserName::of_login(""));
        }
        self
    }

    /// Returns whether the caller has a Kafka login, and no role says which topics and groups it may use.
    pub fn is_left_to_acls(&self) -> bool {
        self.identity().is_some_and(|it| it.is_left_to_acls)
    }

    /// Returns the Kafka identity of the caller's requests that belong to no session and no queue.
    /// While rules are only observed, it is the node itself.
    pub fn kafka_identity(&self) -> KafkaIdentity {
        let identity = self.identity().filter(|_| self.has_enforced_rules());
        let owner = identity.filter(|identity| identity.rights().has_own_kafka_clients());
        KafkaIdentity {
            user: self.kafka_user().cloned(),
            principal: owner.map(|identity| identity.principal().name.clone()),
        }
    }

    /// Returns the principal of the request with its rights; `None` without access rules.
    pub fn identity(&self) -> Option<&Identity> {
        self.restricted
            .as_ref()
            .map(|restricted| &restricted.identity)
    }

    /// Returns the kind of credential with which the request was authenticated; `None` without
    /// access rules.
    pub fn credential(&self) -> Option<CredentialKind> {
        let restricted = self.restricted.as_ref()?;
        Some(if restricted.validity.is_ticket {
            CredentialKind::Ticket
        } else {
            restricted.credential
        })
    }

    /// Returns the hash of the API key with which the request, or its ticket, was authenticated.
    pub fn key_hash(&self) -> Option<KeyHash> {
        self.restricted.as_ref()?.validity.key
    }

    /// Returns the filter for reading these topics: what the client asks for, and what the rules
    /// require of it. While rules are only observed, they require nothing.
    pub fn read_filter(&self, requested: Filter, topics: &[TopicName]) -> ReadFilter {
        let mut filter = ReadFilter::from(requested);
        let Some(identity) = self.identity() else {
            return filter;
        };
        for topic in topics
            .iter()
            .filter(|topic| RulesOnly(self).refuse_reading(topic))
        {
            for required in identity.rights().filters(topic) {
                let of_topic = filter.required.entry(topic.clone()).or_default();
                of_topic.insert(required.clone());
            }
        }
        filter
    }

    /// Returns what the rules say without Kafka's ACLs. `clippy.toml` forbids this method, so that only
    /// the checks that also ask Kafka, and decisions that show no name, can use it.
    pub fn rules_only(&self) -> RulesOnly<'_> {
        RulesOnly(self)
    }

    /// Returns how far the caller may go with the topics that it manages; `None` if it has no bounds.
    pub fn topic_bounds(&self) -> Option<TopicBounds> {
        let rights = self.identity()?.rights();
        // Kafka's policies apply to a login, so it gets no default bounds.
        let is_bounded = !self.is_left_to_acls() || rights.names_topic_bounds();
        is_bounded.then(|| rights.topic_bounds())
    }

    /// Returns whether the caller is sure to have all of these rights. It is not if the ACLs of its Kafka
    /// user also decide about one of them.
    pub fn is_granted(&self, required: &RequiredRights<'_>) -> bool {
        let needs_acls = self.kafka_user().is_some() && required.has_kafka_resource();
        !needs_acls && !RulesOnly(self).refuse(required)
    }

    /// Returns whether there can be a topic to which the caller may write.
    pub fn can_write_any(&self) -> bool {
        self.has_any(|role| &role.write)
    }

    /// Returns whether there can be a subject under which the caller may register schemas.
    pub fn can_register_any(&self) -> bool {
        self.has_any(|role| &role.register_schemas)
    }

    fn has_any(&self, list: RoleList) -> bool {
        self.is_allowed(|identity| identity.rights().patterns(list).next().is_some())
    }

    /// Returns whether the caller is this principal. What belongs to one principal does not exist
    /// for the others.
    pub fn is_principal(&self, name: Option<&PrincipalName>) -> bool {
        self.is_allowed(|identity| name == Some(&identity.principal().name))
    }

    /// Returns whether the caller is a Kafka login, and not this Kafka user. Tokens with one name and
    /// other claims are one principal, but Kafka may give them different ACLs.
    pub fn is_other_login(&self, user: Option<&KafkaUserName>) -> bool {
        self.has_kafka_login() && self.kafka_user() != user
    }

    /// Returns whether something that a principal has done as a Kafka user is the caller's own. What
    /// has no known user is never a login's own.
    pub fn owns(&self, principal: Option<&PrincipalName>, user: Option<&KafkaUserName>) -> bool {
        self.is_principal(principal) && !self.is_other_login(user)
    }

    /// Returns the decision of the rules. Without rules, and while they are only observed,
    /// everything is allowed.
    pub(crate) fn is_allowed(&self, decide: impl FnOnce(&Identity) -> bool) -> bool {
        let Some(Restricted { identity, mode, .. }) = &self.restricted else {
            return true;
        };
        *mode == Mode::Observe || decide(identity)
    }

    /// Checks that the caller has all rights that a request needs.
    ///
    /// # Errors
    /// The rights that are missing. While rules are only observed, there is no error.
    pub fn check(&self, required: &RequiredRights<'_>) -> Result<(), AccessDenied> {
        let Some(Restricted { identity, mode, .. }) = &self.restricted else {
            return Ok(());
        };
        let missing = identity.rights().missing(required);
        if let Some(mut decisions) = self.lock_decisions() {
            decisions.add_rights(required, &missing);
        }
        if missing.is_empty() || *mode == Mode::Observe {
            return Ok(());
        }
        Err(AccessDenied {
            principal: identity.principal().name.clone(),
            missing,
        })
    }

    /// Checks that the caller can use a session.
    ///
    /// # Errors
    /// [`SessionAccessError::Hidden`] if the session does not exist for this caller: it belongs to
    /// another principal. A session that belongs to nobody exists for everybody with the rights for
    /// its topics and its group whom Kafka sees in the same way. [`SessionAccessError::Denied`] if
    /// it is the caller's own session, and a right for it is missing.
    pub fn check_session(
        &self,
        id: &ConsumerId,
        spec: &SessionSpec,
        assignment: &AssignmentMode,
    ) -> Result<(), SessionAccessError> {
        let Some(Restricted { identity, mode, .. }) = &self.restricted else {
            return Ok(());
        };
        let is_own = self.is_own(id, spec, identity);
        if let Some(mut decisions) = self.lock_decisions() {
            decisions.add(DecisionSubject::Session, is_own);
        }
        if !is_own && *mode == Mode::Enforce {
            return Err(SessionAccessError::Hidden);
        }
        self.check(&needed_rights(spec, assignment))
            .map_err(|denied| match spec.owning_principal(id) {
                Some(_) => SessionAccessError::Denied(denied),
                None => SessionAccessError::Hidden,
            })
    }

    /// Returns whether a session that is being created will exist for the caller. Unlike
    /// [`check_session`](Self::check_session), this reports nothing.
    pub fn can_see(&self, id: &ConsumerId, spec: &SessionSpec) -> bool {
        self.is_allowed(|identity| {
            let has_rights = || {
                identity
                    .rights()
                    .missing(&subscribe_rights(spec))
                    .is_empty()
            };
            let is_shared = spec.owning_principal(id).is_none();
            self.is_own(id, spec, identity) && (!is_shared || has_rights())
        })
    }

    /// Returns whether a session belongs to the caller. If it belongs to nobody, returns whether it
    /// has the same Kafka user. Clients that share a session must also have the same `client.id`:
    /// otherwise, one could use up the quota of another in Kafka.
    fn is_own(&self, id: &ConsumerId, spec: &SessionSpec, identity: &Identity) -> bool {
        match spec.owning_principal(id) {
            Some(owner) => owner.name == identity.principal().name,
            None if id.is_shared() => {
                let shared_with = self.kafka_identity();
                spec.kafka_user == shared_with.user
                    && spec.client_id == shared_with.session_client_id()
            }
            None => spec.kafka_user.as_ref() == self.kafka_user(),
        }
    }

    /// Returns the principal whose share of the node's memory the request uses. `None` if the
    /// memory is not divided: there are no rules, or they are only observed.
    pub fn sharing_principal(&self) -> Option<&PrincipalName> {
        let principal = self.principal().filter(|_| self.has_enforced_rules())?;
        Some(&principal.name)
    }

    /// Returns whether the rules can refuse requests of this caller.
    pub fn has_enforced_rules(&self) -> bool {
        let restricted = self.restricted.as_ref();
        restricted.is_some_and(|restricted| restricted.mode == Mode::Enforce)
    }

    /// Returns whether the access rules are only observed: they check the request, but never refuse
    /// it.
    pub fn is_only_observed(&self) -> bool {
        match &self.restricted {
            Some(restricted) => restricted.mode == Mode::Observe,
            None => self.decisions.is_some(),
        }
    }

    /// Notes that the request exceeds a limit of its principal, by the name of the limit in the
    /// access file.
    pub fn note_exceeded(&self, limit: &'static str) {
        if let Some(mut decisions) = self.lock_decisions() {
            decisions.add_exceeded(limit);
        }
    }

    /// Takes the decisions of the access rules about the request. Call it once, when the request
    /// ends.
    pub fn take_decisions(&self) -> Decisions {
        let decisions = self.lock_decisions();
        decisions.map_or_else(Decisions::default, |mut decisions| {
            mem::take(&mut decisions)
        })
    }

    fn lock_decisions(&self) -> Option<MutexGuard<'_, Decisions>> {
        let decisions = self.decisions.as_ref()?.lock();
        Some(decisions)
    }
}

/// Returns the rights that every request to a session needs.
pub fn needed_rights<'a>(spec: &'a SessionSpec, mode: &'a AssignmentMode) -> RequiredRights<'a> {
    match mode {
        AssignmentMode::Subscribed => subscribe_rights(spec),
        AssignmentMode::Assigned { partitions, .. } => RequiredRights {
            group: Some(&spec.group_id),
            ..RequiredRights::reading(partitions.topics().keys(), &spec.options.filter)
        },
    }
}

pub fn subscribe_rights(spec: &SessionSpec) -> RequiredRights<'_> {
    RequiredRights {
        group: Some(&spec.group_id),
        ..RequiredRights::reading(&spec.topics, &spec.options.filter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Rules;

    fn billing(mode: Mode) -> Caller {
        let file = "[role.billing]\nread = ['orders']\nown_kafka_clients = true\n\
                    [principal.billing]\nroles = ['billing']";
        let identity = Rules::parse(file)
            .unwrap()
            .identify(Principal::named("billing".parse().unwrap()));
        Caller::restricted(identity, CredentialKind::ApiKey, mode)
    }

    #[test]
    fn observed_rules_decide_but_refuse_nothing() {
        let orders = "orders".parse().unwrap();
        let payments = "payments".parse().unwrap();
        let [allowed, forbidden] = [&orders, &payments].map(|topic| RequiredRights {
            read: vec![topic],
            ..RequiredRights::default()
        });
        let enforced = billing(Mode::Enforce);
        assert_eq!(enforced.check(&allowed), Ok(()));
        assert!(enforced.take_decisions().allow_all());
        assert!(enforced.check(&forbidden).is_err() && enforced.has_enforced_rules());
        assert!(!enforced.take_decisions().allow_all());

        assert!(!enforced.can_register_any());
        assert!(Caller::for_tests("ci", "register_schemas = ['shop*']").can_register_any());

        let observed = billing(Mode::Observe);
        assert!(observed.can_register_any());
        assert_eq!(observed.check(&forbidden), Ok(()));
        assert!(!observed.has_enforced_rules() && !Caller::UNRESTRICTED.has_enforced_rules());
        let missing = [Right::Read(payments.clone())];
        assert_eq!(observed.take_decisions().missing(), missing);

        let unknown = Caller::unidentified();
        assert_eq!(unknown.check(&forbidden), Ok(()));
        assert!(unknown.is_only_observed() && !unknown.take_decisions().allow_all());
        assert_eq!(unknown.principal(), None);
    }

    #[test]
    fn only_enforced_rules_change_as_whom_kafka_sees_a_caller() {
        let enforced = billing(Mode::Enforce).kafka_identity();
        assert_eq!(enforced.client_id(), Some("billing"));
        for caller in [billing(Mode::Observe), Caller::UNRESTRICTED] {
            assert_eq!(caller.kafka_identity(), KafkaIdentity::NODE);
        }
    }
}
