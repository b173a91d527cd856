//! Decompresses the records of a batch that has the LZ4 frame format.
//!
//! The libraries do not fit. `kacrab-protocol` refuses blocks of more than 64 KiB, which Go clients
//! write. The frame decoder of `lz4_flex` clears a buffer of the largest allowed block for each
//! frame: with these clients, 4 MiB for a batch of a few bytes.

use bytes::{Buf, Bytes};
use lz4_flex::block::decompress_into;

const MAGIC: u32 = 0x184d_2204;

// The flags of a frame. Kafka accepts only independent blocks, and no dictionary.
const HAS_BLOCK_CHECKSUMS: u8 = 0x10;
const HAS_CONTENT_SIZE: u8 = 0x08;

/// The bit in the length of a block that is stored without compression.
const IS_UNCOMPRESSED: u32 = 1 << 31;
/// A block does not say how large its content is. The buffer for it has these multiples of its
/// length, one after the other, until the content fits. LZ4 cannot compress more than 255 times.
const RATIOS: [usize; 3] = [8, 48, 255];

/// Decompresses the LZ4 frame of a record batch. Returns `None` if the frame is damaged, or has
/// more than `max_bytes`. Its checksums are skipped, because the checksum of the batch covers the
/// whole frame.
pub(super) fn decompress(mut frame: &[u8], max_bytes: usize) -> Option<Bytes> {
    if frame.try_get_u32_le().ok()? != MAGIC {
        return None;
    }
    let flags = frame.try_get_u8().ok()?;
    let length_if = |flag, length| if flags & flag == 0 { 0 } else { length };
    // The numbers 4 to 7 stand for 64 KiB, 256 KiB, 1 MiB and 4 MiB.
    let max_block_bytes = 1 << (8 + 2 * ((frame.try_get_u8().ok()? >> 4) & 7));
    let _content_size_and_checksum = frame.split_off(..length_if(HAS_CONTENT_SIZE, 8) + 1)?;

    let mut output = Vec::new();
    loop {
        let header = frame.try_get_u32_le().ok()?;
        if header == 0 {
            // Messages share this buffer, so its unused part would stay allocated with them.
            output.shrink_to_fit();
            return Some(output.into());
        }
        let block = frame.split_off(..(header & !IS_UNCOMPRESSED) as usize)?;
        let _checksum = frame.split_off(..length_if(HAS_BLOCK_CHECKSUMS, 4))?;
        if header & IS_UNCOMPRESSED == 0 {
            append_block(block, max_block_bytes, &mut output)?;
        } else {
            output.extend_from_slice(block);
        }
        if output.len() > max_bytes {
            return None;
        }
    }
}

fn append_block(block: &[u8], max_block_bytes: usize, output: &mut Vec<u8>) -> Option<()> {
    let start = output.len();
    let written = RATIOS.into_iter().find_map(|ratio| {
        let room = block.len().saturating_mul(ratio).min(max_block_bytes);
        output.resize(start + room, 0);
        decompress_into(block, &mut output[start..]).ok()
    })?;
    output.truncate(start + written);
    Some(())
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use lz4_flex::frame::{BlockSize, FrameEncoder, FrameInfo};
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn compress(content: &[u8], info: FrameInfo) -> Vec<u8> {
        let mut encoder = FrameEncoder::with_frame_info(info, Vec::new());
        encoder.write_all(content).unwrap();
        encoder.finish().unwrap()
    }

    #[test]
    fn blocks_of_every_size_are_read() {
        let content = vec![7; 5 << 20];
        for size in [
            BlockSize::Max64KB,
            BlockSize::Max256KB,
            BlockSize::Max1MB,
            BlockSize::Max4MB,
        ] {
            let frame = compress(&content, FrameInfo::new().block_size(size));
            let read = decompress(&frame, content.len());
            assert!(read.is_some_and(|read| read == content), "{size:?}");
        }
    }

    #[test]
    fn the_result_has_no_unused_capacity() {
        let frame = compress(&[7; 100], FrameInfo::new());
        let read = decompress(&frame, 100).unwrap();
        assert_eq!(read.try_into_mut().unwrap().capacity(), 100);
    }

    #[test]
    fn a_frame_that_is_too_large_or_incomplete_is_refused() {
        let frame = compress(&[7; 100], FrameInfo::new());
        assert_eq!(decompress(&frame, 99), None);
        for length in 0..frame.len() {
            assert_eq!(decompress(&frame[..length], 100), None, "{length}");
        }
    }

    proptest! {
        // Content with few different bytes is compressed, and random content is stored as it is.
        #[test]
        fn the_optional_fields_of_a_frame_are_skipped(
            content in prop_oneof![vec(0..2u8, 1..500), vec(any::<u8>(), 1..500)],
            has_field: [bool; 3],
        ) {
            let info = FrameInfo::new()
                .content_size(has_field[0].then_some(content.len() as u64))
                .block_checksums(has_field[1])
                .content_checksum(has_field[2]);
            let read = decompress(&compress(&content, info), content.len());
            prop_assert_eq!(read.as_deref(), Some(&content[..]));
        }
    }
}
