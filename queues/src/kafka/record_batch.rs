//! Reads the wanted records of a batch, and skips the others.
//!
//! A batch can have thousands of records of which one is wanted, because a broker sends whole
//! batches.

use bytes::{Buf, Bytes, BytesMut};
use kacrab_protocol::compression::{Compression, gzip, snappy, zstd};
use kacrab_protocol::crc::crc32c;
use kacrab_protocol::record::Record;

use super::lz4_frame;
use super::records::RecordContent;

/// The length of the base offset and of the batch's length, which does not include them.
const LENGTH_OF_START: usize = 12;

/// These constants give the byte positions of the record batch fields that are read out of order.
const MAGIC: usize = 16;
const CHECKSUM: usize = 17;
const ATTRIBUTES: usize = 21;
const LAST_OFFSET_DELTA: usize = 23;
const RECORDS: usize = 61;

/// The largest batch after it was decompressed. A batch of a few KB can claim to have any size.
const MAX_DECOMPRESSED_BYTES: usize = 256 << 20;

const APPEND_TIME_ATTRIBUTE: i16 = 0x08;
const CONTROL_ATTRIBUTE: i16 = 0x20;

/// Holds a record batch that has arrived completely.
pub(super) struct ReceivedBatch {
    pub(super) first: i64,
    pub(super) last: i64,
    bytes: Bytes,
}

impl ReceivedBatch {
    /// Takes the first record batch of a fetch response. `next_offset` comes after the batch
    /// before. Returns `None` if the batch is incomplete.
    pub(super) fn split_from(batches: &mut Bytes, next_offset: i64) -> Option<Self> {
        let mut start = batches.get(..LAST_OFFSET_DELTA + 4)?;
        let mut delta = &start[LAST_OFFSET_DELTA..];
        let magic = start[MAGIC];
        let offset = start.get_i64();
        let length = usize::try_from(start.get_i32()).ok()? + LENGTH_OF_START;
        if length > batches.len() {
            return None;
        }
        // Formats before 2 have the last offset in front.
        let (first, last) = match magic {
            0 | 1 => (next_offset, offset),
            _ => (offset, offset.checked_add(delta.get_i32().into())?),
        };
        Some(Self {
            first,
            last,
            bytes: batches.split_to(length),
        })
    }

    /// Returns the wanted records with their offsets. Returns `None` if the batch is damaged, or if
    /// its format is older than 2.
    pub(super) fn records(
        self,
        is_wanted: impl Fn(i64) -> bool,
    ) -> Option<Vec<(i64, RecordContent)>> {
        let mut header = self.bytes.get(CHECKSUM..RECORDS)?;
        let checksum = header.get_u32();
        if self.bytes[MAGIC] != 2 || checksum != crc32c(&self.bytes[ATTRIBUTES..]) {
            return None;
        }
        let attributes = header.get_i16();
        let _last_offset_delta = header.get_i32();
        let first_timestamp = header.get_i64();
        let max_timestamp = header.get_i64();
        if attributes & CONTROL_ATTRIBUTE != 0 {
            return Some(Vec::new());
        }
        let codec = Compression::from_attributes(attributes).ok()?;
        let is_compressed = codec != Compression::None;
        let mut records = decompress(codec, self.bytes.slice(RECORDS..))?;
        let batch_bytes = records.len();
        let mut found = Vec::new();
        while !records.is_empty() {
            let (offset_delta, length) = peek_record(&records)?;
            let offset = self.first.checked_add(offset_delta)?;
            if !is_wanted(offset) {
                records.advance(length);
                continue;
            }
            let record = Record::decode(&mut records.split_to(length)).ok()?;
            let timestamp = match attributes & APPEND_TIME_ATTRIBUTE {
                0 => first_timestamp.saturating_add(record.timestamp_delta),
                _ => max_timestamp,
            };
            // A client can hold one message for an hour, and must not keep hundreds of others in memory. So
            // a record is copied, unless it is most of a batch that was decompressed: other batches are
            // parts of the whole answer.
            let is_shared = is_compressed && length * 2 > batch_bytes;
            found.push((offset, content(record, timestamp, is_shared, length)));
        }
        Some(found)
    }
}

/// Returns `None` if the bytes cannot be decompressed, or are more than [`MAX_DECOMPRESSED_BYTES`].
fn decompress(codec: Compression, bytes: Bytes) -> Option<Bytes> {
    let decompressed = match codec {
        Compression::None => return Some(bytes),
        Compression::Gzip => gzip::decompress_bounded(&bytes, MAX_DECOMPRESSED_BYTES),
        Compression::Snappy => snappy::decompress_bounded(&bytes, MAX_DECOMPRESSED_BYTES),
        Compression::Lz4 => return lz4_frame::decompress(&bytes, MAX_DECOMPRESSED_BYTES),
        Compression::Zstd => zstd::decompress_bounded(&bytes, MAX_DECOMPRESSED_BYTES),
        _ => return None,
    };
    decompressed.ok().map(Bytes::from)
}

/// Returns the offset delta of the next record, and its length in bytes.
fn peek_record(records: &Bytes) -> Option<(i64, usize)> {
    let mut rest: &[u8] = records;
    let body = usize::try_from(read_varint(&mut rest)?).ok()?;
    let length = (records.len() - rest.len()).checked_add(body)?;
    let _attributes = rest.split_off_first()?;
    let _timestamp_delta = read_varint(&mut rest)?;
    let offset_delta = read_varint(&mut rest)?;
    (length <= records.len()).then_some((offset_delta, length))
}

/// Reads a signed number in the format of Protocol Buffers.
fn read_varint(bytes: &mut &[u8]) -> Option<i64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = *bytes.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some((number >> 1).cast_signed() ^ -(number & 1).cast_signed());
        }
    }
    None
}

fn content(record: Record, timestamp: i64, is_shared: bool, length: usize) -> RecordContent {
    let mut copies = (!is_shared).then(|| BytesMut::with_capacity(length));
    let mut keep = |bytes: Bytes| match &mut copies {
        None => bytes,
        Some(copies) => {
            copies.extend_from_slice(&bytes);
            copies.split().freeze()
        }
    };
    RecordContent {
        timestamp,
        key: record.key.map(&mut keep),
        value: record.value.map(&mut keep),
        headers: record
            .headers
            .into_iter()
            .map(|header| (keep(header.key), header.value.map(&mut keep)))
            .collect(),
    }
}
