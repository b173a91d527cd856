//! Parses filters, from a query and from JSON.

use sluice_types::{Filter, FilterField};
use utoipa::IntoParams;

use crate::prelude::*;

/// The names of [`FilterParameters`].
pub const FILTER_NAMES: [&str; 4] = ["key", "key_prefix", "header", "value"];

/// A filter is stored with its session, and each field costs time for every record.
const MAX_FIELDS: usize = 10;
pub const MAX_TEXTS: usize = 100;
const MAX_BYTES: usize = 8192;

/// The query parameters of a filter.
#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
#[allow(dead_code, reason = "it only describes the parameters")]
pub struct FilterParameters {
    /// Only records with one of these keys
    #[param(required = false, max_items = 100)]
    key: Vec<String>,
    /// Only records whose key begins with one of these texts
    #[param(required = false, max_items = 100)]
    key_prefix: Vec<String>,
    /// Only records with this header: `NAME=TEXT`. The same name again means "or"
    #[param(required = false, max_items = 100, inline)]
    header: Vec<HeaderCondition>,
    /// Only records whose value has this text, number or boolean at a JSON Pointer:
    /// `/status=paid`. The same pointer again means "or"
    #[param(required = false, max_items = 100, inline)]
    value: Vec<ValueCondition>,
}

#[derive(ToSchema)]
#[schema(value_type = String, pattern = "=")]
struct HeaderCondition(());

#[derive(ToSchema)]
#[schema(value_type = String, pattern = "^(/([^/~=]|~[01])*){0,16}=")]
struct ValueCondition(());

/// A filter for records. All fields must match, each with one of its texts. At most 10 fields, 100
/// texts and 8192 bytes.
#[derive(Deserr)]
#[deserr(error = FieldErrors, try_from(&Value) = Self::parse -> Vec<FieldError>)]
pub struct ApiFilter(pub Filter);

inline_schema!(
    ApiFilter = {
        let texts = |description: &str| {
            json!({"description": description, "oneOf": [
                {"type": "string"},
                {"type": "array", "items": {"type": "string"}, "minItems": 1, "maxItems": MAX_TEXTS},
            ]})
        };
        json!({
            "type": "object", "additionalProperties": false,
            "properties": {
                "key": texts("The key."),
                "key_prefix": texts("The beginning of the key."),
                "header": {
                    "type": "object", "maxProperties": MAX_FIELDS,
                    "description": "By the name of a header.",
                    "additionalProperties": texts("The value of the last header with this name."),
                },
                "value": {
                    "type": "object", "maxProperties": MAX_FIELDS,
                    "description": "By a JSON Pointer into the value, such as `/status`.",
                    "propertyNames": {"type": "string", "pattern": "^(/([^/~]|~[01])*){0,16}$"},
                    "additionalProperties": texts("A string, or the JSON text of a number, boolean or null."),
                },
            },
        })
    }
);

impl ApiFilter {
    pub fn parse(value: &Value) -> Result<Self, Vec<FieldError>> {
        let members = value.as_object();
        let members = members.ok_or_else(|| FieldError::of_value(must_be("an object", value)))?;
        let mut filter = Filter::default();
        let mut errors = FieldErrors::default();
        for (kind, given) in members {
            let named = match (kind.as_str(), given.as_object()) {
                ("key" | "key_prefix", _) => vec![("", given)],
                ("header" | "value", Some(named)) => named
                    .iter()
                    .map(|(name, texts)| (name.as_str(), texts))
                    .collect(),
                ("header" | "value", None) => {
                    errors.add(format!(".{kind}"), must_be("an object", given));
                    continue;
                }
                _ => {
                    let known = FILTER_NAMES.join(", ");
                    let message = format!("is not a field of a filter, which has {known}");
                    errors.add(format!(".{kind}"), message);
                    continue;
                }
            };
            for (name, texts) in named {
                if let Err(message) = add_texts(&mut filter, kind, name, texts) {
                    errors.add(format!(".{kind}"), message);
                }
            }
        }
        if let Err(message) = check_size(&filter) {
            errors.add("", message);
        }
        errors.into_field(Self(filter))
    }
}

impl Serialize for ApiFilter {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut filter = json!({});
        for (field, texts) in self.0.fields() {
            *match field {
                FilterField::Key => &mut filter["key"],
                FilterField::KeyPrefix => &mut filter["key_prefix"],
                FilterField::Header(name) => &mut filter["header"][name],
                FilterField::Value(pointer) => &mut filter["value"][pointer.as_str()],
            } = json!(texts);
        }
        filter.serialize(to)
    }
}

fn add_texts(filter: &mut Filter, kind: &str, name: &str, given: &Value) -> Result<(), String> {
    let field = field(kind, name)?;
    let texts = match given {
        Value::Array(texts) if !texts.is_empty() => texts,
        other => std::slice::from_ref(other),
    };
    let wrong = |text| must_be("a string, or an array of strings that is not empty", text);
    for text in texts {
        filter.add(field.clone(), text.as_str().ok_or_else(|| wrong(text))?);
    }
    Ok(())
}

/// Adds a query parameter with one of the [`FILTER_NAMES`].
pub fn add_parameter(filter: &mut Filter, kind: &str, given: &str) -> Result<(), String> {
    let split = |form: &str| {
        given
            .split_once('=')
            .ok_or_else(|| must_be(form, &given.into()))
    };
    let (name, text) = match kind {
        "header" => split("NAME=TEXT, such as tenant=acme")?,
        "value" => split("POINTER=TEXT, such as /status=paid")?,
        _ => ("", given),
    };
    filter.add(field(kind, name)?, text);
    Ok(())
}

fn field(kind: &str, name: &str) -> Result<FilterField, String> {
    match kind {
        "key" => Ok(FilterField::Key),
        "key_prefix" => Ok(FilterField::KeyPrefix),
        "header" => Ok(FilterField::Header(name.to_owned())),
        _ => {
            let pointer = name.parse().map(FilterField::Value);
            pointer.map_err(|allowed| must_be(format!("given by {allowed}"), &name.into()))
        }
    }
}

pub fn check_size(filter: &Filter) -> Result<(), String> {
    let mut fields = 0;
    let mut count = 0;
    let mut bytes = 0;
    for (field, texts) in filter.fields() {
        fields += 1;
        count += texts.len();
        bytes += texts.iter().map(String::len).sum::<usize>();
        bytes += match field {
            FilterField::Key | FilterField::KeyPrefix => 0,
            FilterField::Header(name) => name.len(),
            FilterField::Value(pointer) => pointer.as_str().len(),
        };
    }
    if fields <= MAX_FIELDS && count <= MAX_TEXTS && bytes <= MAX_BYTES {
        return Ok(());
    }
    Err(format!(
        "must have at most {MAX_FIELDS} fields, {MAX_TEXTS} texts and {MAX_BYTES} bytes, \
         not {fields}, {count} and {bytes}"
    ))
}
