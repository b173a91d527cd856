//! Gives the messages of a workload Avro keys, whose schema registry can go away.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use serde_json::json;

use crate::fault_proxy::FaultProxy;
use crate::kafka::StoredRecord;
use crate::{TestSchemaRegistry, unique};

/// The magic byte, the schema id, and the length of a short string.
const PREFIX_BYTES: usize = 6;

/// The proxy through which nodes reach the registry, and the schema of new keys.
#[derive(Debug)]
pub(super) struct KeySchemas {
    pub(super) proxy: FaultProxy,
    id: AtomicU32,
}

impl KeySchemas {
    pub(super) async fn start() -> Arc<Self> {
        let registry = TestSchemaRegistry::shared().await;
        let proxy = FaultProxy::start(&registry.address().to_string()).await;
        let schemas = Self {
            proxy: proxy.expect("the proxy starts"),
            id: AtomicU32::default(),
        };
        schemas.change().await;
        Arc::new(schemas)
    }

    /// Gives new keys a schema that no node knows yet.
    pub(super) async fn change(&self) {
        let registry = TestSchemaRegistry::shared().await;
        let subject = unique("keys");
        let schema = json!({"type": "string", "subject": subject});
        let id = registry.register(&subject, &schema).await;
        self.id.store(id, Ordering::Relaxed);
    }

    /// Returns the id of the schema of new keys. Keys with different ids are different keys.
    pub(super) fn id(&self) -> u32 {
        self.id.load(Ordering::Relaxed)
    }

    /// Encodes a text of less than 64 bytes.
    pub(super) fn encode(&self, text: &str) -> Vec<u8> {
        let id = self.id().to_be_bytes();
        let length = u8::try_from(text.len() * 2).expect("the text is short");
        [&[0], &id[..], &[length], text.as_bytes()].concat()
    }
}

/// Replaces the keys of records by their texts, as workers get them.
pub(super) fn decode_keys(mut records: Vec<StoredRecord>) -> Vec<StoredRecord> {
    for key in records.iter_mut().filter_map(|record| record.key.as_mut()) {
        key.drain(..PREFIX_BYTES);
    }
    records
}
