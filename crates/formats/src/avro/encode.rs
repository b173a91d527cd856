//! Converts JSON to Avro data, according to a schema.

use sluice_runtime::work;
use uuid::Uuid;

use super::schema::{Field, Schema, TypeId, TypeKind};
use super::union_branch::parse_non_finite;
use crate::schema::{JsonObject, JsonTree, JsonValue, MAX_DEPTH};
use crate::{JsonDialect, SchemaMismatch};

/// How many values defaults may add for each byte that a record may have. Null and records take no
/// bytes, so the length does not limit them.
const DEFAULTS_PER_BYTE: usize = 2;

/// Appends a value, which is given as a JSON text, as Avro data.
///
/// # Errors
/// Returns the place where the value does not fit the schema, and the reason. Drop what was
/// appended in this case.
pub(super) fn encode_json(
    out: &mut Vec<u8>,
    schema: &Schema,
    json: &[u8],
    max_len: usize,
    dialect: JsonDialect,
) -> Result<(), SchemaMismatch> {
    let json = JsonTree::parse(json)?.root;
    let mut encoder = AvroEncoder {
        reported: work::Output(out.len()),
        out,
        schema,
        omits_length: schema.omits_length(dialect),
        max_len,
        defaults: 0,
    };
    encoder.encode_value(schema.root(), &json, Depth(0), ValueSource::Client(dialect))
}

struct AvroEncoder<'a> {
    out: &'a mut Vec<u8>,
    reported: work::Output,
    schema: &'a Schema,
    omits_length: bool,
    max_len: usize,
    /// How many values were taken from defaults.
    defaults: usize,
}

/// The number of arrays and objects that contain a value.
#[derive(Clone, Copy)]
struct Depth(usize);

impl Depth {
    fn nested(self) -> Result<Self, SchemaMismatch> {
        match self.0 {
            ..MAX_DEPTH => Ok(Self(self.0 + 1)),
            _ => Err(SchemaMismatch::new(format!(
                "is nested in more than {MAX_DEPTH} arrays and objects"
            ))),
        }
    }
}

/// Whether a value to encode comes from the client or from a default in the Avro schema.
#[derive(Clone, Copy)]
enum ValueSource {
    Client(JsonDialect),
    /// The default in the schema, for a field that the client left out.
    Default,
}

impl AvroEncoder<'_> {
    fn check_limits(&mut self, source: ValueSource) -> Result<(), SchemaMismatch> {
        self.defaults += usize::from(matches!(source, ValueSource::Default));
        let max_defaults = self.max_len.saturating_mul(DEFAULTS_PER_BYTE);
        if self.defaults > max_defaults {
            let message = format!("exceeds the limit of {max_defaults} values from defaults");
            return Err(SchemaMismatch::new(message));
        }
        if self.out.len() > self.max_len {
            return Err(SchemaMismatch::new("makes the record too large"));
        }
        Ok(self.reported.grow_to(self.out.len())?)
    }

    fn encode_value(
        &mut self,
        type_id: TypeId,
        json: &JsonValue<'_>,
        depth: Depth,
        source: ValueSource,
    ) -> Result<(), SchemaMismatch> {
        self.check_limits(source)?;
        let kind = &self.schema.get_type(type_id).kind;
        work::spend(kind.steps(json))?;
        let underlying = match source {
            ValueSource::Client(JsonDialect::Sluice) => None,
            ValueSource::Client(JsonDialect::Karapace) if matches!(kind, TypeKind::Decimal(_)) => {
                None
            }
            ValueSource::Client(_) | ValueSource::Default => kind.underlying_kind(),
        };
        let expected = |what: &str| SchemaMismatch::expected(what, json);
        match underlying.as_ref().unwrap_or(kind) {
            TypeKind::Null if matches!(json, JsonValue::Null) => {}
            TypeKind::Null => return Err(expected("null")),
            TypeKind::Boolean => match json {
                JsonValue::Bool(value) => self.out.push(u8::from(*value)),
                _ => return Err(expected("a boolean")),
            },
            TypeKind::Int => {
                let number = json.as_integer();
                let number = number.and_then(|number| i32::try_from(number).ok());
                let what = "an int, an integer from -2147483648 to 2147483647";
                self.write_long(number.ok_or_else(|| expected(what))?.into());
            }
            TypeKind::Long => {
                let what = "a long, an integer of 64 bits";
                self.write_long(json.as_integer().ok_or_else(|| expected(what))?);
            }
            TypeKind::Float => self.encode_float(json)?,
            TypeKind::Double => {
                let number = parse_number(json).ok_or_else(|| expected("a double"))?;
                self.out.extend_from_slice(&number.to_le_bytes());
            }
            TypeKind::Bytes => self.write_sized(&parse_bytes(json, source)?),
            TypeKind::String => {
                let text = json.as_str().ok_or_else(|| expected("a string"))?;
                self.write_sized(text.as_bytes());
            }
            TypeKind::Fixed(size) => {
                let bytes = parse_bytes(json, source)?;
                if bytes.len() != *size {
                    let message = format!("must have {size} bytes, not {}", bytes.len());
                    return Err(SchemaMismatch::new(message));
                }
                self.out.extend_from_slice(&bytes);
            }
            TypeKind::Uuid => self.out.extend_from_slice(parse_uuid(json)?.as_bytes()),
            TypeKind::Decimal(decimal) => {
                let bytes = decimal.encode(json)?;
                match decimal.fixed_size {
                    Some(_) => self.out.extend_from_slice(&bytes),
                    None => self.write_sized(&bytes),
                }
            }
            TypeKind::Duration => self.encode_duration(json)?,
            TypeKind::Enum(symbols) => {
                let text = json.as_str();
                let text = text.ok_or_else(|| expected("a symbol of its enum"))?;
                let index = symbols.iter().position(|symbol| symbol == text);
                let index = index.ok_or_else(|| {
                    SchemaMismatch::new(format!("must be one of {}", symbols.join(", ")))
                })?;
                self.write_length(index);
            }
            TypeKind::Array(items) => self.encode_array(*items, json, depth, source)?,
            TypeKind::Map(values) => self.encode_map(*values, json, depth, source)?,
            TypeKind::Union(branches) => self.encode_union(branches, json, depth, source)?,
            TypeKind::Record(fields) => self.encode_record(fields, json, depth, source)?,
        }
        Ok(())
    }

    fn encode_float(&mut self, json: &JsonValue<'_>) -> Result<(), SchemaMismatch> {
        let wide = parse_number(json).ok_or_else(|| SchemaMismatch::expected("a float", json))?;
        #[expect(
            clippy::cast_possible_truncation,
            reason = "a float is rounded as one expects"
        )]
        let narrow = wide as f32;
        if narrow.is_infinite() && wide.is_finite() {
            return Err(SchemaMismatch::expected(
                "a float from -3.4e38 to 3.4e38",
                json,
            ));
        }
        self.out.extend_from_slice(&narrow.to_le_bytes());
        Ok(())
    }

    fn encode_duration(&mut self, json: &JsonValue<'_>) -> Result<(), SchemaMismatch> {
        let what = "a duration: {\"months\", \"days\", \"millis\"}";
        let parts = json.as_object().filter(|parts| parts.len() == 3);
        let parts = parts.ok_or_else(|| SchemaMismatch::expected(what, json))?;
        for name in DURATION_FIELDS {
            let part = parts.get(name).and_then(JsonValue::as_integer);
            let part = part.and_then(|part| u32::try_from(part).ok());
            let part = part.ok_or_else(|| {
                SchemaMismatch::new("must be an integer from 0 to 4294967295").in_field(name)
            })?;
            self.out.extend_from_slice(&part.to_le_bytes());
        }
        Ok(())
    }

    fn encode_array(
        &mut self,
        items: TypeId,
        json: &JsonValue<'_>,
        depth: Depth,
        source: ValueSource,
    ) -> Result<(), SchemaMismatch> {
        let JsonValue::Array(values) = json else {
            return Err(SchemaMismatch::expected("an array", json));
        };
        let depth = depth.nested()?;
        if !values.is_empty() {
            self.write_length(values.len());
        }
        for (index, value) in values.iter().enumerate() {
            self.encode_value(items, value, depth, source)
                .map_err(|mismatch| mismatch.in_item(index))?;
        }
        self.write_long(0);
        Ok(())
    }

    fn encode_map(
        &mut self,
        values: TypeId,
        json: &JsonValue<'_>,
        depth: Depth,
        source: ValueSource,
    ) -> Result<(), SchemaMismatch> {
        let map = json.as_object();
        let map = map.ok_or_else(|| SchemaMismatch::expected("an object, for a map", json))?;
        let depth = depth.nested()?;
        if !map.is_empty() {
            self.write_length(map.len());
        }
        for (key, value) in map.members() {
            self.write_sized(key.as_bytes());
            self.encode_value(values, value, depth, source)
                .map_err(|mismatch| mismatch.in_field(key))?;
        }
        self.write_long(0);
        Ok(())
    }

    fn encode_union(
        &mut self,
        branches: &[TypeId],
        json: &JsonValue<'_>,
        depth: Depth,
        source: ValueSource,
    ) -> Result<(), SchemaMismatch> {
        let choice = match source {
            ValueSource::Client(JsonDialect::Sluice) => {
                self.schema.choose_branch(branches, json)?
            }
            // If several branches accept the value, it gets the first.
            ValueSource::Client(JsonDialect::Karapace) => {
                (self.schema.choose_branch(branches, json))
                    .or_else(|_| self.schema.choose_default_branch(branches, json))?
            }
            ValueSource::Client(JsonDialect::Standard) => {
                match self.schema.named_branch(branches, json) {
                    Some(named) => named,
                    None if matches!(json, JsonValue::Null) => {
                        self.schema.choose_branch(branches, json)?
                    }
                    None => {
                        let what = "null or an object that names a branch of its union, as in {\"string\": …}";
                        return Err(SchemaMismatch::expected(what, json));
                    }
                }
            }
            ValueSource::Default => self.schema.choose_default_branch(branches, json)?,
        };
        self.write_length(choice.index);
        if !choice.is_named {
            return self.encode_value(choice.type_id, choice.json, depth, source);
        }
        let name = self.schema.type_name(choice.type_id);
        self.encode_value(choice.type_id, choice.json, depth.nested()?, source)
            .map_err(|mismatch| mismatch.in_field(name))
    }

    fn encode_record(
        &mut self,
        fields: &[Field],
        json: &JsonValue<'_>,
        depth: Depth,
        source: ValueSource,
    ) -> Result<(), SchemaMismatch> {
        let object = json.as_object();
        let object =
            object.ok_or_else(|| SchemaMismatch::expected("an object, for a record", json))?;
        let depth = depth.nested()?;
        let mut used_fields = 0;
        for field in fields {
            let (value, field_source) = match (object.get(field.name.as_str()), &field.default) {
                (Some(value), _) => {
                    used_fields += 1;
                    (value, source)
                }
                (None, Some(default)) => (default, ValueSource::Default),
                (None, None) => {
                    let message = "is missing, and has no default";
                    return Err(SchemaMismatch::new(message).in_field(&field.name));
                }
            };
            let written = self.encode_value(field.type_id, value, depth, field_source);
            written.map_err(|mismatch| {
                let mismatch = match (source, field_source) {
                    (ValueSource::Client(_), ValueSource::Default) => {
                        let reason =
                            format!("is missing, and its default does not fit: {mismatch}");
                        SchemaMismatch::new(reason)
                    }
                    _ => mismatch,
                };
                mismatch.in_field(&field.name)
            })?;
        }
        if used_fields == object.len() {
            Ok(())
        } else {
            Err(unknown_field(fields, object))
        }
    }

    fn write_sized(&mut self, bytes: &[u8]) {
        if !self.omits_length {
            self.write_length(bytes.len());
        }
        self.out.extend_from_slice(bytes);
    }

    fn write_length(&mut self, length: usize) {
        // Nothing in memory is longer than that.
        self.write_long(i64::try_from(length).unwrap_or(i64::MAX));
    }

    /// Writes a variable-length number with zigzag encoding.
    fn write_long(&mut self, number: i64) {
        let mut rest = ((number << 1) ^ (number >> 63)).cast_unsigned();
        while rest > 0x7f {
            self.out.push(rest.to_le_bytes()[0] | 0x80);
            rest >>= 7;
        }
        self.out.push(rest.to_le_bytes()[0]);
    }
}

/// The fields of an Avro duration, in the order of their bytes.
pub(super) const DURATION_FIELDS: [&str; 3] = ["months", "days", "millis"];

fn unknown_field(fields: &[Field], object: &JsonObject<'_>) -> SchemaMismatch {
    let is_field = |name: &str| {
        work::spend(fields.len()).is_ok() && fields.iter().any(|field| field.name == name)
    };
    let name = object.names().find(|name| !is_field(name));
    let names: Vec<&str> = fields.iter().map(|field| field.name.as_str()).collect();
    let message = format!("is not a field; the fields are {}", names.join(", "));
    SchemaMismatch::new(message).in_field(name.unwrap_or_default())
}

fn parse_number(json: &JsonValue<'_>) -> Option<f64> {
    let by_name = || json.as_str().and_then(parse_non_finite);
    json.as_f64().or_else(by_name)
}

/// Parses base64, or a text in which each character from U+0000 to U+00FF is a byte.
fn parse_bytes(json: &JsonValue<'_>, source: ValueSource) -> Result<Vec<u8>, SchemaMismatch> {
    let what = "a string, for bytes";
    let text = json.as_str();
    let text = text.ok_or_else(|| SchemaMismatch::expected(what, json))?;
    if matches!(source, ValueSource::Client(JsonDialect::Karapace)) {
        let bytes = crate::decode_base64(text);
        return bytes.map_err(|_| SchemaMismatch::new("must be base64"));
    }
    let bytes = text.chars().map(|letter| u8::try_from(letter).ok());
    let bytes: Option<Vec<u8>> = bytes.collect();
    bytes.ok_or_else(|| {
        SchemaMismatch::new("must have only characters from \\u0000 to \\u00ff: each is a byte")
    })
}

fn parse_uuid(json: &JsonValue<'_>) -> Result<Uuid, SchemaMismatch> {
    let text = json.as_str();
    let text = text.ok_or_else(|| SchemaMismatch::expected("a UUID", json))?;
    Uuid::parse_str(text).map_err(|_| SchemaMismatch::new("must be a UUID"))
}
