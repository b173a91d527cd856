//! Reads the bytes of a message as a tree of values, which borrow their texts.
//!
//! JSON cannot be written while the bytes are read: fields can come in any order, and a later value
//! replaces an earlier one, or is merged with it. A value that is replaced must still be valid.

use std::collections::BTreeMap;
use std::fmt::Display;

use prost_reflect::prost::encoding::{WireType, check_wire_type, decode_key, decode_varint};
use sluice_runtime::work;

use super::MAX_DEPTH;
use super::types::{Field, Kind, Label, Message, Types};
use crate::json::UNREADABLE;
use crate::schema::{Reason, STOPPED};

/// The most memory that the tree of a record may take.
const MAX_MEMORY: usize = 64 << 20;
/// A vector begins with capacity for four items, and grows by doubling.
const MESSAGE_BYTES: usize = 4 * size_of::<Entry<'_>>();
const ENTRY_BYTES: usize = 2 * size_of::<Entry<'_>>();

pub(super) const NO_MATCH: Reason = Reason::Borrowed("does not match its schema");

pub(super) enum Value<'d> {
    /// The bits of a number, as they are on the wire.
    Number(u64),
    Text(&'d str),
    Bytes(&'d [u8]),
    Message(Vec<Entry<'d>>),
}

/// One occurrence of a field in a message, or one item of a packed list.
pub(super) struct Entry<'d> {
    /// The index of the field.
    field: usize,
    value: Value<'d>,
}

/// The reader of one record, and of the messages that its `Any` fields hold.
pub(super) struct Reader<'t> {
    types: &'t Types,
    memory_left: usize,
}

impl<'t> Reader<'t> {
    pub(super) fn new(types: &'t Types) -> Self {
        Self {
            types,
            memory_left: MAX_MEMORY,
        }
    }

    /// Returns the known fields of a message that lies within `depth` others.
    pub(super) fn read<'d>(
        &mut self,
        message: &Message,
        mut data: &'d [u8],
        depth: usize,
    ) -> Result<Vec<Entry<'d>>, Reason> {
        self.read_fields(Some(message), &mut data, None, depth)
    }

    /// Reads to the end of the data, or of the group with this number. Without a message, all fields
    /// are unknown.
    fn read_fields<'d>(
        &mut self,
        message: Option<&Message>,
        data: &mut &'d [u8],
        group: Option<u32>,
        depth: usize,
    ) -> Result<Vec<Entry<'d>>, Reason> {
        if depth > MAX_DEPTH {
            return Err(UNREADABLE);
        }
        self.charge(MESSAGE_BYTES)?;
        let mut entries = Vec::new();
        while !data.is_empty() {
            let (number, wire_type) = decode_key(data).map_err(|_| NO_MATCH)?;
            self.charge(ENTRY_BYTES)?;
            if wire_type == WireType::EndGroup {
                return (group == Some(number)).then_some(entries).ok_or(NO_MATCH);
            }
            let known = message.and_then(|it| Some((it, it.find_number(number)?)));
            let Some((message, index)) = known else {
                self.skip(number, wire_type, data, depth)?;
                continue;
            };
            let field = &message.fields[index];
            let mut add = |value| {
                let field = index;
                entries.push(Entry { field, value });
            };
            match (field.label, field.kind, wire_type) {
                (
                    Label::List | Label::PackedList,
                    Kind::Number(kind),
                    WireType::LengthDelimited,
                ) => {
                    let mut items = read_delimited(data)?;
                    while !items.is_empty() {
                        self.charge(ENTRY_BYTES)?;
                        add(Value::Number(read_number(kind.wire_type(), &mut items)?));
                    }
                }
                _ => add(self.read_value(field, wire_type, data, depth)?),
            }
        }
        group.is_none().then_some(entries).ok_or(NO_MATCH)
    }

    fn read_value<'d>(
        &mut self,
        field: &Field,
        wire_type: WireType,
        data: &mut &'d [u8],
        depth: usize,
    ) -> Result<Value<'d>, Reason> {
        check_wire_type(field.kind.wire_type(), wire_type).map_err(no_match_because)?;
        Ok(match field.kind {
            Kind::Number(_) => Value::Number(read_number(wire_type, data)?),
            Kind::String => Value::Text(read_text(data)?),
            Kind::Bytes => Value::Bytes(read_delimited(data)?),
            Kind::Message(id) => {
                let inner = self.types.message(id);
                Value::Message(self.read(inner, read_delimited(data)?, depth + 1)?)
            }
            Kind::Group(id) => {
                let inner = Some(self.types.message(id));
                Value::Message(self.read_fields(inner, data, Some(field.number), depth + 1)?)
            }
        })
    }

    fn skip(
        &mut self,
        number: u32,
        wire_type: WireType,
        data: &mut &[u8],
        depth: usize,
    ) -> Result<(), Reason> {
        match wire_type {
            WireType::LengthDelimited => read_delimited(data).map(drop),
            WireType::StartGroup => self
                .read_fields(None, data, Some(number), depth + 1)
                .map(drop),
            _ => read_number(wire_type, data).map(drop),
        }
    }

    /// Counts memory of the tree, and as many steps.
    pub(super) fn charge(&mut self, bytes: usize) -> Result<(), Reason> {
        let left = self.memory_left.checked_sub(bytes);
        self.memory_left = left.ok_or("has too many fields")?;
        let reported = work::spend(bytes).and_then(|()| work::allocate(bytes));
        reported.map_err(|_| STOPPED)
    }
}

fn read_number(wire_type: WireType, data: &mut &[u8]) -> Result<u64, Reason> {
    match wire_type {
        WireType::ThirtyTwoBit => Ok(u32::from_le_bytes(read_array(data)?).into()),
        WireType::SixtyFourBit => Ok(u64::from_le_bytes(read_array(data)?)),
        _ => decode_varint(data).map_err(|_| NO_MATCH),
    }
}

fn read_array<const N: usize>(data: &mut &[u8]) -> Result<[u8; N], Reason> {
    let (array, rest) = data.split_first_chunk().ok_or(NO_MATCH)?;
    *data = rest;
    Ok(*array)
}

fn read_delimited<'d>(data: &mut &'d [u8]) -> Result<&'d [u8], Reason> {
    let length = decode_varint(data).map_err(|_| NO_MATCH)?;
    let length = usize::try_from(length).map_err(|_| NO_MATCH)?;
    data.split_off(..length).ok_or(NO_MATCH)
}

fn read_text<'d>(data: &mut &'d [u8]) -> Result<&'d str, Reason> {
    const NOT_TEXT: &str =
        "failed to decode Protobuf message: invalid string value: data is not UTF-8 encoded";
    str::from_utf8(read_delimited(data)?).map_err(|_| no_match_because(NOT_TEXT))
}

fn no_match_because(cause: impl Display) -> Reason {
    format!("{NO_MATCH}: {cause}").into()
}

/// The values that one field has in a message, in the order of the data.
pub(super) struct FieldValues<'e, 'd> {
    pub(super) field: &'e Field,
    entries: &'e mut [Entry<'d>],
}

/// Returns the values of each field of a message, in the order of its fields.
pub(super) fn by_field<'e, 'd>(
    message: &'e Message,
    entries: &'e mut Vec<Entry<'d>>,
) -> impl Iterator<Item = FieldValues<'e, 'd>> {
    if !message.oneofs.is_empty() {
        remove_cleared(message, entries);
    }
    entries.sort_by_key(|entry| entry.field);
    let mut rest = entries.as_mut_slice();
    message.fields.iter().zip(0..).map(move |(field, index)| {
        let count = rest.iter().take_while(|it| it.field == index).count();
        let entries = rest.split_off_mut(..count).unwrap_or_default();
        FieldValues { field, entries }
    })
}

/// Removes the members of a oneof that a later value of another member has cleared.
fn remove_cleared(message: &Message, entries: &mut Vec<Entry<'_>>) {
    // For each oneof: its last member, until an entry of another one is found before it.
    let mut kept_members = BTreeMap::new();
    entries.reverse();
    entries.retain(|entry| {
        let Some(oneof) = message.fields[entry.field].oneof else {
            return true;
        };
        let kept = kept_members.entry(oneof).or_insert(Some(entry.field));
        *kept = kept.filter(|field| *field == entry.field);
        kept.is_some()
    });
    entries.reverse();
}

impl<'d> FieldValues<'_, 'd> {
    /// Returns whether the field is in the data, with more than an implicit default.
    pub(super) fn is_set(&self) -> bool {
        match self.entries.last().map(|last| &last.value) {
            None => false,
            Some(_) if self.field.label != Label::Implicit => true,
            Some(Value::Number(bits)) => !self.field.is_default(*bits),
            Some(Value::Text(text)) => !text.is_empty(),
            Some(Value::Bytes(bytes)) => !bytes.is_empty(),
            Some(Value::Message(_)) => true,
        }
    }

    /// Returns the items of a list, or the entries of a map.
    pub(super) fn into_items(self) -> impl Iterator<Item = Value<'d>> {
        let entries = self.entries.iter_mut();
        entries.map(|entry| std::mem::replace(&mut entry.value, Value::Number(0)))
    }

    /// Returns the value of a field that has only one: the last scalar, all messages merged, or
    /// else the default.
    pub(super) fn into_single(self) -> Value<'d> {
        let field = self.field;
        let merged = self
            .into_items()
            .reduce(|earlier, later| match (earlier, later) {
                (Value::Message(mut earlier), Value::Message(later)) => {
                    earlier.extend(later);
                    Value::Message(earlier)
                }
                (_, later) => later,
            });
        merged.unwrap_or_else(|| Value::default_of(field))
    }
}

impl Value<'_> {
    pub(super) fn default_of(field: &Field) -> Self {
        match field.kind {
            Kind::Number(_) => Self::Number(field.default),
            Kind::String => Self::Text(""),
            Kind::Bytes => Self::Bytes(&[]),
            Kind::Message(_) | Kind::Group(_) => Self::Message(Vec::new()),
        }
    }
}
