//! Adds fields to the binary formats of Raft members, which are positional.
//! `raft/src/store/codec/mod.rs` says how to use it.

use std::cell::Cell;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

// serde cannot pass a context to the fields of a value.
thread_local! {
    /// The protocol version of the bytes that this thread writes or reads. Other formats, such as
    /// JSON, have all fields.
    static CURRENT: Cell<u8> = const { Cell::new(u8::MAX) };
    /// The lowest version that has everything that this thread has tried to write.
    static NEEDED: Cell<u8> = const { Cell::new(1) };
}

/// The marker of a field that exists since a protocol version:
/// `#[serde(default, with = "Since::<2>")]`.
///
/// Bytes of a lower version do not have the field, and reading them gives it its default.
#[derive(Debug)]
pub struct Since<const VERSION: u8>;

impl<const VERSION: u8> Since<VERSION> {
    /// Writes the field if the current version has it.
    ///
    /// # Errors
    /// Those of the serializer.
    pub fn serialize<T, S>(value: &T, serializer: S) -> Result<S::Ok, S::Error>
    where
        T: Serialize + Default + PartialEq,
        S: Serializer,
    {
        if CURRENT.get() < VERSION && *value == T::default() {
            return serializer.serialize_unit();
        }
        Self::variant(value, serializer)
    }

    /// Returns whether JSON leaves the field out, because it has its default. A type that is also an
    /// argument of calls needs this as `skip_serializing_if`: older nodes refuse unknown fields.
    pub fn is_left_out<T: Default + PartialEq>(value: &T) -> bool {
        CURRENT.get() == u8::MAX && *value == T::default()
    }

    /// Reads the field if the current version has it.
    ///
    /// # Errors
    /// Those of the deserializer.
    pub fn deserialize<'de, T, D>(deserializer: D) -> Result<T, D::Error>
    where
        T: Deserialize<'de> + Default,
        D: Deserializer<'de>,
    {
        if CURRENT.get() < VERSION {
            Ok(T::default())
        } else {
            T::deserialize(deserializer)
        }
    }

    /// Marks a new variant of an enum, on one of its fields:
    /// `#[serde(serialize_with = "Since::<2>::variant")]`.
    ///
    /// # Errors
    /// Those of the serializer.
    pub fn variant<T: Serialize, S: Serializer>(
        value: &T,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        NEEDED.set(NEEDED.get().max(VERSION));
        value.serialize(serializer)
    }

    /// Marks a new variant that has no fields: `#[serde(serialize_with = "Since::<2>::unit")]`.
    ///
    /// # Errors
    /// Those of the serializer.
    pub fn unit<S: Serializer>(serializer: S) -> Result<S::Ok, S::Error> {
        Self::variant(&(), serializer)
    }
}

/// Runs `serde_call` with the fields that this protocol version has.
pub fn in_version<R>(version: u8, serde_call: impl FnOnce() -> R) -> R {
    let outer = CURRENT.replace(version);
    let result = serde_call();
    CURRENT.set(outer);
    result
}

/// Calls `write` with rising protocol versions, until it has one that can hold what it serializes.
/// Returns that version and the last result.
pub fn in_lowest_version<R>(write: impl Fn(u8) -> R) -> (u8, R) {
    let mut version = 1;
    loop {
        NEEDED.set(version);
        let result = in_version(version, || write(version));
        if NEEDED.get() == version {
            return (version, result);
        }
        version = NEEDED.get();
    }
}
