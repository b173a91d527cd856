//! Configures the access to the schema registry.

use std::fmt;
use std::time::Duration;

use sluice_types::{Pattern, QueueName, TopicName};

use super::client::MAX_RESPONSE_BYTES;
use super::references::MAX_REFERENCE_BYTES;
use crate::WorkerConfig;

/// The settings that say how to reach the schema registry, and how long its schemas are cached.
/// `Debug` shows no secrets.
#[derive(Clone, Debug)]
pub struct SchemaRegistryConfig {
    /// The addresses of the schema registry: `http://` or `https://`, with the path that contains
    /// `subjects` and `schemas`. The first one that answers is used until it fails. There must be
    /// at least one.
    pub urls: Vec<String>,
    pub credentials: Option<SchemaRegistryCredentials>,
    /// The CA certificates in PEM format that may sign the schema registry's certificate. Without
    /// them, the machine's own CA certificates are used.
    pub certificates: Option<Vec<u8>>,
    /// How long one address may take to respond.
    pub timeout: Duration,
    /// How long the latest version of a subject is cached.
    pub latest_ttl: Duration,
    /// The most bytes of all compiled schemas, also those in use, and of all cached subjects. One
    /// schema may have almost a quarter of them.
    pub cache_bytes: u64,
    /// The most bytes of the texts that are fetched at the same time.
    pub text_bytes: u64,
    pub workers: WorkerConfig,
    pub required_for_keys: SchemaTopics,
    pub required_for_values: SchemaTopics,
}

/// The topics whose keys, or whose values, must fit the topic's own subject.
#[derive(Clone, Debug, Default)]
pub struct SchemaTopics(pub Vec<Pattern>);

impl SchemaTopics {
    /// A pattern leaves out the default dead-letter topics: a queue must be able to store any
    /// record there, above all one that nobody could read.
    pub fn contains(&self, topic: &TopicName) -> bool {
        let name = topic.as_str();
        self.0.iter().any(|pattern| pattern.matches(name))
            && !name.ends_with(QueueName::DEAD_LETTER_SUFFIX)
    }
}

impl SchemaRegistryConfig {
    /// What fetching one schema can need: its text, those of its references, and a response.
    pub const LOAD_BYTES: u64 = (2 * MAX_RESPONSE_BYTES + MAX_REFERENCE_BYTES) as u64;
}

/// The password or the bearer token for the schema registry.
#[derive(Clone, PartialEq, Eq)]
pub enum SchemaRegistryCredentials {
    /// HTTP basic authentication.
    Basic {
        user: String,
        password: String,
    },
    Bearer(String),
}

impl fmt::Debug for SchemaRegistryCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Basic { .. } => "Basic(secret)",
            Self::Bearer(_) => "Bearer(secret)",
        })
    }
}
