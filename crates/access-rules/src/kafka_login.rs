//! Gives rights to the users that send their own Kafka login. Sluice acts as such a user, so Kafka's
//! ACLs decide, and the rules need only say what goes beyond them or limits them.

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::dangerous::insecure_decode_claims;
use ring::digest::{SHA256, digest};
use serde_json::Value;
use sluice_types::{KafkaUserName, Principal, PrincipalName, Timestamp, TokenClaims};

use crate::key::contains_key;
use crate::{Mistake, Mistakes, Mode, RoleRights, Rules};

/// The name that stands where other principals have their issuer.
pub(crate) const LOGIN_ISSUER: &str = "kafka";

/// The claims that differ between two tokens of one client: times, and the ids of tokens and of sessions
/// at the identity provider.
const CHANGING_CLAIMS: &[&str] = &[
    "exp",
    "iat",
    "nbf",
    "auth_time",
    "jti",
    "sid",
    "session_state",
    "nonce",
    "at_hash",
    "c_hash",
    // Entra ID.
    "aio",
    "rh",
    "uti",
    "xms_ftd",
    "xms_idrel",
    "xms_rd",
    "xms_act_fct",
    "xms_sub_fct",
    "xms_tnt_fct",
    "xms_pftexp",
    // Cognito.
    "origin_jti",
    "event_id",
];

/// Where a login's principal has the hash of its token's other claims. Sessions are stored with it.
const CLAIMS_HASH: &str = "kafka token";

/// Everything about which Kafka's ACLs can decide. They do not cover schemas or the admin port.
static ROLE_OF_ACLS: LazyLock<Arc<RoleRights>> = LazyLock::new(|| {
    let text = "[role.acls]\nread = ['*']\nwrite = ['*']\ngroups = ['*']\n\
                view_queues = ['*']\nmanage_queues = ['*']\nmanage_topics = ['*']";
    let roles = Rules::parse(text).expect("the role is valid").roles;
    roles.into_values().next().expect("the text has a role")
});

/// Whether rules accept Kafka logins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum LoginUse {
    #[default]
    Off,
    BesideFile,
    /// There is no access file, so the admin port has no access control.
    Alone,
}

/// Identifies a password or token within one process. Nothing else can be learnt from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LoginDigest(pub [u8; 32]);

impl Rules {
    /// Returns the rules of a node that accepts Kafka logins and has no access file.
    pub fn of_kafka_logins() -> Self {
        Self {
            fingerprint: "kafka_logins".to_owned(),
            logins: LoginUse::Alone,
            ..Self::default()
        }
    }

    /// Makes the rules of an access file accept Kafka logins too.
    ///
    /// # Errors
    /// If the file would let somebody pass for a Kafka user, or get around Kafka's ACLs.
    pub fn with_kafka_logins(mut self) -> Result<Self, Mistakes> {
        let mut mistakes = Vec::new();
        if self.mode == Mode::Observe {
            let message = "must be \"enforce\" with access.kafka_logins: requests without a \
                           credential would get around Kafka's ACLs";
            mistakes.push(Mistake::new("mode", message));
        }
        let is_taken = "has a name that access.kafka_logins uses: rename it";
        if self
            .issuers
            .iter()
            .any(|it| it.name.as_str() == LOGIN_ISSUER)
        {
            mistakes.push(Mistake::new("issuer.kafka", is_taken));
        }
        if self.has_common_names_of(LOGIN_ISSUER) {
            mistakes.push(Mistake::new("certificate.kafka", is_taken));
        }
        let with_keys = self.keys.values().map(|entry| &entry.identity);
        let signers = self.signers.iter().map(|(identity, _)| identity);
        for identity in with_keys.chain(signers) {
            let name = &identity.principal().name;
            if name.as_str().starts_with(PrincipalName::LOGIN_PREFIX) {
                let message = "is a Kafka user, so it can have no keys and no signature";
                mistakes.push(Mistake::new(&format!("principal.{name}"), message));
            }
        }
        if !mistakes.is_empty() {
            return Err(Mistakes(mistakes));
        }
        self.logins = LoginUse::BesideFile;
        Ok(self)
    }

    /// Returns whether these rules come from an access file.
    pub fn has_file(&self) -> bool {
        self.logins != LoginUse::Alone
    }

    pub fn accepts_kafka_logins(&self) -> bool {
        self.logins != LoginUse::Off
    }

    /// Returns whether a secret that is none of the valid API keys is for Kafka. An expired key and a
    /// token of one of the issuers must not be sent there.
    pub fn is_for_kafka(&self, secret: &str) -> bool {
        let is_of_issuer = || !self.issuers.is_empty() && self.issuer_of(secret).is_ok();
        self.accepts_kafka_logins() && !contains_key(secret) && !is_of_issuer()
    }

    /// Returns the Kafka user of a principal, if it is that of a Kafka login.
    pub(crate) fn login_user(&self, principal: &Principal) -> Option<KafkaUserName> {
        kafka_user_of_login(principal).filter(|_| self.accepts_kafka_logins())
    }
}

/// Returns the name under which a login shares Kafka clients; `None` for other principals.
///
/// Kafka does not tell a client its principal. A broker can take that from any claim of a token, and
/// the rights from others, such as groups. So tokens are one user only if their claims agree.
pub fn kafka_user_of_login(principal: &Principal) -> Option<KafkaUserName> {
    let name = principal.name.as_str();
    let username = name.strip_prefix(PrincipalName::LOGIN_PREFIX)?;
    let Some(hash) = principal.claims.get(CLAIMS_HASH).and_then(BTreeSet::first) else {
        return Some(KafkaUserName::of_login(username));
    };
    // No name has a control character, so no user with a password gets the same result.
    Some(KafkaUserName::of_login(&format!("{username}.\n{hash}")))
}

/// Returns the role that a Kafka login has besides these. It has none as soon as one of them says
/// which topics or groups it may use, so a role with only limits or `deny` takes no other right away.
pub(crate) fn role_of_acls(roles: &[&Arc<RoleRights>]) -> Option<&'static Arc<RoleRights>> {
    let names_something = |role: &&Arc<RoleRights>| {
        let lists = [&role.read, &role.write, &role.groups];
        !role.read_where.is_empty() || lists.iter().any(|list| !list.is_empty())
    };
    (!roles.iter().any(names_something)).then(|| &*ROLE_OF_ACLS)
}

/// What a token for Kafka says. It can be trusted only after Kafka has accepted the token.
pub struct KafkaToken {
    pub user: String,
    pub end: Timestamp,
    /// What its principal must keep for [`kafka_user_of_login`].
    pub claims: TokenClaims,
}

impl KafkaToken {
    /// Reads a JWT that names its user in `claim`.
    pub fn read(token: &str, claim: &str) -> Option<Self> {
        let mut claims = insecure_decode_claims::<Value>(token).ok()?;
        let user = claims.get(claim)?.as_str()?.to_owned();
        let seconds = claims.get("exp")?.as_f64()?;
        claims
            .as_object_mut()?
            .retain(|name, _| !CHANGING_CLAIMS.contains(&name.as_str()));
        claims.sort_all_objects();
        let hash = URL_SAFE_NO_PAD.encode(digest(&SHA256, claims.to_string().as_bytes()));
        Some(Self {
            user,
            end: Timestamp::from_millis((seconds * 1_000.0) as i64),
            claims: [(CLAIMS_HASH.to_owned(), [hash].into())].into(),
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use sluice_types::{CredentialKind, TopicName};

    use super::*;
    use crate::{Caller, IdentifiedSender, RequiredRights, RulesOnly};

    fn alice(rules: &Rules) -> Option<Caller> {
        let sender = IdentifiedSender {
            principal: Principal::named("kafka/alice".parse().unwrap()),
            credential: CredentialKind::KafkaLogin,
        };
        Caller::of_sender(Some(rules), Some(sender))
    }

    #[test]
    fn a_login_without_its_credentials_is_neither_its_user_nor_the_node() {
        let caller = alice(&Rules::of_kafka_logins()).unwrap();
        let without = caller.clone().without_kafka_credentials();
        assert_eq!(without.principal(), caller.principal());
        let user = without.kafka_identity().user.unwrap();
        assert!(user.is_login() && Some(&user) != caller.kafka_user());
    }

    #[test]
    fn a_login_owns_only_what_has_its_kafka_user() {
        let login = alice(&Rules::of_kafka_logins()).unwrap();
        let name = login.principal().map(|it| &it.name);
        let other = KafkaUserName::of_login("other");
        assert!(login.owns(name, login.kafka_user()));
        assert!(!login.owns(name, Some(&other)));
        assert!(!login.owns(name, None));

        let with_key = Caller::for_tests("billing", "");
        assert!(with_key.owns(with_key.principal().map(|it| &it.name), Some(&other)));
        assert!(!with_key.owns(name, None));
    }

    #[test]
    fn the_rules_alone_grant_a_login_no_topic() {
        let topic: TopicName = "orders".parse().unwrap();
        let reading = RequiredRights {
            read: vec![&topic],
            ..RequiredRights::default()
        };
        let login = alice(&Rules::of_kafka_logins()).unwrap();
        assert!(!RulesOnly(&login).refuse(&reading));
        assert!(!login.is_granted(&reading));
        let without_user = Caller::for_tests("billing", "read = ['orders']");
        assert!(without_user.is_granted(&reading));
    }

    #[test]
    fn roles_limit_a_login_only_in_what_they_name() {
        let [orders, cards] = ["orders", "cards"].map(|it| it.parse::<TopicName>().unwrap());
        for (role, expected) in [
            ("sessions = 1", [true, true, true]),
            ("deny = ['cards']", [true, false, true]),
            ("read = ['orders']", [true, false, false]),
        ] {
            let text = format!("[principal.'kafka/*']\nroles = ['r']\n[role.r]\n{role}");
            let rules = Rules::parse(&text).unwrap().with_kafka_logins().unwrap();
            let caller = alice(&rules).unwrap();
            let allowed = [
                !RulesOnly(&caller).refuse_reading(&orders),
                !RulesOnly(&caller).refuse_reading(&cards),
                !RulesOnly(&caller).refuse_writing(&orders),
            ];
            assert_eq!(allowed, expected, "{role}");
            assert_eq!(caller.kafka_user(), Some(&KafkaUserName::of_login("alice")));
        }
    }

    #[test]
    fn tokens_are_one_kafka_user_only_if_their_claims_agree_apart_from_times_and_ids() {
        let user = |claims: &str| {
            let parts = [r#"{"alg":"RS256"}"#, claims, "signature"];
            let token = parts.map(|part| URL_SAFE_NO_PAD.encode(part)).join(".");
            let principal = Principal {
                claims: KafkaToken::read(&token, "sub").unwrap().claims,
                ..Principal::named("kafka/ann".parse().unwrap())
            };
            kafka_user_of_login(&principal).unwrap()
        };
        let claims = json!({"sub": "ann", "azp": "billing", "groups": ["a"], "exp": 1, "jti": "1"});
        let first = user(&claims.to_string());
        let renewed = r#"{"jti":"2","iat":1,"exp":2,"groups":["a"],"azp":"billing","sub":"ann"}"#;
        assert_eq!(user(renewed), first);
        assert!(first.is_login());
        assert_ne!(first, KafkaUserName::of_login("ann"));
        for (name, value) in [
            ("azp", json!("kiosk")),
            ("groups", json!(["a", "b"])),
            ("scope", json!("read")),
        ] {
            let mut other = claims.clone();
            other[name] = value;
            assert_ne!(user(&other.to_string()), first, "{name}");
        }
    }

    #[test]
    fn a_node_without_kafka_logins_serves_no_call_of_one() {
        assert!(alice(&Rules::default()).is_none());
        let sender = alice(&Rules::of_kafka_logins()).unwrap().sender();
        assert!(Caller::of_sender(None, sender).is_none());
    }

    #[test]
    fn a_file_cannot_let_anybody_pass_for_a_kafka_user() {
        let key = crate::KeyHash::of("key");
        for text in [
            "mode = 'observe'".to_owned(),
            "[issuer.kafka]\nurl = 'https://id.example.com'\naudience = 'sluice'".to_owned(),
            format!("[principal.'kafka/alice']\nkeys = ['{key}']"),
        ] {
            let combined = Rules::parse(&text).unwrap().with_kafka_logins();
            assert!(combined.is_err(), "must be refused: {text}");
        }
    }
}
