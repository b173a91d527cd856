//! Converts a Protobuf message to JSON.

use std::collections::BTreeSet;
use std::io::{self, Write};

use prost_reflect::prost::encoding::{WireType, decode_key, decode_varint};
use prost_reflect::{Cardinality, DynamicMessage, Kind, MessageDescriptor, SerializeOptions};
use sluice_runtime::work;
use sluice_types::{ProtobufJson, ProtobufNames};

use super::canonical;
use crate::JsonDialect;
use crate::json::{UNREADABLE, is_readable};
use crate::schema::{Reason, STOPPED, max_json_len};

/// The most memory that the values of a decoded message may take, in addition to their bytes.
const MAX_MEMORY: usize = 64 << 20;
/// What the library allocates for a value, and for a message. In the data, both can take 2 bytes.
const VALUE_BYTES: usize = 64;
const MESSAGE_BYTES: usize = 768;

/// How deep messages may be nested, as in Google's parsers.
const MAX_DEPTH: usize = 100;

pub(super) const ANY: &str = "google.protobuf.Any";
const NO_MATCH: Reason = Reason::Borrowed("does not match its schema");

pub(super) fn decode(
    out: &mut Vec<u8>,
    descriptor: &MessageDescriptor,
    data: &[u8],
    options: ProtobufJson,
    dialect: JsonDialect,
) -> Result<(), Reason> {
    let mut budget = Budget {
        bytes: MAX_MEMORY,
        has_defaults: options.defaults,
        has_any: descriptor.parent_pool().get_message_by_name(ANY).is_some(),
    };
    budget.charge_message(Some(descriptor), &mut { data }, 0)?;
    work::allocate(MAX_MEMORY - budget.bytes + data.len()).map_err(|_| STOPPED)?;
    let message = DynamicMessage::decode(descriptor.clone(), data);
    let message = message.map_err(|error| format!("{NO_MATCH}: {error}"))?;
    let is_karapace = dialect == JsonDialect::Karapace;
    let options = SerializeOptions::new()
        .stringify_64_bit_integers(!is_karapace)
        .use_proto_field_name(is_karapace || options.names == ProtobufNames::Original)
        .skip_default_fields(!options.defaults);
    let start = out.len();
    let mut json = serde_json::Serializer::new(LimitedWriter {
        out,
        reported: work::Output(start),
        end: start + max_json_len(data),
    });
    let written = canonical::serialize(&message, &options, &mut json);
    written.map_err(|error| format!("has no JSON form: {error}"))?;
    if str::from_utf8(&out[start..]).is_ok_and(is_readable) {
        Ok(())
    } else {
        Err(UNREADABLE)
    }
}

/// A check of the depth and the memory of a message before the library decodes it.
struct Budget {
    bytes: usize,
    /// Whether the fields that are not set are written too.
    has_defaults: bool,
    /// Whether the schema knows `Any`.
    has_any: bool,
}

impl Budget {
    fn charge(&mut self, bytes: usize) -> Result<(), Reason> {
        self.bytes = self.bytes.checked_sub(bytes).ok_or("has too many fields")?;
        work::spend(bytes).map_err(|_| STOPPED)
    }

    /// Reads to the end of the data, or of a group. Without a descriptor, all fields are unknown.
    fn charge_message(
        &mut self,
        descriptor: Option<&MessageDescriptor>,
        data: &mut &[u8],
        depth: usize,
    ) -> Result<(), Reason> {
        if depth > MAX_DEPTH {
            return Err(UNREADABLE);
        }
        let all_fields = descriptor.filter(|_| self.has_defaults);
        self.charge(MESSAGE_BYTES + all_fields.map_or(0, |it| it.fields().len()))?;
        let any = descriptor.filter(|it| it.full_name() == ANY);
        let mut type_url: &[u8] = &[];
        let mut packed_message: &[u8] = &[];
        let mut single_messages = BTreeSet::new();
        while !data.is_empty() {
            let (number, wire_type) = decode_key(data).map_err(|_| NO_MATCH)?;
            let field = descriptor.and_then(|it| it.get_field(number));
            let oneof = field.as_ref().and_then(|field| field.containing_oneof());
            // Setting a member of a oneof clears all others.
            self.charge(VALUE_BYTES + oneof.map_or(0, |oneof| oneof.fields().len()))?;
            if let (None, Some(descriptor)) = (&field, descriptor) {
                // Extensions are searched one by one.
                self.charge(descriptor.extensions().len())?;
            }
            let extension = || descriptor?.get_extension(number);
            let (kind, cardinality) = (field.map(|it| (it.kind(), it.cardinality())))
                .or_else(|| extension().map(|it| (it.kind(), it.cardinality())))
                .unzip();
            let is_single = cardinality != Some(Cardinality::Repeated);
            let length = match wire_type {
                WireType::Varint => decode_varint(data).map(|_| 0).map_err(|_| NO_MATCH)?,
                WireType::ThirtyTwoBit => 4,
                WireType::SixtyFourBit => 8,
                WireType::LengthDelimited => decode_varint(data).map_err(|_| NO_MATCH)?,
                WireType::StartGroup => {
                    let group = kind.as_ref().and_then(Kind::as_message);
                    self.charge_message(group, data, depth + 1)?;
                    continue;
                }
                WireType::EndGroup => return Ok(()),
            };
            let length = usize::try_from(length).map_err(|_| NO_MATCH)?;
            let mut bytes = data.split_off(..length).ok_or(NO_MATCH)?;
            match kind.filter(|_| wire_type == WireType::LengthDelimited) {
                Some(Kind::String | Kind::Bytes) if any.is_some() && number == 1 => {
                    type_url = bytes
                }
                Some(Kind::String | Kind::Bytes) if any.is_some() && number == 2 => {
                    packed_message = bytes
                }
                _ if any.is_some() => return Err(NO_MATCH),
                Some(Kind::Message(inner)) => {
                    // The library would merge them, to a type and bytes that were not checked
                    // together.
                    if is_single && self.has_any && !single_messages.insert(number) {
                        return Err("has a message field twice, in a schema with Any".into());
                    }
                    self.charge_message(Some(&inner), &mut bytes, depth + 1)?;
                }
                None | Some(Kind::String | Kind::Bytes) => {}
                Some(Kind::Double | Kind::Fixed64 | Kind::Sfixed64) => {
                    self.charge(length / 8 * VALUE_BYTES)?;
                }
                Some(Kind::Float | Kind::Fixed32 | Kind::Sfixed32) => {
                    self.charge(length / 4 * VALUE_BYTES)?;
                }
                Some(_) => self.charge(length.saturating_mul(VALUE_BYTES))?,
            }
        }
        let Some(any) = any.filter(|_| !type_url.is_empty() || !packed_message.is_empty()) else {
            return Ok(());
        };
        // The message in an `Any` is copied, and then decoded.
        let type_url = String::from_utf8_lossy(type_url);
        let name = type_url.rsplit('/').next().unwrap_or_default();
        let inner = any.parent_pool().get_message_by_name(name);
        let unknown = || format!("has an Any whose type is not in the schema: {type_url}");
        self.charge(2 * packed_message.len())?;
        self.charge_message(
            Some(&inner.ok_or_else(unknown)?),
            &mut packed_message,
            depth + 1,
        )
    }
}

struct LimitedWriter<'o> {
    out: &'o mut Vec<u8>,
    reported: work::Output,
    end: usize,
}

impl Write for LimitedWriter<'_> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = self.out.len() + bytes.len();
        if length > self.end || self.reported.grow_to(length).is_err() {
            return Err(io::Error::other("it would be too long"));
        }
        self.out.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
