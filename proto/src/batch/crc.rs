//! The CRC-32C of a batch, which covers everything from the attributes to the end.

use crc_fast::crc32_iscsi;

use super::{BATCH_HEADER_BYTES, BATCH_PREFIX_BYTES, BatchError, BatchHeader};

/// Checks the batch in `bytes` against the CRC stored in `header`.
pub(crate) fn verify_crc(bytes: &[u8], header: BatchHeader<'_>) -> Result<(), BatchError> {
    let stored = header.crc();
    let computed = compute_crc(bytes);
    if stored == computed { Ok(()) } else { Err(BatchError::Checksum { stored, computed }) }
}

/// Computes the CRC of a batch. `bytes` must be at least [`BATCH_PREFIX_BYTES`] long.
pub(super) fn compute_crc(bytes: &[u8]) -> u32 {
    crc32_iscsi(&bytes[BATCH_PREFIX_BYTES..])
}

/// Computes the CRC over the header alone: from the attributes up to, but not including, the records.
pub(super) fn header_crc(bytes: &[u8]) -> u32 {
    crc32_iscsi(&bytes[BATCH_PREFIX_BYTES..BATCH_HEADER_BYTES])
}

/// Computes how a message's CRC changes when only a prefix of the message changes. Returns the bits to flip.
/// `difference` is the XOR of the prefix's old and new CRC, and `bytes` is the number of unchanged bytes after it.
///
/// A CRC is the remainder of a polynomial division, so each following bit multiplies the difference by x.
pub(super) fn carried(difference: u32, bytes: usize) -> u32 {
    let powers = SHIFTS.iter().enumerate().filter(|(bit, _)| bytes >> bit & 1 == 1);
    powers.fold(difference, |difference, (_, power)| multiplied(*power, difference))
}

/// The CRC-32C polynomial without its x^32 term, in reflected bit order: the highest bit stands for x^0.
const DIVISOR: u32 = 0x82f6_3b78;

/// Entry n is x^(8 * 2^n) modulo the CRC polynomial: the factor that shifts a CRC past 2^n bytes. 32 entries are enough
/// for any batch.
const SHIFTS: [u32; 32] = {
    let mut shifts = [0; 32];
    let mut shift = 1 << (31 - 8);
    let mut bit = 0;
    while bit < shifts.len() {
        shifts[bit] = shift;
        shift = multiplied(shift, shift);
        bit += 1;
    }
    shifts
};

/// Multiplies two polynomials modulo the CRC-32C polynomial.
const fn multiplied(a: u32, b: u32) -> u32 {
    let (mut product, mut shifted) = (0, b);
    let mut power = 0;
    while power < 32 {
        if a << power >> 31 == 1 {
            product ^= shifted;
        }
        shifted = if shifted & 1 == 1 { shifted >> 1 ^ DIVISOR } else { shifted >> 1 };
        power += 1;
    }
    product
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Many lengths and alignments are needed, because they select different code paths in the CRC implementation.
    #[test]
    fn the_crc_equals_that_of_an_independent_implementation_at_every_length_and_alignment() {
        let bytes: Vec<u8> = (0..300_000_u32).map(|at| at.wrapping_mul(at).to_le_bytes()[1]).collect();
        for len in (0..1100).chain([4095, 4096, 4097, 65_537, 262_144]) {
            for start in [0, 1, 7, 8, 15, 63] {
                let batch = &bytes[start..][..BATCH_PREFIX_BYTES + len];
                assert_eq!(compute_crc(batch), crc32c::crc32c(&batch[BATCH_PREFIX_BYTES..]), "{len} bytes at {start}");
            }
        }
    }

    #[test]
    fn a_change_of_the_prefix_determines_the_change_of_the_crc() {
        for len in [0, 1, 7, 8, 255, 65_537, 1_000_003] {
            let mut bytes: Vec<u8> = (0..len + 5_u32).map(|at| at.wrapping_mul(at).to_le_bytes()[1]).collect();
            let before = [&bytes[..5], &bytes].map(crc32c::crc32c);
            bytes[2] ^= 0x5a;
            let after = [&bytes[..5], &bytes].map(crc32c::crc32c);
            assert_eq!(carried(before[0] ^ after[0], len as usize), before[1] ^ after[1], "{len} bytes follow");
        }
    }
}
