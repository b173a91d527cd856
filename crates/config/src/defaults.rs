//! Reads the properties in `[kafka]` that are defaults for requests. Sluice applies them itself, so
//! librdkafka does not get them.

use sluice_kafka::Compression;
use sluice_types::{IsolationLevel, OffsetReset};
use toml::Value;

use crate::error::ConfigError;
use crate::kafka::{KafkaSettings, Properties};
use crate::key::Kind;
use crate::section::SectionParser;
use crate::value::{boolean, number, one_of};

// Each property has the name that Java's clients use, and then that of librdkafka if it differs.
const OFFSET_RESET: &[&str] = &["auto.offset.reset"];
const AUTO_COMMIT: &[&str] = &["enable.auto.commit", "auto.commit.enable"];
const AUTO_COMMIT_INTERVAL: &[&str] = &["auto.commit.interval.ms"];
const ISOLATION_LEVEL: &[&str] = &["isolation.level"];
const MAX_POLL_RECORDS: &[&str] = &["max.poll.records"];
const FETCH_MIN_BYTES: &[&str] = &["fetch.min.bytes"];
const COMPRESSION: &[&str] = &["compression.type", "compression.codec"];

const CONSUMER_PROPERTIES: [&[&str]; 6] = [
    OFFSET_RESET,
    AUTO_COMMIT,
    AUTO_COMMIT_INTERVAL,
    ISOLATION_LEVEL,
    MAX_POLL_RECORDS,
    FETCH_MIN_BYTES,
];

/// The settings of requests that do not choose their own.
#[derive(Clone, Debug)]
pub struct RequestDefaults {
    /// `auto.offset.reset`, for sessions and consumer instances. If it is not set, their APIs differ.
    pub offset_reset: Option<OffsetReset>,
    /// `enable.auto.commit`, for consumer instances.
    pub auto_commit: bool,
    /// `auto.commit.interval.ms`, for consumer instances.
    pub auto_commit_interval_ms: u64,
    /// `isolation.level`, for consumer instances.
    pub isolation_level: IsolationLevel,
    /// `max.poll.records`, for consumer instances.
    pub max_poll_records: u32,
    /// `fetch.min.bytes`, for consumer instances.
    pub fetch_min_bytes: u32,
    /// `compression.type`, for all records that clients write.
    pub compression: Compression,
}

/// Returns whether a property is one of the [`RequestDefaults`].
pub(crate) fn is_request_default(name: &str) -> bool {
    is_consumer_default(name) || COMPRESSION.contains(&name)
}

fn is_consumer_default(name: &str) -> bool {
    CONSUMER_PROPERTIES
        .iter()
        .any(|names| names.contains(&name))
}

impl RequestDefaults {
    /// Takes the defaults out of the properties.
    pub(crate) fn take(section: &mut SectionParser<'_>, kafka: &mut KafkaSettings) -> Self {
        let offset_resets = one_of([
            ("earliest", OffsetReset::Earliest),
            ("latest", OffsetReset::Latest),
            ("none", OffsetReset::None),
        ]);
        let isolation_levels = one_of([
            ("read_committed", IsolationLevel::ReadCommitted),
            ("read_uncommitted", IsolationLevel::ReadUncommitted),
        ]);
        let codecs = one_of(Compression::ALL.map(|codec| (codec.as_str(), codec)));
        let mut reader = DefaultsReader { section, kafka };
        Self {
            offset_reset: reader.take(OFFSET_RESET, &offset_resets),
            auto_commit: reader.take(AUTO_COMMIT, &boolean()).unwrap_or(true),
            auto_commit_interval_ms: reader
                .take(AUTO_COMMIT_INTERVAL, &number(1..=3_600_000))
                .unwrap_or(5_000),
            isolation_level: reader
                .take(ISOLATION_LEVEL, &isolation_levels)
                .unwrap_or(IsolationLevel::ReadCommitted),
            max_poll_records: reader
                .take(MAX_POLL_RECORDS, &number(1..=10_000))
                .unwrap_or(500),
            fetch_min_bytes: reader
                .take(FETCH_MIN_BYTES, &number(0..=100_000_000))
                .unwrap_or(0),
            compression: reader.take(COMPRESSION, &codecs).unwrap_or_default(),
        }
    }
}

struct DefaultsReader<'r, 's> {
    section: &'r mut SectionParser<'s>,
    kafka: &'r mut KafkaSettings,
}

impl DefaultsReader<'_, '_> {
    /// Removes a property from all sections. That of consumers or producers takes precedence.
    fn take<T>(&mut self, names: &[&str], kind: &Kind<T>) -> Option<T> {
        let own_section = if is_consumer_default(names[0]) {
            "consumer"
        } else {
            "producer"
        };
        let sections: [(&str, &mut Properties); 3] = [
            ("properties", &mut self.kafka.properties),
            ("consumer", &mut self.kafka.consumer),
            ("producer", &mut self.kafka.producer),
        ];
        let mut found = None;
        for (section_name, properties) in sections {
            for name in names {
                let Some(text) = properties.0.remove(*name) else {
                    continue;
                };
                let key = format!("kafka.{section_name}.{name}");
                if section_name != "properties" && section_name != own_section {
                    let allowed = format!("belongs in [kafka.{own_section}]");
                    self.section.push_error(ConfigError::new(key, allowed));
                    continue;
                }
                let value = Value::String(text);
                found = (kind.parse)(&value);
                if found.is_none() {
                    self.section.push_error(ConfigError {
                        key,
                        value: Some(value.to_string()),
                        allowed: format!("must be {}", kind.allowed),
                    });
                }
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Config, Env, Flags};

    fn parse(sections: &str) -> Result<Config, String> {
        let text = format!("[kafka]\nbootstrap_servers = 'kafka:9092'\n{sections}");
        Config::parse(&text, &Env::new(), &Flags::default()).map_err(|errors| errors.to_string())
    }

    #[test]
    fn defaults_are_read_under_both_names_and_do_not_reach_librdkafka() {
        let config = parse(
            "[kafka.properties]\nauto.offset.reset = 'none'\ncompression.codec = 'lz4'\n\
             [kafka.consumer]\nauto.offset.reset = 'earliest'\nauto.commit.enable = false\n\
             auto.commit.interval.ms = 100\nisolation.level = 'read_uncommitted'\n\
             max.poll.records = 7\nfetch.min.bytes = 9",
        )
        .unwrap();
        let defaults = &config.defaults;
        assert_eq!(defaults.offset_reset, Some(OffsetReset::Earliest));
        assert!(!defaults.auto_commit);
        assert_eq!(defaults.auto_commit_interval_ms, 100);
        assert_eq!(defaults.isolation_level, IsolationLevel::ReadUncommitted);
        assert_eq!(defaults.max_poll_records, 7);
        assert_eq!(defaults.fetch_min_bytes, 9);
        assert_eq!(defaults.compression, Compression::Lz4);
        let client = config.kafka.client_config();
        assert!(client.properties.is_empty() && client.consumer_properties.is_empty());
    }

    #[test]
    fn a_wrong_value_or_section_is_named() {
        for (sections, expected) in [
            (
                "[kafka.producer]\ncompression.type = 'zip'",
                "must be \"none\" or \"gzip\"",
            ),
            ("[kafka.consumer]\nmax.poll.records = 0", "from 1 to 10000"),
            (
                "[kafka.consumer]\ncompression.type = 'lz4'",
                "belongs in [kafka.producer]",
            ),
        ] {
            let error = parse(sections).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
