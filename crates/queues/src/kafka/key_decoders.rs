//! Chooses the schemas with which keys are decoded for a selector that has no caller, as in a replay.
//!
//! A match confirms a guess at the fields of a schema. So with access control, a key is decoded only
//! with the schemas of its own topic, which everybody who can start a replay may see.

use std::collections::HashMap;

use parking_lot::Mutex;
use sluice_formats::{RecordEncoder, SchemaRights};
use sluice_types::TopicName;

use super::QueueClients;

pub(super) struct KeyDecoders {
    of_all_schemas: RecordEncoder,
    /// `None` without access control.
    by_topic: Option<Mutex<HashMap<TopicName, RecordEncoder>>>,
}

impl KeyDecoders {
    pub(super) fn new(clients: &QueueClients) -> Self {
        Self {
            of_all_schemas: RecordEncoder::new(clients.kafka.schemas.clone()),
            by_topic: clients.has_access_control.then(Mutex::default),
        }
    }

    pub(super) fn for_topic(&self, topic: &TopicName) -> RecordEncoder {
        let Some(by_topic) = &self.by_topic else {
            return self.of_all_schemas.clone();
        };
        let create = || {
            let rights = SchemaRights::of_topic(topic.clone());
            self.of_all_schemas.for_reader(rights)
        };
        let mut by_topic = by_topic.lock();
        by_topic.entry(topic.clone()).or_insert_with(create).clone()
    }
}
