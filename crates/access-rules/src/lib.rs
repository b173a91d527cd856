//! The access rules decide who may read and write which topics, in which groups.
//!
//! ```text
//!   credential --> principal --> roles --> rights --> decision
//!   (API key,      (who)         (what)    (all roles together)
//!    token,
//!    signature,
//!    certificate)
//! ```
//!
//! The rules come from the access file ([`Rules::parse`]). This crate only decides: it does no
//! network I/O, and knows neither HTTP nor Kafka.

#![forbid(unsafe_code)]

mod bucket;
mod caller;
mod certificate;
mod credential;
mod dead_letters;
mod decisions;
mod explain;
mod file;
mod filter_rule;
mod grant;
mod kafka_login;
mod key;
mod pattern_list;
mod pattern_template;
#[cfg(test)]
mod properties;
mod rate;
mod rights;
mod role_limit;
mod rules;
mod rules_only;
mod sealing;
mod secure_url;
mod signer;
mod template;
mod ticket;
mod token;
mod topic_bounds;
mod value_rule;

pub use bucket::{Bucket, Fraction, NodeShare};
pub use caller::{
    AccessDenied, Caller, IdentifiedSender, SessionAccessError, needed_rights, subscribe_rights,
};
pub use certificate::{
    CertificateNames, InvalidMeshHeader, RemoteEnd, certificate_expiries, certificate_expiry,
};
pub use credential::CredentialKind;
pub use dead_letters::DeadLetterSources;
pub use decisions::{DecisionSubject, Decisions};
pub use explain::{Explanation, RoleEntry, section_header};
pub use file::{KafkaUser, Mistake, Mistakes};
pub use grant::{Grant, Validity};
pub use kafka_login::{KafkaToken, LoginDigest, kafka_user_of_login};
pub use key::{ApiKey, KeyHash};
pub use pattern_list::PatternList;
pub use rate::{InvalidRate, Rate};
pub use rights::{RequiredRights, Rights, RoleList, RoleRights};
pub use rules::{Identity, Mode, Rules};
pub use rules_only::RulesOnly;
pub use sealing::SealingKeys;
pub use secure_url::{InvalidUrl, SecureUrl};
pub use signer::{SignatureScheme, Signing};
pub use sluice_types::{InvalidPattern, Pattern};
pub use ticket::TicketKeys;
pub use token::{
    CLOCK_LEEWAY, InvalidKeySet, InvalidToken, InvalidTokenClaimPath, Issuer, KeySet,
    TokenClaimPath,
};
pub use topic_bounds::{OutOfBounds, PreviousValue, TopicBounds};
