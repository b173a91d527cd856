//! Collects the errors in the fields of a request.

use std::fmt::Display;
use std::ops::ControlFlow;

use deserr::{
    DeserializeError, Deserr, ErrorKind, IntoValue, MergeWithError, ValueKind, ValuePointerRef,
};
use serde::Deserialize;
use serde_json::Value;
use utoipa::ToSchema;

/// The most errors in one response. A body can have millions, and the text of an error can be a
/// hundred times as long as what caused it.
pub const MAX_FIELD_ERRORS: usize = 100;

/// An invalid field of a request.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, ToSchema)]
pub struct FieldError {
    /// The field, as a path within the body, or the name of a parameter or header.
    pub field: String,
    // The text continues a sentence that begins with the field.
    /// What is wrong with the field.
    pub message: String,
}

impl FieldError {
    pub fn new(field: impl Into<String>, message: impl Into<String>) -> Self {
        let field = field.into();
        let message = message.into();
        Self { field, message }
    }

    /// Returns the errors of a field whose value is wrong as a whole.
    pub fn of_value(message: impl Into<String>) -> Vec<Self> {
        vec![Self::new("", message)]
    }
}

/// The errors in the fields of a request.
///
/// It is the error type of every `Deserr` in the API. The `try_from` function of a field's type
/// returns either a message, or errors with paths within the field, such as `[2]` or `.orders`.
#[derive(Debug, Default)]
pub struct FieldErrors(pub Vec<FieldError>);

impl FieldErrors {
    /// The message continues a sentence that begins with the field.
    pub fn add(&mut self, field: impl Into<String>, message: impl Into<String>) {
        if self.0.len() <= MAX_FIELD_ERRORS {
            self.0.push(FieldError::new(field, message));
        }
    }

    pub fn parse<T: Deserr<Self>>(&mut self, path: &str, value: Value) -> Option<T> {
        let origin = ValuePointerRef::Origin;
        let parsed = T::deserialize_from_value(value.into_value(), origin.push_key(path));
        parsed.map_err(|errors| self.extend(errors.0)).ok()
    }

    /// Returns the value of a field, or the errors within it.
    ///
    /// # Errors
    /// The collected errors, if there are any.
    pub fn into_field<T>(self, value: T) -> Result<T, Vec<FieldError>> {
        if self.0.is_empty() {
            Ok(value)
        } else {
            Err(self.0)
        }
    }

    /// Returns the value if no field of the request has an error. If there are too many errors, the
    /// last one says so.
    ///
    /// # Errors
    /// The errors of all fields.
    pub fn into_result<T>(mut self, value: Option<T>) -> Result<T, Vec<FieldError>> {
        if let Some(last) = self.0.get_mut(MAX_FIELD_ERRORS) {
            last.field = "request".to_owned();
            last.message = format!("has more errors than the {MAX_FIELD_ERRORS} listed");
        }
        match value {
            Some(value) if self.0.is_empty() => Ok(value),
            _ => Err(self.0),
        }
    }
}

impl Extend<FieldError> for FieldErrors {
    fn extend<I: IntoIterator<Item = FieldError>>(&mut self, errors: I) {
        for error in errors {
            self.add(error.field, error.message);
        }
    }
}

impl DeserializeError for FieldErrors {
    fn error<V: IntoValue>(
        errors: Option<Self>,
        error: ErrorKind<V>,
        at: ValuePointerRef,
    ) -> ControlFlow<Self, Self> {
        let message = match error {
            ErrorKind::MissingField { field } => {
                return Self::merge(errors, "is required".to_owned(), at.push_key(field));
            }
            ErrorKind::IncorrectValueKind { actual, accepted } => {
                let given = <Value as Deserr<Self>>::deserialize_from_value(actual, at);
                let expected = match accepted {
                    [ValueKind::Boolean] => "true or false",
                    [ValueKind::String] => "a string",
                    _ => "of another type",
                };
                must_be(expected, &given.unwrap_or_default())
            }
            _ => "is not valid".to_owned(),
        };
        Self::merge(errors, message, at)
    }
}

impl MergeWithError<Self> for FieldErrors {
    /// Keeps more than can be reported, because the fields are not yet in the order of the
    /// response.
    fn merge(errors: Option<Self>, more: Self, _: ValuePointerRef) -> ControlFlow<Self, Self> {
        let mut errors = errors.unwrap_or_default();
        errors.0.extend(more.0);
        ControlFlow::Continue(errors)
    }
}

impl MergeWithError<String> for FieldErrors {
    fn merge(
        errors: Option<Self>,
        message: String,
        at: ValuePointerRef,
    ) -> ControlFlow<Self, Self> {
        Self::merge(errors, FieldError::of_value(message), at)
    }
}

impl MergeWithError<Vec<FieldError>> for FieldErrors {
    fn merge(
        errors: Option<Self>,
        mut within: Vec<FieldError>,
        at: ValuePointerRef,
    ) -> ControlFlow<Self, Self> {
        let path = path(&at);
        for error in &mut within {
            error.field.insert_str(0, &path);
        }
        Self::merge(errors, Self(within), at)
    }
}

fn path(at: &ValuePointerRef) -> String {
    match at {
        ValuePointerRef::Origin => String::new(),
        ValuePointerRef::Key { key, prev } if prev.is_origin() => (*key).to_owned(),
        ValuePointerRef::Key { key, prev } => format!("{}.{key}", path(prev)),
        ValuePointerRef::Index { index, prev } => format!("{}[{index}]", path(prev)),
    }
}

/// Parses the value of one field, such as a flag of the command line.
///
/// # Errors
/// What is wrong with the value, in the words of the API.
pub fn parse_field<T: Deserr<FieldErrors>>(value: Value) -> Result<T, String> {
    deserr::deserialize(value).map_err(|errors: FieldErrors| {
        let messages = errors.0.into_iter().map(|error| error.message);
        Vec::from_iter(messages).join("; ")
    })
}

/// Returns the message for a value that is not what is expected.
pub fn must_be(expected: impl Display, given: &Value) -> String {
    format!("must be {expected}, not {}", display_value(given))
}

/// Formats a value for an error message. A long value is replaced by its type.
fn display_value(value: &Value) -> String {
    match value {
        Value::Null | Value::Bool(_) | Value::Number(_) => value.to_string(),
        Value::String(text) if text.chars().count() <= 64 => {
            Value::from(sluice_types::hide_url_credentials(text)).to_string()
        }
        Value::String(_) | Value::Array(_) | Value::Object(_) => json_type(value).to_owned(),
    }
}

pub fn json_type(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "a boolean",
        Value::Number(_) => "a number",
        Value::String(_) => "a string",
        Value::Array(_) => "an array",
        Value::Object(_) => "an object",
    }
}
