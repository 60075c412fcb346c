//! The codec. The golden bytes follow the specification, not the encoder.

use bytes::BytesMut;

use super::{Random, for_seeds, hex, table};
use crate::message::json::json;
use crate::wire::fault::{Code, Result};
use crate::wire::field::Short;
use crate::wire::frame::{self, Frame};
use crate::wire::method::Method;
use crate::wire::properties::{Properties, Property};
use crate::wire::table::{DEPTH_MAX, Table, Value};

/// A value of each type, and its JSON.
#[rustfmt::skip]
const VALUES: [(u8, &str, &str); 18] = [
    (b'V', "", "null"), (b't', "01", "true"), (b'b', "ff", "-1"), (b'B', "ff", "255"), (b's', "fffe", "-2"),
    (b'u', "fffe", "65534"), (b'I', "fffffffd", "-3"), (b'i', "fffffffd", "4294967293"),
    (b'l', "8000000000000000", "-9223372036854775808"), (b'L', "0000000000000100", "256"),
    (b'T', "0000000000000009", "9"), (b'f', "3fc00000", "1.5"), (b'd', "4004000000000000", "2.5"),
    (b'D', "02 0000007d", "1.25"), (b'S', "00000002 6122", r#""a\"""#), (b'x', "00000001 ff", "\"\u{fffd}\""),
    (b'A', "00000003 56 7400", "[null,false]"), (b'F', "00000003 016b 56", r#"{"k":null}"#),
];

fn sized(bytes: &[u8]) -> Vec<u8> {
    [&u32::try_from(bytes.len()).unwrap().to_be_bytes(), bytes].concat()
}

fn framed(kind: u8, payload: &[u8]) -> Vec<u8> {
    [&[kind, 1, 2], &sized(payload)[..], &[0xCE]].concat()
}

fn read(bytes: &[u8]) -> Result<Option<(u16, Frame)>> {
    frame::read(&mut bytes.into(), 4096)
}

fn written(method: &Method) -> Vec<u8> {
    let mut bytes = Vec::new();
    frame::write_method(&mut bytes, 258, method);
    bytes
}

fn declare(flags: usize, arguments: Table) -> Method {
    let [passive, durable, exclusive, auto_delete, no_wait] = [1, 2, 4, 8, 16].map(|bit| flags & bit != 0);
    Method::QueueDeclare { name: "q".into(), passive, durable, exclusive, auto_delete, no_wait, arguments }
}

fn random_table(random: &mut Random, depth: usize) -> Vec<u8> {
    let entries = (0..random.below(6)).flat_map(|_| match random.pick(&VALUES) {
        _ if random.below(8) < depth => [&b"\0F"[..], &sized(&random_table(random, depth - 1))].concat(),
        (kind, bytes, _) => [vec![1, random.pick(b"ab\xff"), kind], hex(bytes)].concat(),
    });
    entries.collect()
}

#[test]
fn methods_have_their_golden_bytes_and_no_other_length() {
    let (x, key) = (|| "x".to_owned(), || Short(vec![0xff].into()));
    for (golden, method) in [
        ("000a001e 07ff 00020000 003c", Method::Tune { channel_max: 2047, frame_max: 131_072, heartbeat: 60 }),
        ("0014000b 00000000", Method::ChannelOpenOk),
        ("00140028 0194 01ff 0032 000a", Method::ChannelClose { code: 404, text: key(), class: 50, method: 10 }),
        ("00280033", Method::ExchangeUnbindOk),
        ("0032000a 0000 0171 1a 00000004 016b7401", declare(0x1a, table(&[("k", Value::TRUE)]))),
        (
            "003c0028 0000 0178 01ff 01",
            Method::Publish { exchange: x(), key: key(), mandatory: true, immediate: false },
        ),
        (
            "003c003c 0163 0000000000000007 01 0178 01ff",
            Method::Deliver { consumer: "c".into(), tag: 7, redelivered: true, exchange: x(), key: key() },
        ),
        ("003c0078 0000000000000007 02", Method::Nack { tag: 7, multiple: false, requeue: true }),
    ] {
        let (payload, longer) = (hex(golden), hex(&format!("{golden} 00")));
        assert_eq!(written(&method), framed(1, &payload));
        assert_eq!(read(&framed(1, &payload)), Ok(Some((258, Frame::Method(method)))));
        for length in (0..=longer.len()).filter(|length| *length != payload.len()) {
            assert_eq!(read(&framed(1, &longer[..length])).unwrap_err().code, Code::FrameError, "{golden}");
        }
    }
}

#[test]
fn values_and_properties_have_their_golden_bytes() {
    for (kind, bytes, expected) in VALUES {
        let bytes = [vec![1, b'k', kind], hex(bytes)].concat();
        assert_eq!(json(Table::new(&bytes).unwrap().entries().get("k").unwrap()), expected);
        (1..bytes.len()).for_each(|length| assert_eq!(Table::new(&bytes[..length]), None, "{expected}"));
    }
    let bytes = hex("fffc 0161 0162 00000002 0056 02 09 0163 0164 0165 0166 0000000000000001 0167 0168 0169 016a");
    let properties = Properties::read(&bytes).unwrap();
    use Property::*;
    let known =
        [ContentType, Headers, DeliveryMode, Priority, CorrelationId, ReplyTo, Expiration, MessageId, Type, UserId];
    assert_eq!(known.map(|it| properties[it].unwrap()).concat(), b"a\0V\x02\x09cdefgh");
    assert_eq!(properties.encode(), bytes);
    assert!((0..bytes.len()).all(|length| !Properties::are_valid(&bytes[..length])));
}

#[test]
fn frames_survive_a_round_trip_in_any_pieces() {
    for_seeds(200, |random| {
        let arguments = Table::new(&random_table(random, 3)).unwrap();
        assert_eq!(arguments.entries().without(&[]), arguments);
        let properties = Properties::default().with(Property::Headers, Some(arguments.bytes())).encode();
        let (method, body) = (declare(random.below(32), arguments), vec![0xCE; random.pick(&[0, 1, 4088, 4089, 9000])]);
        let (mut bytes, mut input, mut found) = (written(&method), BytesMut::new(), Vec::new());
        frame::write_content(&mut bytes, 258, &properties, &body, 4096);
        for piece in bytes.chunks(1 + random.below(40)) {
            input.extend_from_slice(piece);
            found.extend(std::iter::from_fn(|| Some(frame::read(&mut input, 4096).unwrap()?.1)));
        }
        let mut expected = vec![Frame::Method(method), Frame::Header { body_bytes: body.len() as u64, properties }];
        expected.extend(body.chunks(4088).map(|part| Frame::Body(part.to_vec().into())));
        assert_eq!((found, input.len()), (expected, 0));
    });
}

#[test]
fn each_malformed_frame_is_refused() {
    let header = |properties: &str| framed(2, &hex(&format!("003c 0000 0000000000000000 {properties}")));
    for (name, code, bytes) in [
        ("too large, before its payload", 501, hex("03 0001 00001001")),
        ("no end marker", 501, hex("03 0001 00000000 00")),
        ("unknown type", 501, framed(4, &[])),
        ("unknown method", 501, framed(1, &hex("003c 0001"))),
        ("name that is not UTF-8", 501, framed(1, &hex("003c0015 01ff"))),
        ("string of 4 GiB", 501, framed(1, &hex("000a0046 ffffffff 00"))),
        ("short header", 501, framed(2, &[0, 60])),
        ("header of another class", 505, framed(2, &[0; 14])),
        ("no flags", 501, header("")),
        ("continued flags", 501, header("0001")),
        ("unknown flag", 501, header("0002")),
        ("trailing byte", 501, header("0000 00")),
        ("unknown type letter", 501, header("2000 00000002 005a")),
        ("item beyond its array", 501, header("2000 00000009 0041 00000001 73 0056")),
    ] {
        assert_eq!(read(&bytes).map_err(|fault| fault.code as u16), Err(code), "{name}");
    }
    assert!(matches!(read(&framed(3, &[0; 4096])), Ok(Some(_))));
}

#[test]
fn tables_and_arrays_nest_up_to_the_limit() {
    for (kind, key) in [(b"F", &b"\0"[..]), (b"A", b"")] {
        for depth in [DEPTH_MAX, DEPTH_MAX + 1, 5000] {
            let value = (1..depth).fold(vec![b'V'], |inner, _| [&kind[..], &sized(&[key, &inner].concat())].concat());
            let bytes = [vec![0], value].concat();
            let properties = Properties::default().with(Property::Headers, Some(&bytes)).encode();
            assert_eq!([Table::new(&bytes).is_some(), Properties::are_valid(&properties)], [depth == DEPTH_MAX; 2]);
        }
    }
}

#[test]
fn long_text_is_cut_between_characters() {
    let [long, cut] = [200, 127].map(|count| Method::Blocked { reason: "\u{e9}".repeat(count) });
    assert_eq!(written(&long), written(&cut));
    let closing = Method::closing(0, &Code::NotFound.because(&"\u{e9}".repeat(200)));
    assert!(matches!(closing, Method::Close { code: 404, text, .. } if text.0.len() == 254));
}
