//! Applies the rules of `sluice-access-rules` on a running node: keeps them up to date, finds out who has
//! sent a request, limits the rate of requests, and writes the audit log. It knows no HTTP server.
//!
//! ```text
//!   entry node                                       owner of the session
//!   credential --> Caller ------- the principal ---> Caller
//!                     |                                 |
//!                     v                                 v
//!           rights, by the rules here         rights, by the rules there
//! ```
//! Only a Kafka login leaves the entry node, and it is sealed. `control.rs` finds out who has sent a
//! credential:
//!
//! ```text
//!   credential.rs       what a request can show: a key, a token, a ticket or a certificate
//!   tokens.rs           checks a token, once: verified_tokens.rs remembers it
//!     issuer_keys.rs    fetches the keys of an issuer, and renews them in the background
//!   logins/             has Kafka check a password or token
//!   webhook/            checks the signature of a webhook
//!   remote_end.rs       says whether a sidecar on this machine has sent the request
//! ```
//! `rules_file.rs` reads the access file again when it changes, and has `kafka_users.rs` read the
//! credentials of its Kafka users. `limits.rs` limits what a principal sends in a second, with the
//! buckets in `bucket_table.rs` and what other nodes report in `rate_usage.rs`.
//! `schema_rights.rs` says which schemas a reader may see. `audit/` writes the audit log, and `usage/`
//! counts what each principal does.

#![forbid(unsafe_code)]

pub mod audit;
mod bucket_table;
mod control;
mod credential;
mod issuer_keys;
mod kafka_users;
mod limits;
mod logins;
mod metrics;
mod rate_usage;
mod remote_end;
mod rules_file;
mod schema_rights;
mod status_metrics;
mod tokens;
pub mod usage;
mod verified_tokens;
pub mod webhook;

pub use control::{AccessControl, AccessMode, NotIdentified, StartError};
pub use credential::{InvalidCredential, LoginSource, RequestCredentials};
pub use kafka_users::{KafkaUserFiles, KafkaUserStatus};
pub use limits::{Allowed, LimitedCaller, Purpose, RateLimited, RequestLimits};
pub use logins::{KafkaLogins, STREAM_CHECK_INTERVAL};
pub use metrics::DecisionMetrics;
pub use rate_usage::RateUsage;
pub use rules_file::{QueryCheck, RulesFileError, add_logins, load_rules};
pub use schema_rights::schema_rights;
