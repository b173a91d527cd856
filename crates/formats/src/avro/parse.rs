//! Parses the JSON of Avro schemas.
//!
//! It accepts what Java clients and schema registries accept. That is more than the specification
//! allows, but existing data must be readable. The JSON may have comments. Names may have
//! any characters, and may be used
//! before they are defined. A default may not fit its type, which matters only if its field is left
//! out. A logical type is ignored if it does not fit the type that it annotates.

use std::collections::HashMap;

use serde_json::{Map, Value};

use super::schema::{DURATION_BYTES, Decimal, Field, Schema, Type, TypeId, TypeKind, UUID_BYTES};
use super::time::TimeType;
use crate::schema::JsonValue;

impl Schema {
    /// Parses the JSON text of an Avro schema. `references` are the schemas whose names it uses.
    /// Each one comes after those that it uses itself.
    ///
    /// # Errors
    /// Returns the reason why the schema is not valid.
    pub(super) fn parse<'r>(
        text: &str,
        references: impl IntoIterator<Item = &'r String>,
    ) -> Result<Self, String> {
        let mut parser = Parser {
            types: Vec::new(),
            named_types: HashMap::new(),
            undefined_types: HashMap::new(),
        };
        for reference in references {
            parser.parse_text(reference)?;
        }
        let root = parser.parse_text(text)?;
        if let Some(name) = parser.undefined_types.keys().min() {
            return Err(format!("{name} is not defined"));
        }
        Ok(Self {
            types: parser.types,
            root,
        })
    }
}

/// Returns the text of a schema with spaces in place of its comments, or `None` if it is malformed.
pub(crate) fn without_comments(text: &str) -> Option<String> {
    let mut json = text.to_owned();
    json_strip_comments::strip(&mut json).ok()?;
    Some(json)
}

struct Parser {
    types: Vec<Type>,
    /// The named types, by their full names. If a name is defined again, it means the later
    /// definition from then on.
    named_types: HashMap<String, TypeId>,
    /// Types that are already used, but not defined yet, by their full names.
    undefined_types: HashMap<String, TypeId>,
}

impl Parser {
    fn parse_text(&mut self, text: &str) -> Result<TypeId, String> {
        let json =
            without_comments(text).ok_or("it is not JSON: a comment or a string has no end")?;
        // A primitive type may be written without quotes.
        let schema = serde_json::from_str(&json).or_else(|error| match TypeKind::primitive(text) {
            Some(_) => Ok(Value::from(text)),
            None => Err(format!("it is not JSON: {error}")),
        });
        self.parse_schema(&schema?, "")
    }

    /// Adds the type that a schema defines or names. `namespace` is that of the enclosing
    /// definition.
    fn parse_schema(&mut self, schema: &Value, namespace: &str) -> Result<TypeId, String> {
        match schema {
            Value::String(name) => Ok(self.resolve_name(name, namespace)),
            Value::Array(branches) => {
                let branches = branches
                    .iter()
                    .map(|branch| self.parse_schema(branch, namespace));
                let branches = branches.collect::<Result<_, _>>()?;
                Ok(self.add_type("union", TypeKind::Union(branches)))
            }
            Value::Object(definition) => match definition.get("type") {
                Some(Value::String(name)) => self.parse_definition(name, definition, namespace),
                Some(nested @ (Value::Object(_) | Value::Array(_))) => {
                    self.parse_schema(nested, namespace)
                }
                _ => Err("a definition has no type".to_owned()),
            },
            other => Err(format!("{other} is not a schema")),
        }
    }

    /// Finds the type with this name: a primitive one, one in the namespace, or one without a
    /// namespace. Otherwise, its definition must follow.
    fn resolve_name(&mut self, name: &str, namespace: &str) -> TypeId {
        if let Some(kind) = TypeKind::primitive(name) {
            return self.add_type(name, kind);
        }
        let found = self.named_types.get(&full_name(name, namespace));
        let found = found.or_else(|| self.named_types.get(name)).copied();
        if let Some(id) = found {
            return id;
        }
        let name = full_name(name, namespace);
        let undefined = self.undefined_types.get(&name).copied();
        undefined.unwrap_or_else(|| {
            let id = self.add_type(&name, TypeKind::Null);
            self.undefined_types.insert(name, id);
            id
        })
    }

    fn parse_definition(
        &mut self,
        name: &str,
        definition: &Map<String, Value>,
        namespace: &str,
    ) -> Result<TypeId, String> {
        let part = |member: &str| {
            let part = definition.get(member);
            part.ok_or_else(|| format!("a definition of type {name} has no {member}"))
        };
        match name {
            "array" => {
                let items = self.parse_schema(part("items")?, namespace)?;
                Ok(self.add_type(name, TypeKind::Array(items)))
            }
            "map" => {
                let values = self.parse_schema(part("values")?, namespace)?;
                Ok(self.add_type(name, TypeKind::Map(values)))
            }
            "record" | "error" => {
                let fields = part("fields")?.as_array();
                let fields = fields.ok_or("the fields of a record are not a list")?;
                self.define_named_type(definition, namespace, |parser, namespace| {
                    let fields = fields
                        .iter()
                        .map(|field| parser.parse_field(field, namespace));
                    Ok(TypeKind::Record(fields.collect::<Result<_, _>>()?))
                })
            }
            "enum" => {
                let symbols = part("symbols")?.as_array();
                let symbols = symbols.and_then(|symbols| {
                    let text = |symbol: &Value| symbol.as_str().map(str::to_owned);
                    symbols.iter().map(text).collect()
                });
                let symbols = symbols.ok_or("the symbols of an enum are not a list of strings")?;
                self.define_named_type(definition, namespace, |_, _| Ok(TypeKind::Enum(symbols)))
            }
            "fixed" => {
                let size = part("size")?.as_u64();
                let size = size.and_then(|size| usize::try_from(size).ok());
                let size = size.ok_or("the size of a fixed is not a number of bytes")?;
                let kind = match logical_type(definition) {
                    Some("decimal") => parse_decimal(definition, Some(size)),
                    Some("uuid") if size == UUID_BYTES => Some(TypeKind::Uuid),
                    Some("duration") if size == DURATION_BYTES => Some(TypeKind::Duration),
                    _ => None,
                };
                let kind = kind.unwrap_or(TypeKind::Fixed(size));
                self.define_named_type(definition, namespace, |_, _| Ok(kind))
            }
            "bytes" if logical_type(definition) == Some("decimal") => Ok(self.add_type(
                name,
                parse_decimal(definition, None).unwrap_or(TypeKind::Bytes),
            )),
            "int" | "long" => {
                let id = self.resolve_name(name, namespace);
                self.types[id.0].time =
                    logical_type(definition).and_then(|it| TimeType::of(name, it));
                Ok(id)
            }
            name => Ok(self.resolve_name(name, namespace)),
        }
    }

    /// Adds a named type. Its own definition can already use the name.
    fn define_named_type(
        &mut self,
        definition: &Map<String, Value>,
        enclosing_namespace: &str,
        kind: impl FnOnce(&mut Self, &str) -> Result<TypeKind, String>,
    ) -> Result<TypeId, String> {
        let name = definition.get("name").and_then(Value::as_str);
        let name = name.ok_or("a record, enum or fixed has no name")?;
        let namespace = definition.get("namespace").and_then(Value::as_str);
        let name = full_name(name, namespace.unwrap_or(enclosing_namespace));
        let namespace = name.rsplit_once('.').map_or("", |(namespace, _)| namespace);
        // The kind is known only after the inner definitions were parsed.
        let id = match self.undefined_types.remove(&name) {
            Some(id) => id,
            None => self.add_type(&name, TypeKind::Null),
        };
        self.named_types.insert(name.clone(), id);
        self.types[id.0].kind = kind(self, namespace)?;
        Ok(id)
    }

    fn parse_field(&mut self, field: &Value, namespace: &str) -> Result<Field, String> {
        let name = field.get("name").and_then(Value::as_str);
        let name = name.ok_or("a field has no name")?;
        let of = field.get("type");
        let of = of.ok_or_else(|| format!("the field {name} has no type"))?;
        Ok(Field {
            name: name.to_owned(),
            type_id: self.parse_schema(of, namespace)?,
            default: field.get("default").map(JsonValue::from),
        })
    }

    fn add_type(&mut self, name: &str, kind: TypeKind) -> TypeId {
        let name = name.to_owned();
        self.types.push(Type {
            kind,
            name,
            time: None,
        });
        TypeId(self.types.len() - 1)
    }
}

impl TypeKind {
    fn primitive(name: &str) -> Option<Self> {
        Some(match name {
            "null" => Self::Null,
            "boolean" => Self::Boolean,
            "int" => Self::Int,
            "long" => Self::Long,
            "float" => Self::Float,
            "double" => Self::Double,
            "bytes" => Self::Bytes,
            "string" => Self::String,
            _ => return None,
        })
    }
}

/// Returns the name with its namespace. If a name contains a dot, it already has one.
fn full_name(name: &str, namespace: &str) -> String {
    if name.contains('.') || namespace.is_empty() {
        name.to_owned()
    } else {
        format!("{namespace}.{name}")
    }
}

fn logical_type(definition: &Map<String, Value>) -> Option<&str> {
    definition.get("logicalType")?.as_str()
}

/// Returns the decimal that a definition describes, if it is valid.
fn parse_decimal(definition: &Map<String, Value>, size: Option<usize>) -> Option<TypeKind> {
    let number = |member: &str| usize::try_from(definition.get(member)?.as_u64()?).ok();
    let precision = number("precision").filter(|precision| *precision > 0)?;
    let scale = match definition.get("scale") {
        Some(_) => number("scale").filter(|scale| *scale <= precision)?,
        None => 0,
    };
    Some(TypeKind::Decimal(Decimal {
        precision,
        scale,
        fixed_size: size,
    }))
}
