//! Logs Kafka clients in with tokens of an identity provider (SASL mechanism OAUTHBEARER).
//!
//! ```text
//!   TokenSettings          read from librdkafka's properties: OIDC, or Amazon MSK with IAM
//!        │
//!        ▼
//!   TokenSource            one for all clients with the same settings. It renews the token in time
//!        │
//!        ▼
//!   TokenFeed              sets each new token in one client
//! ```
//! librdkafka could get the tokens itself only with libcurl, with which it is not built. It asks
//! for a new token with an event, but a client gets its events only when it is polled. Some clients
//! are not polled between two requests, and would lose their connections. So every client gets each
//! new token at once.

mod aws_msk;
mod request;
mod settings;
mod source;
mod user_token;

pub(super) use request::OauthToken;
pub(super) use settings::is_own_property;
pub use settings::{InvalidProperty, check_login};
pub(super) use source::{TokenFeed, TokenSource};
pub(super) use user_token::{
    has_user_token, set_user_token, subject_of_user_token, take_user_token,
};
