//! Compiles a schema and its references with `protox`. No file is read.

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

use super::builtin;
use crate::schema::Reference;

/// The file name of the schema itself. The name in its descriptor has no meaning.
const ROOT: &str = "(schema)";

pub(super) fn compile(text: &str, references: &[Reference]) -> Result<FileDescriptor, String> {
    let mut files = HashMap::from([(ROOT.to_owned(), parse(ROOT, text)?)]);
    for (name, text) in references {
        // The library needs its own version of the well-known types.
        if GoogleFileResolver::new().open_file(name).is_err() && name != ROOT {
            files.insert(name.clone(), parse(name, text)?);
        }
    }
    let mut compiler = Compiler::with_file_resolver(Files(files));
    let opened = compiler.open_file(ROOT);
    let pool = opened.map_err(|error| error.to_string())?.descriptor_pool();
    Ok(pool.get_file_by_name(ROOT).ok_or("it is empty")?)
}

struct Files(HashMap<String, FileDescriptorProto>);

impl FileResolver for Files {
    fn open_file(&self, name: &str) -> Result<File, Error> {
        match (self.0.get(name), builtin::source(name)) {
            (Some(file), _) => Ok(file.clone().into()),
            (None, Some(source)) => File::from_source(name, &source),
            (None, None) => GoogleFileResolver::new().open_file(name),
        }
    }
}

/// Parses the text of a file, or its `FileDescriptorProto` in base64.
fn parse(name: &str, text: &str) -> Result<FileDescriptorProto, String> {
    const SUPPORTED: &str = "only proto2 and proto3 are supported, not editions";
    let mut file = match STANDARD.decode(text.trim()) {
        Ok(bytes) => FileDescriptorProto::decode(&*bytes).map_err(|error| error.to_string())?,
        Err(_) if text.lines().any(|line| line.starts_with("edition")) => {
            return Err(SUPPORTED.to_owned());
        }
        // `Debug` has the file and the line.
        Err(_) => (File::from_source(name, text).map_err(|error| format!("{error:?}"))?).into(),
    };
    if file.syntax() == "editions" {
        return Err(SUPPORTED.to_owned());
    }
    file.name = Some(name.to_owned());
    (file.options, file.source_code_info) = (None, None);
    file.service.clear();
    file.message_type.iter_mut().for_each(strip_message);
    file.enum_type.iter_mut().for_each(strip_enum);
    file.extension.iter_mut().for_each(strip_field);
    Ok(file)
}

/// Removes what changes neither the bytes nor the JSON of a message: most options, and the defaults
/// of proto2. So they cannot make a schema unusable, and cost neither time nor memory.
fn strip_message(message: &mut DescriptorProto) {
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
    message.extension.iter_mut().for_each(strip_field);
    message.enum_type.iter_mut().for_each(strip_enum);
    message.nested_type.iter_mut().for_each(strip_message);
}

fn strip_field(field: &mut FieldDescriptorProto) {
    field.default_value = None;
    if let Some(options) = &mut field.options {
        keep_option(&mut options.uninterpreted_option, "packed");
    }
}

fn strip_enum(declared: &mut EnumDescriptorProto) {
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
}
