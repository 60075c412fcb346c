//! Zig-zag variable-length integers, as in Protocol Buffers' `sint32` and `sint64`.

use std::ops::Range;

use super::RecordFault;

/// The maximum size of an encoded 32-bit integer, with 7 bits in each byte.
const VARINT_BYTES_MAX: usize = 5;
/// The maximum size of an encoded 64-bit integer.
const VARLONG_BYTES_MAX: usize = 10;

const MORE: u8 = 0x80;

/// Reads the fields of a record.
pub(super) struct Cursor<'a> {
    /// The bytes up to the end of the readable range.
    bytes: &'a [u8],
    position: usize,
}

impl<'a> Cursor<'a> {
    /// Creates a cursor over `range` of `bytes`. A range that extends past the end of `bytes` is shortened.
    #[inline]
    pub(super) fn new(bytes: &'a [u8], range: Range<usize>) -> Self {
        let end = range.end.min(bytes.len());
        Self { bytes: &bytes[..end], position: range.start.min(end) }
    }

    pub(super) const fn position(&self) -> usize {
        self.position
    }

    pub(super) const fn remaining(&self) -> usize {
        self.bytes.len() - self.position
    }

    #[inline]
    pub(super) fn byte(&mut self) -> Result<u8, RecordFault> {
        let byte = self.bytes.get(self.position).ok_or(RecordFault::Truncated)?;
        self.position += 1;
        Ok(*byte)
    }

    /// Skips `length` bytes and returns their range.
    #[inline]
    pub(super) fn range(&mut self, length: usize) -> Result<Range<usize>, RecordFault> {
        if length > self.remaining() {
            return Err(RecordFault::Truncated);
        }
        let start = self.position;
        self.position += length;
        Ok(start..self.position)
    }

    /// Reads a 32-bit integer of at most 5 bytes.
    ///
    /// Accepts unnecessary leading zeros, like Kafka's readers, but no bits beyond the 32nd.
    #[inline]
    pub(super) fn varint(&mut self) -> Result<i32, RecordFault> {
        let bits = self.unsigned(VARINT_BYTES_MAX)?;
        let bits = u32::try_from(bits).map_err(|_| RecordFault::Varint)?;
        Ok((bits >> 1).cast_signed() ^ -(bits & 1).cast_signed())
    }

    /// Reads a 64-bit integer of at most 10 bytes, with the rules of [`Cursor::varint`].
    #[inline]
    pub(super) fn varlong(&mut self) -> Result<i64, RecordFault> {
        let bits = self.unsigned(VARLONG_BYTES_MAX)?;
        Ok((bits >> 1).cast_signed() ^ -(bits & 1).cast_signed())
    }

    /// Reads an unsigned varint of at most `bytes_max` bytes. One-byte and two-byte varints have a fast path, because
    /// most numbers in a record are that short.
    #[inline]
    fn unsigned(&mut self, bytes_max: usize) -> Result<u64, RecordFault> {
        let (bits, length) = match self.bytes.get(self.position..) {
            Some([low, ..]) if *low < MORE => (u64::from(*low), 1),
            Some([low, high, ..]) if *high < MORE => (u64::from(*low & !MORE) | u64::from(*high) << 7, 2),
            _ => return self.long_unsigned(bytes_max),
        };
        self.position += length;
        Ok(bits)
    }

    #[cold]
    fn long_unsigned(&mut self, bytes_max: usize) -> Result<u64, RecordFault> {
        let mut bits = 0;
        for group in 0..bytes_max {
            let byte = self.byte()?;
            let shift = 7 * group;
            let low = u64::from(byte & !MORE);
            if (low << shift) >> shift != low {
                return Err(RecordFault::Varint);
            }
            bits |= low << shift;
            if byte & MORE == 0 {
                return Ok(bits);
            }
        }
        Err(RecordFault::Varint)
    }

    /// Reads a length. Rejects -1, which stands for null.
    #[inline]
    pub(super) fn length(&mut self) -> Result<usize, RecordFault> {
        let length = self.varint()?;
        usize::try_from(length).map_err(|_| RecordFault::Length(length))
    }

    /// Reads a length, then skips that many bytes. A length of -1 means null, which is not the same as empty.
    #[inline]
    pub(super) fn nullable(&mut self) -> Result<Option<Range<usize>>, RecordFault> {
        match self.varint()? {
            -1 => Ok(None),
            length => {
                let length = usize::try_from(length).map_err(|_| RecordFault::Length(length))?;
                self.range(length).map(Some)
            }
        }
    }
}

/// Takes a varint of at most 3 bytes from `bytes`, and returns its bits, which are still zig-zag encoded. Returns
/// `None` for all other input.
#[inline(always)]
pub(super) fn take_short(bytes: &mut &[u8]) -> Option<u32> {
    let group = |byte: &u8| u32::from(byte & !MORE);
    let (bits, rest) = match *bytes {
        [a, rest @ ..] if *a < MORE => (group(a), rest),
        [a, b, rest @ ..] if *b < MORE => (group(a) | group(b) << 7, rest),
        [a, b, c, rest @ ..] if *c < MORE => (group(a) | group(b) << 7 | group(c) << 14, rest),
        _ => return None,
    };
    *bytes = rest;
    Some(bits)
}

/// Appends a 32-bit integer.
#[inline(always)]
pub(super) fn put_varint(buffer: &mut Vec<u8>, number: i32) {
    put_varlong(buffer, number.into());
}

/// Appends a 64-bit integer. As in [`Cursor::unsigned`], one-byte and two-byte varints have a fast path.
#[inline(always)]
pub(super) fn put_varlong(buffer: &mut Vec<u8>, number: i64) {
    let bits = zig_zag(number);
    let ([low, ..], [high, ..]) = (bits.to_le_bytes(), (bits >> 7).to_le_bytes());
    match bits {
        ..0x80 => buffer.push(low),
        0x80..0x4000 => buffer.extend_from_slice(&[low | MORE, high]),
        _ => put_long_unsigned(buffer, bits),
    }
}

#[cold]
fn put_long_unsigned(buffer: &mut Vec<u8>, mut bits: u64) {
    loop {
        let [low, ..] = bits.to_le_bytes();
        bits >>= 7;
        if bits == 0 {
            buffer.push(low);
            return;
        }
        buffer.push(low | MORE);
    }
}

/// Returns the number of bytes that [`put_varint`] and [`put_varlong`] append.
#[inline(always)]
pub(super) const fn varlong_bytes(number: i64) -> u64 {
    match zig_zag(number) {
        ..0x80 => 1,
        0x80..0x4000 => 2,
        bits => (64 - bits.leading_zeros() as u64).div_ceil(7),
    }
}

/// Maps 0, -1, 1, -2, ... to 0, 1, 2, 3, ... The result is the same for 32 and 64 bits.
const fn zig_zag(number: i64) -> u64 {
    ((number << 1) ^ (number >> 63)).cast_unsigned()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn varint(bytes: &[u8]) -> Result<i32, RecordFault> {
        Cursor::new(bytes, 0..bytes.len()).varint()
    }

    fn varlong(bytes: &[u8]) -> Result<i64, RecordFault> {
        Cursor::new(bytes, 0..bytes.len()).varlong()
    }

    #[test]
    fn golden_encodings() {
        for (number, bytes) in [
            (0, &[0x00][..]),
            (-1, &[0x01]),
            (1, &[0x02]),
            (63, &[0x7e]),
            (-64, &[0x7f]),
            (64, &[0x80, 0x01]),
            (i32::MAX, &[0xfe, 0xff, 0xff, 0xff, 0x0f]),
            (i32::MIN, &[0xff, 0xff, 0xff, 0xff, 0x0f]),
        ] {
            let mut buffer = Vec::new();
            put_varint(&mut buffer, number);
            assert_eq!(buffer, bytes, "{number}");
            assert_eq!(varint(bytes), Ok(number));
        }
        let mut buffer = Vec::new();
        put_varlong(&mut buffer, i64::MIN);
        assert_eq!(buffer, [0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01]);
    }

    #[test]
    fn bits_beyond_the_width_are_refused() {
        assert_eq!(varint(&[0xff, 0xff, 0xff, 0xff, 0x1f]), Err(RecordFault::Varint));
        assert_eq!(varint(&[0x80, 0x80, 0x80, 0x80, 0x80, 0x00]), Err(RecordFault::Varint));
        let mut ten = [0xff; 10];
        ten[9] = 0x02;
        assert_eq!(varlong(&ten), Err(RecordFault::Varint));
        assert_eq!(varlong(&[0x80; 11]), Err(RecordFault::Varint));
    }

    #[test]
    fn padding_within_the_width_is_accepted() {
        assert_eq!(varint(&[0x82, 0x80, 0x80, 0x80, 0x00]), Ok(1));
    }

    #[test]
    fn incomplete_integers_are_truncated() {
        assert_eq!(varint(&[]), Err(RecordFault::Truncated));
        assert_eq!(varint(&[0x80, 0x80]), Err(RecordFault::Truncated));
    }

    proptest! {
        #[test]
        fn integers_round_trip(number: i64, small: i32) {
            let mut buffer = Vec::new();
            put_varlong(&mut buffer, number);
            prop_assert_eq!(varlong(&buffer), Ok(number));
            prop_assert_eq!(buffer.len() as u64, varlong_bytes(number));
            buffer.clear();
            put_varint(&mut buffer, small);
            prop_assert_eq!(varint(&buffer), Ok(small));
            prop_assert_eq!(buffer.len() as u64, varlong_bytes(small.into()));
        }
    }
}
