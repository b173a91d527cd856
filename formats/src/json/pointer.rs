//! Follows a JSON Pointer through a text, without building a tree.

use std::fmt;

use serde::Deserializer;
use serde::de::{MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;
use sluice_types::JsonPointer;

/// Returns the part of a JSON text that a pointer names. Of members with the same name, the last
/// one counts, as in the parsers of clients.
pub fn json_at<'j>(json: &'j RawValue, pointer: &JsonPointer) -> Option<&'j RawValue> {
    let mut names = pointer.names();
    names.try_fold(json, |outer, name| {
        outer.deserialize_any(Child(name)).ok()?
    })
}

/// Finds the member with this name, or the item with this index.
struct Child(String);

impl<'j> Visitor<'j> for Child {
    type Value = Option<&'j RawValue>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object or an array")
    }

    fn visit_map<A: MapAccess<'j>>(self, mut members: A) -> Result<Self::Value, A::Error> {
        let mut found = None;
        while let Some((name, value)) = members.next_entry::<String, _>()? {
            found = (name == self.0).then_some(value).or(found);
        }
        Ok(found)
    }

    fn visit_seq<A: SeqAccess<'j>>(self, mut items: A) -> Result<Self::Value, A::Error> {
        let wanted = self.0.parse::<usize>().ok();
        let wanted = wanted.filter(|index| index.to_string() == self.0);
        let (mut found, mut index) = (None, 0);
        while let Some(item) = items.next_element()? {
            found = (wanted == Some(index)).then_some(item).or(found);
            index += 1;
        }
        Ok(found)
    }
}
