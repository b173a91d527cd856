//! Converts Avro data to JSON, according to a schema.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use sluice_runtime::work;
use uuid::Uuid;

use super::encode::DURATION_FIELDS;
use super::schema::{Schema, Type, TypeId, TypeKind};
use super::time::TimeType;
use crate::JsonDialect;
use crate::json::{
    MAX_DEPTH, is_readable_name, write_double, write_float, write_integer, write_string,
};
use crate::schema::{Reason, max_json_len};

/// How many more items than bytes the data may have. Some items, such as null, have no bytes.
const MAX_EMPTY_ITEMS: usize = 1024;

const MISMATCH: Reason =
    Reason::Borrowed("does not match its schema, or common JSON parsers would refuse it");

/// Appends Avro data as JSON, or nothing if the data does not match the schema, or if JSON parsers
/// of clients may refuse the result.
pub(super) fn decode(
    out: &mut Vec<u8>,
    schema: &Schema,
    data: &[u8],
    dialect: JsonDialect,
) -> Result<(), Reason> {
    let start = out.len();
    let mut decoder = AvroDecoder {
        schema,
        dialect,
        omits_length: schema.omits_length(dialect),
        data,
        items_left: data.len() + MAX_EMPTY_ITEMS,
        max_json_end: start.saturating_add(max_json_len(data)),
        reported: work::Output(start),
    };
    if decoder.decode_value(out, schema.root(), 0).is_some() && decoder.data.is_empty() {
        return Ok(());
    }
    let reason = if out.len() > decoder.max_json_end {
        format!("would have more than {} bytes as JSON", max_json_len(data)).into()
    } else {
        MISMATCH
    };
    out.truncate(start);
    Err(reason)
}

/// A decoder that reads data step by step. The methods return `None` if it does not match the
/// schema.
struct AvroDecoder<'a> {
    schema: &'a Schema,
    dialect: JsonDialect,
    omits_length: bool,
    data: &'a [u8],
    /// How many more items the arrays and maps may have.
    items_left: usize,
    /// The maximum length of the output.
    max_json_end: usize,
    reported: work::Output,
}

impl<'a> AvroDecoder<'a> {
    fn decode_value(&mut self, out: &mut Vec<u8>, type_id: TypeId, depth: usize) -> Option<()> {
        if depth > MAX_DEPTH || out.len() > self.max_json_end {
            return None;
        }
        self.reported.grow_to(out.len()).ok()?;
        let Type { kind, time, .. } = self.schema.get_type(type_id);
        let underlying = match (self.dialect, time) {
            (JsonDialect::Karapace, Some(time)) => return self.decode_time(out, *time),
            (JsonDialect::Karapace, _) if matches!(kind, TypeKind::Decimal(_)) => None,
            (JsonDialect::Karapace | JsonDialect::Standard, _) => kind.underlying_kind(),
            (JsonDialect::Sluice, _) => None,
        };
        match underlying.as_ref().unwrap_or(kind) {
            TypeKind::Null => out.extend_from_slice(b"null"),
            TypeKind::Boolean => match self.take(1)? {
                [0] => out.extend_from_slice(b"false"),
                [1] => out.extend_from_slice(b"true"),
                _ => return None,
            },
            TypeKind::Int => write_integer(out, i64::from(i32::try_from(self.read_long()?).ok()?)),
            TypeKind::Long => write_integer(out, self.read_long()?),
            TypeKind::Float => write_float(out, f32::from_le_bytes(*self.take_array()?)),
            TypeKind::Double => write_double(out, f64::from_le_bytes(*self.take_array()?)),
            TypeKind::Bytes => {
                let bytes = self.read_sized()?;
                write_bytes(out, bytes, self.dialect);
            }
            TypeKind::String => write_string(out, std::str::from_utf8(self.read_sized()?).ok()?),
            TypeKind::Fixed(size) => {
                let bytes = self.take(*size)?;
                write_bytes(out, bytes, self.dialect);
            }
            TypeKind::Uuid => write_string(out, &Uuid::from_bytes(*self.take_array()?).to_string()),
            TypeKind::Decimal(decimal) => {
                let bytes = match decimal.fixed_size {
                    Some(size) => self.take(size)?,
                    None => self.read_sized()?,
                };
                write_string(out, &decimal.decode(bytes)?);
            }
            TypeKind::Duration => {
                for (index, name) in DURATION_FIELDS.into_iter().enumerate() {
                    out.push(if index == 0 { b'{' } else { b',' });
                    write_string(out, name);
                    out.push(b':');
                    write_integer(out, u32::from_le_bytes(*self.take_array()?).into());
                }
                out.push(b'}');
            }
            TypeKind::Enum(symbols) => write_string(out, symbols.get(self.read_index()?)?),
            TypeKind::Array(items) => {
                self.decode_items(out, b"[]", |decoder, out| {
                    decoder.decode_value(out, *items, depth + 1)
                })?;
            }
            TypeKind::Map(values) => {
                self.decode_items(out, b"{}", |decoder, out| {
                    write_member_name(out, std::str::from_utf8(decoder.read_sized()?).ok()?)?;
                    decoder.decode_value(out, *values, depth + 1)
                })?;
            }
            TypeKind::Union(branches) => {
                let index = self.read_index()?;
                let branch = *branches.get(index)?;
                let is_plain = match self.dialect {
                    _ if matches!(self.schema.get_type(branch).kind, TypeKind::Null) => true,
                    JsonDialect::Sluice => self.schema.only_non_null_branch(branches).is_some(),
                    JsonDialect::Standard => false,
                    JsonDialect::Karapace => true,
                };
                if is_plain {
                    return self.decode_value(out, branch, depth);
                }
                out.push(b'{');
                write_member_name(out, self.schema.type_name(branch))?;
                self.decode_value(out, branch, depth + 1)?;
                out.push(b'}');
            }
            TypeKind::Record(fields) => {
                out.push(b'{');
                for (index, field) in fields.iter().enumerate() {
                    if index > 0 {
                        out.push(b',');
                    }
                    write_member_name(out, &field.name)?;
                    self.decode_value(out, field.type_id, depth + 1)?;
                }
                out.push(b'}');
            }
        }
        Some(())
    }

    fn decode_time(&mut self, out: &mut Vec<u8>, time: TimeType) -> Option<()> {
        let number = self.read_long()?;
        match time.text(number) {
            Some(text) => write_string(out, &text),
            None => write_integer(out, number),
        }
        Some(())
    }

    /// Reads items in blocks. Each block begins with the number of its items, and an empty one is
    /// the last.
    fn decode_items(
        &mut self,
        out: &mut Vec<u8>,
        [open, close]: &[u8; 2],
        mut item: impl FnMut(&mut Self, &mut Vec<u8>) -> Option<()>,
    ) -> Option<()> {
        out.push(*open);
        let mut is_first = true;
        loop {
            let count = self.read_long()?;
            if count == 0 {
                break;
            }
            if count < 0 {
                // The size of the block in bytes, for readers that skip it.
                self.read_long()?;
            }
            let count = usize::try_from(count.unsigned_abs()).ok()?;
            self.items_left = self.items_left.checked_sub(count)?;
            for _ in 0..count {
                if !is_first {
                    out.push(b',');
                }
                is_first = false;
                item(self, out)?;
            }
        }
        out.push(*close);
        Some(())
    }

    fn read_index(&mut self) -> Option<usize> {
        usize::try_from(self.read_long()?).ok()
    }

    fn read_sized(&mut self) -> Option<&'a [u8]> {
        if self.omits_length {
            return self.take(self.data.len());
        }
        let length = self.read_index()?;
        self.take(length)
    }

    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.data.split_at_checked(length)?;
        self.data = rest;
        Some(taken)
    }

    fn take_array<const N: usize>(&mut self) -> Option<&'a [u8; N]> {
        let (taken, rest) = self.data.split_first_chunk()?;
        self.data = rest;
        Some(taken)
    }

    /// Reads a variable-length number with zigzag encoding.
    fn read_long(&mut self) -> Option<i64> {
        let mut number = 0_u64;
        for shift in (0..64).step_by(7) {
            let [byte] = *self.take_array()?;
            let bits = u64::from(byte & 0x7f);
            // Only the lowest bit of the tenth byte can be used.
            if shift == 63 && bits > 1 {
                return None;
            }
            number |= bits << shift;
            if byte & 0x80 == 0 {
                return Some((number >> 1).cast_signed() ^ -(number & 1).cast_signed());
            }
        }
        None
    }
}

/// Writes the name of an object's member, unless JSON parsers of clients may refuse it.
fn write_member_name(out: &mut Vec<u8>, name: &str) -> Option<()> {
    is_readable_name(name).then(|| {
        write_string(out, name);
        out.push(b':');
    })
}

/// Writes base64, or each byte as the character with the same number.
fn write_bytes(out: &mut Vec<u8>, bytes: &[u8], dialect: JsonDialect) {
    let text = match dialect {
        JsonDialect::Karapace => STANDARD.encode(bytes),
        _ => bytes.iter().map(|byte| char::from(*byte)).collect(),
    };
    write_string(out, &text);
}
