//! Describes an authenticated sender without its credential, so that it can be checked again later:
//! while a stream runs, and when it shows a ticket.

use serde::{Deserialize, Serialize};
use sluice_types::{PrincipalName, Timestamp};

use crate::certificate::find_principal;
use crate::{Caller, CertificateNames, CredentialKind, IdentifiedSender, KeyHash, Rules};

/// Who has authenticated, and what can end that.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Grant {
    pub sender: IdentifiedSender,
    pub validity: Validity,
}

/// How long a credential is valid.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Validity {
    /// When the token, certificate or ticket expires.
    pub end: Option<Timestamp>,
    /// The API key. The rules say whether and how long it is valid.
    pub key: Option<KeyHash>,
    /// Whether a ticket stands in for the credential.
    pub is_ticket: bool,
    /// The Kafka login, about which Kafka is asked again from time to time.
    #[serde(skip)]
    pub login: Option<crate::LoginDigest>,
}

impl Rules {
    /// Returns when a grant ends under these rules, if ever.
    pub fn end_of(&self, validity: &Validity) -> Option<Timestamp> {
        let of_key = validity.key.and_then(|key| self.keys.get(&key)?.end);
        validity.end.into_iter().chain(of_key).min()
    }

    /// Returns the caller with the rights that it has now. `None` if its credential has expired, or
    /// if the rules no longer have its key, issuer or certificate rule.
    pub fn renew(&self, grant: &Grant, now: Timestamp) -> Option<Caller> {
        let Grant { sender, validity } = grant;
        let name = &sender.principal.name;
        let is_known = match sender.credential {
            CredentialKind::ApiKey => {
                let identity = self.identify_key_hash(&validity.key?, now)?;
                identity.principal().name == *name
            }
            CredentialKind::Token => self.issuer_named_in(name).is_some(),
            CredentialKind::Certificate | CredentialKind::MeshHeader => {
                self.has_certificate_rule_for(name)
            }
            CredentialKind::Anonymous => self.anonymous().is_some(),
            CredentialKind::KafkaLogin => validity.login.is_some(),
            CredentialKind::Signature | CredentialKind::Ticket => false,
        };
        (is_known && validity.end.is_none_or(|end| now < end)).then(|| {
            let identity = self.identify(sender.principal.clone());
            Caller::restricted(identity, sender.credential, self.mode).with_validity(*validity)
        })
    }

    /// Returns whether a principal can still authenticate: the rules have a valid key for it, its
    /// issuer or its certificate rule, or it is the allowed `anonymous`.
    pub fn can_authenticate(&self, name: &PrincipalName, now: Timestamp) -> bool {
        let valid_keys = self.keys.keys();
        let valid_keys = valid_keys.filter_map(|key| self.identify_key_hash(key, now));
        let mut identities = valid_keys.chain(self.anonymous());
        identities.any(|identity| identity.principal().name == *name)
            || self.issuer_named_in(name).is_some()
            || self.has_certificate_rule_for(name)
    }

    fn has_certificate_rule_for(&self, name: &PrincipalName) -> bool {
        let names = CertificateNames {
            uris: vec![name.to_string()],
            dns: vec![name.to_string()],
            common_names: Vec::new(),
        };
        match name.as_str().split_once('/') {
            // The scheme of a URI ends with a colon.
            Some((rule, _)) if !rule.ends_with(':') => self.has_common_names_of(rule),
            _ => find_principal(self.certificates.iter(), &names).is_some(),
        }
    }
}
