//! Tests who may do what, and how connections are secured.
//!
//! ```text
//! credentials.rs    how clients authenticate their requests
//! rules/            Sluice's own access control
//! kafka_acls/       a Kafka that requires a login and checks ACLs
//! kafka_keystores.rs  keystores, and the other ways to configure a certificate for Kafka
//! kafka_renewal.rs  certificates, CAs and passwords for Kafka that change
//! tls.rs            TLS on the ports of a node and between nodes
//! ```

mod credentials;
pub(crate) mod kafka_acls;
mod kafka_keystores;
mod kafka_renewal;
mod rules;
mod tls;
