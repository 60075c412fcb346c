//! The JSON that commands read and write for Avro and Protobuf.

use serde_json::json;

use crate::broker::Broker;

/// Starts a broker with a topic `t`, and returns it with the flag for a schema.
fn with_schema(schema: impl ToString) -> (Broker, String) {
    let broker = Broker::start();
    broker.done("topic create t -p 1");
    let flag = format!("--schema {}", broker.file("schema", schema.to_string()));
    (broker, flag)
}

#[test]
fn records_of_a_union_name_their_type_and_texts_are_filtered_without_quotes() {
    let record = |name| json!({ "type": "record", "name": name, "fields": [{ "name": "id", "type": "int" }] });
    let (broker, schema) = with_schema(json!([record("a.Made"), record("a.Gone"), "string"]));
    let gone = r#"{"@type":"a.Gone","id":1}"#;
    broker.produce(&format!("t --encode {schema}"), [r#"{"a.Made":{"id":1}}"#, gone, r#""abc""#].join("\n"));
    let read = |filter| broker.done(&format!("consume t -o :end --decode -f %v {schema} --filter '{filter}'"));
    assert_eq!(read(r#"value.id == 1 && value["@type"] != "a.Made""#), gone);
    assert_eq!(read(r#"value == "abc""#), r#""abc""#);
}

#[test]
fn avro_values_have_up_to_100_levels() {
    let (broker, schema) = with_schema(r#"{"type":"record","name":"L","fields":[{"name":"n","type":["null","L"]}]}"#);
    let nested = |depth| format!("{}null{}", r#"{"n":"#.repeat(depth), "}".repeat(depth));
    broker.produce(&format!("t --encode {schema}"), nested(100));
    assert_eq!(broker.done(&format!("consume t -o :end --decode -f %v {schema}")), nested(100));
    for depth in [101, 5000] {
        broker.run_with_input(&format!("produce t --encode {schema}"), nested(depth)).is_refused("100 levels");
        broker.produce("t -f %v{hex}", "02".repeat(depth - 1) + "00");
        broker.refuses(&format!("consume t --last 1 --decode {schema}"), "100 levels");
    }
}

#[test]
fn an_empty_cell_has_no_value() {
    let avro = r#"{"type": "record", "name": "R", "fields": [
        {"name": "b", "type": "boolean"}, {"name": "s", "type": "string"}, {"name": "d", "type": "int", "default": 7},
        {"name": "n", "type": ["null", "long"]}, {"name": "o", "type": ["string", "null"]}]}"#;
    let protobuf = "syntax = 'proto3';
        message R { bool b = 1; string s = 2; int32 d = 3; optional int64 n = 4; optional string o = 5; }";
    for (text, expected) in
        [(avro, r#"{"b":true,"s":"","d":7,"n":null,"o":null}"#), (protobuf, r#"{"b":true,"s":"","d":0}"#)]
    {
        let (broker, schema) = with_schema(text);
        let last = || broker.done(&format!("consume t --last 1 --decode -f %v {schema}"));
        let run = broker.run_with_input(&format!("produce t --csv --encode {schema}"), "b,s,d,n,o\ntrue,,,,\n");
        assert_eq!(last(), expected, "{run:?}");
        broker.produce(&format!("t --encode {schema}"), r#"{"b":true,"s":"","o":""}"#);
        assert!(last().ends_with(r#""o":""}"#));
    }
}

#[test]
fn protobuf_of_other_serializers_is_read_unless_it_is_ambiguous() {
    let (broker, schema) = with_schema(
        "syntax = 'proto3'; import 'google/protobuf/wrappers.proto'; import 'google/protobuf/field_mask.proto';
        message E { map<string, string> m = 1; google.protobuf.FloatValue f = 2; google.protobuf.FieldMask k = 3;
                    message Paid { int32 paid = 1; } message Refund { int32 refund = 1; } }",
    );
    let read = |after_id: &str| {
        broker.produce("t -f %v{hex}", format!("0000000001{after_id}"));
        broker.run(&format!("consume t --last 1 --decode -f %v {schema}"))
    };
    assert_eq!(read("0400000803").stdout, r#"{"paid":3}"#);
    assert_eq!(read("0400040803").stdout, r#"{"refund":3}"#);
    read("0400020803").is_refused("E.Paid or E.Refund");
    // These have no indexes.
    assert_eq!(read("12050d0000c07f").stdout, r#"{"m":{},"f":"NaN"}"#);
    assert_eq!(read("1a040a026142").stdout, r#"{"m":{},"k":{"paths":["aB"]}}"#);
}
