//! Parsing of sizes in bytes.

use bytesize::ByteSize;

/// A text is not a size.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SizeError {
    /// The text is not a number with a known unit.
    #[error(
        "{text:?} is not a size; write for example 4096, 64KiB, 500KB or 1.5GB; the units are KB, MB, GB, TB (powers of \
         1000) and KiB, MiB, GiB, TiB (powers of 1024)"
    )]
    Form {
        /// The invalid text.
        text: String,
    },
    /// The size does not fit into 64 bits.
    #[error("{text:?} is too large: {} bytes are the limit", u64::MAX - 1)]
    TooLarge {
        /// The invalid text.
        text: String,
    },
}

/// Parses a number of bytes: `4096`, `64KiB`, `1GB`, `1.5 MB` or `5M`. Ignores the case of units.
///
/// # Errors
///
/// [`SizeError`] if the text is invalid.
pub fn parse_size(text: &str) -> Result<u64, SizeError> {
    // `SizeText` spells out the smallest unit, which the parser knows only as `B`.
    let short = text.trim().to_lowercase().replace("bytes", "B").replace("byte", "B");
    // The parser would round a fraction of a byte down, so `0.5` without its unit would become 0.
    if short.trim_end_matches(['b', 'B', ' ']).parse::<f64>().is_ok_and(|bytes| bytes.fract() > 0.0) {
        return Err(SizeError::Form { text: text.to_owned() });
    }
    let size: ByteSize = short.parse().map_err(|_| SizeError::Form { text: text.to_owned() })?;
    // The parser saturates.
    Some(size.as_u64()).filter(|bytes| *bytes < u64::MAX).ok_or_else(|| SizeError::TooLarge { text: text.to_owned() })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tidelog_proto::text::SizeText;

    use super::*;

    #[test]
    fn sizes_are_parsed() {
        for (text, expected) in [
            ("0", 0),
            ("4096", 4096),
            ("7B", 7),
            ("4096 Bytes", 4096),
            ("1KB", 1000),
            ("500kb", 500_000),
            ("1k", 1000),
            ("5M", 5_000_000),
            ("1.5MB", 1_500_000),
            (" 1.5 MB ", 1_500_000),
            ("64KiB", 65_536),
            ("0.5 Mi", 524_288),
            ("1GB", 1_000_000_000),
            ("2TiB", 2 << 40),
            ("1 byte", 1),
            ("18446744073709551614", u64::MAX - 1),
        ] {
            assert_eq!(parse_size(text), Ok(expected), "{text}");
        }
    }

    #[test]
    fn errors_name_the_invalid_part_of_a_size() {
        for (text, expected) in [
            ("", "not a size"),
            ("MB", "not a size"),
            ("-5MB", "not a size"),
            ("1 MB 2", "not a size"),
            ("1,5MB", "not a size"),
            ("0.5", "not a size"),
            ("1.5 bytes", "not a size"),
            ("5 potatoes", "the units are KB, MB"),
            ("18446744073709551616", "too large"),
            ("99999999999GB", "too large"),
        ] {
            let message = parse_size(text).unwrap_err().to_string();
            assert!(message.contains(expected), "{text}: {message}");
        }
    }

    proptest! {
        #[test]
        fn formatted_sizes_are_parsed_as_the_same(count in 0..10_000_u64, power in 0..5_u32) {
            for bytes in [count << (10 * power), count * 1000_u64.pow(power), count * 100] {
                prop_assert_eq!(parse_size(&SizeText(bytes).to_string()), Ok(bytes));
            }
        }

        #[test]
        fn any_text_is_parsed_or_refused(text in ".*") {
            let _ = parse_size(&text);
        }
    }
}
