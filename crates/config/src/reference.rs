//! Generates a configuration file with every key.

use std::iter;

use super::SECTIONS;
use super::key::KeyDefault;
use super::section::KeyDefinition;

/// The maximum length of a comment line, in characters.
const MAX_LINE_CHARS: usize = 96;

/// Returns the file with each key at its default, after its description and the allowed values. A
/// key without a fixed default is commented out and has an example value.
pub(crate) fn file_text() -> String {
    let sections = SECTIONS.iter().map(|definition| {
        let keys = (definition.keys)().into_iter();
        let keys = keys.flat_map(|key| key_lines(definition.name, &key));
        let description = comment(definition.description).into_iter();
        let name = iter::once(format!("[{}]", definition.name));
        let lines = description.chain(name).chain(keys);
        lines.map(|line| line + "\n").collect::<String>()
    });
    sections.collect::<Vec<_>>().join("\n")
}

fn key_lines(section: &str, key: &KeyDefinition) -> Vec<String> {
    let mut lines = vec![String::new()];
    lines.extend(comment(key.description));
    lines.extend(comment(&format!("Allowed: {}.", key.allowed)));
    if let KeyDefault::Computed(default, _) = key.default {
        lines.extend(comment(&format!("Default: {default}.")));
    }
    lines.push(match &key.default {
        KeyDefault::Literal(value) => format!("{} = {value}", key.name),
        KeyDefault::Unset(example) | KeyDefault::Computed(_, example) => {
            format!("# {} = {example}", key.name)
        }
        KeyDefault::Alternative => format!("# {} = \"…\"", key.name),
        KeyDefault::Subsection => format!("[{section}.{}]", key.name),
    });
    lines
}

/// Breaks the text into comment lines.
fn comment(text: &str) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.chars().count() + 1 + word.chars().count() <= MAX_LINE_CHARS => {
                line.push(' ');
                line.push_str(word);
            }
            _ => lines.push(format!("# {word}")),
        }
    }
    lines
}
