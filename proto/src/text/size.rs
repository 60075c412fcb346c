//! Formatting of sizes in bytes.

use std::fmt;

/// Formats a number of bytes: `1 GiB`, `1.5 MB`, `1234567 bytes`. Uses the largest unit in which the size is exact with
/// at most one decimal place.
#[derive(Clone, Copy, Debug)]
pub struct SizeText(pub u64);

impl fmt::Display for SizeText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const NAMES: [(u64, &str); 8] = [
            (1 << 40, "TiB"),
            (1_000_000_000_000, "TB"),
            (1 << 30, "GiB"),
            (1_000_000_000, "GB"),
            (1 << 20, "MiB"),
            (1_000_000, "MB"),
            (1 << 10, "KiB"),
            (1000, "KB"),
        ];
        let bytes = u128::from(self.0);
        let exact = NAMES.iter().find_map(|(unit, name)| {
            let unit = u128::from(*unit);
            let is_exact = bytes >= unit && (bytes * 10).is_multiple_of(unit);
            is_exact.then(|| match bytes * 10 / unit {
                tenths if tenths.is_multiple_of(10) => format!("{} {name}", tenths / 10),
                tenths => format!("{}.{} {name}", tenths / 10, tenths % 10),
            })
        });
        f.pad(&match (exact, self.0) {
            (Some(exact), _) => exact,
            (None, 1) => "1 byte".to_owned(),
            (None, bytes) => format!("{bytes} bytes"),
        })
    }
}

/// Formats a number of bytes. If a larger unit expresses the size exactly, that form is appended: `1073741824 (1 GiB)`.
#[must_use]
pub fn annotated_bytes(bytes: u64) -> String {
    let text = SizeText(bytes).to_string();
    if text.ends_with("bytes") || text.ends_with("byte") { bytes.to_string() } else { format!("{bytes} ({text})") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_formatted_in_the_shortest_unit() {
        for (bytes, expected) in [
            (0, "0"),
            (1000, "1000 (1 KB)"),
            (1024, "1024 (1 KiB)"),
            (1_500_000, "1500000 (1.5 MB)"),
            (1 << 30, "1073741824 (1 GiB)"),
            (1_000_000_000, "1000000000 (1 GB)"),
            (1_234_567, "1234567"),
        ] {
            assert_eq!(annotated_bytes(bytes), expected);
        }
    }
}
