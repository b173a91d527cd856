//! Stores an Avro schema for reading and writing values: types have numbers, and names are
//! resolved.

use super::time::TimeType;
use crate::JsonDialect;
use crate::schema::JsonValue;

/// The types of a parsed Avro schema.
#[derive(Debug)]
pub(super) struct Schema {
    pub(super) types: Vec<Type>,
    pub(super) root: TypeId,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TypeId(pub(super) usize);

#[derive(Debug)]
pub(super) struct Type {
    pub(super) kind: TypeKind,
    /// The name of the type as a branch of a union.
    pub(super) name: String,
    pub(super) time: Option<TimeType>,
}

/// The kinds of Avro types, by how their values appear in JSON. A logical type that looks like the
/// type that it annotates is stored as that type.
#[derive(Debug)]
pub(super) enum TypeKind {
    Null,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    Bytes,
    String,
    Fixed(usize),
    /// A UUID of 16 bytes.
    Uuid,
    Decimal(Decimal),
    /// Months, days and milliseconds.
    Duration,
    Enum(Vec<String>),
    Array(TypeId),
    Map(TypeId),
    Union(Vec<TypeId>),
    Record(Vec<Field>),
}

/// The precision and the scale of an Avro decimal, and its size if it is a `fixed`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Decimal {
    /// The maximum number of digits.
    pub(super) precision: usize,
    /// How many digits are after the decimal point.
    pub(super) scale: usize,
    /// The number of bytes, if it is fixed.
    pub(super) fixed_size: Option<usize>,
}

/// The name, the type and the default of a field in an Avro record.
#[derive(Debug)]
pub(super) struct Field {
    pub(super) name: String,
    pub(super) type_id: TypeId,
    /// The value that is written if the field is left out. It may not fit the type, as in Java.
    pub(super) default: Option<JsonValue<'static>>,
}

impl Schema {
    /// Returns the id of the schema's outermost type.
    pub(super) fn root(&self) -> TypeId {
        self.root
    }

    pub(super) fn get_type(&self, id: TypeId) -> &Type {
        &self.types[id.0]
    }

    /// Returns whether the data is only the bytes of the value, without their length. Confluent's
    /// serializers write it so if the whole schema is `bytes`. Karapace follows the specification.
    pub(super) fn omits_length(&self, dialect: JsonDialect) -> bool {
        let is_bytes = match self.get_type(self.root).kind {
            TypeKind::Bytes => true,
            TypeKind::Decimal(decimal) => decimal.fixed_size.is_none(),
            _ => false,
        };
        is_bytes && dialect != JsonDialect::Karapace
    }
}

impl TypeKind {
    /// Estimates the steps to check the outermost level of a value.
    pub(super) fn steps(&self, json: &JsonValue<'_>) -> usize {
        const STEPS_PER_ITEM: usize = 16;
        let items = match self {
            Self::Enum(symbols) => symbols.len(),
            Self::Union(branches) => branches.len(),
            Self::Record(fields) => fields.len(),
            Self::Decimal(decimal) => decimal.precision.min(1 << 12),
            _ => 0,
        };
        let text_len = match json {
            JsonValue::String(text) => text.len(),
            JsonValue::Number(number) => number.text().len(),
            _ => 0,
        };
        (1 + items) * STEPS_PER_ITEM + text_len
    }

    /// Returns the Avro type that a logical type annotates. Defaults in a schema are values of that
    /// type.
    pub(super) fn underlying_kind(&self) -> Option<Self> {
        match self {
            Self::Uuid => Some(Self::Fixed(UUID_BYTES)),
            Self::Duration => Some(Self::Fixed(DURATION_BYTES)),
            Self::Decimal(decimal) => Some(decimal.fixed_size.map_or(Self::Bytes, Self::Fixed)),
            _ => None,
        }
    }
}

/// The size of the Avro `fixed` that a UUID annotates.
pub(super) const UUID_BYTES: usize = 16;
/// The size of the Avro `fixed` that a duration annotates.
pub(super) const DURATION_BYTES: usize = 12;
