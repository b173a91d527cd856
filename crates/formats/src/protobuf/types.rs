//! Stores the types of a schema as tables, which the encoder and the decoder read for every field.
//! The descriptors of the library count references and search names at each step.

use std::collections::HashMap;

use prost_reflect::prost::encoding::WireType;
use prost_reflect::{
    Cardinality, DescriptorPool, EnumDescriptor, ExtensionDescriptor, FieldDescriptor,
    Kind as DeclaredKind, MessageDescriptor, Syntax,
};

use super::compile::{ANY_FILE, PACKED_FILES};
use super::names;

/// The types of a schema and of its imports.
#[derive(Debug, Default)]
pub(super) struct Types {
    messages: Vec<Message>,
    enums: Vec<Enum>,
    by_name: HashMap<String, MessageId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MessageId(usize);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct EnumId(usize);

#[derive(Debug)]
pub(super) struct Message {
    pub(super) form: Form,
    /// In the order of the JSON: by number, and extensions last.
    pub(super) fields: Vec<Field>,
    /// The names of the oneofs.
    pub(super) oneofs: Vec<String>,
    /// The number and the index of each field, by number.
    numbers: Vec<(u32, usize)>,
    by_name: HashMap<String, usize>,
}

/// How a message appears in JSON. Only Google's well-known types are not an `Object`.
#[derive(Debug)]
pub(super) enum Form {
    Object,
    Any,
    Empty,
    /// A scalar such as `Int32Value`, which appears as its only field.
    Wrapper,
    Struct,
    ListValue,
    Value,
    Timestamp(MessageDescriptor),
    Duration(MessageDescriptor),
    FieldMask(MessageDescriptor),
}

#[derive(Debug)]
pub(super) struct Field {
    pub(super) number: u32,
    pub(super) name: String,
    pub(super) json_name: String,
    pub(super) kind: Kind,
    pub(super) label: Label,
    /// The index of its oneof, if that has other members.
    pub(super) oneof: Option<usize>,
    /// The default of a number, as it is on the wire. Only that of an enum can differ from 0.
    pub(super) default: u64,
    pub(super) is_extension: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Label {
    /// One value, whose default is left out.
    Implicit,
    Optional,
    Required,
    List,
    PackedList,
    /// A list of messages of this type, which have a key and a value.
    Map(MessageId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Number(NumberKind),
    String,
    Bytes,
    Message(MessageId),
    Group(MessageId),
}

/// The types whose values are at most 64 bits on the wire. Lists of them can be packed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NumberKind {
    Double,
    Float,
    Int32,
    Int64,
    Uint32,
    Uint64,
    Sint32,
    Sint64,
    Fixed32,
    Fixed64,
    Sfixed32,
    Sfixed64,
    Bool,
    Enum(EnumId),
}

#[derive(Debug)]
pub(super) struct Enum {
    pub(super) full_name: String,
    /// Whether it has only the numbers that it declares, as in proto2.
    pub(super) is_closed: bool,
    /// Whether it is `google.protobuf.NullValue`, which appears as `null`.
    pub(super) is_null: bool,
    pub(super) numbers: HashMap<String, i32>,
    pub(super) names: HashMap<i32, String>,
}

impl Types {
    pub(super) fn new(pool: &DescriptorPool) -> Self {
        let mut builder = Builder {
            types: Self::default(),
            well_known: DescriptorPool::global(),
            descriptors: Vec::new(),
            enum_ids: HashMap::new(),
        };
        for descriptor in pool.all_messages() {
            builder.message_id(descriptor);
        }
        while let Some(descriptor) = builder.next_descriptor() {
            let message = builder.message(&descriptor);
            builder.types.messages.push(message);
        }
        builder.types
    }

    pub(super) fn message(&self, id: MessageId) -> &Message {
        &self.messages[id.0]
    }

    pub(super) fn get_enum(&self, id: EnumId) -> &Enum {
        &self.enums[id.0]
    }

    pub(super) fn find_message(&self, full_name: &str) -> Option<MessageId> {
        self.by_name.get(full_name).copied()
    }
}

impl Message {
    /// Returns the index of the field with this number.
    pub(super) fn find_number(&self, number: u32) -> Option<usize> {
        let found = self.numbers.binary_search_by_key(&number, |it| it.0);
        Some(self.numbers[found.ok()?].1)
    }

    /// Returns the field with this JSON name, or else with this name.
    pub(super) fn find_name(&self, name: &str) -> Option<&Field> {
        Some(&self.fields[*self.by_name.get(name)?])
    }
}

impl Field {
    /// Returns whether a number, as it is on the wire, is the default. -0.0 is not.
    pub(super) fn is_default(&self, bits: u64) -> bool {
        use NumberKind::{Enum, Int32, Sint32, Uint32};
        match self.kind {
            Kind::Number(Int32 | Uint32 | Sint32 | Enum(_)) => bits as u32 == self.default as u32,
            _ => bits == self.default,
        }
    }
}

impl Kind {
    pub(super) fn wire_type(self) -> WireType {
        match self {
            Self::Number(kind) => kind.wire_type(),
            Self::String | Self::Bytes | Self::Message(_) => WireType::LengthDelimited,
            Self::Group(_) => WireType::StartGroup,
        }
    }
}

impl NumberKind {
    pub(super) fn wire_type(self) -> WireType {
        match self {
            Self::Double | Self::Fixed64 | Self::Sfixed64 => WireType::SixtyFourBit,
            Self::Float | Self::Fixed32 | Self::Sfixed32 => WireType::ThirtyTwoBit,
            _ => WireType::Varint,
        }
    }
}

impl Form {
    fn of(descriptor: &MessageDescriptor) -> Self {
        match descriptor.full_name().strip_prefix("google.protobuf.") {
            Some("Any") => Self::Any,
            Some("Empty") => Self::Empty,
            Some(
                "DoubleValue" | "FloatValue" | "Int32Value" | "Int64Value" | "UInt32Value"
                | "UInt64Value" | "BoolValue" | "StringValue" | "BytesValue",
            ) => Self::Wrapper,
            Some("Struct") => Self::Struct,
            Some("ListValue") => Self::ListValue,
            Some("Value") => Self::Value,
            Some("Timestamp") => Self::Timestamp(descriptor.clone()),
            Some("Duration") => Self::Duration(descriptor.clone()),
            Some("FieldMask") => Self::FieldMask(descriptor.clone()),
            _ => Self::Object,
        }
    }
}

struct Builder {
    types: Types,
    well_known: DescriptorPool,
    /// The messages that have an id. Those that `types` lacks are still to be built.
    descriptors: Vec<MessageDescriptor>,
    enum_ids: HashMap<String, EnumId>,
}

impl Builder {
    fn next_descriptor(&self) -> Option<MessageDescriptor> {
        self.descriptors.get(self.types.messages.len()).cloned()
    }

    fn message_id(&mut self, descriptor: MessageDescriptor) -> MessageId {
        let name = descriptor.full_name();
        if let Some(id) = self.types.find_message(name) {
            return id;
        }
        let id = MessageId(self.descriptors.len());
        self.types.by_name.insert(name.to_owned(), id);
        // A `Form` relies on Google's fields, whatever the schema's own copy of the type has.
        let original = self.well_known.get_message_by_name(name).filter(|it| {
            let file = it.parent_file();
            file.name() == ANY_FILE || PACKED_FILES.contains(&file.name())
        });
        self.descriptors.push(original.unwrap_or(descriptor));
        id
    }

    fn enum_id(&mut self, descriptor: &EnumDescriptor) -> EnumId {
        let full_name = descriptor.full_name();
        if let Some(id) = self.enum_ids.get(full_name) {
            return *id;
        }
        let id = EnumId(self.types.enums.len());
        self.enum_ids.insert(full_name.to_owned(), id);
        let numbers = descriptor.values();
        let numbers = numbers.map(|it| (it.name().to_owned(), it.number()));
        // Of several aliases, the library chooses one.
        let names = descriptor.values();
        let names = names.filter_map(|it| descriptor.get_value(it.number()));
        let names = names.map(|it| (it.number(), it.name().to_owned()));
        self.types.enums.push(Enum {
            full_name: full_name.to_owned(),
            is_closed: descriptor.parent_file().syntax() == Syntax::Proto2,
            is_null: full_name == "google.protobuf.NullValue",
            numbers: numbers.collect(),
            names: names.collect(),
        });
        id
    }

    fn message(&mut self, descriptor: &MessageDescriptor) -> Message {
        let oneofs = Vec::from_iter(descriptor.oneofs().filter(|it| it.fields().len() > 1));
        let mut oneof_indexes = HashMap::new();
        for (index, oneof) in oneofs.iter().enumerate() {
            oneof_indexes.extend(oneof.fields().map(|it| (it.number(), index)));
        }
        let mut fields = Vec::new();
        for field in descriptor.fields() {
            fields.push(self.field(&field, oneof_indexes.get(&field.number()).copied()));
        }
        let mut extensions = Vec::from_iter(descriptor.extensions());
        extensions.sort_by_key(ExtensionDescriptor::number);
        fields.extend(extensions.iter().map(|it| self.extension(it)));

        let indexed = || fields.iter().zip(0..);
        let mut numbers = Vec::from_iter(indexed().map(|(field, at)| (field.number, at)));
        numbers.sort_unstable();
        let mut by_name = HashMap::from_iter(indexed().map(|(field, at)| (field.name.clone(), at)));
        by_name.extend(indexed().map(|(field, at)| (field.json_name.clone(), at)));
        Message {
            form: Form::of(descriptor),
            oneofs: oneofs.iter().map(|it| it.name().to_owned()).collect(),
            fields,
            numbers,
            by_name,
        }
    }

    fn field(&mut self, field: &FieldDescriptor, oneof: Option<usize>) -> Field {
        let kind = self.kind(field.kind(), field.is_group());
        let label = match (field.cardinality(), kind) {
            (_, Kind::Message(entry)) if field.is_map() => Label::Map(entry),
            (Cardinality::Repeated, _) if field.is_packed() => Label::PackedList,
            (Cardinality::Repeated, _) => Label::List,
            (Cardinality::Required, _) => Label::Required,
            (Cardinality::Optional, _) if field.supports_presence() => Label::Optional,
            (Cardinality::Optional, _) => Label::Implicit,
        };
        Field {
            number: field.number(),
            name: names::original(field.name()).to_owned(),
            json_name: field.json_name().to_owned(),
            kind,
            label,
            oneof,
            default: default_number(&field.kind()),
            is_extension: false,
        }
    }

    fn extension(&mut self, extension: &ExtensionDescriptor) -> Field {
        let label = match extension.cardinality() {
            Cardinality::Repeated if extension.is_packed() => Label::PackedList,
            Cardinality::Repeated => Label::List,
            Cardinality::Optional | Cardinality::Required => Label::Optional,
        };
        Field {
            number: extension.number(),
            name: extension.json_name().to_owned(),
            json_name: extension.json_name().to_owned(),
            kind: self.kind(extension.kind(), extension.is_group()),
            label,
            oneof: None,
            default: default_number(&extension.kind()),
            is_extension: true,
        }
    }

    fn kind(&mut self, declared: DeclaredKind, is_group: bool) -> Kind {
        Kind::Number(match declared {
            DeclaredKind::String => return Kind::String,
            DeclaredKind::Bytes => return Kind::Bytes,
            DeclaredKind::Message(inner) if is_group => return Kind::Group(self.message_id(inner)),
            DeclaredKind::Message(inner) => return Kind::Message(self.message_id(inner)),
            DeclaredKind::Enum(values) => NumberKind::Enum(self.enum_id(&values)),
            DeclaredKind::Double => NumberKind::Double,
            DeclaredKind::Float => NumberKind::Float,
            DeclaredKind::Int32 => NumberKind::Int32,
            DeclaredKind::Int64 => NumberKind::Int64,
            DeclaredKind::Uint32 => NumberKind::Uint32,
            DeclaredKind::Uint64 => NumberKind::Uint64,
            DeclaredKind::Sint32 => NumberKind::Sint32,
            DeclaredKind::Sint64 => NumberKind::Sint64,
            DeclaredKind::Fixed32 => NumberKind::Fixed32,
            DeclaredKind::Fixed64 => NumberKind::Fixed64,
            DeclaredKind::Sfixed32 => NumberKind::Sfixed32,
            DeclaredKind::Sfixed64 => NumberKind::Sfixed64,
            DeclaredKind::Bool => NumberKind::Bool,
        })
    }
}

fn default_number(kind: &DeclaredKind) -> u64 {
    let first_value = kind.as_enum().map(|it| it.default_value().number());
    first_value.map_or(0, |number| i64::from(number).cast_unsigned())
}
