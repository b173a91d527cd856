//! Checks that a name stands for one type in the node and all other crates of the workspace.

use std::collections::BTreeMap;
use std::fs;

use crate::source::{rust_files, workspace_dir};

/// The names that several types have, and why.
const SHARED_NAMES: [(&str, &str); 5] = [
    ("Args", "clap: the arguments of one command, in its module"),
    ("Config", "the configuration of one crate"),
    ("Error", "the errors of one crate or module"),
    ("Metrics", "the metrics of one crate or test"),
    (
        "Options",
        "what a caller can change about one component or program",
    ),
];

#[test]
fn a_name_stands_for_one_type() {
    let mut definitions: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for file in rust_files() {
        let text = fs::read_to_string(&file).unwrap();
        let file = file.strip_prefix(workspace_dir()).unwrap().display();
        for (number, line) in (1..).zip(text.lines()) {
            if let Some(name) = defined_type(line) {
                let places = definitions.entry(name.to_owned()).or_default();
                places.push(format!("{file}:{number}"));
            }
        }
    }
    definitions.retain(|_, places| places.len() > 1);
    for (name, _) in SHARED_NAMES {
        let shared = definitions.remove(name);
        assert!(
            shared.is_some(),
            "{name} is not a shared name any more: remove it from the list"
        );
    }
    assert!(
        definitions.is_empty(),
        "rename these types, or use one definition: {definitions:#?}"
    );
}

/// Returns the name of the type that a line defines. Associated types are indented, and do not
/// count.
fn defined_type(line: &str) -> Option<&str> {
    let code = line.trim_start();
    let code = match code.strip_prefix("pub") {
        // A visibility such as `pub(in crate::api)` contains a space.
        Some(code) if code.starts_with('(') => code.split_once(") ")?.1,
        Some(code) => code.split_once(' ')?.1,
        None => code,
    };
    let (keyword, code) = code.split_once(' ')?;
    let defines = match keyword {
        "struct" | "enum" | "trait" | "union" => true,
        "type" => !line.starts_with(' '),
        _ => false,
    };
    let is_end = |letter: char| !letter.is_alphanumeric() && letter != '_';
    let name = code.split(is_end).next()?;
    (defines && !name.is_empty()).then_some(name)
}

#[test]
fn every_kind_of_type_is_seen() {
    assert_eq!(defined_type("pub(crate) struct A<T>(T);"), Some("A"));
    assert_eq!(defined_type("pub(in crate::api) struct F(u8);"), Some("F"));
    assert_eq!(defined_type("    enum B {"), Some("B"));
    assert_eq!(defined_type("type C = u8;"), Some("C"));
    assert_eq!(defined_type("    type Error = D;"), None);
    assert_eq!(defined_type("struct_of(e);"), None);
}
