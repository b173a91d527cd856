//! Collects the node's raw configuration from the file, the environment and the flags. Later
//! sources take precedence.

use std::collections::BTreeMap;

use toml::{Table, Value};

use super::SECTIONS;
use super::error::{ConfigError, ConfigErrors};

/// The environment variables that configure a node, by name. They are passed as an argument,
/// so that tests can choose them.
pub type Env = BTreeMap<String, String>;

/// The prefix of Sluice's variables. Those that also contain `__` override a configuration key.
const PREFIX: &str = "SLUICE_";

/// A configuration value, with the name under which the user set it: a key, a variable or a
/// flag.
#[derive(Clone, Debug)]
pub(crate) struct RawValue {
    pub name: String,
    pub value: Value,
}

/// All unparsed configuration values, by section and key.
#[derive(Debug, Default)]
pub(crate) struct RawConfig {
    pub sections: BTreeMap<String, BTreeMap<String, RawValue>>,
}

impl RawConfig {
    /// Reads the text of a configuration file.
    ///
    /// # Errors
    /// The text is not valid TOML. Nothing else can be checked then.
    pub(crate) fn add_file(
        &mut self,
        text: &str,
        errors: &mut Vec<ConfigError>,
    ) -> Result<(), ConfigErrors> {
        let table: Table = match text.parse() {
            Ok(table) => table,
            Err(error) => {
                let error: toml::de::Error = error;
                return Err(ConfigErrors(vec![syntax_error(text, &error)]));
            }
        };
        for (section, value) in table {
            let Value::Table(keys) = value else {
                let allowed = format!("must be a section: [{section}]");
                errors.push(ConfigError::new(section, allowed));
                continue;
            };
            self.add_section(&section, keys);
        }
        Ok(())
    }

    /// Adds the keys of a section, and those of its subsections that are sections of their own.
    fn add_section(&mut self, section: &str, keys: Table) {
        for (key, value) in keys {
            let name = format!("{section}.{key}");
            match value {
                Value::Table(keys) if is_section(&name) => self.add_section(&name, keys),
                value => self.set(section, &key, name, value),
            }
        }
    }

    /// Reads `SLUICE_<SECTION>__<KEY>`. A section can have two parts:
    /// `SLUICE_HTTP__CORS__ALLOWED_ORIGINS`. Otherwise, a third part names a librdkafka property,
    /// with underscores instead of dots: `SLUICE_KAFKA__PROPERTIES__SECURITY_PROTOCOL`.
    ///
    /// Variables without `__` are ignored, because Kubernetes and the logging settings use this
    /// prefix too. But if a key was probably meant, this is an error.
    pub(crate) fn add_env(&mut self, env: &Env, errors: &mut Vec<ConfigError>) {
        for (name, text) in env {
            let Some(suffix) = name.strip_prefix(PREFIX) else {
                continue;
            };
            let Some((section, rest)) = suffix.split_once("__") else {
                errors.extend(suggest_variable(suffix).map(|suggested| {
                    ConfigError::new(name, format!("is not read: the variable is {suggested}"))
                }));
                continue;
            };
            let section = section.to_ascii_lowercase();
            let value = Value::String(text.clone());
            match rest.split_once("__") {
                None => self.set(&section, &rest.to_ascii_lowercase(), name.clone(), value),
                Some((key, inner)) => {
                    let key = key.to_ascii_lowercase();
                    let inner = inner.to_ascii_lowercase();
                    let subsection = format!("{section}.{key}");
                    if is_section(&subsection) {
                        self.set(&subsection, &inner, name.clone(), value);
                    } else {
                        self.set_property(&section, &key, name, inner.replace('_', "."), value);
                    }
                }
            }
        }
    }

    /// Sets a configuration value, and replaces an earlier one.
    pub(crate) fn set(&mut self, section: &str, key: &str, name: String, value: Value) {
        self.sections
            .entry(section.to_owned())
            .or_default()
            .insert(key.to_owned(), RawValue { name, value });
    }

    fn set_property(&mut self, section: &str, key: &str, name: &str, inner: String, value: Value) {
        let entry = self
            .sections
            .entry(section.to_owned())
            .or_default()
            .entry(key.to_owned())
            .or_insert_with(|| RawValue {
                name: name.to_owned(),
                value: Value::Table(Table::new()),
            });
        if let Value::Table(table) = &mut entry.value {
            table.insert(inner, value);
        }
    }
}

fn is_section(name: &str) -> bool {
    SECTIONS.iter().any(|definition| definition.name == name)
}

/// Returns the intended variable if `suffix` has a single underscore between section and key.
fn suggest_variable(suffix: &str) -> Option<String> {
    SECTIONS.iter().find_map(|definition| {
        let section = definition.name.to_ascii_uppercase();
        let key = suffix.strip_prefix(&section.replace('.', "_"))?;
        let key = key.strip_prefix('_')?;
        let is_key = (definition.keys)()
            .iter()
            .any(|known| known.name.eq_ignore_ascii_case(key));
        is_key.then(|| format!("{PREFIX}{}__{key}", section.replace('.', "__")))
    })
}

/// Reports the position of a TOML syntax error, but not the text there, which may contain a secret.
fn syntax_error(text: &str, error: &toml::de::Error) -> ConfigError {
    let place = error.span().map(|span| {
        let before = text.get(..span.start).unwrap_or(text);
        let line = before.matches('\n').count() + 1;
        let column = before.rsplit('\n').next().map_or(0, |l| l.chars().count()) + 1;
        format!("line {line}, column {column}")
    });
    ConfigError::new(
        place.unwrap_or_else(|| "the file".to_owned()),
        format!("is not valid TOML: {}", error.message()),
    )
}
