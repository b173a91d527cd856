//! Generates the parts of docs/reference/configuration.md that stand between markers. After a change,
//! run `make reference`.

use std::fmt::Write as _;

use expect_test::expect_file;

use super::*;
use crate::kafka::{RESERVED_CONSUMER_PROPERTIES, RESERVED_PRODUCER_PROPERTIES};
use crate::key::KeyDefault;
use crate::section::KeyDefinition;

const PAGE: &str = include_str!("../../../../docs/reference/configuration.md");

/// Returns the page with the parts between its markers generated again.
fn page() -> String {
    let mut page = PAGE.to_owned();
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
    if definition.name == "admin.tls" {
        // Its keys are those of `[http.tls]`.
        return made.trim_end().to_owned() + "\n";
    }
    made.push_str("| key | default | meaning |\n|---|---|---|\n");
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
    let description = key.description;
    for cell in [name.as_str(), default.as_str(), description] {
        assert!(!cell.contains(['|', '\n']), "{cell} breaks the table");
    }
    format!("| {name} | {default} | {description} |\n")
}

/// Lists the librdkafka properties that Sluice sets itself.
fn reserved_properties() -> String {
    let reserved = [RESERVED_CONSUMER_PROPERTIES, RESERVED_PRODUCER_PROPERTIES].concat();
    let mut names: Vec<_> = reserved.iter().map(|(name, _)| *name).collect();
    names.sort_unstable();
    names.dedup();
    format!("`{}`.\n", names.join("`, `"))
}

#[test]
fn the_docs_page_is_up_to_date() {
    expect_file!["../../../../docs/reference/configuration.md"].assert_eq(&page());
}

#[test]
fn the_reference_file_equals_the_defaults() {
    let by_code = parse("", &[KAFKA]).unwrap();
    let by_file = parse(&reference::file_text(), &[KAFKA]).unwrap();
    assert_eq!(format!("{by_file:#?}"), format!("{by_code:#?}"));
}

/// All example values are valid, and all keys of the file are known.
#[test]
fn every_example_is_accepted() {
    let is_example = |comment: &&str| {
        let pair = comment.split_once(" = ");
        pair.is_some_and(|(key, value)| !key.contains(' ') && !value.contains('…'))
    };
    let file = reference::file_text();
    let lines: Vec<_> = file
        .lines()
        .map(|line| line.strip_prefix("# ").filter(is_example).unwrap_or(line))
        .collect();
    let errors = parse_errors(&lines.join("\n"), &[KAFKA]);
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
