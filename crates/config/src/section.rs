//! Declares sections, parses their keys and collects all errors.

use std::collections::BTreeMap;
use std::path::Path;

use sluice_types::hide_url_credentials;

use crate::error::ConfigError;
use crate::key::{KeyDefault, Kind};
use crate::raw::{Env, RawConfig, RawValue};

/// Declares a section as a struct. Each field is a key, and its value is a [`Key`](crate::key::Key).
/// The doc comments are the descriptions that users read, in Markdown.
///
/// The struct gets `SECTION`, from which the documentation is generated, and the parser `read`.
macro_rules! section {
    (
        $(#[doc = $description:literal])*
        [$name:literal]
        $visibility:vis struct $section:ident {
            $($(#[doc = $doc:literal])+ $field_visibility:vis $field:ident: $type:ty = $key:expr,)+
        }
    ) => {
        $(#[doc = $description])*
        #[derive(Clone, Debug)]
        $visibility struct $section {
            $($(#[doc = $doc])+ $field_visibility $field: $type,)+
        }

        impl $section {
            pub(crate) const SECTION: $crate::section::SectionDefinition =
                $crate::section::SectionDefinition {
                    name: $name,
                    description: concat!($($description),*).trim_ascii_start(),
                    keys: || vec![$({
                        let key: $crate::key::Key<$type> = $key;
                        $crate::section::KeyDefinition {
                            name: stringify!($field),
                            default: key.default,
                            allowed: key.allowed,
                            description: concat!($($doc),+).trim_ascii_start(),
                        }
                    }),+],
                };

            pub(crate) fn read(section: &mut $crate::section::SectionParser<'_>) -> Self {
                Self {
                    $($field: {
                        let key: $crate::key::Key<$type> = $key;
                        (key.read)(section, stringify!($field))
                    },)+
                }
            }
        }
    };
}
pub(crate) use section;

#[derive(Clone, Copy)]
pub(crate) struct SectionDefinition {
    pub name: &'static str,
    /// The description, which may be empty.
    pub description: &'static str,
    pub keys: fn() -> Vec<KeyDefinition>,
}

pub(crate) struct KeyDefinition {
    pub name: &'static str,
    pub default: KeyDefault,
    pub allowed: String,
    pub description: &'static str,
}

impl SectionDefinition {
    pub(crate) fn key(&self, name: &str) -> KeyDefinition {
        let key = (self.keys)().into_iter().find(|key| key.name == name);
        key.expect("the section declares the key")
    }
}

/// A parser that takes the sections out of the raw configuration, so that the remaining ones are
/// unknown.
pub(crate) struct Parser<'a> {
    pub raw: RawConfig,
    pub env: &'a Env,
    pub errors: Vec<ConfigError>,
}

impl Parser<'_> {
    /// Runs the parser of a section, then reports its unknown keys.
    pub(crate) fn parse<T>(
        &mut self,
        definition: SectionDefinition,
        parse: impl FnOnce(&mut SectionParser<'_>) -> T,
    ) -> T {
        let name = definition.name;
        let mut section = SectionParser {
            name,
            known: (definition.keys)().iter().map(|key| key.name).collect(),
            entries: self.raw.sections.remove(name).unwrap_or_default(),
            env: self.env,
            errors: &mut self.errors,
        };
        let parsed = parse(&mut section);
        for (key, entry) in section.entries {
            if !section.known.contains(&key.as_str()) {
                let allowed = format!("is not a key; [{name}] has {}", section.known.join(", "));
                section.errors.push(ConfigError::new(entry.name, allowed));
            }
        }
        parsed
    }
}

pub(crate) struct SectionParser<'a> {
    name: &'static str,
    known: Vec<&'static str>,
    entries: BTreeMap<String, RawValue>,
    pub env: &'a Env,
    errors: &'a mut Vec<ConfigError>,
}

impl SectionParser<'_> {
    pub(crate) fn entry(&self, key: &str) -> Option<&RawValue> {
        debug_assert!(self.known.contains(&key), "{key} is not declared");
        self.entries.get(key)
    }

    /// Also true for an invalid value, so that it is not reported as missing, too.
    pub(crate) fn has(&self, key: &str) -> bool {
        self.entry(key).is_some()
    }

    /// Returns whether any known key is set.
    pub(crate) fn is_used(&self) -> bool {
        self.known.iter().any(|key| self.has(key))
    }

    pub(crate) fn fall_back_to_variable(&mut self, key: &str, variable: &str) {
        if let Some(text) = self.env.get(variable) {
            self.entries.entry(key.to_owned()).or_insert(RawValue {
                name: variable.to_owned(),
                value: text.as_str().into(),
            });
        }
    }

    /// Returns `None` if the key is not set or invalid.
    pub(crate) fn get<T>(&mut self, key: &'static str, kind: &Kind<T>) -> Option<T> {
        let entry = self.entries.get(key)?;
        let parsed = (kind.parse)(&entry.value);
        if parsed.is_none() {
            self.errors.push(ConfigError {
                key: entry.name.clone(),
                value: (!kind.is_secret).then(|| hide_url_credentials(&entry.value.to_string())),
                allowed: format!("must be {}", kind.allowed),
            });
        }
        parsed
    }

    pub(crate) fn add_error(&mut self, key: &str, allowed: impl Into<String>) {
        self.push_error(ConfigError::new(format!("{}.{key}", self.name), allowed));
    }

    pub(crate) fn add_file_error(&mut self, key: &str, path: &Path, reason: String) {
        self.add_error(key, format!("{} {reason}", path.display()));
    }

    /// Adds an error that already names its source.
    pub(crate) fn push_error(&mut self, error: ConfigError) {
        self.errors.push(error);
    }
}
