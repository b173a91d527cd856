//! Lets the library validate a [`JsonValue`], so that no `serde_json::Value` has to be built.

use std::borrow::Cow;
use std::{iter, slice};

use jsonschema::JsonType;
use jsonschema::json::{Array, Json, Node, NodeIdentity, Object, SerdeJson, cmp};
use serde_json::{Number, Value};

use crate::schema::{JsonObject, JsonValue, Member};

/// The name of this representation for the library.
pub(super) struct Instance;

impl Json for Instance {
    type Node<'a> = &'a JsonValue<'a>;
    type PreparedKey = String;
    type StringBuffer = ();

    // Objects are sorted and searched much like those of `serde_json`.
    const KEYS_PER_LOOKUP: usize = SerdeJson::KEYS_PER_LOOKUP;
    const SORTED_MEMBERS: bool = true;
    const ACYCLIC: bool = true;

    fn prepare_key(key: &str) -> String {
        key.to_owned()
    }

    fn with_string_node<T>((): &mut (), text: &str, check: impl FnOnce(Self::Node<'_>) -> T) -> T {
        check(&JsonValue::String(Cow::Borrowed(text)))
    }
}

impl<'a> Node<'a, Instance> for &'a JsonValue<'a> {
    type Object = &'a JsonObject<'a>;
    type Array = &'a [JsonValue<'a>];
    type Number = &'a Number;

    fn as_object(&self) -> Option<Self::Object> {
        JsonValue::as_object(self)
    }

    fn as_array(&self) -> Option<Self::Array> {
        match self {
            JsonValue::Array(items) => Some(items),
            _ => None,
        }
    }

    fn as_string(&self) -> Option<Cow<'a, str>> {
        JsonValue::as_str(self).map(Cow::Borrowed)
    }

    fn as_number(&self) -> Option<&'a Number> {
        Some(&JsonValue::as_number(self)?.value)
    }

    fn as_boolean(&self) -> Option<bool> {
        match self {
            JsonValue::Bool(value) => Some(*value),
            _ => None,
        }
    }

    fn is_null(&self) -> bool {
        matches!(self, JsonValue::Null)
    }

    fn json_type(&self) -> JsonType {
        match self {
            JsonValue::Null => JsonType::Null,
            JsonValue::Bool(_) => JsonType::Boolean,
            JsonValue::Number(_) => JsonType::Number,
            JsonValue::String(_) => JsonType::String,
            JsonValue::Array(_) => JsonType::Array,
            JsonValue::Object(_) => JsonType::Object,
        }
    }

    /// The default would copy the value for each alternative of an `enum`.
    fn equals_value(&self, expected: &Value) -> bool {
        match (self, expected) {
            (JsonValue::Null, Value::Null) => true,
            (JsonValue::Bool(value), Value::Bool(expected)) => value == expected,
            (JsonValue::Number(number), Value::Number(expected)) => {
                cmp::equal_numbers(&number.value, expected)
            }
            (JsonValue::String(text), Value::String(expected)) => text == expected,
            (JsonValue::Array(items), Value::Array(expected)) => {
                items.len() == expected.len()
                    && iter::zip(items, expected).all(|(item, other)| item.equals_value(other))
            }
            (JsonValue::Object(object), Value::Object(expected)) => {
                let has = |(name, other): (&String, &Value)| {
                    object.get(name).is_some_and(|it| it.equals_value(other))
                };
                object.len() == expected.len() && expected.iter().all(has)
            }
            _ => false,
        }
    }

    fn to_value(&self) -> Cow<'a, Value> {
        Cow::Owned(Value::from(*self))
    }

    fn identity(&self) -> Option<NodeIdentity> {
        Some(NodeIdentity::new(std::ptr::from_ref(*self).addr()))
    }
}

impl<'a> Object<'a, Instance> for &'a JsonObject<'a> {
    type Node = &'a JsonValue<'a>;
    type MemberName = &'a str;
    type MembersIter = Members<'a>;

    fn len(&self) -> usize {
        JsonObject::len(self)
    }

    fn get(&self, name: &String) -> Option<Self::Node> {
        JsonObject::get(self, name)
    }

    fn members(&self) -> Members<'a> {
        Members(JsonObject::members(self).iter())
    }
}

pub(super) struct Members<'a>(slice::Iter<'a, Member<'a>>);

impl<'a> Iterator for Members<'a> {
    type Item = (&'a str, &'a JsonValue<'a>);

    fn next(&mut self) -> Option<Self::Item> {
        let (name, value) = self.0.next()?;
        Some((name, value))
    }
}

impl<'a> Array<'a, Instance> for &'a [JsonValue<'a>] {
    type Node = &'a JsonValue<'a>;
    type ElementsIter = slice::Iter<'a, JsonValue<'a>>;

    fn len(&self) -> usize {
        <[_]>::len(self)
    }

    fn elements(&self) -> Self::ElementsIter {
        self.iter()
    }
}
