//! Finds members that a JSON object has twice. A parser would keep the last one, and so drop what the
//! client has sent with the first.

use std::collections::HashSet;

use serde::de::{DeserializeSeed, MapAccess, SeqAccess};

use super::json::{AnyJson, JsonVisitor};

/// The message for such a member.
pub const REPEATED: &str = "must be given only once";

/// The members that a parser has met in one object. It does not allocate, because each record has one.
#[derive(Default)]
pub struct SeenMembers(u64);

impl SeenMembers {
    /// Notes a member, and returns whether it was there before. Only the `known` names count, which
    /// must be the same in each call, and at most 64.
    pub fn repeats<'k>(
        &mut self,
        name: &str,
        known: impl IntoIterator<Item = &'k &'k str>,
    ) -> bool {
        let index = known.into_iter().position(|known| *known == name);
        let bit = index.map_or(0, |index| 1 << index);
        let was_seen = self.0 & bit != 0;
        self.0 |= bit;
        was_seen
    }
}

/// Returns the path of the first repeated member, at any depth; `None` also if the body is not JSON.
pub(super) fn find_repeated(body: &[u8]) -> Option<String> {
    let mut found = RepeatedMember::default();
    let mut json = serde_json::Deserializer::from_slice(body);
    AnyJson(&mut found).deserialize(&mut json).ok()?;
    let path = found.0?;
    Some(path.strip_prefix('.').unwrap_or(&path).to_owned())
}

/// The path of a repeated member within a value.
#[derive(Default)]
struct RepeatedMember(Option<String>);

impl<'de> JsonVisitor<'de> for &mut RepeatedMember {
    fn visit_object<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let mut names = HashSet::new();
        while let Some(name) = map.next_key::<String>()? {
            let mut inner = RepeatedMember(names.contains(&name).then(String::new));
            map.next_value_seed(AnyJson(&mut inner))?;
            if let Some(path) = inner.0 {
                self.0.get_or_insert_with(|| format!(".{name}{path}"));
            }
            names.insert(name);
        }
        Ok(())
    }

    fn visit_array<A: SeqAccess<'de>>(self, mut seq: A) -> Result<(), A::Error> {
        for index in 0_usize.. {
            let mut inner = RepeatedMember::default();
            if seq.next_element_seed(AnyJson(&mut inner))?.is_none() {
                break;
            }
            if let Some(path) = inner.0 {
                self.0.get_or_insert_with(|| format!("[{index}]{path}"));
            }
        }
        Ok(())
    }

    fn visit_unexpected(self, _: &'static str) {}
}
