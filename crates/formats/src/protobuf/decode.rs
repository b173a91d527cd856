//! Converts a Protobuf message to JSON.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt::Display;

use prost_reflect::prost_types::{Duration, FieldMask, Timestamp};
use prost_reflect::{DynamicMessage, MessageDescriptor};
use sluice_runtime::work;
use sluice_types::{ProtobufJson, ProtobufNames};

use super::types::{Enum, Field, Form, Kind, Label, Message, MessageId, NumberKind, Types};
use super::wire::{Entry, FieldValues, NO_MATCH, Reader, Value, by_field};
use crate::JsonDialect;
use crate::json::{
    UNREADABLE, is_readable, write_base64, write_double, write_float, write_integer, write_string,
};
use crate::schema::{Reason, STOPPED, max_json_len};

pub(super) fn decode(
    out: &mut Vec<u8>,
    types: &Types,
    root: MessageId,
    data: &[u8],
    options: ProtobufJson,
    dialect: JsonDialect,
) -> Result<(), Reason> {
    let start = out.len();
    let is_karapace = dialect == JsonDialect::Karapace;
    let mut decoder = Decoder {
        types,
        reader: Reader::new(types),
        has_defaults: options.defaults,
        has_original_names: is_karapace || options.names == ProtobufNames::Original,
        quotes_long_integers: !is_karapace,
        out,
        reported: work::Output(start),
        max_json_end: start + max_json_len(data),
    };
    let message = types.message(root);
    let entries = decoder.reader.read(message, data, 0)?;
    decoder.write_message(message, entries, 0)?;
    decoder.check_length()?;
    if str::from_utf8(&out[start..]).is_ok_and(is_readable) {
        Ok(())
    } else {
        Err(UNREADABLE)
    }
}

/// In its methods, `depth` is the number of messages around the one that is being written.
struct Decoder<'a> {
    types: &'a Types,
    reader: Reader<'a>,
    /// Whether the fields that are not set are written too.
    has_defaults: bool,
    has_original_names: bool,
    quotes_long_integers: bool,
    out: &'a mut Vec<u8>,
    reported: work::Output,
    max_json_end: usize,
}

impl Decoder<'_> {
    fn check_length(&mut self) -> Result<(), Reason> {
        if self.out.len() > self.max_json_end {
            return Err(no_json_form("it would be too long"));
        }
        self.reported.grow_to(self.out.len()).map_err(|_| STOPPED)
    }

    /// Appends a comma, unless the next item or member is the first one.
    fn separate(&mut self) -> Result<(), Reason> {
        if !matches!(self.out.last(), Some(b'[' | b'{')) {
            self.out.push(b',');
        }
        self.check_length()
    }

    fn write_name(&mut self, name: &str) -> Result<(), Reason> {
        self.separate()?;
        write_string(self.out, name);
        self.out.push(b':');
        Ok(())
    }

    fn write_message(
        &mut self,
        message: &Message,
        mut entries: Vec<Entry<'_>>,
        depth: usize,
    ) -> Result<(), Reason> {
        match &message.form {
            Form::Object | Form::Empty => {
                self.out.push(b'{');
                self.write_members(message, entries, depth)?;
                self.out.push(b'}');
                Ok(())
            }
            Form::Any => self.write_any(read_pair(message, entries)?, depth),
            Form::Wrapper => match by_field(message, &mut entries).find(FieldValues::is_set) {
                Some(values) => self.write_field(values, depth),
                None => {
                    let field = &message.fields[0];
                    self.write_value(field, Value::default_of(field), depth)
                }
            },
            Form::Struct | Form::ListValue => {
                by_field(message, &mut entries).try_for_each(|only| self.write_field(only, depth))
            }
            Form::Value => {
                let member = by_field(message, &mut entries).find(FieldValues::is_set);
                self.write_dynamic_value(member, depth)
            }
            Form::Timestamp(_) => self.write_timestamp(read_time(message, entries)?),
            Form::Duration(_) => self.write_duration(read_time(message, entries)?),
            Form::FieldMask(descriptor) => {
                let paths = by_field(message, &mut entries).flat_map(FieldValues::into_items);
                self.write_field_mask(descriptor, paths)
            }
        }
    }

    fn write_members(
        &mut self,
        message: &Message,
        mut entries: Vec<Entry<'_>>,
        depth: usize,
    ) -> Result<(), Reason> {
        work::spend(4 * (message.fields.len() + entries.len())).map_err(|_| STOPPED)?;
        for values in by_field(message, &mut entries) {
            let field = values.field;
            let has_default =
                !matches!(field.label, Label::Optional | Label::Required) && !field.is_extension;
            if values.is_set() || (self.has_defaults && has_default) {
                self.write_name(if self.has_original_names {
                    &field.name
                } else {
                    &field.json_name
                })?;
                self.write_field(values, depth)?;
            }
        }
        Ok(())
    }

    fn write_field(&mut self, values: FieldValues<'_, '_>, depth: usize) -> Result<(), Reason> {
        let field = values.field;
        match field.label {
            Label::Implicit | Label::Optional | Label::Required => {
                self.write_value(field, values.into_single(), depth)
            }
            Label::List | Label::PackedList => {
                self.out.push(b'[');
                for item in values.into_items() {
                    self.separate()?;
                    self.write_value(field, item, depth)?;
                }
                self.out.push(b']');
                Ok(())
            }
            Label::Map(entry) => self.write_map(self.types.message(entry), values, depth),
        }
    }

    /// Of several entries with the same key, the last one counts.
    fn write_map(
        &mut self,
        entry_type: &Message,
        entries: FieldValues<'_, '_>,
        depth: usize,
    ) -> Result<(), Reason> {
        let [key_field, value_field] = &entry_type.fields[..] else {
            return Err(NO_MATCH);
        };
        let mut map = BTreeMap::new();
        for entry in entries.into_items() {
            let Value::Message(entry) = entry else {
                return Err(NO_MATCH);
            };
            let [key, value] = read_pair(entry_type, entry)?;
            map.insert(key_text(key_field.kind, &key).ok_or(NO_MATCH)?, value);
        }
        self.out.push(b'{');
        for (key, value) in map {
            self.write_name(&key)?;
            self.write_value(value_field, value, depth + 1)?;
        }
        self.out.push(b'}');
        Ok(())
    }

    fn write_value(&mut self, field: &Field, value: Value<'_>, depth: usize) -> Result<(), Reason> {
        match (field.kind, value) {
            (Kind::Number(kind), Value::Number(bits)) => self.write_number(kind, bits),
            (_, Value::Text(text)) => write_string(self.out, text),
            (_, Value::Bytes(bytes)) => write_base64(self.out, bytes),
            (Kind::Message(id) | Kind::Group(id), Value::Message(entries)) => {
                self.write_message(self.types.message(id), entries, depth + 1)?;
            }
            _ => return Err(NO_MATCH),
        }
        Ok(())
    }

    fn write_number(&mut self, kind: NumberKind, bits: u64) {
        use NumberKind::{Fixed64, Int64, Sfixed64, Sint64, Uint64};
        match kind {
            NumberKind::Double => write_double(self.out, f64::from_bits(bits)),
            NumberKind::Float => write_float(self.out, f32::from_bits(bits as u32)),
            NumberKind::Bool => self.out.extend_from_slice(bool_text(bits).as_bytes()),
            NumberKind::Enum(id) => write_enum(self.out, self.types.get_enum(id), bits as i32),
            _ => {
                let mut buffer = itoa::Buffer::new();
                let digits = buffer.format(integer(kind, bits));
                let is_long = matches!(kind, Int64 | Uint64 | Sint64 | Fixed64 | Sfixed64);
                if is_long && self.quotes_long_integers {
                    write_string(self.out, digits);
                } else {
                    self.out.extend_from_slice(digits.as_bytes());
                }
            }
        }
    }

    /// Writes a `google.protobuf.Value`, which has at most this member.
    fn write_dynamic_value(
        &mut self,
        member: Option<FieldValues<'_, '_>>,
        depth: usize,
    ) -> Result<(), Reason> {
        let Some(member) = member else {
            self.out.extend_from_slice(b"null");
            return Ok(());
        };
        let field = member.field;
        let value = member.into_single();
        if let (Kind::Number(NumberKind::Double), Value::Number(bits)) = (field.kind, &value)
            && !f64::from_bits(*bits).is_finite()
        {
            let cause = "cannot serialize non-finite double in google.protobuf.Value";
            return Err(no_json_form(cause));
        }
        self.write_value(field, value, depth)
    }

    fn write_any(&mut self, any: [Value<'_>; 2], depth: usize) -> Result<(), Reason> {
        let [Value::Text(url), Value::Bytes(data)] = any else {
            return Err(NO_MATCH);
        };
        if url.is_empty() && data.is_empty() {
            self.out.extend_from_slice(b"{}");
            return Ok(());
        }
        let name = url.rsplit('/').next().unwrap_or_default();
        let unknown = || format!("has an Any whose type is not in the schema: {url}");
        let id = self.types.find_message(name).ok_or_else(unknown)?;
        let message = self.types.message(id);
        let entries = self.reader.read(message, data, depth + 1)?;
        super::type_name(url).map_err(no_json_form)?;
        self.out.push(b'{');
        self.write_name("@type")?;
        write_string(self.out, url);
        if matches!(message.form, Form::Object) {
            self.write_members(message, entries, depth + 1)?;
        } else {
            self.write_name("value")?;
            self.write_message(message, entries, depth + 1)?;
        }
        self.out.push(b'}');
        Ok(())
    }

    fn write_timestamp(&mut self, (seconds, nanos): (i64, i32)) -> Result<(), Reason> {
        /// The years 1 to 9999.
        const SECONDS: std::ops::Range<i64> = -62_135_596_800..253_402_300_800;
        let timestamp = Timestamp { seconds, nanos }.normalized();
        if !SECONDS.contains(&timestamp.seconds) {
            return Err(no_json_form("timestamp out of range"));
        }
        write_string(self.out, &timestamp.to_string());
        Ok(())
    }

    fn write_duration(&mut self, (seconds, nanos): (i64, i32)) -> Result<(), Reason> {
        /// 10,000 years.
        const MAX_SECONDS: u64 = 315_576_000_000;
        const MAX_NANOS: u32 = 999_999_999;
        if seconds.unsigned_abs() > MAX_SECONDS || nanos.unsigned_abs() > MAX_NANOS {
            return Err(no_json_form("duration out of range"));
        }
        // Otherwise the library takes the sign from either part.
        let duration = Duration { seconds, nanos }.normalized();
        write_string(self.out, &duration.to_string());
        Ok(())
    }

    /// Leaves the spelling of the paths to the library.
    fn write_field_mask<'d>(
        &mut self,
        descriptor: &MessageDescriptor,
        paths: impl Iterator<Item = Value<'d>>,
    ) -> Result<(), Reason> {
        /// How often a path is copied on its way through the library.
        const COPIES: usize = 6;
        let mut mask = FieldMask::default();
        for path in paths {
            let Value::Text(path) = path else {
                return Err(NO_MATCH);
            };
            self.reader
                .charge(COPIES * (size_of::<String>() + path.len()))?;
            mask.paths.push(path.to_owned());
        }
        let mut message = DynamicMessage::new(descriptor.clone());
        message.transcode_from(&mask).map_err(no_json_form)?;
        serde_json::to_writer(&mut *self.out, &message).map_err(no_json_form)
    }
}

fn no_json_form(cause: impl Display) -> Reason {
    format!("has no JSON form: {cause}").into()
}

/// Returns the values of a message with two fields.
fn read_pair<'d>(message: &Message, mut entries: Vec<Entry<'d>>) -> Result<[Value<'d>; 2], Reason> {
    let mut values = by_field(message, &mut entries).map(FieldValues::into_single);
    let mut next = || values.next().ok_or(NO_MATCH);
    Ok([next()?, next()?])
}

/// Returns the seconds and the nanoseconds of a `Timestamp` or a `Duration`.
fn read_time(message: &Message, entries: Vec<Entry<'_>>) -> Result<(i64, i32), Reason> {
    match read_pair(message, entries)? {
        [Value::Number(seconds), Value::Number(nanos)] => Ok((seconds.cast_signed(), nanos as i32)),
        _ => Err(NO_MATCH),
    }
}

fn key_text<'d>(kind: Kind, key: &Value<'d>) -> Option<Cow<'d, str>> {
    match (kind, key) {
        (_, Value::Text(text)) => Some(Cow::Borrowed(text)),
        (Kind::Number(NumberKind::Bool), Value::Number(bits)) => Some(bool_text(*bits).into()),
        (Kind::Number(kind), Value::Number(bits)) => Some(integer(kind, *bits).to_string().into()),
        _ => None,
    }
}

fn bool_text(bits: u64) -> &'static str {
    if bits == 0 { "false" } else { "true" }
}

/// Returns the value of an integer type. One of 32 bits ignores the other bits of a varint.
fn integer(kind: NumberKind, bits: u64) -> i128 {
    let from_zigzag = |bits: u64| (bits >> 1).cast_signed() ^ -(bits & 1).cast_signed();
    match kind {
        NumberKind::Int32 | NumberKind::Sfixed32 => (bits as i32).into(),
        NumberKind::Uint32 | NumberKind::Fixed32 => (bits as u32).into(),
        NumberKind::Sint32 => from_zigzag((bits as u32).into()).into(),
        NumberKind::Sint64 => from_zigzag(bits).into(),
        NumberKind::Int64 | NumberKind::Sfixed64 => bits.cast_signed().into(),
        _ => bits.into(),
    }
}

fn write_enum(out: &mut Vec<u8>, values: &Enum, number: i32) {
    match values.names.get(&number) {
        _ if values.is_null => out.extend_from_slice(b"null"),
        Some(name) => write_string(out, name),
        None => write_integer(out, number.into()),
    }
}
