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

use super::builtin;
use super::cost::{check_descriptor, check_text, count_file, count_links};
use crate::schema::{Cost, Reference};

/// The file name of the schema itself. The name in its descriptor has no meaning.
const ROOT: &str = "(schema)";

pub(super) fn compile(
    text: &str,
    references: &[Reference],
    cost: &Cost,
) -> Result<FileDescriptor, String> {
    let mut files = HashMap::new();
    let mut imports = vec![ROOT.to_owned()];
    while let Some(name) = imports.pop() {
        if files.contains_key(&name) {
            continue;
        }
        let referenced = references.iter().find(|(it, _)| *it == name);
        let referenced = referenced.map(|(_, text)| text.clone());
        // The library needs its own version of the well-known types.
        let file = match GoogleFileResolver::new().open_file(&name) {
            Ok(file) => strip_file(file.into()),
            Err(_) if name == ROOT => parse(ROOT, text, cost)?,
            Err(_) => match referenced.or_else(|| builtin::source(&name)) {
                Some(text) => parse(&name, &text, cost)?,
                // The compiler reports it, with the file that imports it.
                None => continue,
            },
        };
        count_file(&file, cost)?;
        imports.extend(file.dependency.iter().cloned());
        files.insert(name, file);
    }
    count_links(&files, cost)?;
    let mut compiler = Compiler::with_file_resolver(Files(RefCell::new(files)));
    let opened = compiler.open_file(ROOT);
    let pool = opened.map_err(|error| error.to_string())?.descriptor_pool();
    Ok(pool.get_file_by_name(ROOT).ok_or("it is empty")?)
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
fn parse(name: &str, text: &str, cost: &Cost) -> Result<FileDescriptorProto, String> {
    const SUPPORTED: &str = "only proto2 and proto3 are supported, not editions";
    let mut file = match STANDARD.decode(text.trim()) {
        Ok(bytes) => {
            check_descriptor(&bytes, cost)?;
            FileDescriptorProto::decode(&*bytes).map_err(|error| error.to_string())?
        }
        Err(_) if text.lines().any(|line| line.starts_with("edition")) => {
            return Err(SUPPORTED.to_owned());
        }
        Err(_) => {
            check_text(text, cost)?;
            // `Debug` has the file and the line.
            (File::from_source(name, text).map_err(|error| format!("{error:?}"))?).into()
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
    (file.options, file.source_code_info, file.service) = (None, None, Vec::new());
    file.message_type.iter_mut().for_each(strip_message);
    file.enum_type.iter_mut().for_each(strip_enum);
    file.extension.iter_mut().for_each(strip_field);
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
