//! Compiles a schema and its references with `protox`. No file is read.

use std::cell::RefCell;
use std::collections::HashMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost_reflect::FileDescriptor;
use prost_reflect::prost::Message;
use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
    UninterpretedOption,
};
use protox::file::{File, FileResolver, GoogleFileResolver};
use protox::{Compiler, Error};

use super::{builtin, names};
use crate::schema::Document;

/// The file name of the schema itself. The name in its descriptor has no meaning.
const ROOT: &str = "(schema)";

pub(super) const ANY_FILE: &str = "google/protobuf/any.proto";
/// The well-known types that an `Any` can hold without an import.
pub(super) const PACKED_FILES: [&str; 6] = [
    "google/protobuf/duration.proto",
    "google/protobuf/empty.proto",
    "google/protobuf/field_mask.proto",
    "google/protobuf/struct.proto",
    "google/protobuf/timestamp.proto",
    "google/protobuf/wrappers.proto",
];

/// Returns the file whose message types the records of a schema have.
///
/// Files can reference different versions of another one, and only one can be compiled. That of the
/// schema itself counts, unless it lacks a type. Otherwise it is the newest, which has the most
/// fields.
pub(super) fn compile(documents: &[Document]) -> Result<FileDescriptor, String> {
    let mut by_version: Vec<_> = documents[1..].iter().rev().collect();
    by_version.sort_by_key(|it| it.version);
    let newest: HashMap<_, _> = by_version.iter().map(|it| (&*it.name, &*it.text)).collect();
    let mut preferred = newest.clone();
    let own = documents[0].references.iter().map(|at| &documents[*at]);
    preferred.extend(own.map(|it| (&*it.name, &*it.text)));
    let text = &documents[0].text;
    let mut file = link(text, &preferred).or_else(|error| {
        if preferred == newest {
            Err(error)
        } else {
            link(text, &newest).map_err(|_| error)
        }
    })?;
    // As in Confluent's Java client, a file without types can stand for its one public import.
    while file.messages().len() == 0 && file.public_dependencies().len() == 1 {
        let imported = file.public_dependencies().next();
        file = imported.ok_or("it is empty")?;
    }
    Ok(file)
}

fn link(text: &str, references: &HashMap<&str, &str>) -> Result<FileDescriptor, String> {
    let mut files = HashMap::new();
    let mut missing = Vec::new();
    let mut imports = vec![ROOT.to_owned()];
    while let Some(name) = imports.pop() {
        if files.contains_key(&name) {
            continue;
        }
        let referenced = references.get(&*name).map(|text| (*text).to_owned());
        // The library needs its own version of the well-known types.
        let file = match GoogleFileResolver::new().open_file(&name) {
            Ok(file) => strip_file(file.into()),
            Err(_) if name == ROOT => parse(ROOT, text)?,
            Err(_) => match referenced.or_else(|| builtin::source(&name)) {
                Some(text) => parse(&name, &text)?,
                // As in Java, that matters only if a type of it is used. Most declare options.
                None => {
                    missing.push(name.clone());
                    FileDescriptorProto {
                        name: Some(name.clone()),
                        ..FileDescriptorProto::default()
                    }
                }
            },
        };
        imports.extend(file.dependency.iter().cloned());
        if name == ANY_FILE {
            imports.extend(PACKED_FILES.map(str::to_owned));
        }
        files.insert(name, file);
    }
    let has_any = files.contains_key(ANY_FILE);
    let mut compiler = Compiler::with_file_resolver(Files(RefCell::new(files)));
    compiler.open_file(ROOT).map_err(|error| match &*missing {
        [] => error.to_string(),
        _ => format!(
            "{error}, and these imports have no reference: {}",
            missing.join(", ")
        ),
    })?;
    for name in PACKED_FILES.iter().filter(|_| has_any) {
        // It fails if the schema has its own copy of the file.
        let _ = compiler.open_file(name);
    }
    Ok(compiler
        .descriptor_pool()
        .get_file_by_name(ROOT)
        .ok_or("it is empty")?)
}

/// The compiler opens each file once.
struct Files(RefCell<HashMap<String, FileDescriptorProto>>);

impl FileResolver for Files {
    fn open_file(&self, name: &str) -> Result<File, Error> {
        let file = self.0.borrow_mut().remove(name);
        Ok(file.ok_or_else(|| Error::file_not_found(name))?.into())
    }
}

/// Parses the text of a file, or its `FileDescriptorProto` in base64.
fn parse(name: &str, text: &str) -> Result<FileDescriptorProto, String> {
    const SUPPORTED: &str = "only proto2 and proto3 are supported, not editions";
    let mut file = match STANDARD.decode(text.trim()) {
        Ok(bytes) => FileDescriptorProto::decode(&*bytes).map_err(|error| error.to_string())?,
        Err(_) => {
            let is_edition = |line: &str| line.trim_start().starts_with("edition");
            let file = File::from_source(name, text).map_err(|error| {
                if text
                    .lines()
                    .any(|line| is_edition(line) && line.contains("\"20"))
                {
                    SUPPORTED.to_owned()
                } else {
                    // `Debug` has the file and the line.
                    format!("{error:?}")
                }
            });
            file?.into()
        }
    };
    if file.syntax() == "editions" {
        return Err(SUPPORTED.to_owned());
    }
    file.name = Some(name.to_owned());
    Ok(strip_file(file))
}

/// Removes what changes neither the bytes nor the JSON of a message: most options, reservations, and
/// the defaults of proto2. So they cannot make a schema unusable, and cost neither time nor memory.
fn strip_file(mut file: FileDescriptorProto) -> FileDescriptorProto {
    file.options = None;
    file.source_code_info = None;
    file.service = Vec::new();
    file.message_type.iter_mut().for_each(strip_message);
    file.enum_type.iter_mut().for_each(strip_enum);
    strip_extensions(&mut file.extension);
    file
}

fn strip_message(message: &mut DescriptorProto) {
    (message.reserved_range, message.reserved_name) = Default::default();
    if let Some(options) = &mut message.options {
        keep_option(&mut options.uninterpreted_option, "map_entry");
    }
    for oneof in &mut message.oneof_decl {
        oneof.options = None;
    }
    for range in &mut message.extension_range {
        range.options = None;
    }
    message.field.iter_mut().for_each(strip_field);
    strip_extensions(&mut message.extension);
    names::make_distinct(message);
    message.enum_type.iter_mut().for_each(strip_enum);
    message.nested_type.iter_mut().for_each(strip_message);
}

/// The declaration of an option can need the types of an import that has no reference.
fn strip_extensions(extensions: &mut Vec<FieldDescriptorProto>) {
    extensions.retain(|it| {
        let extended = it.extendee().trim_start_matches('.');
        !extended.starts_with("google.protobuf.") && !extended.starts_with("buf.validate.")
    });
    extensions.iter_mut().for_each(strip_field);
}

fn strip_field(field: &mut FieldDescriptorProto) {
    field.default_value = None;
    if let Some(options) = &mut field.options {
        keep_option(&mut options.uninterpreted_option, "packed");
    }
}

fn strip_enum(declared: &mut EnumDescriptorProto) {
    (declared.reserved_range, declared.reserved_name) = Default::default();
    if let Some(options) = &mut declared.options {
        keep_option(&mut options.uninterpreted_option, "allow_alias");
    }
    for value in &mut declared.value {
        value.options = None;
    }
}

fn keep_option(options: &mut Vec<UninterpretedOption>, name: &str) {
    options.retain(
        |option| matches!(&*option.name, [only] if only.name_part == name && !only.is_extension),
    );
    options.retain(|option| option.aggregate_value.is_none());
    options.shrink_to_fit();
}
