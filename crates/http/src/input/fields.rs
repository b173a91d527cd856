//! Parses a body or a query into the struct that declares it.
//!
//! ```text
//! #[derive(Deserr, ToSchema)]
//! #[deserr(error = FieldErrors)]
//! struct ConsumeRequest {
//!     /// The most records in the response: {min} to {max}, by default {default}.
//!     #[schema(default = 500)]
//!     max_records: Integer<1, 10_000>,
//!     after: Option<Text<100>>,
//! }
//! ```
//! The struct is both the parser and the schema. Limits stand in the types of its fields
//! ([`sluice_api_types::fields`]). A field that is absent gets the default of its schema, so do not use
//! `#[deserr(default)]`. A `null` counts as absent, because typed clients send it for fields that
//! are not set. Unknown fields are refused. Errors are reported in the order of the fields.

use std::any::TypeId;
use std::cell::RefCell;
use std::collections::HashMap;
use std::marker::PhantomData;
use std::mem;
use std::rc::Rc;

use deserr::Deserr;
use serde_json::{Map, Value, json};
use sluice_api_types::errors::{FieldErrors, MAX_FIELD_ERRORS, json_type};
use sluice_api_types::filter::{FILTER_NAMES, add_parameter, check_size};
use sluice_types::Filter;
use utoipa::ToSchema;

use super::repeated::REPEATED;
use crate::openapi::Schemas;
use sluice_calls::problem::{FieldError, Problem};

/// A struct that declares a body or a query.
pub trait RequestType: Deserr<FieldErrors> + ToSchema + 'static {}

impl<T: Deserr<FieldErrors> + ToSchema + 'static> RequestType for T {}

pub(crate) struct DeclaredField {
    pub(crate) name: String,
    /// `None` if the field is required.
    pub(crate) if_absent: Option<Value>,
}

/// Returns the fields of a struct, in their order.
pub(crate) fn declared_fields<T: RequestType>() -> Rc<[DeclaredField]> {
    thread_local! {
        static KNOWN: RefCell<HashMap<TypeId, Rc<[DeclaredField]>>> = RefCell::default();
    }
    let inspect = || {
        let mut schemas = Schemas::default();
        let schema = schemas.add_parts::<T>();
        let required = schema["required"].as_array().cloned().unwrap_or_default();
        // A schema sorts its properties. The parser misses them in the order of the struct.
        let missing = deserr::deserialize::<T, _, FieldErrors>(json!({})).err();
        let names = missing.unwrap_or_default().0.into_iter();
        let fields = names.map(|FieldError { field: name, .. }| {
            let default = schemas.keyword(&schema["properties"][&name], "default");
            let null = (!required.contains(&json!(name))).then_some(Value::Null);
            let if_absent = default.cloned().or(null);
            DeclaredField { name, if_absent }
        });
        fields.collect()
    };
    KNOWN.with_borrow_mut(|known| Rc::clone(known.entry(TypeId::of::<T>()).or_insert_with(inspect)))
}

/// The fields that a client has sent for a `T`.
///
/// Rules that join several fields are checked here, before [`parse`](Self::parse). So their errors
/// are reported together with all others.
pub struct Fields<T> {
    declared: Rc<[DeclaredField]>,
    /// Further names that are known, and parsed elsewhere.
    undeclared: &'static [&'static str],
    sent: Map<String, Value>,
    source: Source,
    /// The fields that were sent under their alias, with that alias.
    aliases: Vec<(&'static str, &'static str)>,
    /// The fields whose values are already reported as wrong.
    refused: Vec<&'static str>,
    earlier_errors: FieldErrors,
    /// Each with the index of the field at which it is reported.
    errors: Vec<((usize, Stage), FieldError)>,
    request_type: PhantomData<T>,
}

#[derive(Clone, Copy, PartialEq)]
enum Source {
    Object,
    /// A body of another type. No field of it is reported as missing.
    OtherBody,
    Query,
}

/// The order of the errors at one field.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Before,
    Value,
    After,
}

impl<T: RequestType> Fields<T> {
    /// `errors` are those that the request has so far.
    pub fn from_body(body: Option<Value>, mut errors: FieldErrors) -> Self {
        match body {
            None => Self::new(Map::new(), Source::Object, errors),
            Some(Value::Object(members)) => Self::new(members, Source::Object, errors),
            Some(other) => {
                let message = format!("must be a JSON object, not {}", json_type(&other));
                errors.add("body", message);
                Self::new(Map::new(), Source::OtherBody, errors)
            }
        }
    }

    /// All values are strings. A declared parameter with several values is an error, because
    /// choosing one would drop what the client has asked for with the others.
    pub fn from_query(query: &str, errors: FieldErrors) -> Self {
        let parameters = form_urlencoded::parse(query.as_bytes())
            .filter(|(name, value)| !(name.is_empty() && value.is_empty()))
            .map(|(name, value)| (name.into_owned(), Value::from(value)));
        let mut fields = Self::new(Map::new(), Source::Query, errors);
        for (name, value) in parameters {
            let is_declared = || fields.declared.iter().any(|field| field.name == name);
            let differs = fields
                .sent
                .get(&name)
                .is_some_and(|earlier| *earlier != value);
            if differs && is_declared() && fields.errors.is_empty() {
                fields.add_error(&name, REPEATED);
            }
            fields.sent.insert(name, value);
        }
        fields
    }

    /// Like [`from_query`](Self::from_query), for a request that also has the parameters of a
    /// filter, which can be repeated. `T` does not declare them.
    pub fn from_query_with_filter(query: &str, mut errors: FieldErrors) -> (Self, Filter) {
        let mut filter = Filter::default();
        let parameters = form_urlencoded::parse(query.as_bytes());
        for (name, given) in parameters.filter(|(name, _)| FILTER_NAMES.contains(&&**name)) {
            if let Err(message) = add_parameter(&mut filter, &name, &given) {
                errors.add(name, message);
            }
        }
        if let Err(message) = check_size(&filter) {
            errors.add("filter", message);
        }
        let mut fields = Self::from_query(query, errors);
        fields.undeclared = &FILTER_NAMES;
        (fields, filter)
    }

    /// Returns the parameters of the query that have one of these names, and can be repeated. `T`
    /// does not declare them.
    pub fn repeated(&mut self, query: &str, names: &'static [&str]) -> Vec<(String, String)> {
        self.undeclared = names;
        let parameters = form_urlencoded::parse(query.as_bytes()).into_owned();
        let repeated = parameters.filter(|(name, _)| names.contains(&name.as_str()));
        repeated.collect()
    }

    fn new(sent: Map<String, Value>, source: Source, earlier_errors: FieldErrors) -> Self {
        Self {
            declared: declared_fields::<T>(),
            undeclared: &[],
            sent,
            source,
            aliases: Vec::new(),
            refused: Vec::new(),
            earlier_errors,
            errors: Vec::new(),
            request_type: PhantomData,
        }
    }

    /// Accepts a field under a second name. Sending both is an error. Returns whether the value
    /// comes from the alias.
    pub fn alias(&mut self, name: &'static str, alias: &'static str) -> bool {
        let Some(value) = self.sent.remove(alias).filter(|value| !value.is_null()) else {
            return false;
        };
        if self.has(name) {
            let message = format!("means the same as {name}: send only one of them");
            self.add_error_before(name, alias, message);
            return false;
        }
        self.set(name, value);
        self.aliases.push((name, alias));
        true
    }

    pub fn has(&self, name: &str) -> bool {
        self.value(name).is_some()
    }

    pub fn value(&self, name: &str) -> Option<&Value> {
        self.sent.get(name).filter(|value| !value.is_null())
    }

    pub fn set(&mut self, name: &str, value: Value) {
        self.sent.insert(name.to_owned(), value);
    }

    /// Parses one field ahead of the others; `None` if it is absent or not valid. `F` can be
    /// stricter than the type of the field.
    pub fn get<F: Deserr<FieldErrors>>(&mut self, name: &'static str) -> Option<F> {
        let mut errors = FieldErrors::default();
        let parsed = errors.parse(name, self.value(name)?.clone());
        for error in errors.0 {
            self.refused.push(name);
            self.push(name, Stage::Value, error);
        }
        parsed
    }

    /// Reports this error instead of those that the type of the field finds.
    pub fn refuse(&mut self, name: &'static str, message: impl Into<String>) {
        self.refused.push(name);
        self.add_error(name, message);
    }

    /// Requires a field that the struct declares as optional.
    pub fn require(&mut self, name: &str) {
        if !self.has(name) && self.source != Source::OtherBody {
            self.add_error(name, "is required");
        }
    }

    /// Adds an error if the request has only one of two fields.
    pub fn require_together(&mut self, first: &str, second: &str) {
        for (given, needed) in [(first, second), (second, first)] {
            if self.has(given) && !self.has(needed) {
                self.add_error(needed, format!("is required together with {given}"));
            }
        }
    }

    /// Adds an error for a field, or for a path within it.
    pub fn add_error(&mut self, path: &str, message: impl Into<String>) {
        self.push(path, Stage::After, FieldError::new(path, message));
    }

    /// Adds an error for a field, and reports it before those of the field `next`.
    pub fn add_error_before(&mut self, next: &str, name: &str, message: impl Into<String>) {
        self.push(next, Stage::Before, FieldError::new(name, message));
    }

    fn push(&mut self, at: &str, stage: Stage, mut error: FieldError) {
        let name = field_of_path(at);
        let index = self.declared.iter().position(|field| field.name == name);
        error.field = self.sent_name(&error.field).to_owned();
        let index = index.unwrap_or(usize::MAX);
        self.errors.push(((index, stage), error));
    }

    fn sent_name<'a>(&self, name: &'a str) -> &'a str {
        let alias = self.aliases.iter().find(|(aliased, _)| *aliased == name);
        alias.map_or(name, |(_, alias)| alias)
    }

    /// # Errors
    /// One error that lists everything that is wrong with the request.
    pub fn parse(self) -> Result<T, Problem> {
        let (parsed, errors) = self.parse_and_continue();
        Ok(errors.into_result(parsed)?)
    }

    /// Like [`parse`](Self::parse), for a request that has further parts with further errors.
    pub fn parse_and_continue(mut self) -> (Option<T>, FieldErrors) {
        let unknown = self.unknown_fields();
        let values = self.take_values_with_defaults();
        let parsed = deserr::deserialize::<T, _, FieldErrors>(Value::Object(values));
        let parsed = parsed.map_err(|errors| {
            for error in errors.0 {
                let name = field_of_path(&error.field).to_owned();
                if self.source != Source::OtherBody && !self.refused.contains(&name.as_str()) {
                    self.push(&name, Stage::Value, error);
                }
            }
        });
        self.errors.sort_by_key(|(place, _)| *place);
        let errors = self.errors.into_iter().map(|(_, error)| error);
        self.earlier_errors.extend(errors.chain(unknown));
        (parsed.ok(), self.earlier_errors)
    }

    fn take_values_with_defaults(&mut self) -> Map<String, Value> {
        let mut values = mem::take(&mut self.sent);
        let is_declared = |name: &str| self.declared.iter().any(|field| field.name == name);
        values.retain(|name, value| !value.is_null() && is_declared(name));
        for field in self.declared.iter() {
            if values.contains_key(&field.name) {
                continue;
            }
            let default = match &field.if_absent {
                Some(Value::Number(number)) if self.source == Source::Query => {
                    number.to_string().into()
                }
                Some(default) => default.clone(),
                None => continue,
            };
            values.insert(field.name.clone(), default);
        }
        values
    }

    fn unknown_fields(&self) -> Vec<FieldError> {
        let declared = || self.declared.iter().map(|field| field.name.as_str());
        let names = || declared().chain(self.undeclared.iter().copied());
        let unknown = self.sent.keys();
        let unknown = unknown.filter(|sent| names().all(|name| name != *sent));
        let errors = unknown.take(MAX_FIELD_ERRORS + 1).map(|unknown| {
            let known: Vec<&str> = names().map(|name| self.sent_name(name)).collect();
            let (kind, known) = match self.source {
                Source::Query if known.is_empty() => ("query parameter", "none".to_owned()),
                Source::Query => ("query parameter", known.join(", ")),
                Source::Object | Source::OtherBody => ("field", known.join(", ")),
            };
            let message = format!("is not a {kind} of this request, which has {known}");
            FieldError::new(unknown, message)
        });
        errors.collect()
    }
}

fn field_of_path(path: &str) -> &str {
    path.split(['.', '[']).next().unwrap_or_default()
}
