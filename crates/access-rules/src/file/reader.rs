//! Reads the keys of a TOML table in the access file, and collects all mistakes.

use std::cell::RefCell;
use std::fmt::Display;
use std::str::FromStr;

use sluice_types::hide_url_credentials;
use toml::{Table, Value};

use super::Mistake;

/// The keys whose wrong values are never shown. Somebody may have written a password there, which
/// does not look like an API key.
const SECRET_KEYS: [&str; 3] = ["keys", "signature", "secret_file"];

/// The mistakes found so far in an access file. All readers of a file share it.
#[derive(Debug, Default)]
pub(super) struct MistakeLog(RefCell<Vec<Mistake>>);

impl MistakeLog {
    /// Records a mistake about a key of the access file.
    pub(super) fn add(&self, key: impl AsRef<str>, message: impl AsRef<str>) {
        let mistake = Mistake::new(key.as_ref(), message.as_ref());
        self.0.borrow_mut().push(mistake);
    }

    /// Returns all mistakes that were found in the access file.
    pub(super) fn into_mistakes(self) -> Vec<Mistake> {
        self.0.into_inner()
    }
}

/// A reader of one TOML table of the access file. Each key that is read is removed, so that the
/// remaining ones are unknown.
pub(super) struct TableReader<'a> {
    path: String,
    table: Table,
    known_keys: Vec<&'static str>,
    log: &'a MistakeLog,
}

impl<'a> TableReader<'a> {
    /// Creates a reader for a table of the access file. `path` is where the table is in the file,
    /// empty for the file itself.
    pub(super) fn new(path: String, table: Table, log: &'a MistakeLog) -> Self {
        Self {
            path,
            table,
            known_keys: Vec::new(),
            log,
        }
    }

    /// Returns the full name of a key: `role.billing.read`.
    fn full_key(&self, key: &str) -> String {
        if self.path.is_empty() {
            key.to_owned()
        } else {
            format!("{}.{key}", self.path)
        }
    }

    /// Reports a mistake about a key of this table.
    pub(super) fn report(&self, key: &str, message: impl AsRef<str>) {
        self.log.add(self.full_key(key), message);
    }

    /// Reports a mistake about this table as a whole.
    pub(super) fn report_table(&self, message: impl AsRef<str>) {
        self.log.add(&self.path, message);
    }

    fn take(&mut self, key: &'static str) -> Option<Value> {
        self.known_keys.push(key);
        self.table.remove(key)
    }

    /// Returns whether the table has a key that was not read yet.
    pub(super) fn has(&self, key: &str) -> bool {
        self.table.contains_key(key)
    }

    /// Reads the value of a key in this table. `allowed` completes the sentence "must be …".
    pub(super) fn value<T>(
        &mut self,
        key: &'static str,
        allowed: &str,
        parse: impl FnOnce(&Value) -> Option<T>,
    ) -> Option<T> {
        let value = self.take(key)?;
        let parsed = parse(&value);
        if parsed.is_none() {
            self.report(key, format!("must be {allowed}{}", not_value(key, &value)));
        }
        parsed
    }

    /// Reads the text of a key in this table, and parses it. The error of the parser completes the
    /// sentence "must be …".
    pub(super) fn text<T: FromStr<Err: Display>>(&mut self, key: &'static str) -> Option<T> {
        let value = self.take(key)?;
        self.parse_text(key, &value)
    }

    /// Reads and parses the text of a key like [`text`](Self::text), but reports a missing key.
    /// `example` is a valid value.
    pub(super) fn required_text<T: FromStr<Err: Display>>(
        &mut self,
        key: &'static str,
        example: &str,
    ) -> Option<T> {
        if !self.has(key) {
            self.report(
                key,
                format!("is missing, for example {key} = \"{example}\""),
            );
        }
        self.text(key)
    }

    /// Reads a list of texts and parses each of them.
    pub(super) fn list<T: FromStr<Err: Display>>(&mut self, key: &'static str) -> Vec<T> {
        match self.take(key) {
            None => Vec::new(),
            Some(Value::Array(values)) => {
                let parsed = values.iter().map(|value| self.parse_text(key, value));
                parsed.flatten().collect()
            }
            Some(value) => {
                let end = not_value(key, &value);
                self.report(key, format!("must be a list, such as [\"…\"]{end}"));
                Vec::new()
            }
        }
    }

    /// Reads one text, or a list with at least one.
    pub(super) fn texts<T: FromStr<Err: Display>>(&mut self, key: &'static str) -> Option<Vec<T>> {
        let value = self.take(key)?;
        Some(self.parse_texts(key, &value))
    }

    /// Reads keys of the form `key.NAME`, each like [`texts`](Self::texts).
    pub(super) fn texts_by_name<N: FromStr<Err: Display>, T: FromStr<Err: Display>>(
        &mut self,
        key: &'static str,
    ) -> Vec<(N, Vec<T>)> {
        let allowed = format!("written with a name, such as {key}.\"…\" = \"…\"");
        let table = self.value(key, &allowed, |value| value.as_table().cloned());
        let named = table.into_iter().flatten().filter_map(|(name, value)| {
            let texts = self.parse_texts(&format!("{key}.{name}"), &value);
            Some((self.parse_text(key, &name.into())?, texts))
        });
        named.collect()
    }

    fn parse_texts<T: FromStr<Err: Display>>(&self, key: &str, value: &Value) -> Vec<T> {
        let values = match value {
            Value::Array(values) if !values.is_empty() => values,
            other => std::slice::from_ref(other),
        };
        let parsed = values.iter().map(|value| self.parse_text(key, value));
        parsed.flatten().collect()
    }

    /// Reads the tables of a key that is written as `[[….key]]`.
    pub(super) fn tables(&mut self, key: &'static str) -> Vec<TableReader<'a>> {
        let path = self.full_key(key);
        let tables = self.value(key, &format!("written as [[{path}]]"), |value| {
            let tables = value.as_array()?.iter();
            tables
                .map(|table| table.as_table().cloned())
                .collect::<Option<Vec<_>>>()
        });
        let tables = tables.into_iter().flatten();
        tables
            .map(|table| Self::new(path.clone(), table, self.log))
            .collect()
    }

    fn parse_text<T: FromStr<Err: Display>>(&self, key: &str, value: &Value) -> Option<T> {
        let end = || not_value(key, value);
        let Value::String(text) = value else {
            self.report(key, format!("must have texts in quotes{}", end()));
            return None;
        };
        let parsed = text.parse();
        let report = |error: &T::Err| self.report(key, format!("must be {error}{}", end()));
        parsed.inspect_err(report).ok()
    }

    /// Reads the subtables of a key: `[role.billing]` and `[role.orders]` for the key `role`. Those
    /// with an invalid name are reported and left out.
    pub(super) fn named_tables<T: FromStr<Err: Display>>(
        &mut self,
        key: &'static str,
    ) -> Vec<(T, TableReader<'a>)> {
        let Some(value) = self.take(key) else {
            return Vec::new();
        };
        let Value::Table(tables) = value else {
            self.report(key, format!("must be written as sections: [{key}.NAME]"));
            return Vec::new();
        };
        let mut named = Vec::new();
        for (name, value) in tables {
            let path = self.full_key(&format!("{key}.{name}"));
            match (name.parse(), value) {
                (Ok(parsed), Value::Table(table)) => {
                    named.push((parsed, Self::new(path, table, self.log)));
                }
                (Err(error), _) => self.log.add(path, format!("the name {error}")),
                (_, _) => self
                    .log
                    .add(path, format!("must be a section: [{key}.{name}]")),
            }
        }
        named
    }

    /// Reports all keys that were not read.
    pub(super) fn finish(self) {
        for key in self.table.keys() {
            let known = self.known_keys.join(", ");
            self.report(key, format!("is not a key here. The keys are {known}"));
        }
    }
}

/// Returns the end of a message about a wrong value.
fn not_value(key: &str, value: &Value) -> String {
    if SECRET_KEYS.contains(&key) {
        String::new()
    } else {
        format!(", not {}", hide_url_credentials(&value.to_string()))
    }
}
