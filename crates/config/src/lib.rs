//! Reads the configuration: a TOML file, environment variables that override its keys, and flags.
//!
//! All values are read and checked before the node opens a port, and all errors are reported
//! together. The structs in this crate contain only valid values.
//!
//! ```text
//! raw.rs              file -> environment -> flags: raw values by section and key
//! http.rs admin.rs …  one section each: a struct with a field for each key, and checks across keys
//! section.rs          `section!`, which derives parser and documentation from such a struct
//! key.rs value.rs     what a field declares: the kind of its value, its range and its default
//! reference.rs        generates a file with all keys
//! ```
//!
//! To add a key, add a field to its section and run `make reference`.

#![forbid(unsafe_code)]

mod access;
mod admin;
mod audit;
mod cluster;
mod cors;
mod defaults;
mod drain;
mod error;
mod http;
mod java_properties;
mod kafka;
mod key;
mod limits;
mod metrics;
mod push;
mod raw;
mod reference;
mod rest_proxy;
mod schema_registry;
mod secret;
mod section;
mod tls;
mod value;

use std::path::Path;

use toml::Value;

pub use access::AccessSettings;
pub use admin::AdminSettings;
pub use audit::{AuditSettings, AuditTarget};
pub use cluster::ClusterSettings;
pub use cors::CorsSettings;
pub use defaults::RequestDefaults;
pub use drain::DrainSettings;
pub use error::{ConfigError, ConfigErrors};
pub use http::HttpSettings;
pub use ipnet::IpNet;
pub use kafka::{KafkaSettings, Properties};
pub use limits::LimitSettings;
pub use metrics::MetricsSettings;
pub use push::{PushSettings, UrlPrefix};
pub use raw::Env;
pub use rest_proxy::RestProxySettings;
pub use secret::Secret;
pub use tls::{PortTls, TlsMigration, TlsSettings};
pub use value::HostPort;

use sluice_formats::SchemaRegistryConfig;
use sluice_kafka::{ProduceRequest, ProducerConfig};

use raw::RawConfig;
use schema_registry::SchemaRegistryKeys;
use section::{Parser, SectionDefinition};
use tls::{ADMIN_TLS, ClusterKeys, PortKeys};

/// The configuration of a node. It is created only by [`Config::load`] and [`Config::parse`],
/// so all values are valid.
#[derive(Clone, Debug)]
pub struct Config {
    /// The port for clients.
    pub http: HttpSettings,
    /// The web pages of other origins that can use the client port.
    pub cors: CorsSettings,
    /// TLS on the ports.
    pub tls: TlsSettings,
    /// The settings of access control.
    pub access: AccessSettings,
    /// The log of who did what.
    pub audit: AuditSettings,
    /// The port for operators.
    pub admin: AdminSettings,
    /// The identity of this node, and the cluster that it belongs to.
    pub cluster: ClusterSettings,
    /// The connection to Kafka.
    pub kafka: KafkaSettings,
    /// The properties of `[kafka]` that are defaults for requests.
    pub defaults: RequestDefaults,
    /// The schema registry, if there is one.
    pub schema_registry: Option<SchemaRegistryConfig>,
    /// The API of Confluent's REST Proxy.
    pub rest_proxy: RestProxySettings,
    /// Where queues may send their messages.
    pub push: PushSettings,
    /// The limits of the node.
    pub limits: LimitSettings,
    /// The time limits of a shutdown.
    pub drain: DrainSettings,
    /// The settings of the metrics.
    pub metrics: MetricsSettings,
    /// Whether the program has chosen `cluster.data_dir`, because the operator has not.
    pub has_default_data_dir: bool,
}

/// Configuration values from the command line. They take precedence over the file and the
/// environment.
#[derive(Clone, Debug, Default)]
pub struct Flags {
    /// `http.bind`.
    pub http_bind: Option<String>,
    /// `admin.bind`.
    pub admin_bind: Option<String>,
    /// `kafka.bootstrap_servers`.
    pub bootstrap_servers: Option<String>,
    /// `cluster.data_dir`.
    pub data_dir: Option<String>,
    /// `access.file`.
    pub access_file: Option<String>,
}

impl Config {
    pub fn producer_config(&self) -> ProducerConfig {
        let limits = &self.limits;
        let body_bytes = limits.body_bytes as u64;
        let records = limits.produce_records as u64;
        ProducerConfig {
            properties: self.kafka.producer.0.clone(),
            max_buffer_bytes: limits.produce_buffer_bytes,
            max_request_bytes: ProduceRequest::min_buffer_bytes(body_bytes, records),
            max_record_bytes: limits.record_bytes,
        }
    }

    /// Reads the node's configuration: the file at `path`, if there is one, then the environment,
    /// then the flags.
    ///
    /// # Errors
    /// All errors of the configuration together, each with its key, its value and what is allowed.
    pub fn load(path: Option<&Path>, env: &Env, flags: &Flags) -> Result<Self, ConfigErrors> {
        let text = match path.map(|path| (path, std::fs::read_to_string(path))) {
            None => String::new(),
            Some((_, Ok(text))) => text,
            Some((path, Err(error))) => {
                let reason = format!("the file cannot be read: {error}");
                return Err(ConfigErrors(vec![ConfigError::new(
                    path.display().to_string(),
                    reason,
                )]));
            }
        };
        Self::parse(&text, env, flags)
    }

    /// Returns a configuration file with every key at its default, with descriptions and allowed
    /// values.
    pub fn reference() -> String {
        reference::file_text()
    }

    /// Reads the configuration like [`load`](Self::load), but takes the text of the file.
    ///
    /// # Errors
    /// Like [`load`](Self::load).
    pub fn parse(text: &str, env: &Env, flags: &Flags) -> Result<Self, ConfigErrors> {
        let mut errors = Vec::new();
        let mut raw = RawConfig::default();
        raw.add_file(text, &mut errors)?;
        raw.add_env(env, &mut errors);
        let given = [
            ("http", "bind", "--http", &flags.http_bind),
            ("admin", "bind", "--admin", &flags.admin_bind),
            (
                "kafka",
                "bootstrap_servers",
                "--kafka",
                &flags.bootstrap_servers,
            ),
            ("cluster", "data_dir", "--data-dir", &flags.data_dir),
            ("access", "file", "--access", &flags.access_file),
        ];
        for (section, key, flag, value) in given {
            if let Some(value) = value {
                raw.set(section, key, flag.to_owned(), Value::String(value.clone()));
            }
        }
        let mut parser = Parser { raw, env, errors };
        let (cluster_tls, cluster_migration) =
            parser.parse(ClusterKeys::SECTION, tls::parse_cluster);
        let tls = TlsSettings {
            client: parser.parse(PortKeys::SECTION, tls::parse_port),
            admin: parser.parse(ADMIN_TLS, tls::parse_port),
            cluster: cluster_tls,
            cluster_migration,
        };
        let limits = parser.parse(LimitSettings::SECTION, limits::parse);
        let (kafka, defaults) = parser.parse(KafkaSettings::SECTION, kafka::parse);
        let access = parser.parse(AccessSettings::SECTION, AccessSettings::read);
        let config = Self {
            http: parser.parse(HttpSettings::SECTION, |it| http::parse(it, &access)),
            cors: parser.parse(CorsSettings::SECTION, CorsSettings::read),
            access,
            audit: parser.parse(AuditSettings::SECTION, AuditSettings::read),
            admin: parser.parse(AdminSettings::SECTION, AdminSettings::read),
            cluster: parser.parse(ClusterSettings::SECTION, |section| {
                cluster::parse(section, tls.identifies_nodes())
            }),
            tls,
            kafka,
            defaults,
            schema_registry: parser.parse(SchemaRegistryKeys::SECTION, |section| {
                schema_registry::parse(section, &limits)
            }),
            rest_proxy: parser.parse(RestProxySettings::SECTION, RestProxySettings::read),
            push: parser.parse(PushSettings::SECTION, PushSettings::read),
            limits,
            drain: parser.parse(DrainSettings::SECTION, DrainSettings::read),
            metrics: parser.parse(MetricsSettings::SECTION, MetricsSettings::read),
            has_default_data_dir: false,
        };
        let Parser {
            raw, mut errors, ..
        } = parser;
        errors.extend(access::check_logins(&config));
        errors.extend(config.kafka.find_conflict(&config.producer_config()));
        let known = SECTIONS.map(|definition| definition.name);
        for (name, entries) in raw.sections {
            let named = entries.into_values().next().map(|entry| entry.name);
            errors.push(ConfigError::new(
                named.unwrap_or_else(|| name.clone()),
                format!(
                    "{name} is not a section. The sections are {}",
                    known.join(", ")
                ),
            ));
        }
        if errors.is_empty() {
            Ok(config)
        } else {
            Err(ConfigErrors(errors))
        }
    }
}

/// All sections, in the order of the documentation.
const SECTIONS: [SectionDefinition; 16] = [
    HttpSettings::SECTION,
    CorsSettings::SECTION,
    PortKeys::SECTION,
    AccessSettings::SECTION,
    AuditSettings::SECTION,
    AdminSettings::SECTION,
    ADMIN_TLS,
    ClusterSettings::SECTION,
    ClusterKeys::SECTION,
    KafkaSettings::SECTION,
    SchemaRegistryKeys::SECTION,
    RestProxySettings::SECTION,
    PushSettings::SECTION,
    LimitSettings::SECTION,
    DrainSettings::SECTION,
    MetricsSettings::SECTION,
];

#[cfg(test)]
mod tests;

#[cfg(feature = "test-util")]
impl Config {
    /// Returns the defaults, with a broker that cannot be reached.
    pub fn for_tests() -> Self {
        let env = [(
            "KAFKA_BOOTSTRAP_SERVERS".to_owned(),
            "127.0.0.1:1".to_owned(),
        )];
        Self::parse("", &env.into(), &Flags::default()).expect("the defaults are valid")
    }
}
