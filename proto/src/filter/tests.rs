//! Tests of filters.

use proptest::prelude::*;

use super::*;
use crate::batch::{BatchBuilder, Compression, DecodeLimits, NewRecord, RecordHeader};

fn record() -> Record {
    let headers = [
        RecordHeader { key: "region", value: Some(b"eu") },
        RecordHeader { key: "region", value: Some(b"us") },
        RecordHeader { key: "amount", value: Some(b"12.5") },
        RecordHeader { key: "a b", value: None },
    ];
    let mut builder = BatchBuilder::new(Compression::None);
    let value = Some(&br#"{"total": 12.5, "id": 1234567890123456789, "items": [{"name": "tea"}, null]}"#[..]);
    builder.push(&NewRecord { timestamp: 1_000, key: Some(b"order-7"), value, headers: &headers }).unwrap();
    let batch = builder.finish().unwrap();
    batch.records(DecodeLimits::DEFAULT).unwrap().next().unwrap().unwrap()
}

#[test]
fn filters_match_records() {
    let record = record();
    for (text, expected) in [
        ("key == \"order-7\"", true),
        ("key == \"order\"", false),
        ("key ~ \"^order-\\d+$\"", true),
        ("key ~ \"^\\d\"", false),
        ("timestamp >= 1000 && timestamp < 1001", true),
        ("header.region == \"us\"", true),
        ("header.region != \"us\"", false),
        ("header.region != \"asia\"", true),
        ("header.amount > 9", true),
        ("header.amount > \"9\"", true),
        ("value.total > \"9\" && !(value.total < \"9\")", true),
        ("header.amount == \"12.50\"", false),
        ("key > \"9\"", true),
        ("timestamp < \"1970-01-01T00:00:01.001Z\"", true),
        ("timestamp > \"1970-01-01T00:00:01Z\" || timestamp > \"-1h\" || timestamp > -1h", false),
        ("timestamp < 2026-01-01 && timestamp != 1767225600", true),
        ("header.region > 9", false),
        ("header[\"a b\"]", true),
        ("header.none", false),
        ("header.none == \"\"", false),
        ("header.none != \"\"", true),
        ("!header.none && (key == \"x\" || header.region == \"eu\")", true),
        ("key == \"x\" && header.region || timestamp == 1000", true),
        ("key==\"a\\\"b\"", false),
        ("value ~ \"tea\" && value.total > 12 && value.total <= 12.5", true),
        ("value.items.0.name == \"tea\" && value[\"items\"][\"0\"][\"name\"] ~ \"^t\"", true),
        ("value.id == 1234567890123456789 && value.id != 1234567890123456788", true),
        ("value.items.0", true),
        ("value.items.1 || value.items.2 || value.total.name", false),
    ] {
        assert_eq!(text.parse::<Filter>().map(|filter| filter.matches(&record)), Ok(expected), "{text}");
    }
}

#[test]
fn invalid_expressions_are_refused_with_their_position() {
    for (text, expected) in [
        ("", "the filter ends at 0, expected key, value, timestamp or header.NAME"),
        ("key = 1", "the filter has \"= 1\" at 4, expected &&, || or the end; write == to compare"),
        ("size == 1", "the filter has \"size == 1\" at 0, expected key, value, timestamp or header.NAME"),
        ("key == x", "the filter has \"x\" at 7, expected a text in quotes, a number, true, false or null"),
        ("(key", "the filter ends at 4, expected a closing parenthesis"),
        ("key ~ \"(\"", "the filter has \"(\" at 5, which is not a valid regular expression: unclosed group"),
    ] {
        assert_eq!(text.parse::<Filter>().unwrap_err().to_string(), expected);
    }
    for (text, expected) in [
        ("key == “eu”", "straight double quotes"),
        (r#"key ~ "a(?=b)""#, "look-around"),
        (r#"key ~ "\w{500}""#, "is too large"),
        (r#"key ~ "\p{Nothing}""#, "Unicode property not found"),
        ("value.paid > true", "expected a number, or a text"),
        ("value.paid is null", "write == null"),
        ("key in ('a' 'b')", "a comma"),
        ("key.id == 7", "write key ~"),
        ("headers.region", "write header.NAME"),
        ("key <> \"a\"", "write !="),
        ("customer-7", "write value ~ \"text\""),
        ("timestamp > \"soon\"", "\"soon\" is not a time"),
        ("timestamp > 1700000000123456", "too many digits"),
        ("timestamp >", "a time such as"),
    ] {
        let message = text.parse::<Filter>().unwrap_err().to_string();
        assert!(message.contains(expected), "{text}: {message}");
    }
    let deep = format!("{}key{}", "(".repeat(1000), ")".repeat(1000));
    assert_eq!(deep.parse::<Filter>(), Err(FilterError::TooDeep));
    assert_eq!("value.a||".repeat(17).parse::<Filter>(), Err(FilterError::TooManyParts));
    assert_eq!("!".repeat(5000).parse::<Filter>(), Err(FilterError::TooLong { bytes: 5000 }));
}

#[test]
fn times_are_resolved_once() {
    let clock = Clock::utc(1_772_347_080_000);
    let text = |text| Filter::parse(text, &clock).unwrap().as_str().to_owned();
    let expected = "timestamp >= 1772343480000 && (timestamp < 1772347080000 || key == \"-1h\")";
    assert_eq!(text("timestamp >= \"-1h\" && (timestamp < \"2026-03-01T06:38Z\" || key == \"-1h\")"), expected);
    assert_eq!(text("timestamp>=1772347080"), "timestamp>=1772347080000");
    assert_eq!(text(expected), expected);
}

#[test]
fn a_search_without_operators_searches_keys_and_values() {
    let found = |text| Filter::search(text, &Clock::utc(0)).map(|filter| filter.matches(&record()));
    assert_eq!(
        ["order-7", "\"name\": \"tea\"", "tea", "order.7"].map(|text| found(text).ok()),
        [Some(true), None, Some(true), Some(false)]
    );
    assert_eq!((found("key == \"order-7\""), found("header.region")), (Ok(true), Ok(true)));
    assert!(found("key = 1").is_err());
}

/// Regression test: these were "not a valid regular expression".
#[test]
fn patterns_say_whether_older_brokers_compile_them() {
    for (pattern, is_extended) in [
        ("(?i)TEA", true),
        ("(?i:[T])ea", true),
        ("(?-u:t)(?i)EA", true),
        (r"\w{8}", true),
        (r"\p{Ll}", true),
        (r"[\pL]", true),
        (r"\w{4}", false),
        ("(?i-u)TEA", false),
        ("(?i-u:T)ea", false),
        ("[(?i)]", false),
    ] {
        let filter: Filter = format!("value ~ \"{pattern}\"").parse().unwrap();
        assert!(filter.matches(&record()), "{pattern}");
        assert_eq!(filter.has_extended_patterns(), is_extended, "{pattern}");
    }
}

#[test]
fn costly_patterns_are_limited_for_the_whole_filter() {
    for (condition, count_max) in [(r#"key ~ "\w{6}""#, 4), (r#"key ~ "(?i)[a]""#, 32)] {
        let parse = |count| vec![condition; count].join("||").parse::<Filter>();
        assert!(parse(count_max).is_ok());
        assert!(parse(count_max + 1).unwrap_err().to_string().contains("exceeds the limits of one filter"));
    }
}

#[test]
fn short_forms_are_translated_for_older_brokers() {
    for (text, translated, expected) in [
        ("value.paid == true", r#"value.paid == "true""#, false),
        ("value.paid != False", r#"value.paid != "false""#, true),
        ("value.items[1] == null", "!value.items.1", true),
        ("not value != null", "! value", false),
        ("key == 'order-7' AND header.none or key", r#"key == "order-7" && header.none || key"#, true),
        (r#"key == 'a"\'\d'"#, r#"key == "a\"'\\d""#, false),
        ("value.items[0].name in ('tea', 7)", r#"(value.items.0.name == "tea" || value.items.0.name == 7)"#, true),
        ("header.region not in ['us', null]", r#"!(header.region == "us" || !header.region)"#, false),
        ("value['a b'].c", r#"value["a b"]["c"]"#, false),
        ("value.größe || header['a b']", r#"value["größe"] || header["a b"]"#, true),
        ("key contains 'r.7'", r#"key ~ "r\\.7""#, false),
        ("key !~ '^x'", r#"!key ~ "^x""#, true),
        (
            "timestamp == '1000' && timestamp in ('1970-01-01T00:00:01Z')",
            r#"timestamp == "1000" && (timestamp == "1970-01-01T00:00:01.000Z")"#,
            true,
        ),
    ] {
        let filter: Filter = text.parse().unwrap();
        assert_eq!((filter.as_str(), filter.matches(&record())), (translated, expected));
    }
    assert_eq!(format!("value.a in ({}1)", "1,".repeat(16)).parse::<Filter>(), Err(FilterError::TooManyParts));
}

#[test]
fn stored_filters_keep_their_text() {
    for text in [r#"value ["a"] [ "b" ]=="\d""#, "value.a..b", "header.a.b", r#"header["and"] ~ "' or ""#, "value.not"]
    {
        assert_eq!(text.parse::<Filter>().unwrap().as_str(), text);
    }
}

#[test]
fn an_unreadable_value_has_no_verdict_unless_other_fields_decide() {
    let record = record();
    let avro = RecordView { value: Some(b"\0\0\0\0\x01\x08soup"), ..record.view() };
    let cut = RecordView { value: Some(br#"{"total": 1, "soup"#), ..record.view() };
    let tombstone = RecordView { value: None, ..record.view() };
    for (text, without_fields, without_value) in [
        ("value.total > 1", None, None),
        ("value.dish != 'soup'", None, None),
        ("key && !value.total", None, None),
        ("value.total > 1 && !key", Some(false), Some(false)),
        ("value.total > 1 || value", Some(true), Some(true)),
        ("value ~ 'soup'", Some(true), None),
    ] {
        let filter: Filter = text.parse().unwrap();
        for unreadable in [&avro, &cut] {
            assert_eq!(filter.try_matches(unreadable), without_fields, "{text}");
            assert_eq!(filter.matches_without_value(unreadable), without_value, "{text}");
            assert!(filter.including_unreadable().unwrap().matches_view(unreadable), "{text}");
        }
        for readable in [&record.view(), &tombstone] {
            assert_eq!(filter.try_matches(readable), Some(filter.matches_view(readable)), "{text}");
        }
    }
    assert!(!"value.total > 99".parse::<Filter>().unwrap().including_unreadable().unwrap().matches(&record));
}

proptest! {
    #[test]
    fn any_text_is_parsed_or_refused(text: String) {
        if let Ok(filter) = text.parse::<Filter>() {
            prop_assert_eq!(filter.as_str(), text);
            prop_assert_eq!(filter.matches(&record()), filter.clone().matches(&record()));
        }
    }
}
