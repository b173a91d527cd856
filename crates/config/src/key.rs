//! Builds the declaration of a key: a [`Kind`] of value becomes a [`Key`] when it gets a default.

use toml::Value;

use crate::raw::Env;
use crate::section::SectionParser;

/// A set of allowed values, with its parser and its description.
pub(crate) struct Kind<T> {
    /// The end of the sentence "the value must be …".
    pub allowed: String,
    pub parse: Parse<T>,
    /// Whether an error leaves the value out.
    pub is_secret: bool,
    /// Whether `allowed` is followed by the default or the example of the key.
    has_example: bool,
}

/// The declaration of a key, without its name and description.
pub(crate) struct Key<T> {
    pub default: KeyDefault,
    pub allowed: String,
    pub read: Read<T>,
}

type Parse<T> = Box<dyn Fn(&Value) -> Option<T>>;

/// A function that reads the key with the given name. It reports an invalid value and returns the
/// default instead, so that parsing continues.
type Read<T> = Box<dyn FnOnce(&mut SectionParser<'_>, &'static str) -> T>;

/// What the documentation shows for a key that is not set.
#[derive(Debug, PartialEq)]
pub(crate) enum KeyDefault {
    Literal(Value),
    /// A value that depends on more than this key: its description, and an example.
    Computed(&'static str, Value),
    /// No value. Holds an example.
    Unset(Value),
    /// No value, because another key can be set instead.
    Alternative,
    /// The key is a subsection, whose keys are defined elsewhere.
    Subsection,
}

impl<T: 'static> Kind<T> {
    pub(crate) fn new(
        allowed: impl Into<String>,
        parse: impl Fn(&Value) -> Option<T> + 'static,
    ) -> Self {
        Self {
            allowed: allowed.into(),
            parse: Box::new(parse),
            is_secret: false,
            has_example: false,
        }
    }

    pub(crate) fn filter(mut self, is_allowed: fn(&T) -> bool) -> Self {
        let parse = self.parse;
        self.parse = Box::new(move |value| parse(value).filter(is_allowed));
        self
    }

    pub(crate) fn secret(mut self) -> Self {
        self.is_secret = true;
        self
    }

    pub(crate) fn with_example(mut self) -> Self {
        self.has_example = true;
        self
    }

    pub(crate) fn without_example(mut self) -> Self {
        self.has_example = false;
        self
    }

    /// Ends the allowed values with this example instead of the key's own.
    pub(crate) fn such_as(mut self, example: impl Into<Value>) -> Self {
        self.allowed += &format!(", such as {}", example.into());
        self.without_example()
    }

    /// Takes the default as it would be written in the file.
    pub(crate) fn default(self, default: impl Into<Value>) -> Key<T> {
        let default = default.into();
        let parsed = (self.parse)(&default).expect("the tests parse all defaults");
        let key = self.key(KeyDefault::Literal(default));
        key.map(|given, _| given.unwrap_or(parsed))
    }

    pub(crate) fn default_empty(self) -> Key<T> {
        self.default(Value::Array(Vec::new()))
    }

    pub(crate) fn optional(self, example: impl Into<Value>) -> Key<Option<T>> {
        self.key(KeyDefault::Unset(example.into()))
    }

    /// `default` describes what applies if the key is not set.
    pub(crate) fn computed(
        self,
        default: &'static str,
        example: impl Into<Value>,
    ) -> Key<Option<T>> {
        self.key(KeyDefault::Computed(default, example.into()))
    }

    pub(crate) fn alternative(self) -> Key<Option<T>> {
        self.key(KeyDefault::Alternative)
    }

    fn key(self, default: KeyDefault) -> Key<Option<T>> {
        use KeyDefault::{Computed, Literal, Unset};
        let kind = match &default {
            Literal(example) | Computed(_, example) | Unset(example) if self.has_example => {
                self.such_as(example.clone())
            }
            _ => self,
        };
        Key {
            default,
            allowed: kind.allowed.clone(),
            read: Box::new(move |section, name| section.get(name, &kind)),
        }
    }
}

impl<T: 'static> Key<T> {
    pub(crate) fn map<U>(self, convert: impl FnOnce(T, &Env) -> U + 'static) -> Key<U> {
        let read = self.read;
        Key {
            default: self.default,
            allowed: self.allowed,
            read: Box::new(|section, name| convert(read(section, name), section.env)),
        }
    }
}

impl<T: 'static> Key<Option<Vec<T>>> {
    pub(crate) fn or_empty(self) -> Key<Vec<T>> {
        self.map(|given, _| given.unwrap_or_default())
    }
}
