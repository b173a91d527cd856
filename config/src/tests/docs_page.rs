//! Keeps docs/reference/configuration.md up to date: its example file and its tables are generated from the
//! code, between markers. After a change of the code, run `make reference`.

use std::fmt::Write as _;

use expect_test::expect_file;

use super::*;
use crate::kafka::{RESERVED_CONSUMER_PROPERTIES, RESERVED_PRODUCER_PROPERTIES};
use crate::key::KeyDefault;
use crate::section::KeyDefinition;

const PAGE: &str = include_str!("../../../docs/reference/configuration.md");

/// Returns the page with the parts between its markers generated again.
fn page() -> String {
    let mut page = PAGE.to_owned();
    replace(
        &mut page,
        "file",
        &format!("```toml\n{}```\n", reference::file_text(false)),
    );
    for definition in SECTIONS {
        replace(&mut page, definition.name, &section(&definition));
    }
    replace(&mut page, "owned", &reserved_properties());
    page
}

/// Replaces the text between the markers with this name.
fn replace(page: &mut String, name: &str, made: &str) {
    let begin = format!("<!-- from the code: {name} -->\n");
    let start = page.find(&begin).map(|at| at + begin.len());
    let start = start.unwrap_or_else(|| panic!("the page has no marker for {name}"));
    let length = page[start..].find("<!-- end -->");
    let length = length.unwrap_or_else(|| panic!("the part {name} has no end marker"));
    page.replace_range(start..start + length, made);
}

fn section(definition: &SectionDefinition) -> String {
    let mut made = format!("## `[{}]`\n\n", definition.name);
    if !definition.description.is_empty() {
        writeln!(made, "{}\n", definition.description).unwrap();
    }
    made.push_str("| key | default | allowed | |\n|---|---|---|---|\n");
    for key in &(definition.keys)() {
        made.push_str(&row(definition, key));
    }
    made
}

fn row(definition: &SectionDefinition, key: &KeyDefinition) -> String {
    let default = match &key.default {
        KeyDefault::Literal(value) => format!("`{value}`"),
        KeyDefault::Computed(description, _) => (*description).to_owned(),
        KeyDefault::Unset(_) | KeyDefault::Alternative | KeyDefault::Subsection => String::new(),
    };
    let name = match key.default {
        KeyDefault::Subsection => format!("`[{}.{}]`", definition.name, key.name),
        _ => format!("`{}`", key.name),
    };
    let (allowed, description) = (key.allowed.as_str(), key.description);
    for cell in [&name, &default, allowed, description] {
        assert!(!cell.contains(['|', '\n']), "{cell} breaks the table");
    }
    format!("| {name} | {default} | {allowed} | {description} |\n")
}

/// Lists the librdkafka properties that Sluice sets itself.
fn reserved_properties() -> String {
    let mut made = String::from("| property | of | |\n|---|---|---|\n");
    for (whose, reserved) in [
        ("sessions", RESERVED_CONSUMER_PROPERTIES),
        ("producers", RESERVED_PRODUCER_PROPERTIES),
    ] {
        for (name, reason) in reserved {
            writeln!(made, "| `{name}` | {whose} | {reason} |").unwrap();
        }
    }
    made
}

#[test]
fn the_docs_page_is_up_to_date() {
    expect_file!["../../../docs/reference/configuration.md"].assert_eq(&page());
}

#[test]
fn the_reference_file_equals_the_defaults() {
    let by_code = parse("", &[KAFKA]).unwrap();
    for is_explained in [false, true] {
        let by_file = parse(&reference::file_text(is_explained), &[KAFKA]).unwrap();
        assert_eq!(format!("{by_file:#?}"), format!("{by_code:#?}"));
    }
}

/// All example values are valid, and all keys of the file are known.
#[test]
fn every_example_is_accepted() {
    let uncommented = reference::file_text(false).replace("# ", "");
    let errors = parse_errors(&uncommented, &[KAFKA]);
    // The example files do not exist, so the values that they would contain are missing.
    let is_expected = |line: &str| {
        let misses = [
            "cluster.secret: is missing",
            "schema_registry.password: is missing",
        ];
        line.contains("cannot be read") || misses.iter().any(|missed| line.starts_with(missed))
    };
    assert!(errors.lines().all(is_expected), "{errors}");
}

#[test]
fn alternative_keys_are_accepted_too() {
    for definition in SECTIONS {
        let keys = (definition.keys)().into_iter();
        for key in keys.filter(|key| key.default == KeyDefault::Alternative) {
            let file = format!("[{}]\n{} = 'x'", definition.name, key.name);
            let errors = parse(&file, &[KAFKA])
                .err()
                .map(|errors| errors.to_string());
            let errors = errors.unwrap_or_default();
            assert!(!errors.contains("is not a key"), "{errors}");
        }
    }
}
