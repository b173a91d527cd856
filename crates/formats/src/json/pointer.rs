//! Follows JSON Pointers through a text, without building a tree.

use std::fmt;

use serde::Deserializer;
use serde::de::{DeserializeSeed, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;
use sluice_runtime::work;
use sluice_types::JsonPointer;

/// A pointer leads through a member that its object has twice.
#[derive(Debug)]
pub struct AmbiguousPointer;

/// Returns the part of a JSON text that a pointer names.
///
/// # Errors
/// If it could name several parts.
pub fn json_at<'j>(
    json: &'j RawValue,
    pointer: &JsonPointer,
) -> Result<Option<&'j RawValue>, AmbiguousPointer> {
    let found = follow(json, [pointer].into_iter());
    if found.is_ambiguous {
        return Err(AmbiguousPointer);
    }
    Ok(found.parts[0])
}

/// Like [`json_at`], with one pass for each level, however many pointers there are. Of members with
/// the same name, the last one counts, as in the parsers of clients.
pub(super) fn json_at_all<'j, 'p>(
    json: &'j RawValue,
    pointers: impl Iterator<Item = &'p JsonPointer>,
) -> Vec<Option<&'j RawValue>> {
    follow(json, pointers).parts
}

/// The parts that several pointers, or names, lead to.
#[derive(Default)]
struct Found<'j> {
    parts: Vec<Option<&'j RawValue>>,
    /// Whether a member on the way to one of them is repeated.
    is_ambiguous: bool,
}

impl Found<'_> {
    fn nothing(count: usize) -> Self {
        Self {
            parts: vec![None; count],
            is_ambiguous: false,
        }
    }
}

fn follow<'j, 'p>(
    json: &'j RawValue,
    pointers: impl Iterator<Item = &'p JsonPointer>,
) -> Found<'j> {
    let paths: Vec<Vec<String>> = pointers.map(|it| it.names().collect()).collect();
    let mut wanted: Vec<_> = paths.iter().map(Vec::as_slice).zip(0..).collect();
    wanted.sort_unstable();
    let mut found = Found::nothing(paths.len());
    descend(json, &wanted, 0, &mut found);
    found
}

/// `wanted` has sorted paths whose first `depth` names lead to `json`, each with its index in
/// `found`.
fn descend<'j>(
    json: &'j RawValue,
    wanted: &[(&[String], usize)],
    depth: usize,
    found: &mut Found<'j>,
) {
    let (here, deeper) = wanted.split_at(wanted.partition_point(|it| it.0.len() == depth));
    here.iter().for_each(|it| found.parts[it.1] = Some(json));
    if deeper.is_empty() || work::spend(json.get().len()).is_err() {
        return;
    }
    let by_name = || deeper.chunk_by(|a, b| a.0[depth] == b.0[depth]);
    let names: Vec<&str> = by_name().map(|same| same[0].0[depth].as_str()).collect();
    let children = json.deserialize_any(Children(&names)).unwrap_or_default();
    found.is_ambiguous |= children.is_ambiguous;
    for (same, child) in by_name().zip(children.parts) {
        if let Some(child) = child {
            descend(child, same, depth + 1, found);
        }
    }
}

/// A visitor that finds the members with these names, or the items with these indexes.
struct Children<'n>(&'n [&'n str]);

impl<'j> Visitor<'j> for Children<'_> {
    type Value = Found<'j>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object or an array")
    }

    fn visit_map<A: MapAccess<'j>>(self, mut members: A) -> Result<Self::Value, A::Error> {
        let mut found = Found::nothing(self.0.len());
        while let Some(at) = members.next_key_seed(NameIndex(self.0))? {
            let value = members.next_value()?;
            if let Some(at) = at {
                found.is_ambiguous |= found.parts[at].is_some();
                found.parts[at] = Some(value);
            }
        }
        Ok(found)
    }

    fn visit_seq<A: SeqAccess<'j>>(self, mut items: A) -> Result<Self::Value, A::Error> {
        let parse = |name: &&str| {
            name.parse()
                .ok()
                .filter(|it: &usize| it.to_string() == *name)
        };
        let wanted: Vec<_> = self.0.iter().map(parse).collect();
        let mut found = Found::nothing(wanted.len());
        let mut index = 0;
        while let Some(item) = items.next_element()? {
            if let Some(at) = wanted.iter().position(|it| *it == Some(index)) {
                found.parts[at] = Some(item);
            }
            index += 1;
        }
        Ok(found)
    }
}

/// A visitor that looks the name of a member up among these, without copying it.
struct NameIndex<'n>(&'n [&'n str]);

impl<'j> DeserializeSeed<'j> for NameIndex<'_> {
    type Value = Option<usize>;

    fn deserialize<D: Deserializer<'j>>(self, name: D) -> Result<Self::Value, D::Error> {
        // As a string, a name with half of a surrogate pair would hide all members.
        name.deserialize_bytes(self)
    }
}

impl Visitor<'_> for NameIndex<'_> {
    type Value = Option<usize>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a name")
    }

    fn visit_bytes<E>(self, name: &[u8]) -> Result<Self::Value, E> {
        Ok(self.0.iter().position(|wanted| wanted.as_bytes() == name))
    }
}
