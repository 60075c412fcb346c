//! Tests of both formats, by schema files. The tests of commands cover registries.

mod containers;
mod files;
mod filters;

use std::fs;

use futures_util::FutureExt as _;
use prost_reflect::prost::Message as _;
use prost_reflect::prost_types::{Any, FileDescriptorSet};
use serde_json::json;

use super::*;

#[derive(Debug)]
struct Codec {
    decoder: Decoder,
    encoder: Encoder,
}

impl Codec {
    fn of(schema: impl AsRef<[u8]>) -> Result<Self, String> {
        Self::with(&[("schema", schema.as_ref())])
    }

    /// Compiles the first of these files.
    fn with(files: &[(&str, &[u8])]) -> Result<Self, String> {
        Self::choosing(files, &[], None)
    }

    /// Like [`Codec::with`], with the folders of `--schema-path`, and with `--message`.
    fn choosing(files: &[(&str, &[u8])], folders: &[&str], message: Option<&str>) -> Result<Self, String> {
        let dir = tempfile::tempdir().unwrap();
        for (name, bytes) in files {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, bytes).unwrap();
        }
        let path = dir.path().join(files[0].0);
        let folders: Vec<_> = folders.iter().map(|folder| dir.path().join(folder)).collect();
        let file = SchemaFile { path: &path, folders: &folders, message };
        let decoder = Decoder::from_file(file).map_err(|error| error.to_string())?;
        Ok(Self { decoder, encoder: Encoder::from_file(file, None).unwrap() })
    }

    fn encode(&self, json: &str) -> Result<Vec<u8>, String> {
        self.encoder.encode(json.as_bytes()).map_err(|error| error.to_string())
    }

    fn decode(&self, bytes: &[u8]) -> Result<String, String> {
        self.decoder.decode(bytes).now_or_never().unwrap().map(|it| it.json).map_err(|error| error.to_string())
    }

    fn round_trip(&self, json: &str) -> String {
        self.decode(&self.encode(json).unwrap()).unwrap()
    }
}

fn record(name: &str, fields: &str) -> String {
    format!(r#"{{"type": "record", "name": "{name}", "fields": [{fields}]}}"#)
}

fn proto(text: &str) -> Result<Codec, String> {
    Codec::of(format!("syntax = \"proto3\";\n{text}"))
}

#[track_caller]
fn fails<T>(result: Result<T, String>, cause: &str) {
    let error = result.err().expect("an error");
    assert!(error.contains(cause), "{error}");
}

const DECIMAL: &str = r#"{"type": "bytes", "logicalType": "decimal", "precision": 22, "scale": 2}"#;

#[test]
fn avro_types_have_one_json_form() {
    for (schema, json, bytes) in [
        (r#"["null", "string"]"#, r#""a""#, &b"\x02\x02a"[..]),
        (r#"["int", "bytes", "string"]"#, r#""1234""#, b"\x04\x081234"),
        (r#""long""#, "-9223372036854775808", b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01"),
        (r#"["int", "float"]"#, "2.0", b"\x02\0\0\0\x40"),
        (r#""float""#, "0.1", b"\xcd\xcc\xcc\x3d"),
        (r#""float""#, r#""NaN""#, b"\0\0\xc0\x7f"),
        (r#""bytes""#, r#""/w==""#, b"\x02\xff"),
        (DECIMAL, r#""-0.05""#, b"\x02\xfb"),
        (
            r#"{"type": "fixed", "name": "F", "size": 2, "logicalType": "decimal", "precision": 4}"#,
            r#""-1""#,
            b"\xff\xff",
        ),
        (r#"{"type": "long", "logicalType": "timestamp-millis"}"#, "1", b"\x02"),
        (r#"{"type": "enum", "name": "E", "symbols": ["A", "B"]}"#, r#""B""#, b"\x02"),
        (
            r#"{"type": "map", "values": {"type": "array", "items": "boolean"}}"#,
            r#"{"a":[true,false]}"#,
            b"\x02\x02a\x04\x01\0\0\0",
        ),
    ] {
        let codec = Codec::of(schema).unwrap();
        assert_eq!(codec.decode(bytes).unwrap(), json);
        assert_eq!(codec.encode(json).unwrap(), bytes, "{json}");
    }
    assert_eq!(Codec::of(r#""long""#).unwrap().round_trip("7.0"), "7");
    assert_eq!(Codec::of(DECIMAL).unwrap().round_trip("12345678901234567890.1"), r#""12345678901234567890.10""#);
}

#[test]
fn json_that_avro_would_change_is_refused_with_its_field() {
    let item = record(
        "Item",
        &format!(r#"{{"name": "price", "type": {DECIMAL}}}, {{"name": "n", "type": "int", "default": 1}}"#),
    );
    let codec = Codec::of(format!(r#"{{"type": "array", "items": ["null", {item}]}}"#)).unwrap();
    assert_eq!(codec.round_trip(r#"[{"price": 1}]"#), r#"[{"price":"1.00","n":1}]"#);
    fails(codec.encode(r#"[null, {"price": 1.005}]"#), "field 1.price: expected a decimal");
    fails(codec.encode(r#"[{"price": 1e999999999}]"#), "field 0.price");
    fails(codec.encode(r#"[{"price": 1, "n": 2147483648}]"#), "field 0.n: expected int");
    fails(codec.encode(r#"[{"price": 1, "m": 2}]"#), "field 0.m: the schema has no such field");
    fails(codec.encode("[{}]"), "field 0.price: it is missing");
}

#[test]
fn nothing_is_guessed_if_two_readings_fit() {
    let id = r#"{"name": "id", "type": "int"}"#;
    let events = Codec::of(format!("[{}, {}]", record("a.Made", id), record("a.Gone", id))).unwrap();
    fails(events.encode(r#"{"id": 1}"#), "fits both a.Made and a.Gone");
    assert_eq!(events.encode(r#"{"a.Gone": {"id": 1}}"#).unwrap(), b"\x02\x02");
    fails(events.decode(b"\x02\x02\x02"), "1 byte is left over");
    fails(events.decode(b"\x02"), "ends too early");

    let mut codec = Codec::of(r#"[{"type": "fixed", "name": "F", "size": 5}, "null"]"#).unwrap();
    fails(codec.decode(b"\0\0\0\0\x01\x02"), "both with and without");
    codec.decoder = codec.decoder.with_frame(Some(Frame::Id));
    let decoded = codec.decoder.decode(b"\0\0\0\0\x01\x02").now_or_never().unwrap().unwrap();
    assert_eq!((decoded.json.as_str(), decoded.format(), decoded.schema_id), ("null", Format::Avro, Some(1)));
    fails(proto("message A {} message B {}").unwrap().decode(b""), "has several: A, B");
}

/// Regression: decoding and then encoding turned bytes into a string of base64.
#[test]
fn a_branch_is_named_if_its_bare_value_would_get_another() {
    let map = r#"{"type": "map", "values": "string"}"#;
    let data = format!(r#"["bytes", {map}, "string"]"#);
    let point = format!("[{map}, {}]", record("P", r#"{"name": "x", "type": "string"}"#));
    let text = format!(r#"["string", {}]"#, record("R", r#"{"name": "string", "type": "string"}"#));
    for (schema, json, bytes) in [
        (data.as_str(), r#"{"bytes":"aGk="}"#, &b"\0\x04hi"[..]),
        (&data, r#""aGk=""#, b"\x04\x08aGk="),
        (&data, r#"{"a":""}"#, b"\x02\x02\x02a\0\0"),
        (&data, r#"{"map":{"bytes":""}}"#, b"\x02\x02\x0abytes\0\0"),
        (&point, r#"{"x":""}"#, b"\x02\0"),
        (&point, r#"{"map":{"x":""}}"#, b"\0\x02\x02x\0\0"),
        (&text, r#"{"R":{"string":""}}"#, b"\x02\0"),
        (&format!(r#"["null", {map}]"#), r#"{"map":""}"#, b"\x02\x02\x06map\0\0"),
        (r#"["null", "bytes"]"#, r#""aGk=""#, b"\x02\x04hi"),
        (r#"["int", "long"]"#, r#"{"long":1}"#, b"\x02\x02"),
        (r#"["int", "long"]"#, "2147483648", b"\x02\x80\x80\x80\x80\x10"),
        (r#"["int", {"type": "long", "logicalType": "timestamp-millis"}]"#, r#"{"long":1}"#, b"\x02\x02"),
        (r#"["float", "double"]"#, r#"{"float":2.0}"#, b"\0\0\0\0\x40"),
        (r#"["float", "string"]"#, r#"{"float":"NaN"}"#, b"\0\0\0\xc0\x7f"),
        (&format!(r#"["string", {DECIMAL}]"#), r#"{"decimal":"0.01"}"#, b"\x02\x02\x01"),
        (r#"["string", {"type": "enum", "name": "E", "symbols": ["A"]}]"#, r#"{"string":"A"}"#, b"\0\x02A"),
    ] {
        let mut codec = Codec::of(schema).unwrap();
        codec.decoder = codec.decoder.with_frame(Some(Frame::None));
        assert_eq!(codec.decode(bytes).unwrap(), json);
        assert_eq!(codec.encode(json).unwrap(), bytes, "{json}");
    }
}

#[test]
fn booleans_and_times_are_read_as_tables_write_them() {
    let row = |codec: &Codec, json: &str| {
        let bytes = codec.encoder.encode_row(json.as_bytes()).map_err(|error| error.to_string())?;
        codec.decode(&bytes)
    };
    let flags =
        Codec::of(record("R", r#"{"name": "a", "type": "boolean"}, {"name": "b", "type": ["null", "boolean"]}"#));
    let wrapped = "import 'google/protobuf/wrappers.proto'; message R { bool a = 1; google.protobuf.BoolValue b = 2; }";
    for codec in [flags.unwrap(), proto(wrapped).unwrap()] {
        assert_eq!(row(&codec, r#"{"a":"TRUE","b":"False"}"#).unwrap(), r#"{"a":true,"b":false}"#);
    }

    let time = |underlying: &str, logical: &str, text: &str| {
        let codec = Codec::of(json!({ "type": underlying, "logicalType": logical }).to_string()).unwrap();
        row(&codec, &json!(text).to_string())
    };
    assert_eq!(time("long", "timestamp-micros", "1970-01-01 01:00:00.000007+01:00").unwrap(), "7");
    assert_eq!(time("long", "local-timestamp-millis", "1970-01-01 00:00:01").unwrap(), "1000");
    assert_eq!(time("int", "date", "1969-12-31").unwrap(), "-1");
    assert_eq!(time("int", "time-millis", "00:01").unwrap(), "60000");
    fails(time("long", "timestamp-millis", "2026-03-01 06:38:00"), "with its zone");
    fails(time("long", "timestamp-millis", "2026-03-01T06:38:00.0001Z"), "no finer digits");
    fails(time("long", "local-timestamp-millis", "2026-03-01T06:38:00+01:00"), "without a zone");
    fails(time("int", "date", "2026-03-01 06:38"), "a date such as");
    fails(time("int", "date", "2147483648"), "expected int");
}

#[test]
fn avro_schemas_are_read_as_other_programs_save_them() {
    let root =
        record("my-db.Row", r#"{"name": "a-b", "type": "Part", "default": 7}, {"name": "c", "type": "my-db.Part"}"#);
    let utf16: Vec<u8> = format!("\u{feff}{root}\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect();
    let part = record("my-db.Part", r#"{"name": "b", "type": "bytes", "default": "\u00ff"}"#);
    let codec = Codec::with(&[("row.avsc", &utf16), ("Part.avsc", part.as_bytes())]).unwrap();
    assert_eq!(codec.round_trip(r#"{"a-b": {}, "c": {"b": ""}}"#), r#"{"a-b":{"b":"/w=="},"c":{"b":""}}"#);
    fails(Codec::of(root), "refers to \"Part\"");
    fails(Codec::of("{\n\"type\": \"int\",}"), "at line 2");
}

/// Regression: the last digit became a 2.
#[test]
fn protobuf_keeps_the_digits_of_an_integer_with_a_point() {
    let codec = proto("message A { int64 n = 1; string s = 2; }").unwrap();
    assert_eq!(
        codec.round_trip(r#"{"n":9007199254740993.0,"s":"\"9007199254740993.0"}"#),
        r#"{"n":9007199254740993,"s":"\"9007199254740993.0"}"#
    );
    for number in ["9.007199254740993e15", "4503599627370497.5", "-9223372036854775809"] {
        fails(codec.encode(&format!(r#"{{"n":{number}}}"#)), "field n: a large integer");
    }
    assert!(codec.encode(r#"{"n":"-9223372036854775808"}"#).is_ok());
}

#[test]
fn protobuf_has_its_own_names_and_defaults_and_shows_unknown_fields() {
    let order = br#"syntax = "proto3"; import "shop/kind.proto"; import "google/protobuf/timestamp.proto";
        message Order { int64 order_id = 1; Kind kind = 2; optional bool paid = 3; map<int32, bytes> tags = 4;
                        google.protobuf.Timestamp at = 5; }"#;
    let codec = Codec::with(&[
        ("shop/order.proto", order),
        ("shop/kind.proto", br#"syntax = "proto3"; enum Kind { NEW = 0; }"#),
    ])
    .unwrap();
    let full = concat!(
        r#"{"order_id":9007199254740993,"kind":7,"paid":false,"#,
        r#""tags":{"1":"","2":"/w==","10":""},"at":"2026-03-01T06:38:00Z"}"#
    );
    assert_eq!(codec.round_trip(full), full);
    assert_eq!(
        codec.decode(b"\x08\x01\x48\x01").unwrap(),
        r#"{"order_id":1,"kind":"NEW","tags":{},"@unknown":"SAE="}"#
    );
    fails(codec.decode(b"\x48\x01"), "only fields that Order lacks");
    fails(codec.encode(r#"{"id": 1}"#), "'id'");
    fails(proto("message A { B b = 1; }"), "schema:2:13");
    fails(Codec::of("message A { required int32 n = 1; }").unwrap().encode("{}"), "field n: it is required");
}

#[test]
fn a_message_after_a_map_is_framed_only_with_an_explicit_index() {
    // A reader that does not count maps took the index of B for that of C.
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("e.proto");
    let text = "syntax = 'proto3'; message E { message A {} map<int32, int32> m = 1; message B {} message C {} }";
    fs::write(&path, text).unwrap();
    let file = |name| SchemaFile { path: &path, folders: &[], message: Some(name) };
    let encoder = |name| Encoder::from_file(file(name), Some(1)).map_err(|error| error.to_string());
    fails(encoder("E.B"), "E.B@0.2");
    assert_eq!(encoder("E.B@0.1").unwrap().encode(b"{}").unwrap(), [0, 0, 0, 0, 1, 4, 0, 2]);
    assert_eq!(encoder("E.A").unwrap().encode(b"{}").unwrap(), [0, 0, 0, 0, 1, 4, 0, 0]);
}

#[test]
fn descriptor_sets_and_spelled_out_maps_are_read() {
    let text = "syntax = 'proto3'; message A { repeated MEntry m = 1;
        message MEntry { option map_entry = true; string key = 1; int32 value = 2; } }";
    let set = FileDescriptorSet { file: vec![protobuf::parse("a.proto", text).unwrap()] };
    assert_eq!(Codec::of(set.encode_to_vec()).unwrap().round_trip(r#"{"m":{"a":1}}"#), r#"{"m":{"a":1}}"#);
    fails(Codec::of(text.replace("string key", "float key")), "not the key and the value");
}

#[test]
fn deep_and_large_schemas_are_refused() {
    let arrays = |depth| format!("{}\"int\"{}", r#"{"type":"array","items":"#.repeat(depth), "}".repeat(depth));
    assert!(Codec::of(arrays(63)).is_ok());
    fails(Codec::of(arrays(64)), "nested");
    fails(Codec::of(arrays(30_000)), "nested");
    fails(Codec::of(arrays(50_000)), "more than 1048576 bytes");
    let chain = |count| {
        let link = |n: usize| record(&format!("R{n}"), &format!(r#"{{"name": "f", "type": "R{}"}}"#, (n + 1) % count));
        Codec::of(format!("[{}]", (0..count).map(link).collect::<Vec<_>>().join(",")))
    };
    assert!(chain(62).is_ok());
    fails(chain(1000), "nested");
    fails(proto(&"message A {".repeat(50_000)), "nested");
    fails(proto(&format!("package {};", "a".repeat(600))), "a name of more");
    fails(proto("import 'schema';"), "imports itself");
    assert!(proto(&format!("message A {{ option (x) = {{{}}}; }}", "a <".repeat(20_000))).is_ok());
}

/// Tests run with the 2 MiB of stack that the console has too.
#[test]
fn deep_and_expanding_values_are_refused() {
    let list = Codec::of(record("L", r#"{"name": "n", "type": ["null", "L"]}"#)).unwrap();
    let nested = |depth| format!("{}null{}", r#"{"n":"#.repeat(depth), "}".repeat(depth));
    assert_eq!(list.round_trip(&nested(100)), nested(100));
    fails(list.decode(&[2; 10_000]), "nested");
    fails(list.encode(&nested(1000)), "nested");
    let nulls = Codec::of(json!({ "type": "array", "items": "null" }).to_string()).unwrap();
    fails(nulls.decode(b"\xfe\xff\xff\x07\0"), "when it is decoded");

    let tree = proto(
        "import 'google/protobuf/any.proto'; message T { google.protobuf.Any a = 1; repeated T t = 2; T n = 3; }",
    )
    .unwrap();
    assert!(tree.round_trip(&nested(100)).starts_with(r#"{"t":[],"n":{"#));
    fails(tree.decode(&tree.encode(&nested(101)).unwrap()), "nested");
    fails(tree.encode(&nested(1000)), "recursion limit");
    fails(tree.decode(&b"\x12\0".repeat(200_000)), "when it is decoded");
    let wrap =
        |value, _| [vec![0x0a], Any { type_url: "x/T".to_owned(), value }.encode_length_delimited_to_vec()].concat();
    assert_eq!(tree.decode(&wrap(Vec::new(), 0)).unwrap(), r#"{"a":{"@type":"x/T","t":[]},"t":[]}"#);
    fails(tree.decode(&(0..2000).fold(Vec::new(), wrap)), "nested");
}
