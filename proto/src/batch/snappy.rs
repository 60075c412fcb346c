//! Decompresses snappy, in both forms that Kafka clients write: one raw block, or the blocks of Java's xerial framing.
//!
//! A block is its decompressed length as a varint, then literals and copies of earlier output. The low two bits of each
//! element's first byte select its kind.

use super::{Compression, DecompressError};

/// The start of xerial framing. Two version numbers of four bytes follow.
const XERIAL_MAGIC: &[u8; 8] = b"\x82SNAPPY\0";
const XERIAL_HEADER_BYTES: usize = 16;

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

fn block(mut input: &[u8], output: &mut Vec<u8>, output_bytes_max: usize) -> Result<(), DecompressError> {
    let (start, length_bytes) = (output.len(), input.iter().take(5).position(|byte| *byte < 0x80).ok_or(DAMAGED)? + 1);
    let length = take(&mut input, length_bytes)?.iter().rfold(0, |length, byte| length << 7 | u64::from(byte & 0x7f));
    let end = usize::try_from(length).ok().and_then(|length| start.checked_add(length));
    let too_large = DecompressError::OutputLimit { output_bytes_max: output_bytes_max as u64 };
    let end = end.filter(|end| *end <= output_bytes_max).ok_or(too_large)?;
    output.reserve(end - start);
    while let Some((&tag, rest)) = input.split_first() {
        input = rest;
        let high = usize::from(tag >> 2);
        let (length, distance) = match tag & 0b11 {
            0 if high < 60 => (high + 1, None),
            0 => (little_endian(&mut input, high - 59)?.saturating_add(1), None),
            1 => (4 + (high & 0b111), Some((high >> 3) << 8 | little_endian(&mut input, 1)?)),
            2 => (high + 1, Some(little_endian(&mut input, 2)?)),
            _ => (high + 1, Some(little_endian(&mut input, 4)?)),
        };
        if length > end - output.len()
            || distance.is_some_and(|distance| !(1..=output.len() - start).contains(&distance))
        {
            return Err(DAMAGED);
        }
        let Some(distance) = distance else {
            output.extend_from_slice(take(&mut input, length)?);
            continue;
        };
        // A copy may overlap its own output, which repeats the last `distance` bytes.
        let (from, until) = (output.len() - distance, output.len() + length);
        while output.len() < until {
            output.extend_from_within(from..from + (until - output.len()).min(output.len() - from));
        }
    }
    if output.len() == end { Ok(()) } else { Err(DAMAGED) }
}

fn take<'a>(input: &mut &'a [u8], length: usize) -> Result<&'a [u8], DecompressError> {
    input.split_off(..length).ok_or(DAMAGED)
}

fn little_endian(input: &mut &[u8], bytes: usize) -> Result<usize, DecompressError> {
    Ok(take(input, bytes)?.iter().rfold(0, |number, byte| number << 8 | usize::from(*byte)))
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
