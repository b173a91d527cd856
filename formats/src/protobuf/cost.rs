//! Estimates what `protox` and `prost-reflect` need for a schema, before each of their steps.

use std::collections::HashMap;

use prost_reflect::prost::Message;
use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
};

use crate::schema::Cost;

/// What the pool needs for each definition, besides its names.
const FILE_BYTES: usize = 2500;
const MESSAGE_BYTES: usize = 2500;
const FIELD_BYTES: usize = 1200;
const VALUE_BYTES: usize = 700;
/// The same for an import, a range or an option.
const ENTRY_BYTES: usize = 300;

/// Checks that there is room to parse the text of a file. Comments count like code.
pub(super) fn check_text(text: &str, cost: &Cost) -> Result<(), String> {
    let bytes = text.bytes().map(|byte| match byte {
        b';' | b'{' => 2600,
        b',' | b'=' | b'<' => 1600,
        b' ' | b'\n' | b'_' => 16,
        _ if byte.is_ascii_alphanumeric() => 16,
        _ => 160,
    });
    let bytes: usize = bytes.sum();
    let (mut longest_extendee, mut most_ranges) = (0, 1);
    for (at, _) in text.match_indices("exten") {
        let head = Head::of(&text.as_bytes()[at..]);
        cost.spend(head.len)?;
        let ranges = text[at..].strip_prefix("extensions").map(str::trim_start);
        let has_ranges = ranges.is_some_and(|it| !it.starts_with(char::is_alphabetic));
        match head.end {
            // Each field of `extend Name { … }` gets a copy of the name.
            Some(b'{') => longest_extendee = longest_extendee.max(head.len),
            // Each range of `extensions 1, 2 [ … ]` gets a copy of the options.
            Some(b'[') if has_ranges => most_ranges = most_ranges.max(head.commas + 1),
            _ => {}
        }
    }
    let fields = text.matches('=').count();
    cost.check(bytes * most_ranges + 2 * longest_extendee * fields)
}

/// The start of a statement, up to its body, its options or its end.
struct Head {
    len: usize,
    commas: usize,
    end: Option<u8>,
}

impl Head {
    fn of(text: &[u8]) -> Self {
        let (mut len, mut commas) = (0, 0);
        let comment_len = |rest: &[u8], end: &[u8]| {
            let found = rest.windows(end.len()).position(|it| it == end);
            2 + found.map_or(rest.len(), |at| at + end.len())
        };
        loop {
            len += match &text[len..] {
                [b'/', b'/', rest @ ..] => comment_len(rest, b"\n"),
                [b'/', b'*', rest @ ..] => comment_len(rest, b"*/"),
                [] | [b'{' | b'[' | b';' | b'=', ..] => {
                    let end = text.get(len).copied();
                    return Self { len, commas, end };
                }
                [byte, ..] => {
                    commas += usize::from(*byte == b',');
                    1
                }
            };
        }
    }
}

/// Checks that there is room to decode a `FileDescriptorProto`. Every byte counts that can be the
/// tag of a message or a string in it.
pub(super) fn check_descriptor(bytes: &[u8], cost: &Cost) -> Result<(), String> {
    let is_tag = |byte: u8| byte & 7 == 2 && !byte.is_ascii_lowercase();
    let bytes = bytes.iter().map(|it| if is_tag(*it) { 800 } else { 12 });
    cost.check(bytes.sum())
}

/// Counts what the pool needs for a file.
pub(super) fn count_file(file: &FileDescriptorProto, cost: &Cost) -> Result<(), String> {
    let package = Scope::default().join(file.package());
    let imports = file.dependency.len() + file.public_dependency.len() + file.weak_dependency.len();
    // Each prefix of the package is a name of its own.
    let prefixes = package.parts * (ENTRY_BYTES + package.len);
    cost.keep(FILE_BYTES + 6 * file.encoded_len() + prefixes + imports * ENTRY_BYTES)?;
    package.count(&file.message_type, &file.enum_type, &file.extension, cost)
}

/// Counts what depends on all files of a schema.
pub(super) fn count_links(
    files: &HashMap<String, FileDescriptorProto>,
    cost: &Cost,
) -> Result<(), String> {
    // The pool follows each path of public imports, also to a file that it has seen.
    let mut imports: Vec<_> = files.values().flat_map(|it| &it.dependency).collect();
    while let Some(name) = imports.pop() {
        let Some(file) = files.get(name) else {
            continue;
        };
        let names: usize = file.dependency.iter().map(|it| 16 + it.len() / 8).sum();
        cost.spend((16 + names) * (1 + file.public_dependency.len()))?;
        let public = file.public_dependency.iter();
        imports.extend(public.filter_map(|at| file.dependency.get(usize::try_from(*at).ok()?)));
    }
    // An error about an import quotes the names of files, and one about an extension the name of a
    // message. There can be such an error for each field.
    let (mut fields, mut longest) = (0, 0);
    for (name, file) in files {
        fields += file.extension.len();
        let scope = name.len() + file.package().len();
        longest = longest.max(scope);
        let mut messages: Vec<_> = file.message_type.iter().map(|it| (scope, it)).collect();
        while let Some((scope, message)) = messages.pop() {
            let scope = scope + 1 + message.name().len();
            fields += message.field.len() + message.extension.len();
            longest = longest.max(scope);
            messages.extend(message.nested_type.iter().map(|it| (scope, it)));
        }
    }
    cost.spend(fields * 2 * longest)
}

/// The size of a full name.
#[derive(Clone, Copy, Default)]
struct Scope {
    len: usize,
    parts: usize,
}

impl Scope {
    fn join(self, name: &str) -> Self {
        Self {
            len: self.len + 1 + name.len(),
            parts: self.parts + 1 + name.matches('.').count(),
        }
    }

    /// Counts a definition in this scope. The pool has several copies of its full name and of its
    /// path, and more if the definition has errors.
    fn define(self, name: &str, bytes: usize, cost: &Cost) -> Result<Self, String> {
        let full = self.join(name);
        cost.keep(bytes + 3 * full.len + 24 * full.parts)?;
        cost.spend(bytes + 2 * full.len)?;
        Ok(full)
    }

    fn count(
        self,
        messages: &[DescriptorProto],
        enums: &[EnumDescriptorProto],
        extensions: &[FieldDescriptorProto],
        cost: &Cost,
    ) -> Result<(), String> {
        self.count_fields(extensions, cost)?;
        for declared in enums {
            let options = declared.options.iter();
            let options = options.map(|it| it.uninterpreted_option.len());
            let bytes = FIELD_BYTES + options.sum::<usize>() * FIELD_BYTES;
            let scope = self.define(declared.name(), bytes, cost)?;
            for value in &declared.value {
                scope.define(value.name(), VALUE_BYTES, cost)?;
            }
        }
        for message in messages {
            let options = message.options.iter();
            let options = options.map(|it| it.uninterpreted_option.len());
            let bytes = MESSAGE_BYTES
                + options.sum::<usize>() * FIELD_BYTES
                + message.extension_range.len() * ENTRY_BYTES;
            let scope = self.define(message.name(), bytes, cost)?;
            scope.count_fields(&message.field, cost)?;
            for oneof in &message.oneof_decl {
                scope.define(oneof.name(), VALUE_BYTES, cost)?;
            }
            let nested = &message.nested_type;
            scope.count(nested, &message.enum_type, &message.extension, cost)?;
        }
        Ok(())
    }

    fn count_fields(self, fields: &[FieldDescriptorProto], cost: &Cost) -> Result<(), String> {
        for field in fields {
            let options = field.options.iter();
            let options = options.map(|it| it.uninterpreted_option.len());
            let bytes = FIELD_BYTES * (1 + options.sum::<usize>());
            let scope = self.define(field.name(), bytes, cost)?;
            for name in [&field.type_name, &field.extendee].into_iter().flatten() {
                // The name is looked for in each enclosing scope, and replaced by the full one.
                let full = scope.join(name);
                cost.keep(3 * full.len)?;
                cost.spend(full.parts * full.len / 16)?;
            }
        }
        Ok(())
    }
}
