//! Estimates what compiling a schema costs, and refuses the schema before that is too much.
//!
//! The libraries have no limit for their memory, and a short schema can need much: names repeat
//! their package or path, and some parts are compiled several times. So each format reports its
//! work here before it is done. Work that takes only time is reported as temporary memory.
//!
//! The numbers of bytes in the formats are measured, and must be checked for a new version of a
//! library.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use serde_json::Value;

/// A node of a `BTreeMap`, which even an object with one member needs.
const OBJECT_BYTES: usize = 660;
const ARRAY_BYTES: usize = 150;
/// An item or a member, with the spare room of its container and the allocation of a string.
const ITEM_BYTES: usize = 96;

/// Counts the memory for one schema with its references. Clones share the count.
#[derive(Clone, Debug)]
pub(crate) struct Cost(Arc<Counts>);

#[derive(Debug)]
struct Counts {
    limit: usize,
    kept: AtomicUsize,
    temporary: AtomicUsize,
}

impl Cost {
    /// The compiled schema may have `limit` bytes. Compiling it may need twice as many.
    pub(crate) fn new(limit: usize) -> Self {
        Self(Arc::new(Counts {
            limit,
            kept: AtomicUsize::new(0),
            temporary: AtomicUsize::new(0),
        }))
    }

    /// Returns the bytes of the compiled schema.
    pub(crate) fn kept(&self) -> usize {
        self.0.kept.load(Relaxed)
    }

    /// Counts bytes that are a part of the compiled schema.
    pub(crate) fn keep(&self, bytes: usize) -> Result<(), String> {
        self.0
            .kept
            .store(self.kept().saturating_add(bytes), Relaxed);
        self.check(0)
    }

    /// Counts bytes that are needed until the schema is compiled.
    pub(crate) fn spend(&self, bytes: usize) -> Result<(), String> {
        let temporary = &self.0.temporary;
        temporary.store(temporary.load(Relaxed).saturating_add(bytes), Relaxed);
        self.check(0)
    }

    /// Checks that there is room for bytes that are needed only for the next step.
    pub(crate) fn check(&self, bytes: usize) -> Result<(), String> {
        let (limit, kept) = (self.0.limit, self.kept());
        let peak = kept.saturating_add(self.0.temporary.load(Relaxed));
        if kept <= limit && peak.saturating_add(bytes) <= 2 * limit {
            return Ok(());
        }
        // All later checks fail too, even if a library drops this error.
        self.0.temporary.store(usize::MAX, Relaxed);
        Err(format!(
            "it is too complex: with its references, it exceeds the limit of {limit} bytes for a \
             compiled schema, or of twice as many for compiling it"
        ))
    }

    /// Forgets all counts, after what was counted has been dropped.
    pub(crate) fn reset(&self) {
        self.0.kept.store(0, Relaxed);
        self.0.temporary.store(0, Relaxed);
    }
}

#[cfg(test)]
impl Default for Cost {
    /// Has the limit of a node with the default configuration.
    fn default() -> Self {
        Self::new(15 << 20)
    }
}

/// Returns at most how many bytes a JSON text needs as a [`Value`].
pub(crate) fn parsed_json_bytes(text: &str) -> usize {
    let bytes = text.bytes().map(|byte| match byte {
        b'{' => OBJECT_BYTES,
        b'[' => ARRAY_BYTES,
        b',' => ITEM_BYTES,
        b':' => ITEM_BYTES / 2,
        _ => 2,
    });
    bytes.sum()
}

/// Returns at most how many bytes a copy of a value needs.
pub(crate) fn value_bytes(value: &Value) -> usize {
    ITEM_BYTES
        + match value {
            // Some keywords of JSON Schema keep a second copy.
            Value::String(text) => ITEM_BYTES / 2 + 2 * text.len(),
            Value::Array(items) => items.iter().map(value_bytes).sum(),
            Value::Object(members) => {
                let members = members
                    .iter()
                    .map(|(name, it)| name.len() + value_bytes(it));
                OBJECT_BYTES + members.sum::<usize>()
            }
            _ => 0,
        }
}
