//! Authenticates a request, and finds the rights of its principal.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use sluice_types::{KafkaUserName, Principal, PrincipalName, RoleName, Timestamp};

use crate::certificate::{CertificateRule, MeshHeader, NamePattern, find_principal};
use crate::kafka_login::{LoginUse, role_of_acls};
use crate::rights::RoleRights;
use crate::token::{self, VerifiedToken};
use crate::value_rule::ValueRule;
use crate::{
    CertificateNames, DeadLetterSources, InvalidMeshHeader, InvalidToken, Issuer, KafkaUser,
    KeyHash, KeySet, RemoteEnd, Rights, Signing,
};

/// Whether a request that the access rules do not allow is refused or only reported.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// A request that the rules do not allow is refused.
    #[default]
    Enforce,
    /// Such a request is served, and reported. So rules can be tried out on a running cluster.
    Observe,
}

/// The rules of one access file, which decide whether a request is allowed. They never
/// change: another file makes new ones.
#[derive(Clone, Debug, Default)]
pub struct Rules {
    pub(crate) mode: Mode,
    pub(crate) logins: LoginUse,
    pub(crate) fingerprint: String,
    pub(crate) roles: BTreeMap<RoleName, Arc<RoleRights>>,
    pub(crate) value_rule: ValueRule,
    pub(crate) kafka_users: BTreeMap<KafkaUserName, KafkaUser>,
    pub(crate) principals: BTreeMap<PrincipalName, Vec<RoleName>>,
    /// The roles of all principals whose names begin with a text.
    pub(crate) principal_prefixes: Vec<(String, Vec<RoleName>)>,
    pub(crate) keys: HashMap<KeyHash, KeyEntry>,
    pub(crate) signers: Vec<(Identity, Signing)>,
    pub(crate) issuers: Vec<Issuer>,
    pub(crate) certificates: Vec<CertificateRule>,
    pub(crate) dead_letters: Arc<DeadLetterSources>,
}

/// An API key that the access file lists.
#[derive(Clone, Debug)]
pub(crate) struct KeyEntry {
    pub(crate) identity: Identity,
    /// When the API key stops being valid.
    pub(crate) end: Option<Timestamp>,
}

/// A principal with its rights. Clones are cheap.
#[derive(Clone, Debug, PartialEq)]
pub struct Identity {
    principal: Arc<Principal>,
    rights: Arc<Rights>,
    /// The Kafka user of a principal that sends its own Kafka login.
    pub(crate) login_user: Option<KafkaUserName>,
    /// Whether it is such a principal, and no role says what it may use.
    pub(crate) is_left_to_acls: bool,
}

impl Identity {
    pub fn principal(&self) -> &Principal {
        &self.principal
    }

    pub fn rights(&self) -> &Rights {
        &self.rights
    }
}

impl Rules {
    /// Returns whether requests that are not allowed are refused or only reported.
    pub fn mode(&self) -> Mode {
        self.mode
    }

    /// Returns a short text that differs for different files, to compare the nodes of a cluster.
    pub fn fingerprint(&self) -> &str {
        &self.fingerprint
    }

    /// Returns these rules for a cluster whose queues write these dead letters.
    #[must_use]
    pub fn with_dead_letters(&self, sources: DeadLetterSources) -> Self {
        let source = Self {
            dead_letters: Arc::new(sources),
            ..self.clone()
        };
        let mut rules = source.clone();
        let of_keys = rules.keys.values_mut().map(|entry| &mut entry.identity);
        let of_signers = rules.signers.iter_mut().map(|(identity, _)| identity);
        for identity in of_keys.chain(of_signers) {
            *identity = source.identify(identity.principal().clone());
        }
        rules
    }

    /// Returns whether a role denies a topic. Only then do the dead letters matter.
    pub fn has_denials(&self) -> bool {
        self.roles.values().any(|role| !role.deny.is_empty())
    }

    /// Returns how to log in to Kafka as this user; `None` if the file does not define it.
    pub fn kafka_user(&self, name: &KafkaUserName) -> Option<&KafkaUser> {
        self.kafka_users.get(name)
    }

    /// Returns all Kafka users that the file defines.
    pub fn kafka_users(&self) -> impl Iterator<Item = (&KafkaUserName, &KafkaUser)> {
        self.kafka_users.iter()
    }

    /// Returns whether the file lists any API key, also an expired one.
    pub fn has_keys(&self) -> bool {
        !self.keys.is_empty()
    }

    /// Returns the principal of an API key, if the key is valid now.
    pub fn identify_key(&self, key: &str, now: Timestamp) -> Option<Identity> {
        self.identify_key_hash(&KeyHash::of(key), now)
    }

    /// Returns the principal of the API key with this hash, if the key is valid now. Only hashes
    /// are compared. How long that takes may say something about a hash, but not about its key.
    pub fn identify_key_hash(&self, hash: &KeyHash, now: Timestamp) -> Option<Identity> {
        let entry = self.keys.get(hash)?;
        let is_valid = entry.end.is_none_or(|end| now < end);
        is_valid.then(|| entry.identity.clone())
    }

    /// Returns the issuers whose tokens are accepted.
    pub fn issuers(&self) -> &[Issuer] {
        &self.issuers
    }

    /// Returns the issuer that a token names. This is not checked yet.
    ///
    /// # Errors
    /// If it is not a token, or if its issuer is unknown.
    pub fn issuer_of(&self, token: &str) -> Result<&Issuer, InvalidToken> {
        let url = token::issuer_url(token)?;
        let mut issuers = self.issuers.iter();
        let issuer = issuers.find(|issuer| issuer.url.as_str() == url);
        issuer.ok_or(InvalidToken::UnknownIssuer(url))
    }

    /// Returns the principal of a token from this issuer, and until when the token is valid. Of the
    /// roles in the token, only those count that the file defines.
    ///
    /// # Errors
    /// Why the token is not valid now.
    pub fn identify_token(
        &self,
        token: &str,
        issuer: &Issuer,
        keys: &KeySet,
        now: Timestamp,
    ) -> Result<(Identity, Timestamp), InvalidToken> {
        let verified: VerifiedToken = token::verify(token, issuer, keys, now)?;
        let mut principal = verified.principal;
        principal
            .roles
            .retain(|value| self.gives_role(&principal.name, value));
        let roles = self.roles_of(&principal);
        let claims = roles.flat_map(|(_, role)| role.claims());
        let claims = claims.map(|path| (path.as_str().to_owned(), path.texts(&verified.claims)));
        principal.claims = claims.collect();
        Ok((self.identify(principal), verified.end))
    }

    /// Returns the principal of a connection's client certificate. `None` if none of its names
    /// belongs to a principal.
    pub fn identify_certificate(&self, names: &CertificateNames) -> Option<Identity> {
        let rules = self
            .certificates
            .iter()
            .filter(|rule| rule.header.is_none());
        Some(self.identify_name(find_principal(rules, names)?))
    }

    /// Returns the principal that the sidecar of a service mesh names in its header. `None` if it
    /// names no principal. `values` returns all values of a header, `remote_end` who has sent them.
    ///
    /// # Errors
    /// If somebody else sends such a header, or if it cannot be read.
    pub fn identify_mesh_client<'a>(
        &self,
        remote_end: impl Fn() -> RemoteEnd,
        values: impl Fn(&'static str) -> Vec<&'a [u8]>,
    ) -> Result<Option<Identity>, InvalidMeshHeader> {
        let mut found = None;
        for header in MeshHeader::ALL {
            let has_header = |rule: &&CertificateRule| {
                let trusted = rule.header.as_ref();
                trusted.is_some_and(|trusted| trusted.header == header)
            };
            let rules = || self.certificates.iter().filter(has_header);
            if rules().next().is_none() {
                continue;
            }
            let values = values(header.name());
            if values.is_empty() {
                continue;
            }
            let remote_end = remote_end();
            let trusts_peer = |rule: &&CertificateRule| {
                let trusted = rule.header.as_ref();
                trusted.is_some_and(|trusted| trusted.trusts(remote_end))
            };
            let mut trusting = rules().filter(trusts_peer).peekable();
            if trusting.peek().is_none() {
                return Err(InvalidMeshHeader::UntrustedPeer {
                    header: header.name(),
                    address: remote_end.address,
                });
            }
            let names = header.read(&values);
            let names = names.ok_or(InvalidMeshHeader::Malformed(header.name()))?;
            found = found.or_else(|| find_principal(trusting, &names));
        }
        Ok(found.map(|name| self.identify_name(name)))
    }

    /// Returns the principal of requests without a credential. `None` if they are refused.
    pub fn anonymous(&self) -> Option<Identity> {
        let name = PrincipalName::anonymous();
        let is_allowed = self.principals.contains_key(&name);
        is_allowed.then(|| self.identify_name(name))
    }

    /// Returns a principal whose credential names no roles, with the rights that the file gives it.
    pub fn identify_name(&self, name: PrincipalName) -> Identity {
        self.identify(Principal::named(name))
    }

    /// Returns a principal with its rights: those of the roles that its credential names, and of
    /// those that the file has for its name. Roles that the file does not define are ignored.
    pub fn identify(&self, principal: Principal) -> Identity {
        let login_user = self.login_user(&principal);
        let mut roles = Vec::from_iter(self.roles_of(&principal).map(|(_, rights)| rights));
        let of_acls = login_user.as_ref().and_then(|_| role_of_acls(&roles));
        roles.extend(of_acls);
        let rights = Rights::new(roles, &principal, &self.value_rule, &self.dead_letters);
        Identity {
            rights: Arc::new(rights),
            principal: Arc::new(principal),
            login_user,
            is_left_to_acls: of_acls.is_some(),
        }
    }

    /// Returns the roles of a principal that the file defines: those that its credential names,
    /// then those that the file has for its name.
    pub(crate) fn roles_of<'a>(
        &'a self,
        principal: &'a Principal,
    ) -> impl Iterator<Item = (&'a RoleName, &'a Arc<RoleRights>)> {
        let values = principal.roles.iter();
        let claimed = values.flat_map(|value| self.claimed_roles(&principal.name, value));
        let mut seen = BTreeSet::new();
        let claimed = claimed.filter(move |name| seen.insert(name.clone()));
        let names = claimed.chain(self.configured_roles(&principal.name).cloned());
        names.filter_map(|name| self.roles.get_key_value(&name))
    }

    /// Returns whether a value in the roles claim of a principal's token gives it a role.
    pub fn gives_role(&self, name: &PrincipalName, value: &str) -> bool {
        let roles = self.claimed_roles(name, value);
        roles.iter().any(|role| self.has_role(role))
    }

    fn claimed_roles(&self, name: &PrincipalName, value: &str) -> Vec<RoleName> {
        match self.issuer_named_in(name) {
            Some(issuer) if issuer.roles_claims.is_empty() => Vec::new(),
            Some(issuer) if !issuer.role_map.is_empty() => {
                issuer.role_map.get(value).cloned().unwrap_or_default()
            }
            _ => Vec::from_iter(value.parse().ok()),
        }
    }

    /// Returns the issuer whose tokens give principals this name.
    pub(crate) fn issuer_named_in(&self, name: &PrincipalName) -> Option<&Issuer> {
        let (issuer, _) = name.as_str().split_once('/')?;
        self.issuers.iter().find(|it| it.name.as_str() == issuer)
    }

    /// Returns the roles that the file has for a name, or for its beginning.
    pub(crate) fn configured_roles<'a>(
        &'a self,
        name: &'a PrincipalName,
    ) -> impl Iterator<Item = &'a RoleName> {
        let prefixes = self.principal_prefixes.iter();
        let by_prefix = prefixes.filter(|(prefix, _)| name.as_str().starts_with(prefix));
        let exact = self.principals.get(name).into_iter();
        exact.chain(by_prefix.map(|(_, roles)| roles)).flatten()
    }

    /// Returns whether the certificate rule with this name accepts common names.
    pub(crate) fn has_common_names_of(&self, name: &str) -> bool {
        self.certificates.iter().any(
            |rule| matches!(&rule.pattern, NamePattern::CommonNames(own) if own.as_str() == name),
        )
    }
}
