//! Decoding of text files, as editors and shells save them.

/// Decodes a whole file in UTF-8, or in UTF-16 with a byte order mark, which PowerShell writes. The result lacks the
/// mark.
///
/// Returns `None` if the bytes are invalid, or if the text has a NUL, as UTF-32 and UTF-16 without a mark do.
#[must_use]
pub fn decode_file(bytes: &[u8]) -> Option<String> {
    let text = match bytes {
        [0xff, 0xfe, units @ ..] => String::from_utf16le(units).ok(),
        [0xfe, 0xff, units @ ..] => String::from_utf16be(units).ok(),
        _ => str::from_utf8(without_bom(bytes)).ok().map(str::to_owned),
    };
    text.filter(|text| !text.contains('\0'))
}

/// Returns UTF-8 without the byte order mark that some editors put before it.
#[must_use]
pub fn without_bom(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_encoding_decodes_to_the_same_text() {
        let marked = "\u{feff}größe 🦀\r\n";
        let utf16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect::<Vec<_>>();
        for bytes in ["größe 🦀\r\n".into(), marked.into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            assert_eq!(decode_file(&bytes).as_deref(), Some("größe 🦀\r\n"), "{bytes:?}");
        }
    }

    #[test]
    fn other_bytes_are_refused() {
        for (bytes, kind) in [
            (&b"gr\xf6\xdfe"[..], "Latin-1"),
            (b"a\0b\0", "UTF-16 without a mark"),
            (b"\xff\xfea\0b", "half of a code unit"),
            (b"\xff\xfe\x00\xd8a\0", "half of a surrogate pair"),
            (b"\xff\xfe\0\0a\0\0\0", "UTF-32"),
        ] {
            assert_eq!(decode_file(bytes), None, "{kind}");
        }
    }
}
