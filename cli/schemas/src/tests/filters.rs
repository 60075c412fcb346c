//! Filters on decoded values.

use futures_util::FutureExt as _;
use serde_json::json;
use tidelog_proto::batch::{Headers, RecordView};
use tidelog_proto::filter::Filter;
use tidelog_proto::ids::Offset;
use tidelog_proto::text::Clock;

use super::{Codec, fails, proto, record};

/// 2026-03-01T06:38:00Z, in a zone that is one hour ahead.
const CLOCK: Clock = Clock { now_ms: 1_772_347_080_000, offset_ms_at: |_| 3_600_000 };

pub(super) fn selects(codec: &Codec, value: &[u8], filter: &str) -> Result<bool, String> {
    let filter = Filter::parse(filter, &CLOCK).unwrap();
    codec.decoder.check(&filter).map_err(|error| error.to_string())?;
    let headers = Headers::from_iter([]);
    let record =
        RecordView { offset: Offset::new(0), timestamp: 0, key: None, value: Some(value), headers: headers.iter() };
    Ok(codec.decoder.decode(value).now_or_never().unwrap().unwrap().matches(&filter, &record, &CLOCK))
}

/// Checks that each filter holds for a value, and that its negation does not.
#[track_caller]
fn all_hold(codec: &Codec, json: &str, filters: &[&str]) {
    let value = codec.encode(json).unwrap();
    for filter in filters {
        assert_eq!(selects(codec, &value, filter), Ok(true), "{filter}");
        assert_eq!(selects(codec, &value, &format!("!({filter})")), Ok(false), "{filter}");
    }
}

fn with_field(field_type: &serde_json::Value) -> Codec {
    Codec::of(record("R", &json!({ "name": "at", "type": field_type }).to_string())).unwrap()
}

/// Regression: the digits of the number were compared with the characters of the date.
#[test]
fn a_timestamp_compares_as_a_time_in_every_format_and_unit() {
    let avro = |logical| with_field(&json!(["null", { "type": "long", "logicalType": logical }]));
    let protobuf = proto("import 'google/protobuf/timestamp.proto'; message R { google.protobuf.Timestamp at = 1; }");
    let protobuf = protobuf.unwrap();
    for codec in [&avro("timestamp-millis"), &avro("timestamp-micros"), &avro("timestamp-nanos"), &protobuf] {
        all_hold(
            codec,
            r#"{"at":"2026-03-01T06:00:00.500Z"}"#,
            &[
                "value.at > '2026-03-01' && value.at < '2026-03-02' && !(value.at < '2020-01-01')",
                "value.at > '2026-03-01T06:00:00Z' && value.at < '2026-03-01T06:00:00.500000001Z'",
                "value.at == '2026-03-01T08:00:00.5+02:00' && value.at in ('2026-03-01 07:00:00.5')",
                "value.at > '-1h' && value.at < '-30m' && value.at > 'today'",
                "value.at >= '2026-03' && value.at < '2026-04' && value.at < '9999-12-31T23:59:59Z'",
            ],
        );
        all_hold(codec, "{}", &["value.at != '2026-03-01'", "!(value.at < 'now')", "value.at == null"]);
        fails(selects(codec, b"", "value.at > '1.3.2026'"), "value.at is a time, but \"1.3.2026\" is not a time");
    }
    all_hold(&avro("timestamp-micros"), r#"{"at":7}"#, &["value.at == 7", "value.at == '7'", "value.at < '10'"]);
    let filters = ["value.at > 1772344799", "value.at ~ '^2026-03'", "value.at >= '2026' && value.at < '2027'"];
    all_hold(&protobuf, r#"{"at":"2026-03-01T06:00:00Z"}"#, &filters);
}

#[test]
fn dates_wall_clocks_and_durations_compare_by_their_meaning() {
    let logical = |underlying, logical| with_field(&json!({ "type": underlying, "logicalType": logical }));
    let dates = ["value.at == '2026-03-01'", "value.at == 'today'", "value.at > 'yesterday'", "value.at == 20513"];
    all_hold(&logical("int", "date"), r#"{"at":20513}"#, &dates);
    let debezium = with_field(&json!({ "type": "long", "connect.name": "io.debezium.time.MicroTimestamp" }));
    for codec in [logical("long", "local-timestamp-millis"), debezium] {
        all_hold(&codec, r#"{"at":"2026-03-01T07:38"}"#, &["value.at == '2026-03-01 07:38'", "value.at == 'now'"]);
    }
    all_hold(&logical("long", "time-micros"), r#"{"at":"09:30"}"#, &["value.at > '09:00' && value.at < '10:00:00'"]);
    fails(selects(&logical("int", "time-millis"), b"", "value.at > '2026-03-01 09:00'"), "not a time of day");
    let took = proto("import 'google/protobuf/duration.proto'; message R { google.protobuf.Duration d = 1; }").unwrap();
    all_hold(&took, r#"{"d":"90.5s"}"#, &["value.d > '9s' && value.d < '100s'", "value.d < '1d'", "value.d == 90.5"]);
}

#[test]
fn the_branch_of_a_union_decides_how_a_field_compares() {
    let event = |name, logical| {
        record(name, &json!({ "name": "at", "type": { "type": "long", "logicalType": logical } }).to_string())
    };
    let events =
        Codec::of(format!("[{}, {}]", event("A", "timestamp-millis"), event("B", "timestamp-micros"))).unwrap();
    all_hold(&events, r#"{"@type":"A","at":1000}"#, &["value.at == '1970-01-01T00:00:01Z'", "value['@type'] == 'A'"]);
    all_hold(&events, r#"{"@type":"B","at":1000}"#, &["value.at == '1970-01-01T00:00:00.001Z'"]);

    let data = with_field(&json!(["int", "long", "bytes", "string", { "type": "map", "values": "int" }]));
    all_hold(&data, r#"{"at":{"bytes":"aGk="}}"#, &["value.at == 'aGk='"]);
    all_hold(&data, r#"{"at":{"long":5}}"#, &["value.at > 4", "!(value.at < 'a')"]);
    all_hold(&data, r#"{"at":{"map":{"int":1}}}"#, &["value.at.int == 1", "!(value.at > 'a')"]);
}

#[test]
fn a_protobuf_field_has_both_of_its_names() {
    let codec = proto(
        "import 'google/protobuf/any.proto'; message Order { string order_id = 1; repeated Line all_lines = 2;
         map<string, Line> by_name = 3; google.protobuf.Any extra = 4;
         message Line { int32 unit_count = 1 [json_name = 'units']; } }",
    );
    let line = r#"{"units":2}"#;
    let extra = r#"{"@type":"x/Order.Line","units":3}"#;
    all_hold(
        &codec.unwrap(),
        &format!(r#"{{"orderId":"o1","allLines":[{line}],"byName":{{"a_b":{line}}},"extra":{extra}}}"#),
        &[
            "value.orderId == 'o1' && value.order_id == 'o1'",
            "value.allLines[0].units == 2 && value.all_lines.0.unit_count == 2 && !value.allLines.1",
            "value.byName.a_b.units == 2 && !value.byName.aB",
            "value.extra.units == 3 && !value.extra.other",
        ],
    );
}

#[test]
fn a_condition_that_cannot_hold_is_refused() {
    let line = record("Line", r#"{"name": "sku", "type": "string"}"#);
    let fields = format!(
        r#"{{"name": "amount", "type": "long"}}, {{"name": "lines", "type": {{"type": "array", "items": {line}}}}}"#
    );
    let protobuf = proto("message R { int64 amount = 1; repeated Line lines = 2; } message Line { string sku = 1; }");
    for codec in [Codec::of(record("R", &fields)).unwrap(), protobuf.unwrap()] {
        for (filter, cause) in [
            ("key || value.amout > 6", "there is no field value.amout; value has the fields amount, lines"),
            ("!value.lines.0.id", "there is no field value.lines.0.id; value.lines.0 has the fields sku"),
            ("value.lines.sku ~ 'a'", "value.lines is a list, whose first item is value.lines.0"),
            ("value.amount.cents", "value.amount has no fields"),
            ("value.amount > '2026-03-01'", "value.amount is a number"),
            ("value.lines > 1", "has no order"),
        ] {
            fails(selects(&codec, b"", filter), cause);
        }
    }
}

#[test]
fn an_enum_or_a_boolean_compares_only_with_its_values() {
    let fields = r#"{"name": "ok", "type": "boolean"},
        {"name": "state", "type": {"type": "enum", "name": "S", "symbols": ["NEW", "PAID"]}}"#;
    let protobuf = proto("message R { bool ok = 1; S state = 2; } enum S { NEW = 0; PAID = 1; }");
    for codec in [Codec::of(record("R", fields)).unwrap(), protobuf.unwrap()] {
        all_hold(&codec, r#"{"ok":true,"state":"PAID"}"#, &["value.ok == true", "value.state in ('NEW', 'PAID')"]);
        fails(selects(&codec, b"", "value.state == 'paid'"), "its values are NEW, PAID");
        fails(selects(&codec, b"", "value.state != 0"), "its values are NEW, PAID");
        fails(selects(&codec, b"", "value.ok == 1"), "its values are false, true");
    }
}
