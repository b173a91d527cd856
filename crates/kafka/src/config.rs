//! Defines the configuration of the Kafka clients.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use sluice_formats::SchemaRegistryConfig;

#[derive(Clone, Debug, Default)]
pub struct Config {
    /// `bootstrap.servers`: addresses as `host:port`, separated by commas.
    pub bootstrap_servers: String,
    /// librdkafka properties for all clients. They override Sluice's own settings.
    pub properties: BTreeMap<String, String>,
    /// Further properties for all clients, each with the file that holds its value.
    pub property_files: BTreeMap<String, PathBuf>,
    /// librdkafka properties for consumers. They override `properties`.
    pub consumer_properties: BTreeMap<String, String>,
    /// How long it may take to close a Kafka consumer. After that, its thread is abandoned.
    pub close_timeout: Duration,
    /// How to reach the schema registry. Without it, formats with schemas are not available.
    pub schema_registry: Option<SchemaRegistryConfig>,
    /// Whether the broker is the embedded one, which does not support all requests.
    pub has_embedded_broker: bool,
}
