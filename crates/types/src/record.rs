//! Defines a Kafka record that borrows its bytes instead of copying them. Its headers are kept in
//! one buffer: a record of one megabyte can have half a million headers.

use crate::Offset;

/// A Kafka record that borrows its key, value and headers.
#[derive(Clone, Copy)]
pub struct RecordRef<'a> {
    pub topic: &'a str,
    pub partition: i32,
    pub offset: Offset,
    /// Milliseconds since 1970-01-01 UTC; -1 if Kafka has none.
    pub timestamp: i64,
    pub key: Option<&'a [u8]>,
    pub value: Option<&'a [u8]>,
    pub headers: &'a RecordHeaders,
}

impl RecordRef<'_> {
    /// Returns the bytes of the key, the value, and the names and values of the headers.
    pub fn size(&self) -> u64 {
        let payload = self.key.map_or(0, <[u8]>::len) + self.value.map_or(0, <[u8]>::len);
        let size = payload + self.headers.size();
        size as u64
    }

    /// Returns the bytes that the record takes in memory while it is buffered.
    pub fn memory_size(&self) -> u64 {
        const RECORD_OVERHEAD: usize = 128;
        let headers = self.headers.memory_size() - self.headers.size();
        self.size() + (RECORD_OVERHEAD + headers) as u64
    }
}

/// A copy of a Kafka record, without its topic and partition.
pub struct OwnedRecord {
    pub offset: Offset,
    pub timestamp: i64,
    pub key: Option<Box<[u8]>>,
    pub value: Option<Box<[u8]>>,
    pub headers: RecordHeaders,
}

impl OwnedRecord {
    pub fn copy(record: &RecordRef<'_>) -> Self {
        Self {
            offset: record.offset,
            timestamp: record.timestamp,
            key: record.key.map(Into::into),
            value: record.value.map(Into::into),
            headers: record.headers.clone(),
        }
    }

    /// Borrows the copy as a record of this partition.
    pub fn borrow<'a>(&'a self, topic: &'a str, partition: i32) -> RecordRef<'a> {
        RecordRef {
            topic,
            partition,
            offset: self.offset,
            timestamp: self.timestamp,
            key: self.key.as_deref(),
            value: self.value.as_deref(),
            headers: &self.headers,
        }
    }
}

/// The headers of a Kafka record, in their order. All names and values are in one buffer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecordHeaders {
    bytes: Vec<u8>,
    /// Where each name ends in `bytes`, and where its value ends. The value may be null.
    ends: Vec<(u32, Option<u32>)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeaderRef<'a> {
    pub name: &'a [u8],
    pub value: Option<&'a [u8]>,
}

impl RecordHeaders {
    /// How much memory [`clear`](Self::clear) keeps in each vector for the next record.
    const MAX_KEPT_BYTES: usize = 16 * 1024;

    pub fn empty() -> &'static Self {
        static EMPTY: RecordHeaders = RecordHeaders {
            bytes: Vec::new(),
            ends: Vec::new(),
        };
        &EMPTY
    }

    /// Adds a header. It is left out if all headers together would be larger than 4 GiB.
    pub fn push(&mut self, name: &[u8], value: Option<&[u8]>) {
        let end_of_name = self.bytes.len() + name.len();
        let end = end_of_name + value.map_or(0, <[u8]>::len);
        if let (Ok(end_of_name), Ok(end)) = (u32::try_from(end_of_name), u32::try_from(end)) {
            self.bytes.extend_from_slice(name);
            self.bytes.extend_from_slice(value.unwrap_or_default());
            self.ends.push((end_of_name, value.map(|_| end)));
        }
    }

    /// Removes all headers, so that the memory can be used for another record.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.ends.clear();
        self.bytes.shrink_to(Self::MAX_KEPT_BYTES);
        self.ends
            .shrink_to(Self::MAX_KEPT_BYTES / size_of::<(u32, Option<u32>)>());
    }

    pub fn len(&self) -> usize {
        self.ends.len()
    }

    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// Returns the bytes of all header names and values.
    pub fn size(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the bytes that the headers take in memory.
    pub fn memory_size(&self) -> usize {
        self.bytes.len() + size_of_val(self.ends.as_slice())
    }

    /// Iterates over the record headers in their order.
    pub fn iter(&self) -> impl Iterator<Item = HeaderRef<'_>> {
        let mut start = 0;
        self.ends.iter().map(move |&(end_of_name, end)| {
            let name = start..end_of_name as usize;
            let value = end.map(|end| end_of_name as usize..end as usize);
            start = end.unwrap_or(end_of_name) as usize;
            HeaderRef {
                name: &self.bytes[name],
                value: value.map(|range| &self.bytes[range]),
            }
        })
    }
}

impl<'a> FromIterator<(&'a [u8], Option<&'a [u8]>)> for RecordHeaders {
    fn from_iter<I: IntoIterator<Item = (&'a [u8], Option<&'a [u8]>)>>(headers: I) -> Self {
        let mut all = Self::default();
        for (name, value) in headers {
            all.push(name, value);
        }
        all
    }
}
