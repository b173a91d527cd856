//! Finds properties that are valid by themselves, but with which a node could not create its Kafka
//! clients. It builds the properties as the node does, so `sluice config check` and the node agree.

use std::collections::BTreeMap;

use rdkafka::types::RDKafkaType;

use crate::client::base_config;
use crate::client::properties::{find_conflict, is_same};
use crate::{Config, ProducerConfig};

/// The property to change, and why.
#[derive(Debug, PartialEq, Eq)]
pub struct PropertyConflict {
    /// `consumer`, `producer`, or `properties` for those of all clients.
    pub section: &'static str,
    /// `None` if librdkafka names no property that the operator has set.
    pub name: Option<String>,
    pub reason: String,
}

/// Returns the first conflict in the properties of consumers, or else in those of producers.
pub fn find_property_conflict(
    config: &Config,
    producers: &ProducerConfig,
) -> Option<PropertyConflict> {
    if let Some(reason) = find_conflict(&base_config(config), RDKafkaType::RD_KAFKA_CONSUMER) {
        return Some(blame(
            config,
            "consumer",
            &config.consumer_properties,
            &reason,
        ));
    }
    let producer = producers.strictest_config(config);
    let reason = find_conflict(&producer, RDKafkaType::RD_KAFKA_PRODUCER)?;
    Some(blame(config, "producer", &producers.properties, &reason))
}

/// Finds the first property in librdkafka's reason that the operator has set.
fn blame(
    config: &Config,
    own_section: &'static str,
    own: &BTreeMap<String, String>,
    reason: &str,
) -> PropertyConflict {
    let sections = [(own_section, own), ("properties", &config.properties)];
    let found = reason.split('`').find_map(|mentioned| {
        sections.iter().find_map(|(section, properties)| {
            let name = properties.keys().find(|name| is_same(name, mentioned))?;
            Some((*section, name.clone()))
        })
    });
    let advice = if reason.contains("`enable.idempotence`") {
        ". Sluice's producers are always idempotent, so that no retry writes a record twice"
    } else if reason.contains("`linger.ms`") {
        ". Unless you set delivery.timeout.ms, it is 28000, because a request waits 30 s for its records"
    } else {
        ""
    };
    let (section, name) = found.unzip();
    PropertyConflict {
        section: section.unwrap_or(own_section),
        name,
        reason: format!("is refused by librdkafka: {reason}{advice}"),
    }
}
