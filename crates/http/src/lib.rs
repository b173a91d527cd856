//! Serves HTTP requests: everything that the APIs in `api/` share.
//!
//! ```text
//! connection/                        with or without TLS; knows when everything is sent
//!            -> service.rs           request id, span, method, Accept, panics, metrics
//!                 route/               finds the routes of a path
//!                 access/              reads the credential
//!            -> routing/             parse -> admit -> run
//!                 input/               parses values, and reports all errors in a request at once
//!                 `sluice-calls`       admits the request, and takes its call to the owner
//!                 a handler in api/    serves it
//!            -> reply/               compress.rs -> tracked_body.rs, which reports the delivery
//!            or event_stream/        a response that stays open
//! ```
//! `request/` is the request as parsers and handlers see it. `peer_port.rs` passes the connections of
//! other nodes to `sluice-calls`.
//!
//! `api_definition.rs` is what each API declares, and `route/` what each operation declares.
//! `openapi/` creates the document from these, and from the types of their requests and responses.

#![forbid(unsafe_code)]

mod access;
pub mod api_definition;
pub mod connection;
pub mod event_stream;
pub mod input;
pub mod metrics;
pub mod openapi;
pub mod peer_port;
pub mod readiness;
pub mod reply;
pub mod request;
pub mod route;
pub mod routing;
pub mod service;
pub mod shared_results;
pub mod state;
pub mod tls;

pub use access::admin_token::AdminToken;
pub use access::guarded::RequestProducers;
