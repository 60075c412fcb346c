//! Writes a time into the text of a filter.

use crate::text::{Clock, Timestamp, parse_time};

/// The start of the year 0, and the last millisecond of the year 9999.
const EARLIEST_MS: i64 = -62_167_219_200_000;
const LATEST_MS: i64 = 253_402_300_799_999;

/// Returns the text by which a filter means these milliseconds since 1970.
///
/// That is the number itself, unless a filter would read it otherwise: as seconds before 1973, or as a relative time
/// before 1970.
#[must_use]
pub fn time_literal(ms: i64) -> String {
    let number = ms.to_string();
    if ms >= 0 && parse_time(&number, &Clock::utc(0)).is_ok_and(|time| time.ms == ms) {
        return number;
    }
    format!("\"{}\"", Timestamp(ms.clamp(EARLIEST_MS, LATEST_MS)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_of_any_year_keep_their_meaning() {
        for ms in [EARLIEST_MS, -1, 0, 1000, 20_260_301, 172_800_000, 31_536_000_000, 1_772_347_080_000, LATEST_MS] {
            let literal = time_literal(ms);
            assert_eq!(parse_time(literal.trim_matches('"'), &Clock::utc(7)).unwrap().ms, ms, "{literal}");
        }
    }
}
