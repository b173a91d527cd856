//! Renames the fields that the library refuses, although `protoc` accepts them: those whose names
//! differ only in case and underscores, such as `id` and `_id`. Clients never see the new names.

use std::collections::{HashMap, HashSet};

use prost_reflect::prost_types::{DescriptorProto, FieldDescriptorProto};

/// No name in a schema has it.
const MARK: char = '\0';

pub(super) fn make_distinct(message: &mut DescriptorProto) {
    let mut uses: HashMap<String, usize> = HashMap::new();
    for field in &message.field {
        *uses.entry(json_name(field)).or_default() += 1;
    }
    let mut seen = HashSet::new();
    for (at, field) in message.field.iter_mut().enumerate() {
        // In proto2, `a_b` and `aB` may have the same JSON name. One of them would be lost.
        if uses.get(&json_name(field)) > Some(&1) {
            field.json_name = field.name.clone();
        }
        if !seen.insert(field.name().replace('_', "").to_ascii_lowercase()) {
            field.json_name = Some(json_name(field));
            field.name = Some(format!("{}{MARK}{at}{MARK}", field.name()));
        }
        // The hidden oneof of `optional id` is named `_id`.
        let oneof = field.oneof_index.filter(|_| field.proto3_optional());
        let oneof = oneof.and_then(|at| message.oneof_decl.get_mut(usize::try_from(at).ok()?));
        if let Some(oneof) = oneof {
            oneof.name = Some(format!("{MARK}{at}"));
        }
    }
}

/// Returns the name that a field has in its schema.
pub(super) fn original(name: &str) -> &str {
    let renamed = name.strip_suffix(MARK).and_then(|it| it.split_once(MARK));
    renamed.map_or(name, |(original, _)| original)
}

fn json_name(field: &FieldDescriptorProto) -> String {
    field.json_name.clone().unwrap_or_else(|| {
        let mut words = field.name().split('_');
        let mut name = words.next().unwrap_or_default().to_owned();
        for mut letters in words.map(str::chars) {
            name.extend(letters.next().map(|it| it.to_ascii_uppercase()));
            name.push_str(letters.as_str());
        }
        name
    })
}
