//! Schema files as their projects keep them.

use super::{Codec, fails, record};

const ID: &str = r#"{"name": "id", "type": "int"}"#;

fn user(field_type: &str) -> String {
    record("shop.User", &format!(r#"{{"name": "at", "type": "{field_type}"}}"#))
}

#[test]
fn avro_may_have_comments() {
    let url = r#"{"name": "url", "type": "string", "default": "http://a/*b*/\"//"} // the "link"#;
    let codec = Codec::of(format!("/* License\n * \"ü */\n// A\n{}", record("A", &format!("{url}\n")))).unwrap();
    assert_eq!(codec.round_trip("{}"), r#"{"url":"http://a/*b*/\"//"}"#);
    fails(Codec::of("/* a\nb */ {x}"), "line 2 column 7");
}

#[test]
fn an_avro_type_is_found_in_a_file_of_any_name() {
    let user = user("Place");
    let root = ("a/user.avsc", user.as_bytes());
    let place = record("shop.Place", ID);
    let other = record("shop.Place", "");
    let nested = record("shop.Trip", &format!(r#"{{"name": "to", "type": {other}}}"#));
    let found = |files: &[(&str, &[u8])], folders| {
        Codec::choosing(files, folders, None).map(|codec| codec.round_trip(r#"{"at":{"id":1}}"#))
    };
    let siblings = [root, ("a/b.avsc", b"{"), ("a/c.avsc", nested.as_bytes()), ("a/d.avsc", place.as_bytes())];
    assert_eq!(found(&siblings, &[]).unwrap(), r#"{"at":{"id":1}}"#);
    let apart = [root, ("types/shop/places.avsc", place.as_bytes())];
    assert_eq!(found(&apart, &["types"]).unwrap(), r#"{"at":{"id":1}}"#);
    fails(found(&apart, &[]), "--schema-path");
    fails(found(&apart, &["typos"]), "typos: the schema path is not a folder");
    fails(found(&[root, ("a/b.avsc", &place.as_bytes()[1..])], &[]), "b.avsc: the schema is not valid Avro");
    let versions = [root, ("a/v1.avsc", other.as_bytes()), ("a/v2.avsc", place.as_bytes())];
    fails(found(&versions, &[]), "shop.Place is defined differently");
    assert!(found(&[&versions[..], &[("a/Place.avsc", place.as_bytes())]].concat(), &[]).is_ok());
}

#[test]
fn one_type_of_an_avro_list_can_be_chosen() {
    let list = format!("[{}, {}, {}]", record("shop.Place", ID), record("map.Place", ""), user("Place"));
    let choose = |message| Codec::choosing(&[("all.avsc", list.as_bytes())], &[], message);
    for name in ["User", "shop.User"] {
        let codec = choose(Some(name)).unwrap();
        assert_eq!(codec.encode(r#"{"at":{"id":7}}"#).unwrap(), b"\x0e");
        assert_eq!(codec.decode(b"\x0e").unwrap(), r#"{"at":{"id":7}}"#);
        assert!(!codec.encoder.lists_types());
    }
    fails(choose(Some("Place")), "can mean map.Place or shop.Place");
    fails(choose(Some("Order")), "it has map.Place, shop.Place, shop.User");
    let union = choose(None).unwrap();
    assert_eq!(union.encode(r#"{"at":{"id":7}}"#).unwrap(), b"\x04\x0e");
    assert!(union.encoder.lists_types() && union.decoder.lists_types());
}

#[test]
fn protobuf_needs_only_the_imports_that_its_fields_use() {
    let order = br#"syntax = "proto3"; import "buf/validate/validate.proto"; import public "money/v1/money.proto";
        import "google/protobuf/descriptor.proto"; extend google.protobuf.FieldOptions { buf.Rule rule = 5000; }
        message Order { string id = 1 [(buf.validate.field).string.uuid = true]; money.Cents total = 2; }"#;
    let money = b"syntax = 'proto3'; package money; import 'gogoproto/gogo.proto'; message Cents { int32 n = 1; }";
    let files = [("shop/order.proto", &order[..]), ("vendor/money/v1/money.proto", money)];
    let codec = Codec::choosing(&files, &["vendor"], None).unwrap();
    assert_eq!(codec.round_trip(r#"{"total":{"n":1}}"#), r#"{"id":"","total":{"n":1}}"#);
    for part in ["money.Cents", "money/v1/money.proto", "--schema-path", "descriptor set"] {
        fails(Codec::with(&files), part);
    }
}
