//! Decompresses snappy, in both forms that Kafka clients write: one raw block, or the blocks of Java's xerial framing.

use super::{Compression, DecompressError};

/// The start of xerial framing. Two version numbers of four bytes follow.
const XERIAL_MAGIC: &[u8; 8] = b"\x82SNAPPY\0";
const XERIAL_HEADER_BYTES: usize = 16;

/// No block expands by a larger factor: an element of 3 bytes copies at most 64.
const EXPANSION_MAX: usize = 22;

const DAMAGED: DecompressError = DecompressError::Damaged(Compression::Snappy);

pub(super) fn decode(mut stored: &[u8], output_bytes_max: usize) -> Result<Vec<u8>, DecompressError> {
    let mut output = Vec::new();
    if !stored.starts_with(XERIAL_MAGIC) {
        return block(stored, &mut output, output_bytes_max).map(|()| output);
    }
    take(&mut stored, XERIAL_HEADER_BYTES)?;
    while !stored.is_empty() {
        let length = take(&mut stored, 4)?.iter().fold(0, |length, byte| length << 8 | usize::from(*byte));
        block(take(&mut stored, length)?, &mut output, output_bytes_max)?;
    }
    Ok(output)
}

/// Appends one block. Checks its declared length before it allocates.
fn block(input: &[u8], output: &mut Vec<u8>, output_bytes_max: usize) -> Result<(), DecompressError> {
    let start = output.len();
    let length = snap::raw::decompress_len(input).map_err(|_| DAMAGED)?;
    let too_large = DecompressError::OutputLimit { output_bytes_max: output_bytes_max as u64 };
    let end = start.checked_add(length).filter(|end| *end <= output_bytes_max).ok_or(too_large)?;
    if length / EXPANSION_MAX > input.len() {
        return Err(DAMAGED);
    }
    output.resize(end, 0);
    snap::raw::Decoder::new().decompress(input, &mut output[start..]).map(drop).map_err(|_| DAMAGED)
}

fn take<'a>(input: &mut &'a [u8], length: usize) -> Result<&'a [u8], DecompressError> {
    input.split_off(..length).ok_or(DAMAGED)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The literal `abc`, then copies with distances of one, two and four bytes. The first overlaps itself.
    const BLOCK: &[u8] = b"\x0e\x08abc\x0d\x03\x06\x02\x00\x07\x0b\x00\x00\x00";

    #[test]
    fn raw_and_framed_blocks_are_decoded_within_the_limit() {
        assert_eq!(decode(BLOCK, 14).unwrap(), b"abcabcabcacabc");
        let framed = [&XERIAL_MAGIC[..], &[0; 8], &[0, 0, 0, 15], BLOCK, &[0, 0, 0, 15], BLOCK].concat();
        assert_eq!(decode(&framed, 28).unwrap(), b"abcabcabcacabc".repeat(2));
        assert_eq!(decode(&framed, 27), Err(DecompressError::OutputLimit { output_bytes_max: 27 }));
        (0..BLOCK.len()).for_each(|length| assert_eq!(decode(&BLOCK[..length], 14), Err(DAMAGED)));
    }

    proptest! {
        #[test]
        fn any_bytes_stay_within_the_limit(length in 0..100_u8, rest in prop::collection::vec(0..40_u8, 0..20)) {
            prop_assert!(decode(&[&[length], &rest[..]].concat(), 50).unwrap_or_default().len() <= 50);
        }
    }
}
