//! Defines `[kafka]`: the connection to Kafka.

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::path::PathBuf;

use sluice_kafka::{InvalidKeystore, ProducerConfig, find_property_conflict, keystore_chain};
use sluice_types::{AssignmentStrategy, TopicName};
use toml::Value;

use crate::cluster::name;
use crate::defaults::{RequestDefaults, is_request_default};
use crate::error::{ConfigError, ConfigErrors};
use crate::java_properties;
use crate::key::{Key, KeyDefault, Kind};
use crate::section::{SectionParser, section};
use crate::value::{HostPort, TRAILING_LINE_BREAK, ends_with_line_break, file, list};

section! {
    /// The connection to Kafka.
    ["kafka"]
    pub struct KafkaSettings {
        /// The brokers to contact first. The variable `KAFKA_BOOTSTRAP_SERVERS` works too. A
        /// protocol before a host, such as `PLAINTEXT://`, is ignored: `security.protocol` decides.
        pub bootstrap_servers: Vec<HostPort> = list("one or more hosts with their ports", broker)
            .such_as("kafka-0:9092,kafka-1:9092")
            .filter(|servers| !servers.is_empty())
            .computed("required", vec!["kafka-0:9092", "kafka-1:9092"])
            .or_empty(),
        /// The strategy of sessions that do not choose one. All members of a group must use the
        /// same, including native ones.
        pub assignment_strategy: AssignmentStrategy = strategy().default("cooperative-sticky"),
        /// The prefix of transactional ids, and of the groups that store the sequence numbers of
        /// writers. It must be the same on all nodes. If you change it, Sluice forgets all writers and
        /// idempotency keys.
        pub transaction_prefix: String = name().default("sluice").map(|prefix, _| prefix.into()),
        /// The prefix of Sluice's own topics, which clients cannot see. It must be the same on all
        /// nodes. If you change it, delayed and in-flight messages are lost, and Sluice forgets all
        /// writers and idempotency keys.
        pub internal_topic_prefix: TopicName =
            topic_prefix().default(TopicName::DEFAULT_RESERVED_PREFIX),
        /// A file with `sasl.username`. A change applies without a restart.
        pub username_file: Option<PathBuf> = file().optional("/etc/sluice/kafka/username"),
        /// A file with `sasl.password`. A change applies without a restart.
        pub password_file: Option<PathBuf> = file().optional("/etc/sluice/kafka/password"),
        /// For all Kafka clients.
        pub properties: Properties =
            properties(&[RESERVED_CONSUMER_PROPERTIES, RESERVED_PRODUCER_PROPERTIES]),
        /// For sessions only. Takes precedence over `[kafka.properties]`.
        pub consumer: Properties = properties(&[RESERVED_CONSUMER_PROPERTIES]),
        /// For producers only. Takes precedence over `[kafka.properties]`.
        pub producer: Properties = properties(&[RESERVED_PRODUCER_PROPERTIES]),
    }
}

/// Parses the address of a broker. Like Java's clients, it ignores a protocol before it.
fn broker(value: &Value) -> Option<HostPort> {
    const PROTOCOLS: [&str; 4] = ["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"];
    let text = value.as_str()?.trim();
    let address = match text.split_once("://") {
        None => text,
        Some((protocol, address)) if PROTOCOLS.contains(&&*protocol.to_ascii_uppercase()) => {
            address
        }
        Some(_) => return None,
    };
    address.parse().ok()
}

fn strategy() -> Kind<AssignmentStrategy> {
    let allowed = "range, roundrobin or cooperative-sticky";
    Kind::new(allowed, |value| match value.as_str()?.trim() {
        "range" => Some(AssignmentStrategy::Range),
        "roundrobin" => Some(AssignmentStrategy::RoundRobin),
        "cooperative-sticky" => Some(AssignmentStrategy::CooperativeSticky),
        _ => None,
    })
}

/// The limit allows for the longest name of a queue.
fn topic_prefix() -> Kind<TopicName> {
    Kind::new("3 to 24 of A-Z a-z 0-9 . _ -", |value| {
        let prefix = value.as_str().filter(|it| (3..=24).contains(&it.len()));
        prefix?.parse().ok()
    })
}

fn properties(reserved: &'static [&[(&str, &str)]]) -> Key<Properties> {
    Key {
        default: KeyDefault::Subsection,
        allowed: "a section with properties of librdkafka".to_owned(),
        read: Box::new(move |section, key| read_properties(section, key, reserved)),
    }
}

pub(crate) fn parse(section: &mut SectionParser<'_>) -> (KafkaSettings, RequestDefaults) {
    let key = "bootstrap_servers";
    let variable = "KAFKA_BOOTSTRAP_SERVERS";
    section.fall_back_to_variable(key, variable);
    if !section.has(key) {
        let allowed = KafkaSettings::SECTION.key(key).allowed;
        section.add_error(
            key,
            format!("is missing: set it, or {variable}, to {allowed}"),
        );
    }
    let mut kafka = KafkaSettings::read(section);
    let defaults = RequestDefaults::take(section, &mut kafka);
    for file in kafka.login_files() {
        if kafka.properties.0.contains_key(file.property) {
            let allowed = format!("cannot be combined with kafka.properties.{}", file.property);
            section.add_error(file.key, allowed);
        }
    }
    check_login(section, &kafka);
    (kafka, defaults)
}

/// librdkafka properties by name. `Debug` shows only the names, because values may be secret.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Properties(pub BTreeMap<String, String>);

impl fmt::Debug for Properties {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

/// The consumer properties that Sluice sets itself, each with the reason why a configuration may
/// not set it.
pub(crate) const RESERVED_CONSUMER_PROPERTIES: &[(&str, &str)] = &[
    ("bootstrap.servers", "is set by kafka.bootstrap_servers"),
    ("metadata.broker.list", "is set by kafka.bootstrap_servers"),
    ("group.id", "is set by the session's group_id"),
    ("group.instance.id", "is set by the session's consumer_id"),
    (
        "group.protocol",
        "must stay classic: a node takes a session over as a static member",
    ),
    (
        "group.remote.assignor",
        "belongs to the new group protocol, which sessions do not use",
    ),
    (
        "partition.assignment.strategy",
        "is set by kafka.assignment_strategy and the session's assignment_strategy",
    ),
    ("client.id", "is set by the session's client_id"),
    (
        "enable.auto.offset.store",
        "must stay off: a fetched record is not delivered yet",
    ),
    (
        "enable.partition.eof",
        "must stay off: Sluice does not use this event",
    ),
    (
        "allow.auto.create.topics",
        "must stay off: a consumer must not create topics",
    ),
    (
        "offset.store.method",
        "must stay broker: other nodes must find the offsets",
    ),
];

/// The producer properties that Sluice sets itself, each with the reason why a configuration may
/// not set it.
pub(crate) const RESERVED_PRODUCER_PROPERTIES: &[(&str, &str)] = &[
    ("bootstrap.servers", "is set by kafka.bootstrap_servers"),
    ("metadata.broker.list", "is set by kafka.bootstrap_servers"),
    (
        "acks",
        "must stay all: a response confirms that all in-sync replicas have the record",
    ),
    (
        "request.required.acks",
        "must stay all: a response confirms that all in-sync replicas have the record",
    ),
    (
        "enable.idempotence",
        "must stay on: a retry must not write a record twice",
    ),
    (
        "transactional.id",
        "would let the producers fence each other",
    ),
    (
        "allow.auto.create.topics",
        "must stay off: a producer would create a deleted topic again",
    ),
];

/// Properties with the paths of files that Kafka clients read.
const FILE_PROPERTIES: [&str; 6] = [
    "https.ca.location",
    "ssl.ca.location",
    "ssl.certificate.location",
    "ssl.crl.location",
    "ssl.key.location",
    "ssl.keystore.location",
];

/// A file that holds the value of a property.
struct LoginFile<'a> {
    /// The key of `[kafka]` that names the file.
    key: &'static str,
    property: &'static str,
    path: &'a PathBuf,
}

impl KafkaSettings {
    fn login_files(&self) -> impl Iterator<Item = LoginFile<'_>> {
        let files = [
            ("username_file", "sasl.username", &self.username_file),
            ("password_file", "sasl.password", &self.password_file),
        ];
        files.into_iter().filter_map(|(key, property, path)| {
            let path = path.as_ref()?;
            Some(LoginFile {
                key,
                property,
                path,
            })
        })
    }

    /// Returns the bootstrap servers in librdkafka's format.
    pub fn bootstrap_list(&self) -> String {
        let servers: Vec<String> = self
            .bootstrap_servers
            .iter()
            .map(HostPort::to_string)
            .collect();
        servers.join(",")
    }

    /// Returns how Kafka clients connect and log in.
    pub fn client_config(&self) -> sluice_kafka::Config {
        sluice_kafka::Config {
            bootstrap_servers: self.bootstrap_list(),
            properties: self.properties.0.clone(),
            property_files: self
                .login_files()
                .map(|file| (file.property.to_owned(), file.path.clone()))
                .collect(),
            consumer_properties: self.consumer.0.clone(),
            ..sluice_kafka::Config::default()
        }
    }

    /// Returns an error if the properties do not fit together, or to what Sluice must set.
    pub(crate) fn find_conflict(&self, producers: &ProducerConfig) -> Option<ConfigError> {
        let conflict = find_property_conflict(&self.client_config(), producers)?;
        let key = match conflict.name {
            Some(name) => format!("kafka.{}.{name}", conflict.section),
            None => format!("kafka.{}", conflict.section),
        };
        Some(ConfigError::new(key, conflict.reason))
    }

    fn property_sections(&self) -> [(&'static str, &Properties); 3] {
        [
            ("properties", &self.properties),
            ("consumer", &self.consumer),
            ("producer", &self.producer),
        ]
    }

    /// Returns the properties that each kind of client gets, with the name of its section.
    pub fn properties_by_client(&self) -> [(&'static str, Properties); 3] {
        self.property_sections().map(|(section, own)| {
            let mut all = self.properties.clone();
            all.0.extend(own.0.clone());
            (section, all)
        })
    }

    /// Checks the keystores that exist on this machine.
    ///
    /// # Errors
    /// For the first one that librdkafka could not open.
    pub fn check_keystores(&self) -> Result<(), ConfigErrors> {
        for (section, properties) in self.properties_by_client() {
            if let Some(reason) = keystore_fault(&properties) {
                let key = format!("kafka.{section}.ssl.keystore.location");
                return Err(ConfigErrors(vec![ConfigError::new(key, reason)]));
            }
        }
        Ok(())
    }

    /// Checks that the files which the Kafka clients need can be read. This is separate from the
    /// other checks, because a configuration can be valid for another machine.
    ///
    /// # Errors
    /// One error for each file that cannot be read. librdkafka would not report which file it is.
    /// Otherwise those of [`Self::check_keystores`].
    pub fn check_files(&self) -> Result<(), ConfigErrors> {
        let sections = self.property_sections();
        let files = sections.into_iter().flat_map(|(section, properties)| {
            FILE_PROPERTIES.into_iter().filter_map(move |name| {
                // `probe` is a keyword of librdkafka, not a path.
                let path = properties.0.get(name).filter(|path| *path != "probe")?;
                let error = fs::metadata(path).err()?;
                let key = format!("kafka.{section}.{name}");
                Some(ConfigError::new(
                    key,
                    format!("{path} cannot be read: {error}"),
                ))
            })
        });
        let login_files = self.login_files().filter_map(|file| {
            let error = fs::metadata(file.path).err()?;
            let reason = format!("{} cannot be read: {error}", file.path.display());
            Some(ConfigError::new(format!("kafka.{}", file.key), reason))
        });
        let missing: Vec<ConfigError> = files.chain(login_files).collect();
        if missing.is_empty() {
            self.check_keystores()
        } else {
            Err(ConfigErrors(missing))
        }
    }
}

fn keystore_fault(Properties(properties): &Properties) -> Option<String> {
    let path = properties.get("ssl.keystore.location")?;
    let password = properties.get("ssl.keystore.password")?;
    match keystore_chain(&fs::read(path).ok()?, password).err()? {
        InvalidKeystore::NotPkcs12 => Some(format!(
            "{path} is not a PKCS#12 file. Convert a JKS keystore with `keytool -importkeystore \
             -srckeystore {path} -destkeystore keystore.p12 -deststoretype PKCS12`. For PEM files, \
             set ssl.certificate.location and ssl.key.location instead"
        )),
        // Only a client loads the providers, which may have the cipher.
        InvalidKeystore::NotDecrypted if properties.contains_key("ssl.providers") => None,
        InvalidKeystore::NotDecrypted => Some(format!(
            "{path} cannot be decrypted: check ssl.keystore.password. If the file has an old \
             cipher such as RC2, export it again with a current keytool or OpenSSL"
        )),
    }
}

fn read_properties(
    section: &mut SectionParser<'_>,
    key: &str,
    reserved: &[&[(&str, &str)]],
) -> Properties {
    let Some(entry) = section.entry(key).cloned() else {
        return Properties::default();
    };
    let Value::Table(table) = entry.value else {
        let allowed = format!("must be a section: [kafka.{key}]");
        section.push_error(ConfigError::new(entry.name, allowed));
        return Properties::default();
    };
    let mut properties = BTreeMap::new();
    for (name, value) in flatten(table) {
        let reason = reserved
            .iter()
            .copied()
            .flatten()
            .find(|(reserved, _)| *reserved == name);
        if let Some((_, reason)) = reason {
            section.add_error(
                &format!("{key}.{name}"),
                format!("may not be set: it {reason}"),
            );
            continue;
        }
        let text = scalar_text(&value);
        if let Err(refused) = check_text(&name, text.as_deref()) {
            section.add_error(&format!("{key}.{name}"), refused);
        }
        // A refused value stays, so that the property is not reported as missing, too.
        properties.insert(name, text.unwrap_or_default());
    }
    Properties(properties)
}

/// Checks the name and the value of a property.
fn check_text(name: &str, text: Option<&str>) -> Result<(), String> {
    let text = text.ok_or("must be a string, a number or a boolean")?;
    if is_request_default(name) {
        return Ok(());
    }
    if let Some(remedy) = java_properties::remedy(name) {
        return Err(format!("belongs to Java clients: {remedy}"));
    }
    // Certificates and keys in PEM have several lines.
    if ends_with_line_break(text) && !name.ends_with(".pem") {
        return Err(TRAILING_LINE_BREAK.to_owned());
    }
    sluice_kafka::check_property(name, text)
}

/// Reports the first property with which a kind of client could not log in.
fn check_login(section: &mut SectionParser<'_>, kafka: &KafkaSettings) {
    for (key, Properties(mut all)) in kafka.properties_by_client() {
        // The files may exist only on another machine, so they are not read here.
        for file in kafka.login_files() {
            all.insert(file.property.to_owned(), file.key.to_owned());
        }
        if let Err(invalid) = sluice_kafka::check_login(&all) {
            section.add_error(&format!("{key}.{}", invalid.name), invalid.reason);
            return;
        }
    }
}

/// Joins nested tables into property names with dots. TOML reads an unquoted name with dots as
/// tables.
fn flatten(table: toml::Table) -> Vec<(String, Value)> {
    let mut flattened = Vec::new();
    for (name, value) in table {
        match value {
            Value::Table(inner) => flattened.extend(
                flatten(inner)
                    .into_iter()
                    .map(|(rest, value)| (format!("{name}.{rest}"), value)),
            ),
            other => flattened.push((name, other)),
        }
    }
    flattened
}

fn scalar_text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Integer(number) => Some(number.to_string()),
        Value::Float(number) => Some(number.to_string()),
        Value::Boolean(flag) => Some(flag.to_string()),
        Value::Datetime(_) | Value::Array(_) | Value::Table(_) => None,
    }
}
