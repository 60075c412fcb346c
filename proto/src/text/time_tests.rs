use proptest::prelude::*;

use super::*;

const HOUR_MS: i64 = 60 * 60 * 1000;

/// 2026-03-02T23:30:00Z.
const NOW_MS: i64 = 1_772_494_200_000;

/// Local time is one hour ahead of UTC until 2026-03-29T01:00:00Z, and two hours ahead after that.
const BERLIN: Clock =
    Clock { now_ms: NOW_MS, offset_ms_at: |ms| if ms < 1_774_746_000_000 { HOUR_MS } else { 2 * HOUR_MS } };

fn shown(text: &str) -> String {
    match parse_time(text, &BERLIN) {
        Ok(time) => format!("{} {:?}", Timestamp(time.ms), time.basis),
        Err(error) => error.to_string(),
    }
}

#[test]
fn complete_times_are_parsed() {
    for (text, expected) in [
        ("0", "1970-01-01T00:00:00.000Z"),
        ("1700000000123", "2023-11-14T22:13:20.123Z"),
        ("1700000000", "2023-11-14T22:13:20.000Z"),
        ("1700000000.123456789", "2023-11-14T22:13:20.123Z"),
        ("1970-01-02", "1970-01-02T00:00:00.000Z"),
        ("20260301", "2026-03-01T00:00:00.000Z"),
        ("2000-02-29", "2000-02-29T00:00:00.000Z"),
        ("2023-11-14T22:13:20Z", "2023-11-14T22:13:20.000Z"),
        ("2023-11-14T22:13Z", "2023-11-14T22:13:00.000Z"),
        ("2023-11-14t22:13:20.1z", "2023-11-14T22:13:20.100Z"),
        ("2023-11-14 22:13:20.1239Z", "2023-11-14T22:13:20.123Z"),
        ("2023-11-14 22:13:20,123 UTC", "2023-11-14T22:13:20.123Z"),
        ("2023-11-15T00:13:20+02:00", "2023-11-14T22:13:20.000Z"),
        ("2023-11-15 00:13:20 +0200", "2023-11-14T22:13:20.000Z"),
        ("2023-11-15T00:13:20+02", "2023-11-14T22:13:20.000Z"),
        ("2023-11-14T16:43:20-05:30", "2023-11-14T22:13:20.000Z"),
    ] {
        assert_eq!(shown(text), format!("{expected} Text"), "{text}");
    }
}

#[test]
fn incomplete_times_are_local() {
    for (text, expected) in [
        ("2026-03-01 06:38", "2026-03-01T05:38:00.000Z LocalZone"),
        ("2026-03-01T06:38:00", "2026-03-01T05:38:00.000Z LocalZone"),
        ("20260301063800", "2026-03-01T05:38:00.000Z LocalZone"),
        // The clocks change at 2026-03-29 02:00.
        ("2026-03-29 01:59", "2026-03-29T00:59:00.000Z LocalZone"),
        ("2026-03-29 03:00", "2026-03-29T01:00:00.000Z LocalZone"),
        // `NOW_MS` is already 00:30 on March 3 in Berlin, so a local time of day means March 3, and a UTC time means
        // March 2.
        ("06:38", "2026-03-03T05:38:00.000Z Now"),
        ("6:38:05", "2026-03-03T05:38:05.000Z Now"),
        ("06:38Z", "2026-03-02T06:38:00.000Z Now"),
        ("today", "2026-03-02T23:00:00.000Z Now"),
        ("yesterday", "2026-03-01T23:00:00.000Z Now"),
        ("yesterday 06:38", "2026-03-02T05:38:00.000Z Now"),
    ] {
        assert_eq!(shown(text), expected, "{text}");
    }
}

#[test]
fn relative_times_are_parsed() {
    for (text, ago_ms) in [
        ("now", 0),
        ("-90s", 90_000),
        ("-1h30m", 5_400_000),
        ("-5min", 300_000),
        ("-1w", 7 * DAY_MS),
        ("-250ms", 250),
        ("now-1h", HOUR_MS),
        ("5 minutes ago", 300_000),
    ] {
        assert_eq!(parse_time(text, &BERLIN), Ok(ParsedTime { ms: NOW_MS - ago_ms, basis: Basis::Now }), "{text}");
    }
}

#[test]
fn errors_name_the_invalid_part_of_a_time() {
    for (text, expected) in [
        ("", "not a time"),
        ("-", "not a time"),
        ("soon", "not a time"),
        ("1h", "not a time"),
        ("+1", "not a time"),
        ("2023-1-1", "not a time"),
        ("2023-01-01-01", "not a time"),
        ("2023-01-01T", "not a time"),
        ("2023-01-01T10:00:00.Z", "not a time"),
        ("todayish", "not a time"),
        ("today 06", "not a time"),
        ("2026-03-01 2026", "not a time"),
        ("2023-01-01T10:00+25:00", "\"+25:00\" is not a time zone"),
        ("-5", "has no unit"),
        ("-h", "not a duration"),
        ("-1y", "write days"),
        ("-1h30", "has no unit"),
        ("-99999999999999d", "too long"),
        ("2023-02-29", "no such date"),
        ("2023-13-01", "no such date"),
        ("2023-01-00", "no such date"),
        ("2023-01-01T24:00:00Z", "no such date or time"),
        ("99:00", "no such date or time"),
        ("2023-01-01T10:60:00Z", "no such date or time"),
        ("2023-01-01T10:00:00+2", "\"+2\" is not a time zone; add Z for UTC"),
        ("2023-01-01 10:00 CET", "\"CET\" is not a time zone"),
        ("2023-01-01 10:00 Europe/Berlin", "\"Europe/Berlin\" is not a time zone"),
        ("7", "as milliseconds since 1970 it is 1970-01-01T00:00:00.007Z; write for example -7d"),
        ("20261301", "it is 1970-01-01T05:37:41.301Z"),
        ("1700000000123456", "for 2023-11-14T22:13:20.123Z, write 1700000000123"),
        ("1700000000123456789", "for 2023-11-14T22:13:20.123Z, write 1700000000123"),
        ("17000000001234", "too many digits"),
        ("99999999999999999999", "too many digits"),
    ] {
        let message = shown(text);
        assert!(message.contains(expected), "{text}: {message}");
    }
}

proptest! {
    #[test]
    fn formatted_times_are_parsed_as_the_same(ms in 0..253_402_300_800_000_i64) {
        prop_assert_eq!(parse_time(&Timestamp(ms).to_string(), &BERLIN), Ok(ParsedTime { ms, basis: Basis::Text }));
    }

    #[test]
    fn any_text_is_parsed_or_refused(text in "\\PC*|[-0-9:T.Z +]*|(now|today|yesterday|-)[0-9:. ]*.*") {
        let _ = parse_time(&text, &BERLIN);
    }
}
