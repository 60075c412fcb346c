//! Encodes and decodes hexadecimal digits and base64 (RFC 4648, with padding).

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
pub(crate) use tidelog_proto::record_json::read_hex;

const DIGITS: &[u8; 16] = b"0123456789abcdef";

/// Appends `bytes` as lower-case hexadecimal, two digits per byte.
pub(crate) fn write_hex(bytes: &[u8], to: &mut Vec<u8>) {
    for byte in bytes {
        to.extend([DIGITS[usize::from(byte >> 4)], DIGITS[usize::from(byte & 15)]]);
    }
}

/// Appends `bytes` encoded as base64.
pub(crate) fn write_base64(bytes: &[u8], to: &mut Vec<u8>) {
    to.extend_from_slice(STANDARD.encode(bytes).as_bytes());
}

/// Decodes base64; `None` if the text is invalid or not canonical.
pub(crate) fn read_base64(text: &[u8]) -> Option<Vec<u8>> {
    STANDARD.decode(text).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(write: fn(&[u8], &mut Vec<u8>), bytes: &[u8]) -> String {
        let mut text = Vec::new();
        write(bytes, &mut text);
        String::from_utf8(text).unwrap()
    }

    #[test]
    fn base64_follows_rfc_4648() {
        for (bytes, text) in [
            ("", ""),
            ("f", "Zg=="),
            ("fo", "Zm8="),
            ("foo", "Zm9v"),
            ("foob", "Zm9vYg=="),
            ("fooba", "Zm9vYmE="),
            ("foobar", "Zm9vYmFy"),
        ] {
            assert_eq!(written(write_base64, bytes.as_bytes()), text);
            assert_eq!(read_base64(text.as_bytes()).as_deref(), Some(bytes.as_bytes()));
        }
        assert_eq!(written(write_base64, &[0xfb, 0xff]), "+/8=");
        for text in ["Z", "Zg=", "Zg", "Z===", "====", "Zg==Zg==", "Zh==", "Zm9=", "Zg-=", "Z g=", "=Zg="] {
            assert_eq!(read_base64(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn hexadecimal_digits_are_encoded_and_decoded() {
        assert_eq!(written(write_hex, &[0, 0x1f, 0xff]), "001fff");
        assert_eq!(read_hex(b"001FfF"), Some(vec![0, 0x1f, 0xff]));
        for text in ["0", "0g", "0x00", "é"] {
            assert_eq!(read_hex(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn decoding_restores_all_bytes() {
        let bytes: Vec<u8> = (0..=255).collect();
        for length in 0..=256 {
            let bytes = &bytes[..length];
            assert_eq!(read_hex(written(write_hex, bytes).as_bytes()).as_deref(), Some(bytes));
            assert_eq!(read_base64(written(write_base64, bytes).as_bytes()).as_deref(), Some(bytes));
        }
    }
}
