//! Gives a schema to the types for which utoipa cannot derive it.

use deserr::Deserr;
use serde_json::Value;
use utoipa::openapi::extensions::Extensions;
use utoipa::openapi::schema::SchemaType;
use utoipa::openapi::{ObjectBuilder, RefOr, Schema};

use crate::errors::{FieldErrors, must_be};

/// The prefix of the names of the schemas that are written out where they are used.
pub const INLINE: &str = "inline:";

/// utoipa's types lack some keywords, but they write extensions next to their other members.
pub fn schema_from_json(schema: Value) -> RefOr<Schema> {
    let keywords = schema.as_object().cloned().unwrap_or_default();
    let schema = ObjectBuilder::new().schema_type(SchemaType::AnyValue);
    schema
        .extensions(Some(Extensions::from_iter(keywords)))
        .into()
}

/// Gives a type this JSON Schema. It has no name: the document repeats it at each field.
#[macro_export]
macro_rules! inline_schema {
    ($name:ident $(<$(const $limit:ident: $kind:ty),+>)? = $schema:expr) => {
        impl $(<$(const $limit: $kind),+>)? utoipa::PartialSchema for $name $(<$($limit),+>)? {
            fn schema() -> utoipa::openapi::RefOr<utoipa::openapi::Schema> {
                $crate::schema::schema_from_json($schema)
            }
        }

        impl $(<$(const $limit: $kind),+>)? utoipa::ToSchema for $name $(<$($limit),+>)? {
            fn name() -> std::borrow::Cow<'static, str> {
                format!("{}{}", $crate::schema::INLINE, std::any::type_name::<Self>()).into()
            }
        }
    };
}

/// Wraps an enum, and gives each of its variants a word for requests, responses and the schema.
#[macro_export]
macro_rules! choice {
    (
        $(#[doc = $doc:literal])+
        $vis:vis $name:ident($inner:ident) as $schema:literal $(default $default:literal)?
        $(except $other:ident)?
        { $($variant:ident = $word:literal),+ $(,)? }
    ) => {
        $(#[doc = $doc])+
        #[derive(Clone, Copy)]
        $vis struct $name(pub $inner);

        impl deserr::Deserr<$crate::errors::FieldErrors> for $name {
            fn deserialize_from_value<V: deserr::IntoValue>(
                value: deserr::Value<V>,
                at: deserr::ValuePointerRef,
            ) -> Result<Self, $crate::errors::FieldErrors> {
                $crate::schema::parse_choice(value, at, &[$(($word, Self($inner::$variant))),+])
            }
        }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                to.serialize_str(match self.0 {
                    $($inner::$variant => $word,)+
                    $($inner::$other => return Err(serde::ser::Error::custom("no word")),)?
                })
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                match <String as serde::Deserialize>::deserialize(from)?.as_str() {
                    $($word => Ok(Self($inner::$variant)),)+
                    other => Err(serde::de::Error::unknown_variant(other, &[$($word),+])),
                }
            }
        }

        impl utoipa::PartialSchema for $name {
            fn schema() -> utoipa::openapi::RefOr<utoipa::openapi::Schema> {
                let description = [$($doc.trim()),+].join("\n");
                $crate::schema::schema_from_json(serde_json::json!({
                    "type": "string", "description": description, "enum": [$($word),+],
                    $("default": $default,)?
                }))
            }
        }

        impl utoipa::ToSchema for $name {
            fn name() -> std::borrow::Cow<'static, str> {
                $schema.into()
            }
        }
    };
}

/// Returns the value of the word that the client has chosen.
///
/// # Errors
/// If the value is not one of the words.
pub fn parse_choice<T: Copy, V: deserr::IntoValue>(
    given: deserr::Value<V>,
    at: deserr::ValuePointerRef,
    choices: &[(&str, T)],
) -> Result<T, FieldErrors> {
    let given = <Value as Deserr<FieldErrors>>::deserialize_from_value(given, at)?;
    let chosen = choices.iter().find(|(word, _)| given == *word);
    chosen.map(|(_, choice)| *choice).ok_or_else(|| {
        let words: Vec<&str> = choices.iter().map(|(word, _)| *word).collect();
        let message = must_be(format!("one of {}", words.join(", ")), &given);
        deserr::take_cf_content(deserr::MergeWithError::merge(None, message, at))
    })
}
