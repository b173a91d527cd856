//! Finds the schema id of a key or value.
//!
//! | writer | place | bytes |
//! |---|---|---|
//! | Confluent | prefix, or header `__value_schema_id` | `00`, id (4); or `01`, GUID (16) |
//! | Apicurio | header `apicurio.value.contentId` | id (8) |
//! | | header `apicurio.value.globalId` | global id (8) |
//! | Apicurio 2 | prefix | `00`, global id (8) |
//!
//! What selects a Protobuf message type follows the id, in Confluent's header too.

pub use sluice_types::{InvalidSchemaRef, SchemaId, SchemaRef};
use sluice_types::{RecordHeaders, TopicName};
use uuid::Uuid;

use super::{Codec, Reason, Schema};

/// Removes the id from the start of the bytes.
fn read_id(bytes: &mut &[u8]) -> Option<SchemaId> {
    let (id, length) = match **bytes {
        // No registry assigns the id 0.
        [0, 0, 0, 0, 0, a, b, c, d, ..] => (SchemaId::Global(u32::from_be_bytes([a, b, c, d])), 9),
        [0, a, b, c, d, ..] => (SchemaId::new(u32::from_be_bytes([a, b, c, d]))?, 5),
        [1, ref rest @ ..] => (SchemaId::Guid(Uuid::from_bytes(*rest.first_chunk()?)), 17),
        _ => return None,
    };
    *bytes = &bytes[length..];
    Some(id)
}

/// Returns the prefix of data that is written with this schema.
pub(crate) fn wire_prefix(id: SchemaId) -> Vec<u8> {
    match id {
        SchemaId::Number(number) => [&[0], &number.to_be_bytes()[..]].concat(),
        SchemaId::Guid(guid) => [&[1], &guid.as_bytes()[..]].concat(),
        SchemaId::Global(number) => [&[0; 5], &number.to_be_bytes()[..]].concat(),
    }
}

/// The key or the value of a record, and the headers that can have its schema id.
#[derive(Clone, Copy)]
pub(crate) struct Part {
    /// `key` or `value`.
    pub(crate) name: &'static str,
    confluent_header: &'static [u8],
    apicurio_headers: &'static [u8],
}

impl Part {
    pub(crate) const KEY: Self = Self {
        name: "key",
        confluent_header: b"__key_schema_id",
        apicurio_headers: b"apicurio.key.",
    };
    pub(crate) const VALUE: Self = Self {
        name: "value",
        confluent_header: b"__value_schema_id",
        apicurio_headers: b"apicurio.value.",
    };

    pub(crate) fn is_key(self) -> bool {
        self.name == Self::KEY.name
    }

    /// Returns the topic's own subject, as Confluent's `TopicNameStrategy` names it.
    pub(crate) fn subject(self, topic: &TopicName) -> String {
        format!("{topic}-{}", self.name)
    }

    /// Returns the schema id in the last header that has one, and the bytes after it.
    pub(crate) fn header_id(
        self,
        headers: &RecordHeaders,
    ) -> Result<Option<(SchemaId, &[u8])>, Reason> {
        let long = |bytes: &[u8]| u32::try_from(u64::from_be_bytes(bytes.try_into().ok()?)).ok();
        let ids = headers.iter().filter_map(|header| {
            let mut value = header.value?;
            if header.name == self.confluent_header {
                return Some(read_id(&mut value).map(|id| (id, value)));
            }
            let id = match header.name.strip_prefix(self.apicurio_headers)? {
                b"contentId" => long(value).and_then(SchemaId::new),
                b"globalId" => long(value).map(SchemaId::Global),
                _ => return None,
            };
            Some(id.map(|id| (id, &[][..])))
        });
        let invalid = "has a header for its schema id, but the header has no valid id";
        ids.last().map(|id| id.ok_or(invalid.into())).transpose()
    }
}

/// A key or value that has a schema id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Framed<'a> {
    pub(crate) id: SchemaId,
    /// The bytes after the id in a header.
    pub(crate) in_header: &'a [u8],
    /// The key or value without the id.
    pub(crate) data: &'a [u8],
}

impl<'a> Framed<'a> {
    /// Finds the schema id. A header comes first, because data without a prefix can begin like one.
    pub(crate) fn of(
        part: Part,
        mut data: &'a [u8],
        headers: &'a RecordHeaders,
    ) -> Result<Option<Self>, Reason> {
        let in_prefix = || Some((read_id(&mut data)?, &[][..]));
        let found = part.header_id(headers)?.or_else(in_prefix);
        Ok(found.map(|(id, in_header)| Self {
            id,
            in_header,
            data,
        }))
    }

    /// Returns the type of the schema that the bytes after the id select, and its data.
    pub(crate) fn read_type<'s>(
        mut self,
        schema: &'s dyn Schema,
    ) -> Result<(&'s dyn Codec, &'a [u8]), Reason> {
        let codec = match self.in_header {
            [] => schema.read_type(&mut self.data)?,
            _ => schema.read_type(&mut self.in_header)?,
        };
        Ok((codec, self.data))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_and_guids_are_ids_and_the_rest_are_subjects() {
        assert_eq!("7".parse(), Ok(SchemaRef::Id(SchemaId::Number(7))));
        let guid = Uuid::from_u128(7);
        let parsed = guid.to_string().parse();
        assert_eq!(parsed, Ok(SchemaRef::Id(SchemaId::Guid(guid))));
        for subject in ["orders-value", "a/b c", "7a", "-7", "é", "..."] {
            let expected = SchemaRef::Latest(subject.to_owned());
            assert_eq!(subject.parse(), Ok(expected));
        }
        for wrong in ["", "2147483648", ".", "..", "a\n", &"x".repeat(513)] {
            assert_eq!(wrong.parse::<SchemaRef>(), Err(InvalidSchemaRef), "{wrong}");
        }
    }

    #[test]
    fn a_prefix_is_read_as_it_is_written() {
        let read = |bytes: &[u8]| {
            let framed = Framed::of(Part::VALUE, bytes, RecordHeaders::empty()).unwrap();
            framed.map(|framed| (framed.id, framed.data.to_vec()))
        };
        assert_eq!(wire_prefix(SchemaId::Number(258)), [0, 0, 0, 1, 2]);
        let guid = SchemaId::Guid(Uuid::from_u128(7));
        for id in [SchemaId::Number(258), guid, SchemaId::Global(3)] {
            assert_eq!(read(&wire_prefix(id)), Some((id, vec![])));
            let with_data = [wire_prefix(id), vec![9]].concat();
            assert_eq!(read(&with_data), Some((id, vec![9])));
        }
        for wrong in [
            &[][..],
            &[0, 0, 0, 1],
            &[1, 0, 0, 1, 2, 9],
            &[0, 0x80, 0, 0, 0, 9],
            b"{\"a\":1}",
        ] {
            assert_eq!(read(wrong), None, "{wrong:?}");
        }
    }

    #[test]
    fn the_last_header_comes_before_a_prefix() {
        let id = |headers: &[(&[u8], &[u8])]| {
            let headers = headers.iter().map(|(name, value)| (*name, Some(*value)));
            let headers = headers.collect();
            Framed::of(Part::VALUE, &[0, 0, 0, 0, 1], &headers).map(|found| found.unwrap().id)
        };
        let confluent: (&[u8], &[u8]) = (b"__value_schema_id", &[0, 0, 0, 0, 2]);
        let global: (&[u8], &[u8]) = (b"apicurio.value.globalId", &3_u64.to_be_bytes());
        assert_eq!(id(&[global, confluent]), Ok(SchemaId::Number(2)));
        assert_eq!(id(&[confluent, global]), Ok(SchemaId::Global(3)));
        let of_key: (&[u8], &[u8]) = (b"__key_schema_id", confluent.1);
        assert_eq!(id(&[of_key]), Ok(SchemaId::Number(1)));
        assert!(id(&[(confluent.0, b"AAAAAAI=")]).is_err());
    }
}
