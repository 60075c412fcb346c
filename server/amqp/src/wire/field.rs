//! The types of the arguments of methods. Numbers are big-endian, and neighbouring flags share a byte.

use bytes::{Buf, BufMut, Bytes};

use super::table::{Table, put_long, put_short};

/// At most 255 bytes that need not be text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Short(pub Bytes);

/// The byte of the current flags, or its position in the output, and how many of its bits are used.
pub(super) type Flags = Option<(usize, u8)>;

/// An argument. Each method has at most one run of flags.
pub(super) trait Field: Sized {
    fn read(input: &mut Bytes, flags: &mut Flags) -> Option<Self>;
    fn write(&self, output: &mut Vec<u8>, flags: &mut Flags);
}

macro_rules! fields {
    ($($type:ty: |$input:ident| $read:expr, |$output:ident, $value:ident| $write:expr;)*) => {$(
        impl Field for $type {
            fn read($input: &mut Bytes, _: &mut Flags) -> Option<Self> {
                $read
            }

            fn write(&self, $output: &mut Vec<u8>, _: &mut Flags) {
                let $value = self;
                $write;
            }
        }
    )*};
}

fields! {
    u8: |input| input.try_get_u8().ok(), |output, it| output.put_u8(*it);
    u16: |input| input.try_get_u16().ok(), |output, it| output.put_u16(*it);
    u32: |input| input.try_get_u32().ok(), |output, it| output.put_u32(*it);
    u64: |input| input.try_get_u64().ok(), |output, it| output.put_u64(*it);
    Short: |input| sized(input, 1).map(Short), |output, it| put_short(output, &it.0);
    Bytes: |input| sized(input, 4), |output, it| put_long(output, it);
    Table: |input| Table::new(&sized(input, 4)?), |output, it| put_long(output, it.bytes());
    String: |input| String::from_utf8(sized(input, 1)?.to_vec()).ok(),
        |output, it| put_short(output, &it.as_bytes()[..it.floor_char_boundary(255)]);
}

impl Field for bool {
    fn read(input: &mut Bytes, flags: &mut Flags) -> Option<Self> {
        let (byte, used) = flags.or_else(|| Some((input.try_get_u8().ok()?.into(), 0)))?;
        *flags = Some((byte, used + 1));
        Some(byte >> used & 1 == 1)
    }

    fn write(&self, output: &mut Vec<u8>, flags: &mut Flags) {
        let (position, used) = flags.get_or_insert_with(|| {
            output.push(0);
            (output.len() - 1, 0)
        });
        output[*position] |= u8::from(*self) << *used;
        *used += 1;
    }
}

/// Reads bytes behind a length of `width` bytes.
fn sized(input: &mut Bytes, width: usize) -> Option<Bytes> {
    let length = usize::try_from(input.try_get_uint(width).ok()?).ok()?;
    (length <= input.len()).then(|| input.split_to(length))
}
